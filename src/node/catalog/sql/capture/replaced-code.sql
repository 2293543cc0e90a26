/**
 * Notices that DDL has changed the code that an index runs (ADR 50). The index then has entries of the old code, so its
 * next rebuild of any kind must reach all nodes. Backends must also reload it, because they keep its inlined and folded
 * calls. The apply worker would never do that.
 */

-- root: a function or text search configuration that an index names. part: an object that determines its results.
-- Each server fills the table from its own catalogs.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.indexed_code (root oid NOT NULL, part oid NOT NULL, digest text);
REVOKE ALL ON allwrite.indexed_code FROM PUBLIC;

-- Returns a digest of a function, an enum's label or a text search configuration, or NULL if the object is gone.
CREATE OR REPLACE FUNCTION allwrite.code_digest(part oid) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  RETURN encode(sha256(textsend(coalesce(
    (SELECT ROW(prosrc, probin, prosqlbody, proargdefaults, proconfig, prosecdef, proisstrict,
                aggtransfn::oid, aggfinalfn::oid, agginitval)::text
       FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid = oid WHERE oid = part),
    (SELECT enumlabel::text FROM pg_enum WHERE oid = part),
    (SELECT string_agg(ROW(m.maptokentype, d.oid, d.dictinitoption)::text, '' ORDER BY m.maptokentype, m.mapseqno)
       FROM pg_ts_config_map m JOIN pg_ts_dict d ON d.oid = m.mapdict WHERE m.mapcfg = part)))), 'hex');
END $$;

-- Returns the indexes and partitioned tables with their roots.
CREATE OR REPLACE FUNCTION allwrite.index_roots() RETURNS TABLE (relation oid, root oid)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT f.relation, f.function FROM allwrite.indexed_functions() f
  UNION ALL SELECT objid, refobjid FROM pg_depend
   WHERE refclassid = 'pg_ts_config'::regclass AND classid = 'pg_class'::regclass
$$;

-- Returns the functions that a root may run, and the enum labels and configurations that they may use.
CREATE OR REPLACE FUNCTION allwrite.code_parts(root oid) RETURNS SETOF oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  RETURN QUERY
  SELECT root UNION SELECT part FROM allwrite.reachable_code(ARRAY[root]) c JOIN pg_proc p ON p.oid = c.function,
    allwrite.names_in(c.body) names, LATERAL (
      SELECT c.function
      UNION ALL SELECT e.oid FROM pg_enum e WHERE e.enumtypid = ANY (allwrite.contained_types(p.proargtypes::oid[]
        || ARRAY(SELECT t.oid FROM pg_type t WHERE t.typname = ANY (names) AND t.oid >= 16384)))
      UNION ALL SELECT g.oid FROM pg_ts_config g WHERE g.cfgname = ANY (names)
      UNION ALL SELECT d.refobjid FROM pg_depend d
                 WHERE d.classid = p.tableoid AND d.objid = p.oid AND d.refclassid = 'pg_ts_config'::regclass
    ) parts (part);
END $$;

-- Records the parts of new roots. again: also checks whether the names in known functions now mean other functions.
-- Such a change gets a digest that matches nothing.
CREATE OR REPLACE FUNCTION allwrite.record_indexed_code(again boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  INSERT INTO allwrite.indexed_code
  SELECT r.root, part, allwrite.code_digest(part)
    FROM (SELECT i.root FROM allwrite.index_roots() i EXCEPT SELECT k.root FROM allwrite.indexed_code k) r,
         allwrite.code_parts(r.root) part;
  IF NOT again THEN RETURN; END IF;
  INSERT INTO allwrite.indexed_code
  SELECT r.root, part, 'new'
    FROM (SELECT DISTINCT k.root FROM allwrite.indexed_code k) r, allwrite.code_parts(r.root) part
   WHERE NOT EXISTS (SELECT FROM allwrite.indexed_code k WHERE k.root = r.root AND k.part = part.part)
     AND EXISTS (SELECT FROM pg_proc p WHERE p.oid = part.part);
  IF FOUND THEN PERFORM allwrite.mark_outdated_indexes(); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.record_indexed_code(boolean) FROM PUBLIC;

-- The mark of an outdated index. It names the index's file, so a rebuild makes it void. A logged table would be
-- replicated, so the mark is in an option of the first column that PostgreSQL reads only for foreign tables.
CREATE OR REPLACE FUNCTION allwrite.outdated_mark(index oid) RETURNS text[]
LANGUAGE sql STABLE RETURN ARRAY['allwrite_outdated=' || pg_relation_filenode(index)::text];

-- Every server calls this after a command. Marking an index also makes all backends reload it.
CREATE OR REPLACE FUNCTION allwrite.mark_outdated_indexes() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
  roots oid[] := ARRAY(
    SELECT k.root FROM allwrite.indexed_code k WHERE k.digest IS DISTINCT FROM allwrite.code_digest(k.part));
  outdated record;
BEGIN
  IF roots = '{}' THEN RETURN; END IF;
  FOR outdated IN
    SELECT i.indexrelid, t.oid::regclass AS relation, t.relkind FROM pg_index i JOIN pg_class t ON t.oid = i.indrelid
     WHERE i.indexrelid IN (SELECT r.relation FROM allwrite.index_roots() r WHERE r.root = ANY (roots))
       AND t.relkind IN ('r', 'm') ORDER BY i.indexrelid
  LOOP
    -- Keeps DROP INDEX away from the catalog row. LOCK does not accept a materialized view.
    IF outdated.relkind = 'r' THEN EXECUTE format('LOCK ONLY %s IN ACCESS SHARE MODE', outdated.relation); END IF;
    UPDATE pg_attribute SET attfdwoptions = allwrite.outdated_mark(attrelid)
     WHERE attrelid = outdated.indexrelid AND attnum = 1;
  END LOOP;
  DELETE FROM allwrite.indexed_code WHERE root = ANY (roots);
  PERFORM allwrite.record_indexed_code(false);
END $$;
REVOKE ALL ON FUNCTION allwrite.mark_outdated_indexes() FROM PUBLIC;

-- Returns whether the index's code has changed since it was built, or before the current transaction has rebuilt it.
CREATE OR REPLACE FUNCTION allwrite.is_outdated(index oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN EXISTS (
    SELECT FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
     WHERE a.attrelid = index AND a.attnum = 1 AND a.attfdwoptions IS NOT NULL
       AND CASE WHEN a.attfdwoptions = allwrite.outdated_mark(index) THEN true
                WHEN age(c.xmin) <= 0 THEN allwrite.own_write(c.xmin) END);
END $$;
