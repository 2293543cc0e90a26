/**
 * Runs the agent's statements on a table as the table's owner, unless the owner is a superuser (ADR 47). CHECKs,
 * indexes and generated columns call code that the owner chose, and any role can own a table, so that code must not run
 * with the agent's privileges (runners.sql).
 *
 * The owner may have fewer privileges than the agent needs. Privileges on its own table can be revoked, FORCE ROW LEVEL
 * SECURITY can filter its rows, and it may lack USAGE on the schema. These restrictions are lifted in the catalogs
 * within the transaction and restored before it commits, so no other transaction sees the change.
 */

-- Returns the privileges that an owner lacks on its table, or NULL if it has all.
CREATE OR REPLACE FUNCTION allwrite.owner_lacks(target oid, owner oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(p, ', ') FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'TRUNCATE']) AS p WHERE NOT has_table_privilege(owner, target, p)
$$;
REVOKE ALL ON FUNCTION allwrite.owner_lacks(oid, oid) FROM PUBLIC;

-- Returns an expression for an ACL. An empty ACL must have one dimension, which a literal cannot express.
CREATE OR REPLACE FUNCTION allwrite.acl_sql(acl aclitem[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN cardinality(acl) = 0 THEN 'pg_catalog.acldefault(''c'', 0)' ELSE quote_nullable(acl) END
$$;

-- Gives a role a runner, these privileges on the table, USAGE on its schema, and an exemption from row security.
-- Returns a JSON object. call: the runner. oid: its OID, which can be passed as `spare` once it is dropped. undo: the
-- statements that revert all of this, in order. Another backend may have its own runner for the same table.
-- It restores the ACLs as they were, because REVOKE would also remove the role's privileges on columns.
CREATE OR REPLACE FUNCTION allwrite.open_to(target regclass, role oid, privileges text[], kind text, spare oid)
RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  called text := concat_ws('_', kind, target::oid, role, allwrite.raw_pg_backend_pid());
  undo text[] := ARRAY[format('DROP FUNCTION allwrite.%s(text)', called)];
  relation pg_class; schema pg_namespace;
BEGIN
  SELECT * INTO STRICT relation FROM pg_class WHERE oid = target;
  IF relation.relrowsecurity AND (relation.relforcerowsecurity OR relation.relowner <> role)
     OR EXISTS (SELECT FROM unnest(privileges) p WHERE NOT has_table_privilege(role, target, p)) THEN
    -- Wait for concurrent changes to the table's definition, which would update the same catalog row.
    IF relation.relkind <> 'm' THEN EXECUTE format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE', target); END IF;
    UPDATE pg_class SET relrowsecurity = false,
           relacl = coalesce(relacl, acldefault('r', relowner))
             || makeaclitem(role, relowner, array_to_string(privileges, ','), false)
     WHERE oid = target RETURNING old.* INTO STRICT relation;
    undo := undo || format('UPDATE pg_catalog.pg_class SET relrowsecurity = %L, relacl = %s WHERE oid = %s',
                           relation.relrowsecurity, allwrite.acl_sql(relation.relacl), relation.oid);
  END IF;
  IF NOT has_schema_privilege(role, relation.relnamespace, 'USAGE') THEN
    UPDATE pg_namespace SET nspacl = coalesce(nspacl, acldefault('n', nspowner))
      || makeaclitem(role, nspowner, 'USAGE', false)
     WHERE oid = relation.relnamespace RETURNING old.* INTO STRICT schema;
    undo := undo || format('UPDATE pg_catalog.pg_namespace SET nspacl = %s WHERE oid = %s',
                           allwrite.acl_sql(schema.nspacl), schema.oid);
  END IF;
  RETURN jsonb_build_object('call', 'allwrite.' || called, 'undo', undo,
                            'oid', allwrite.make_runner('allwrite.run_query(text)', called::name, role, spare));
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to(regclass, oid, text[], text, oid) FROM PUBLIC;

-- Calls open_to() for the table's owner. Returns NULL if the owner is a superuser.
DROP FUNCTION IF EXISTS allwrite.open_to_owner(regclass);
CREATE OR REPLACE FUNCTION allwrite.open_to_owner(target regclass, spare oid) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  owner oid := (SELECT r.oid FROM pg_class c JOIN pg_authid r ON r.oid = c.relowner
                 WHERE c.oid = target AND NOT r.rolsuper);
BEGIN
  IF owner IS NULL THEN RETURN NULL; END IF;
  RETURN allwrite.open_to(target, owner, '{SELECT, INSERT, UPDATE, DELETE, TRUNCATE}', 'as_owner', spare);
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to_owner(regclass, oid) FROM PUBLIC;

-- Returns whether the table's owner can become the role, or grant itself the right to. The owner's code then gains
-- nothing from running as that role, even if a record names it falsely.
CREATE OR REPLACE FUNCTION allwrite.may_apply_as(target oid, writer oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT pg_has_role(c.relowner, writer, 'SET, MEMBER WITH ADMIN OPTION') FROM pg_class c WHERE c.oid = target
$$;

-- Calls open_to() for the role that wrote the rows. Returns NULL unless the table's indexes depend on that role
-- (capture/index-writes.sql). The role may have had only a column's privileges, and has passed row security already.
CREATE OR REPLACE FUNCTION allwrite.open_to_writer(target regclass, spare oid, writer_name text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE writer oid := (SELECT r.oid FROM pg_roles r WHERE r.rolname = writer_name);
BEGIN
  IF (allwrite.may_apply_as(target, writer)
    AND 'allwrite.writer' = ANY (allwrite.observed_settings(target))) IS NOT TRUE THEN
    RETURN NULL;
  END IF;
  RETURN allwrite.open_to(target, writer, '{SELECT, INSERT, UPDATE}', 'as_writer', spare);
END $$;
REVOKE ALL ON FUNCTION allwrite.open_to_writer(regclass, oid, text) FROM PUBLIC;

-- Runs one statement as the table's owner, on behalf of a journaled statement. Reads need this too, because the planner
-- calls the IMMUTABLE functions in a table's indexes with the current role's privileges.
CREATE OR REPLACE FUNCTION allwrite.as_owner(target regclass, statement text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE opened jsonb := allwrite.open_to_owner(target, allwrite.spare_oid(true)); step text; result text;
BEGIN
  IF opened IS NULL THEN
    EXECUTE '@applyMark@' || statement INTO result;
    RETURN result;
  END IF;
  EXECUTE format('SELECT %s($1)', opened->>'call') INTO result USING statement;
  FOR step IN SELECT jsonb_array_elements_text(opened->'undo') LOOP EXECUTE step; END LOOP;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.as_owner(regclass, text) FROM PUBLIC;
