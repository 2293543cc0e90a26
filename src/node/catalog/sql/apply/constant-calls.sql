/**
 * A backend evaluates a call with only constant arguments, such as tenant(), once. It keeps the result with the index's
 * definition, or in the plan of the calling function. The applier outlives many origin sessions, so it must discard
 * such results when a setting, the role or a table that they read changes (ADR 50).
 */

-- Returns a row for each function that reads a setting, the role or `relations` when a backend folds this call.
-- is_constant: all arguments of the call are constant. Otherwise, any immutable function that it calls counts.
CREATE OR REPLACE FUNCTION allwrite.folded_code(called oid, is_constant boolean)
RETURNS TABLE (relations oid[])
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT c.relations
    FROM allwrite.reachable_code(CASE WHEN is_constant THEN ARRAY[called] ELSE ARRAY(
      SELECT p.oid FROM allwrite.reachable_code(ARRAY[called]) r JOIN pg_proc p ON p.oid = r.function
       WHERE p.oid <> called AND p.provolatile = 'i') END) c
   WHERE c.reads <> '{}' OR c.by_role OR c.relations <> '{}'
  UNION ALL SELECT '{}' FROM allwrite.implicit_settings(CASE WHEN is_constant THEN ARRAY[called] ELSE '{}' END, '')
$$;

-- Returns the calls of user functions in the indexes and partition keys of these tables.
CREATE OR REPLACE FUNCTION allwrite.indexed_calls(relations oid[])
RETURNS TABLE (called oid, is_constant boolean, callers oid[])
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
  SELECT f, allwrite.has_constant_call(trees, f), array_agg(relation)
    FROM unnest(relations) relation, allwrite.indexed_trees(relation) trees, allwrite.tree_functions(trees) f
   WHERE trees IS NOT NULL AND f >= 16384 GROUP BY 1, 2
$$;

