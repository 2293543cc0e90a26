/**
 * CREATE TABLE … (LIKE … INCLUDING INDEXES) copies whatever indexes the original has on that node, and names the copies
 * in the order of their OIDs. REINDEX CONCURRENTLY and an unfinished DROP INDEX CONCURRENTLY make nodes differ in both.
 * After the replay, the other nodes therefore give the new table the origin's indexes.
 */

-- Lists the indexes of a table that belong to no constraint.
CREATE OR REPLACE FUNCTION allwrite.plain_indexes(relation oid) RETURNS TABLE (name text, definition text, note text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off @setExact@ AS $$
  SELECT i.indexrelid::regclass::text, pg_get_indexdef(i.indexrelid), obj_description(i.indexrelid, 'pg_class')
    FROM pg_index i
   WHERE i.indrelid = relation AND NOT EXISTS (
     SELECT FROM pg_constraint k WHERE k.conrelid = relation AND k.conindid = i.indexrelid AND k.contype <> 'f')
$$;
REVOKE ALL ON FUNCTION allwrite.plain_indexes(oid) FROM PUBLIC;

-- On the origin, after the command: the plain_indexes() of the tables that it has made, as a setting for the replay.
CREATE OR REPLACE FUNCTION allwrite.copied_indexes(made oid[]) RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_strip_nulls(jsonb_build_object('allwrite.copied_indexes', jsonb_object_agg(c.oid::regclass::text,
           (SELECT coalesce(jsonb_agg(i), '[]') FROM allwrite.plain_indexes(c.oid) i))::text))
    FROM pg_class c WHERE c.oid = ANY (made) AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
$$;
REVOKE ALL ON FUNCTION allwrite.copied_indexes(oid[]) FROM PUBLIC;

-- Called after the replay, while the tables are empty. The corrections run as the statement's role.
CREATE OR REPLACE FUNCTION allwrite.adopt_copied_indexes(tables jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
DECLARE correction text;
BEGIN
  FOR correction IN
    WITH wanted AS (SELECT i.* FROM jsonb_each(tables) t,
                           jsonb_to_recordset(t.value) i (name text, definition text, note text)),
         present AS (SELECT i.* FROM jsonb_object_keys(tables) t, allwrite.plain_indexes(t::regclass) i)
    SELECT sql FROM (
      SELECT 1, 'DROP INDEX ' || name FROM (TABLE present EXCEPT TABLE wanted) surplus
      UNION ALL SELECT 2, format('%s; COMMENT ON INDEX %s IS %L', definition, name, note)
        FROM (TABLE wanted EXCEPT TABLE present) missing) c (step, sql)
     ORDER BY step
  LOOP
    EXECUTE allwrite.role_call() USING correction;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.adopt_copied_indexes(jsonb) FROM PUBLIC;
