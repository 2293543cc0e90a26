/**
 * Notices that DDL has changed the code of an index's function (ADR 50). The index then has entries of the old code, so
 * its next rebuild must reach all nodes. Backends must also reload it, because they keep its inlined and folded calls.
 * The apply worker would never do that.
 */

-- The functions that an index's function `root` may run. Each server fills the table from its own catalogs.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.indexed_code (root oid NOT NULL, function oid NOT NULL, digest text);
REVOKE ALL ON allwrite.indexed_code FROM PUBLIC;

-- Returns a digest of what determines a function's results, or NULL if the function is gone.
CREATE OR REPLACE FUNCTION allwrite.code_digest(function oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT encode(sha256(textsend(
           ROW(prosrc, probin, prosqlbody, proargdefaults, proconfig, prosecdef, proisstrict)::text)), 'hex')
    FROM pg_proc WHERE oid = function
$$;

-- Records the code of the indexes' functions. again: also looks for new callees of the functions that are known.
CREATE OR REPLACE FUNCTION allwrite.record_indexed_code(again boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  INSERT INTO allwrite.indexed_code
  SELECT r.root, c.function, allwrite.code_digest(c.function)
    FROM (SELECT f.function FROM allwrite.indexed_functions() f
          EXCEPT SELECT k.root FROM allwrite.indexed_code k WHERE NOT again) r (root),
         allwrite.reachable_code(ARRAY[r.root]) c
   WHERE NOT EXISTS (SELECT FROM allwrite.indexed_code k WHERE k.root = r.root AND k.function = c.function);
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
    SELECT k.root FROM allwrite.indexed_code k WHERE k.digest IS DISTINCT FROM allwrite.code_digest(k.function));
  outdated record;
BEGIN
  IF roots = '{}' THEN RETURN; END IF;
  FOR outdated IN
    SELECT i.indexrelid, t.oid::regclass AS relation, t.relkind FROM pg_index i JOIN pg_class t ON t.oid = i.indrelid
     WHERE i.indexrelid IN (SELECT f.relation FROM allwrite.indexed_functions() f WHERE f.function = ANY (roots))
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
