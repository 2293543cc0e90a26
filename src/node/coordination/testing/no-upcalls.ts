/** Replaces the functions that make upcalls with no-ops, for a test server that has no agent to respond. */
export const disableUpcallsSql = `
  CREATE OR REPLACE FUNCTION allwrite.lock_elsewhere(hint oid DEFAULT NULL, dropped boolean DEFAULT true) RETURNS void LANGUAGE sql AS 'SELECT';
  CREATE OR REPLACE FUNCTION allwrite.report_statistics(locked oid[], ddl boolean) RETURNS void LANGUAGE sql AS 'SELECT';
  CREATE OR REPLACE FUNCTION allwrite.make_room(target oid) RETURNS void LANGUAGE sql AS 'SELECT'`
