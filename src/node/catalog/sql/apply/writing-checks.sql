/**
 * Finds the CHECK constraints whose functions may write. The origin node's writes are in the journal, so another node that evaluated such
 * a constraint would write twice. Rows of these tables are therefore applied by SQL, with the checks disabled (apply/sql-applier/check-bypass.ts).
 *
 * The search reads the functions' source. A word in a string or comment also counts, which only makes the apply slower.
 */

-- Returns whether a function, or any function that its source names, may write. Only a VOLATILE function can write, but any function can call one.
CREATE OR REPLACE FUNCTION allwrite.may_write(function oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
  RETURN EXISTS (
    WITH RECURSIVE reached (oid) AS (
      SELECT function
      UNION SELECT called.oid FROM reached, LATERAL (SELECT allwrite.names_in(p.prosrc) AS names, p.prosqlbody FROM pg_proc p WHERE p.oid = reached.oid OFFSET 0) caller, LATERAL (
        SELECT p.oid FROM (SELECT oid, pronamespace FROM pg_proc WHERE proname = ANY (caller.names) OFFSET 0) p
         WHERE p.pronamespace <> 'allwrite'::regnamespace OR 'allwrite' = ANY (caller.names)
        UNION ALL SELECT allwrite.tree_functions(caller.prosqlbody::text)) called
       WHERE called.oid >= 16384)
    SELECT FROM reached, LATERAL (SELECT * FROM pg_proc WHERE oid = reached.oid OFFSET 0) p JOIN pg_language l ON l.oid = p.prolang
     -- The command types 2 to 5 are UPDATE, INSERT, DELETE and MERGE.
     WHERE p.provolatile = 'v' AND (l.lanname = 'c' OR p.prosqlbody::text ~ ':commandType [2-5] '
       OR p.prosrc ~* '\m(insert|update|delete|merge|truncate|copy|notify|execute|create|alter|drop|comment|grant|revoke|refresh)\M'));
END $$;
REVOKE ALL ON FUNCTION allwrite.may_write(oid) FROM PUBLIC;

-- The tables that have such a constraint, or a column whose values contain a domain that has one. A row can move between partitions,
-- so all tables of a partition tree are included.
CREATE OR REPLACE FUNCTION allwrite.tables_with_writing_checks() RETURNS TABLE (oid oid, schema name, name name, root_schema name, root_name name)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE tables oid[]; domains oid[];
BEGIN
  WITH calls AS MATERIALIZED (
    SELECT d.objid, CASE WHEN d.refclassid = 'pg_proc'::regclass THEN d.refobjid ELSE (SELECT o.oprcode::oid FROM pg_operator o WHERE o.oid = d.refobjid) END AS function
      FROM (SELECT * FROM pg_depend WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OFFSET 0) d WHERE d.classid = 'pg_constraint'::regclass),
  writers AS MATERIALIZED (SELECT f.function FROM (SELECT DISTINCT function FROM calls OFFSET 0) f WHERE allwrite.may_write(f.function))
  SELECT array_agg(k.conrelid) FILTER (WHERE k.conrelid <> 0), array_agg(k.contypid) FILTER (WHERE k.contypid <> 0) INTO tables, domains
    FROM pg_constraint k WHERE k.oid = ANY (ARRAY(SELECT objid FROM calls JOIN writers USING (function))) AND k.conbin IS NOT NULL;
  IF tables IS NULL AND domains IS NULL THEN RETURN; END IF;

  RETURN QUERY
  -- A column, type or constraint depends on each type that it uses. The relation of a composite type leads on to that type.
  WITH RECURSIVE users (class, object) AS (
    SELECT 'pg_type'::regclass::oid, unnest(domains)
    UNION SELECT next.* FROM users u, LATERAL (
      SELECT d.classid, d.objid FROM pg_depend d WHERE u.class = 'pg_type'::regclass AND d.refclassid = u.class AND d.refobjid = u.object
      UNION ALL SELECT 'pg_type'::regclass, c.reltype FROM pg_class c WHERE u.class = 'pg_class'::regclass AND c.oid = u.object AND c.reltype <> 0
      UNION ALL SELECT 'pg_type'::regclass, k.contypid FROM pg_constraint k WHERE u.class = 'pg_constraint'::regclass AND k.oid = u.object AND k.contypid <> 0
      UNION ALL SELECT 'pg_class'::regclass, k.conrelid FROM pg_constraint k WHERE u.class = 'pg_constraint'::regclass AND k.oid = u.object AND k.conrelid <> 0) next),
  roots AS MATERIALIZED (
    SELECT DISTINCT coalesce(pg_partition_root(t)::oid, t) AS root FROM unnest(tables || ARRAY(SELECT object FROM users WHERE class = 'pg_class'::regclass)) t),
  -- pg_partition_tree() would wait for locks.
  members (root, member) AS (
    SELECT root, root FROM roots
    UNION SELECT m.root, i.inhrelid FROM members m JOIN pg_class p ON p.oid = m.member AND p.relkind = 'p' JOIN pg_inherits i ON i.inhparent = p.oid)
  SELECT c.oid, n.nspname, c.relname, rn.nspname, r.relname
    FROM members m JOIN pg_class c ON c.oid = m.member JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_class r ON r.oid = m.root JOIN pg_namespace rn ON rn.oid = r.relnamespace
   WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't';
END $$;
REVOKE ALL ON FUNCTION allwrite.tables_with_writing_checks() FROM PUBLIC;
