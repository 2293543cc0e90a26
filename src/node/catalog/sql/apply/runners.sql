/**
 * Runners are functions through which the agent runs a statement with another role's privileges (ADR 47). A runner is
 * SECURITY DEFINER and owned by that role. PostgreSQL rejects SET ROLE and SET SESSION AUTHORIZATION inside it, so code
 * that the statement calls cannot escalate to the agent's superuser. A runner exists only within its transaction.
 *
 * A backend caches a compiled function, even a dropped one, until it sees another with the same OID. Each takes 30 kB
 * and has plans that every catalog change must check. Runners are therefore created by inserting catalog rows, with
 * OIDs that are reused.
 */

-- The templates for runners: one for commands, and one for queries that return a single value.
CREATE OR REPLACE FUNCTION allwrite.run_command(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
CREATE OR REPLACE FUNCTION allwrite.run_query(text) RETURNS text
LANGUAGE plpgsql AS $$ DECLARE value text; BEGIN EXECUTE pg_catalog.concat('@applyMark@', $1) INTO value; RETURN value; END $$;
REVOKE ALL ON FUNCTION allwrite.run_command(text), allwrite.run_query(text) FROM PUBLIC;

-- Several backends may replay statements at once, and one would wait for another that has inserted the same name or OID. So each has its own name for
-- the runner of commands, and most likely its own pair of OIDs. Those are below the OIDs that a running server assigns.
CREATE OR REPLACE FUNCTION allwrite.role_runner() RETURNS text
LANGUAGE sql STABLE RETURN pg_catalog.concat('as_role_', allwrite.raw_pg_backend_pid());
CREATE OR REPLACE FUNCTION allwrite.spare_oid(for_queries boolean) RETURNS oid
LANGUAGE sql STABLE RETURN 16383 - 2 * (allwrite.raw_pg_backend_pid() % 512) - for_queries::integer;

-- Returns the statement that runs its parameter in the runner of open_to_role().
CREATE OR REPLACE FUNCTION allwrite.role_call() RETURNS text
LANGUAGE sql STABLE RETURN pg_catalog.concat('SELECT allwrite.', allwrite.role_runner(), '($1)');

-- Creates a runner and returns its OID, which is `spare` if that is given and free.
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

-- Makes role_call() run as this role. The runner is reused for the role's next statement, unless code inside
-- it has made it SECURITY INVOKER or changed its owner.
CREATE OR REPLACE FUNCTION allwrite.open_to_role(role text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  owner oid := quote_ident(role)::regrole;
  fits boolean := (SELECT p.prosecdef AND p.proowner = owner FROM pg_proc p WHERE p.oid = to_regprocedure(format('allwrite.%s(text)', allwrite.role_runner())));
BEGIN
  IF fits THEN RETURN; END IF;
  PERFORM allwrite.close_to_role();
  PERFORM allwrite.make_runner('allwrite.run_command(text)', allwrite.role_runner()::name, owner, allwrite.spare_oid(false));
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to_role(text) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.close_to_role() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE runner text := format('allwrite.%s(text)', allwrite.role_runner());
BEGIN
  IF to_regprocedure(runner) IS NOT NULL THEN EXECUTE 'DROP FUNCTION ' || runner; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.close_to_role() FROM PUBLIC;
