/**
 * Reports the names on which a command depends although its text does not contain them (ADR 8).
 */

-- Returns whether a row of these relations can contain an object's name (catalog/object-identifiers.ts).
CREATE OR REPLACE FUNCTION allwrite.stores_names(relations oid[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
  RETURN '{@namingTypes@}' && allwrite.contained_types(
    ARRAY(SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = ANY (relations) AND a.attnum > 0));
END $$;

-- PostgreSQL numbers a constraint's generated name until it is unique in the schema. Returns the tables and domains
-- whose constraints have the lower numbers. An element is NULL if no constraint has one of these names.
CREATE OR REPLACE FUNCTION allwrite.lower_number_owners(generated name, schema oid) RETURNS name[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE base text := rtrim(generated, '0123456789'); number text := substr(generated, length(base) + 1);
BEGIN
  IF number = '' THEN RETURN '{}'; END IF;
  -- A foreign key has a numbered copy for each referenced partition, so the search could take quadratic time.
  IF length(number) > 2 THEN RETURN '{NULL}'; END IF;
  RETURN ARRAY(
    SELECT DISTINCT (SELECT coalesce((SELECT c.relname FROM pg_class c WHERE c.oid = k.conrelid),
                                     (SELECT t.typname FROM pg_type t WHERE t.oid = k.contypid))
                       FROM pg_constraint k
                      WHERE k.conname = concat(base, nullif(n, 0))::name AND k.connamespace = schema LIMIT 1)
      FROM generate_series((right(base, 1) = '_')::integer, number::integer - 1) n);
END $$;

-- Returns the constraints that the running command has written, if PostgreSQL could generate their names.
-- The result is a list of WrittenConstraint (catalog/ddl.ts), or NULL.
CREATE OR REPLACE FUNCTION allwrite.written_constraints(relations oid[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
  since bigint := allwrite.last_checkpoint();
  types oid[] := ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_type'::regclass);
  renamed oid[] := ARRAY(
    SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_constraint'::regclass);
BEGIN
  RETURN (
    SELECT jsonb_agg(jsonb_build_object(
             'schema', (pg_identify_object_as_address('pg_namespace'::regclass, k.connamespace, 0)).object_names[1],
             'name', k.conname,
             'numberedAfter', CASE
               WHEN starts_with(k.conname, owner || '_') OR k.conparentid <> 0 AND k.conname ~ '_\d+$'
                 -- The owner's name may have been truncated.
                 OR octet_length(k.conname) >= @truncatedBytesMin@ AND starts_with(k.conname, left(owner, 6))
                    AND (k.conislocal OR k.contype IN ('p', 'u', 'x'))
               THEN allwrite.lower_number_owners(k.conname, k.connamespace) END))
      FROM pg_constraint k, coalesce((SELECT c.relname FROM pg_class c WHERE c.oid = k.conrelid),
                                     (SELECT t.typname FROM pg_type t WHERE t.oid = k.contypid)) owner
     WHERE (k.conrelid = ANY (relations) OR k.contypid = ANY (types) OR k.oid = ANY (renamed))
       AND k.conname ~ '_(check|not_null|[fp]?key|excl|\d)\d*$' AND allwrite.written_after(k.xmin, k.cmin, since));
END $$;
REVOKE ALL ON FUNCTION allwrite.written_constraints(oid[]) FROM PUBLIC;
