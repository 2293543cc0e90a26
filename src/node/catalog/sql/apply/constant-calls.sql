/**
 * A backend evaluates a call without a column, such as tenant(), once. It keeps the result with the index's definition,
 * or in the plan of the calling function. The applier serves many origin sessions, so it must discard such results when
 * the settings or the role change (ADR 50).
 */

-- Returns whether a backend may keep a result that depends on a setting or the role for the table's indexes or
-- partition keys.
CREATE OR REPLACE FUNCTION allwrite.folds_context(relation oid) RETURNS boolean
LANGUAGE plpgsql STABLE
SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE trees text;
BEGIN
  PERFORM FROM pg_trigger g WHERE g.tgrelid = relation AND g.tgname = '~allwrite_settings';
  IF NOT FOUND THEN
    -- A partitioned table has no such trigger.
    RETURN EXISTS (SELECT FROM pg_inherits i WHERE i.inhparent = relation AND allwrite.folds_context(i.inhrelid));
  END IF;
  trees := allwrite.indexed_trees(relation);
  RETURN EXISTS (
    SELECT FROM allwrite.tree_functions(trees) f, allwrite.reachable_code(ARRAY[f]) c
     WHERE f >= 16384 AND (c.reads <> '{}' OR c.by_role) AND (c.function <> f OR allwrite.has_constant_call(trees, f)));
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