-- Returns those of the tables whose constant calls read a setting, the role or a table.
CREATE OR REPLACE FUNCTION allwrite.folding_tables(relations oid[]) RETURNS TABLE (relation oid, reads_table boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  SELECT unnest(k.callers), c.reads_table FROM allwrite.indexed_calls(relations) k,
    LATERAL (SELECT bool_or(f.relations <> '{}') FROM allwrite.folded_code(k.called, k.is_constant) f) c (reads_table)
   WHERE c.reads_table IS NOT NULL
$$;

-- Returns whether the CHECK of a domain has such a call.
CREATE OR REPLACE FUNCTION allwrite.has_folding_domain() RETURNS boolean
LANGUAGE plpgsql STABLE
SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
BEGIN
  RETURN EXISTS (
    SELECT FROM (SELECT DISTINCT f, allwrite.has_constant_call(k.conbin::text, f)
                   FROM pg_constraint k, allwrite.tree_functions(k.conbin::text) f
                  WHERE k.contypid >= 16384 AND f >= 16384) k (called, is_constant)
      JOIN pg_proc p ON p.oid = k.called, allwrite.folded_code(k.called, k.is_constant AND p.provolatile = 'i'));
END $$;

-- Returns NULL if a backend keeps no such result for the table or its partitions. Otherwise returns the tables that
-- the calls read, with their parents and children, as a JSON array.
CREATE OR REPLACE FUNCTION allwrite.folded_inputs(relation oid) RETURNS text
LANGUAGE plpgsql STABLE
SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE tables oid[] := relation || ARRAY(SELECT relid::oid FROM pg_partition_tree(relation)); inputs oid[];
BEGIN
  PERFORM FROM pg_index i WHERE i.indrelid = ANY (tables) AND coalesce(i.indexprs, i.indpred) IS NOT NULL
    UNION ALL SELECT FROM pg_partitioned_table p WHERE p.partrelid = ANY (tables) AND p.partexprs IS NOT NULL
    UNION ALL SELECT FROM pg_trigger g WHERE g.tgrelid = ANY (tables) AND g.tgname = '~allwrite_settings';
  IF NOT FOUND THEN RETURN NULL; END IF;
  SELECT array_agg(input) INTO inputs
    FROM allwrite.indexed_calls(tables) k, allwrite.folded_code(k.called, k.is_constant) c
    LEFT JOIN unnest(c.relations) input ON true;
  IF inputs IS NULL THEN RETURN NULL; END IF;
  RETURN (
    WITH RECURSIVE related (oid) AS (
      SELECT unnest(inputs)
      UNION SELECT unnest(ARRAY[inhparent, inhrelid]) FROM related r JOIN pg_inherits ON r.oid IN (inhparent, inhrelid))
    SELECT coalesce(json_agg(json_build_object('schema', n.nspname, 'name', c.relname)), '[]')
      FROM related JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace);
END $$;

-- Discards those results. Only a catalog change makes a backend reload an index. It is rolled back, so no other
-- backend notices it.
CREATE OR REPLACE FUNCTION allwrite.discard_folded(relations regclass[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  UPDATE pg_attribute a SET attnum = a.attnum FROM pg_index i
   WHERE i.indrelid = ANY (relations::oid[]) AND coalesce(i.indexprs, i.indpred) IS NOT NULL
     AND a.attrelid = i.indexrelid AND a.attnum = 1;
  -- The backend also processes the update's invalidations before this command.
  DISCARD PLANS;
  RAISE SQLSTATE 'AW00S';
EXCEPTION WHEN SQLSTATE 'AW00S' THEN
END $$;
REVOKE ALL ON FUNCTION allwrite.discard_folded(regclass[]) FROM PUBLIC;

-- The same before a replayed statement, which may build any index. After a change of a table that an index reads, a
-- rebuild must also see the new rows.
CREATE OR REPLACE FUNCTION allwrite.discard_all_folded() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE indexes oid[]; functions oid[];
BEGIN
  SELECT array_agg(f.relation), array_agg(DISTINCT f.function) INTO indexes, functions
    FROM allwrite.indexed_functions() f;
  IF functions IS NULL THEN RETURN; END IF;
  PERFORM FROM allwrite.reachable_code(functions) c WHERE c.reads <> '{}' OR c.by_role OR c.relations <> '{}';
  IF NOT FOUND THEN RETURN; END IF;
  PERFORM allwrite.discard_folded(
    ARRAY(SELECT i.indrelid::regclass FROM pg_index i WHERE i.indexrelid = ANY (indexes)));
END $$;
REVOKE ALL ON FUNCTION allwrite.discard_all_folded() FROM PUBLIC;

-- Runs a command that leaves these tables without rows. PostgreSQL still evaluates the constant calls of their indexes,
-- which may fail here although the origin's backend had their results. The second attempt therefore uses stubs.
-- The command runs under the caller's search_path, so every name and operator is qualified.
CREATE OR REPLACE FUNCTION allwrite.run_without_rows(tables oid[], command text, argument text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE functions pg_catalog.text[];
BEGIN
  EXECUTE command USING argument;
EXCEPTION WHEN OTHERS THEN
  functions := allwrite.constant_call_functions(tables);
  IF functions IS NULL OR NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
  PERFORM allwrite.suspend_evaluation('{}', functions);
  EXECUTE command USING argument;
  PERFORM allwrite.resume_evaluation(true), allwrite.discard_folded(tables::pg_catalog.regclass[]);
END $$;
REVOKE ALL ON FUNCTION allwrite.run_without_rows(oid[], text, text) FROM PUBLIC;

-- Returns the signatures of the functions to stub for that, or NULL.
CREATE OR REPLACE FUNCTION allwrite.constant_call_functions(tables oid[]) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT array_agg(DISTINCT k.called::regprocedure::text) FROM allwrite.indexed_calls(tables) k
   WHERE EXISTS (SELECT FROM allwrite.folded_code(k.called, k.is_constant))
$$;

-- Repeats a failed statement in that way if its tables are empty, as during a rewrite. Returns whether it succeeded.
CREATE OR REPLACE FUNCTION allwrite.apply_without_rows(tables oid[], statement text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM FROM pg_catalog.unnest(tables) t WHERE pg_catalog.pg_relation_size(t) OPERATOR(pg_catalog.>) 0;
  IF FOUND OR allwrite.constant_call_functions(tables) IS NULL THEN RETURN false; END IF;
  PERFORM allwrite.run_without_rows(tables, allwrite.role_call(), statement);
  RETURN true;
EXCEPTION WHEN OTHERS THEN
  IF NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
  RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_without_rows(oid[], text) FROM PUBLIC;
