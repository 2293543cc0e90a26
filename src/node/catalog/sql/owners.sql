/**
 * Statements that the agent runs about a table as the table's owner, where that is no superuser (ADR 47): what CHECKs, indexes and generated
 * columns call is code that the owner has vouched for, and anybody may own a table; it must not run with the agent's rights (runners.sql).
 *
 * The owner may have less than the agent needs: rights to its own table can be taken away, FORCE ROW LEVEL SECURITY filters its rows, its schema
 * may be closed to it. All that is out of force in the catalog inside the transaction, and in force again before it commits: no other
 * transaction ever sees it so.
 */

-- What an owner lacks of the rights to its table; NULL: nothing.
CREATE OR REPLACE FUNCTION allwrite.owner_lacks(target oid, owner oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(p, ', ') FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'TRUNCATE']) AS p WHERE NOT has_table_privilege(owner, target, p)
$$;
REVOKE ALL ON FUNCTION allwrite.owner_lacks(oid, oid) FROM PUBLIC;

-- call: a runner of the owner's for queries; oid: its OID, to be given as `spare` when it is gone; undo: statements that take all of this back, in order. NULL:
-- the owner is a superuser. Another backend may have a runner of its own for the table.
DROP FUNCTION IF EXISTS allwrite.open_to_owner(regclass);
CREATE OR REPLACE FUNCTION allwrite.open_to_owner(target regclass, spare oid) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE own record; called text := 'as_owner_' || target::oid || '_' || allwrite.raw_pg_backend_pid(); call text := 'allwrite.' || called; runner oid; undo text[];
BEGIN
  SELECT r.oid AS owner, r.rolname AS role, c.relforcerowsecurity AS forced, allwrite.owner_lacks(c.oid, r.oid) AS lacks,
         n.oid AS schema_oid, n.nspname AS schema, NOT has_schema_privilege(r.oid, n.oid, 'USAGE') AS lacks_schema
    INTO own
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_roles r ON r.oid = c.relowner
   WHERE c.oid = target AND NOT r.rolsuper;
  IF NOT FOUND THEN RETURN NULL; END IF;
  runner := allwrite.make_runner('allwrite.run_query(text)', called::name, own.owner, spare);
  undo := ARRAY[format('DROP FUNCTION %s(text)', call)];
  IF own.lacks IS NOT NULL OR own.forced THEN
    -- Whoever changes the table's schema or its rights has to be gone first: its catalog row would be changed by two.
    EXECUTE format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE', target);
    PERFORM FROM pg_class WHERE oid = target FOR UPDATE;
  END IF;
  IF own.lacks IS NOT NULL THEN
    EXECUTE format('GRANT %s ON TABLE %s TO %I', own.lacks, target, own.role);
    undo := undo || format('REVOKE %s ON TABLE %s FROM %I', own.lacks, target, own.role);
  END IF;
  IF own.forced THEN
    UPDATE pg_class SET relforcerowsecurity = false WHERE oid = target;
    undo := undo || format('UPDATE pg_catalog.pg_class SET relforcerowsecurity = true WHERE oid = %s', target::oid);
  END IF;
  IF own.lacks_schema THEN
    PERFORM FROM pg_namespace WHERE oid = own.schema_oid FOR UPDATE;
    undo := undo || format('REVOKE USAGE ON SCHEMA %I FROM %I', own.schema, own.role);
    -- What nothing was ever granted on says so by nothing at all.
    IF (SELECT nspacl IS NULL FROM pg_namespace WHERE oid = own.schema_oid) THEN
      undo := undo || format('UPDATE pg_catalog.pg_namespace SET nspacl = NULL WHERE oid = %s', own.schema_oid);
    END IF;
    EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I', own.schema, own.role);
  END IF;
  RETURN jsonb_build_object('call', call, 'oid', runner, 'undo', undo);
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to_owner(regclass, oid) FROM PUBLIC;

-- Runs one statement so, for one of the journal's. Reading is no safer than writing: the planner calls what is IMMUTABLE in a table's indexes, with whose rights it plans.
CREATE OR REPLACE FUNCTION allwrite.as_owner(target regclass, statement text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE opened jsonb := allwrite.open_to_owner(target, 16382); step text; result text;
BEGIN
  IF opened IS NULL THEN
    EXECUTE statement INTO result;
    RETURN result;
  END IF;
  EXECUTE format('SELECT %s($1)', opened->>'call') INTO result USING statement;
  FOR step IN SELECT jsonb_array_elements_text(opened->'undo') LOOP EXECUTE step; END LOOP;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.as_owner(regclass, text) FROM PUBLIC;
