/** The functions with which a node scans its tables for a verification. Only the agent calls them. */

-- Returns the properties of a table that must not change between a snapshot and a scan. TRUNCATE and rewrites are not
-- MVCC-safe, and give the table a new file. Columns that were added after last_column do not matter.
CREATE OR REPLACE FUNCTION allwrite.verify_fingerprint(target oid, last_column integer) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ROW(n.nspname, c.relname, c.relfilenode, c.reltablespace, c.relowner, r.rolsuper, c.relforcerowsecurity,
             ARRAY(SELECT ROW(a.attname, a.atttypid) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum BETWEEN 1 AND last_column ORDER BY a.attnum))::text
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_roles r ON r.oid = c.relowner WHERE c.oid = target
$$;
REVOKE ALL ON FUNCTION allwrite.verify_fingerprint(oid, integer) FROM PUBLIC;

-- Returns whether planning a query on the table could run code that its owner wrote. The planner simplifies the expressions
-- of indexes and statistics objects. Only a superuser can define a C function or a base type.
CREATE OR REPLACE FUNCTION allwrite.verify_needs_owner(target oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT NOT r.rolsuper AND EXISTS (
    SELECT FROM (SELECT 'pg_class'::regclass, i.indexrelid FROM pg_index i WHERE i.indrelid = target
                 UNION ALL SELECT 'pg_statistic_ext'::regclass, s.oid FROM pg_statistic_ext s WHERE s.stxrelid = target) o (classid, objid)
      JOIN pg_depend d ON d.classid = o.classid AND d.objid = o.objid
     WHERE CASE d.refclassid
             WHEN 'pg_type'::regclass THEN NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = d.refobjid AND t.typtype IN ('b', 'e') AND t.typelem = 0)
             WHEN 'pg_proc'::regclass THEN NOT EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = d.refobjid AND l.lanname = 'c')
             ELSE d.refclassid = 'pg_operator'::regclass END)
    FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner WHERE c.oid = target
$$;
REVOKE ALL ON FUNCTION allwrite.verify_needs_owner(oid) FROM PUBLIC;

-- Runs a query as the table's owner, who cannot write meanwhile (catalog/sql/apply/owners.sql). The caller must roll back.
-- The runner's OID differs from those of the applier's runners, which would otherwise wait for this transaction.
CREATE OR REPLACE FUNCTION allwrite.verify_as_owner(target regclass, query text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE runner text := allwrite.open_to_owner(target, 16381) ->> 'call'; result text;
BEGIN
  SET LOCAL transaction_read_only = on;
  EXECUTE format('SELECT %s($1)', runner) INTO result USING query;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.verify_as_owner(regclass, text) FROM PUBLIC;

-- Returns the definition of an index that the snapshot shows under this name. pg_get_indexdef() reads the current catalogs,
-- in which a concurrent build may have replaced the index. Such a build does not pass through the commit order.
CREATE OR REPLACE FUNCTION allwrite.verify_index_definition(index oid, name name) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE definition text := pg_get_indexdef(index);
BEGIN
  IF strpos(definition, format(' INDEX %I ON ', name)) > 0 THEN RETURN definition; END IF;
  RAISE EXCEPTION 'index "%" has changed', name USING ERRCODE = '40001';
END $$;
REVOKE ALL ON FUNCTION allwrite.verify_index_definition(oid, name) FROM PUBLIC;

-- Declare the function without installing amcheck, whose objects users could see and drop. It runs an index's functions as
-- the table's owner.
DO $$ BEGIN
  CREATE OR REPLACE FUNCTION allwrite.bt_index_check(index regclass, heapallindexed boolean) RETURNS void
  AS '$libdir/amcheck', 'bt_index_check' LANGUAGE c STRICT;
  REVOKE ALL ON FUNCTION allwrite.bt_index_check(regclass, boolean) FROM PUBLIC;
EXCEPTION WHEN undefined_file OR undefined_function THEN NULL;
END $$;
