/** For a server that has no agent: nobody would answer. */
export const askNobodySql = `
  CREATE OR REPLACE FUNCTION allwrite.lock_elsewhere(hint oid DEFAULT NULL, dropped boolean DEFAULT true) RETURNS void LANGUAGE sql AS 'SELECT';
  CREATE OR REPLACE FUNCTION allwrite.make_room(target oid) RETURNS void LANGUAGE sql AS 'SELECT'`
