/**
 * LIKE and PARTITION OF copy the indexes that a table has on that node, and name the copies in the order of their OIDs.
 * REINDEX CONCURRENTLY and an unfinished DROP INDEX CONCURRENTLY make nodes differ in both. After the replay, the other
 * nodes therefore drop surplus copies, and give the others the origin's names.
 *
 * They never create a copy, because the printed definition of an index may parse into another one, or not at all.
 */

-- Lists the indexes of these tables. shape: everything that LIKE copies, and the table, but not the name.
CREATE OR REPLACE FUNCTION allwrite.index_shapes(tables oid[]) RETURNS TABLE (index oid, name name, shape text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off @setExact@ AS $$
  SELECT c.oid, c.relname, md5(concat_ws(' | ',
           replace(pg_get_indexdef(c.oid), format('INDEX %I ON ', c.relname), ''), obj_description(c.oid, 'pg_class'),
           (SELECT pg_get_constraintdef(k.oid) FROM pg_constraint k
             WHERE k.conrelid = i.indrelid AND k.conindid = c.oid AND k.contype <> 'f')))
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid WHERE i.indrelid = ANY (tables)
$$;
REVOKE ALL ON FUNCTION allwrite.index_shapes(oid[]) FROM PUBLIC;

-- On the origin, after a command that may have copied indexes. Returns the copies as a setting for the replay.
CREATE OR REPLACE FUNCTION allwrite.copied_indexes(statement text, made oid[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  tables oid[] := ARRAY(SELECT c.oid FROM pg_class c
                         WHERE c.oid = ANY (made) AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't');
  copies jsonb := (SELECT jsonb_agg(jsonb_build_array(s.name, s.shape) ORDER BY s.index)
                     FROM allwrite.index_shapes(tables) s);
  original regclass;
BEGIN
  IF copies IS NOT NULL AND allwrite.has_word(statement, 'including') THEN
    SELECT t.oid INTO original
      FROM pg_class t JOIN pg_index i ON i.indrelid = t.oid JOIN pg_class c ON c.oid = i.indexrelid
     WHERE t.oid = ANY ((SELECT allwrite.locked_relations('AccessShareLock'))::oid[])
       AND c.relname ~ '^allwrite_dropped_|_cc(new|old)[0-9]*$' AND t.relname = ANY (allwrite.names_in(statement));
    IF FOUND THEN
      RAISE EXCEPTION 'cannot copy the indexes of % while this node rebuilds or drops one concurrently', original
        USING ERRCODE = '0A000', HINT = 'Try again when that has finished.';
    END IF;
  END IF;
  RETURN jsonb_build_object('allwrite.copied_indexes', jsonb_build_object(
    'tables', tables::regclass[]::text[], 'copies', coalesce(copies, '[]'))::text);
END $$;
REVOKE ALL ON FUNCTION allwrite.copied_indexes(text, oid[]) FROM PUBLIC;

-- Called after the replay, with that setting.
CREATE OR REPLACE FUNCTION allwrite.adopt_copied_indexes(origin jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  tables oid[] := ARRAY(SELECT jsonb_array_elements_text(origin -> 'tables')::regclass);
  copy record; renamed regclass[] := '{}'; names text[] := '{}';
BEGIN
  FOR copy IN
    WITH present AS (SELECT s.*, row_number() OVER (PARTITION BY s.shape ORDER BY s.index) AS number
                       FROM allwrite.index_shapes(tables) s),
         wanted AS (SELECT c ->> 0 AS name, c ->> 1 AS shape, row_number() OVER (PARTITION BY c ->> 1 ORDER BY n) AS number
                      FROM jsonb_array_elements(origin -> 'copies') WITH ORDINALITY e (c, n))
    SELECT p.index::regclass, w.name FROM present p FULL JOIN wanted w USING (shape, number)
     WHERE p.name IS DISTINCT FROM w.name
  LOOP
    IF copy.index IS NULL THEN
      RAISE EXCEPTION 'this node has not made the origin node''s index %', copy.name;
    ELSIF copy.name IS NOT NULL THEN
      -- Two copies may have to exchange their names.
      EXECUTE format('ALTER INDEX %s RENAME TO allwrite_copy_%s', copy.index, copy.index::oid);
      renamed := renamed || copy.index; names := names || copy.name;
    -- The index of a partition is dropped with its parent.
    ELSIF EXISTS (SELECT FROM pg_class c WHERE c.oid = copy.index AND NOT c.relispartition) THEN
      EXECUTE format('DROP INDEX %s', copy.index);
    END IF;
  END LOOP;
  FOR i IN 1 .. cardinality(renamed) LOOP EXECUTE format('ALTER INDEX %s RENAME TO %I', renamed[i], names[i]); END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.adopt_copied_indexes(jsonb) FROM PUBLIC;
