/**
 * Runners: functions in which the agent runs a statement with another role's rights (ADR 47). They are SECURITY DEFINER and that role's: there PostgreSQL
 * refuses SET ROLE and SET SESSION AUTHORIZATION, so what the statement calls can't climb to the agent's superuser. None outlives its transaction.
 *
 * A backend keeps what it has compiled of a function until it meets another one under the same OID, dropped or not: 30 kB, and plans that each change of a catalog
 * has to go through. So runners are made by their rows, under OIDs that come again.
 */

-- What runners are copies of: for commands, and for queries of one value.
CREATE OR REPLACE FUNCTION allwrite.run_command(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
CREATE OR REPLACE FUNCTION allwrite.run_query(text) RETURNS text LANGUAGE plpgsql AS 'DECLARE value text; BEGIN EXECUTE $1 INTO value; RETURN value; END';
REVOKE ALL ON FUNCTION allwrite.run_command(text), allwrite.run_query(text) FROM PUBLIC;

-- Returns its OID: `spare`, where that is given and free. Statements of the journal come one at a time, and have 16382 and 16383: initdb does not get that far,
-- and a server begins behind.
CREATE OR REPLACE FUNCTION allwrite.make_runner(model regprocedure, called name, owner oid, spare oid) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE runner pg_proc;
BEGIN
  SELECT * INTO STRICT runner FROM pg_proc p WHERE p.oid = model;
  runner.oid := CASE WHEN spare IS NULL OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = spare) THEN pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index') ELSE spare END;
  runner.proname := called;
  runner.proowner := owner;
  runner.prosecdef := true;
  runner.proacl := ARRAY[makeaclitem(owner, owner, 'EXECUTE', false)];
  INSERT INTO pg_proc SELECT runner.*;
  RETURN runner.oid;
END $$;
REVOKE ALL ON FUNCTION allwrite.make_runner(regprocedure, name, oid, oid) FROM PUBLIC;

-- From here on allwrite.as_role(text) is this role's. It stays for the role's next statement, unless what ran in it has made it SECURITY INVOKER, or given it away.
CREATE OR REPLACE FUNCTION allwrite.open_to_role(role text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  owner oid := quote_ident(role)::regrole;
  fits boolean := (SELECT p.prosecdef AND p.proowner = owner FROM pg_proc p WHERE p.oid = to_regprocedure('allwrite.as_role(text)'));
BEGIN
  IF fits THEN RETURN; END IF;
  PERFORM allwrite.close_to_role();
  PERFORM allwrite.make_runner('allwrite.run_command(text)', 'as_role', owner, 16383);
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to_role(text) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.close_to_role() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF to_regprocedure('allwrite.as_role(text)') IS NOT NULL THEN DROP FUNCTION allwrite.as_role(text); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.close_to_role() FROM PUBLIC;
