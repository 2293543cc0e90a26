/**
 * An index is invalid on the nodes where its function has failed (origin-only.sql, show_rows). That must not change the outcome of later
 * commands: ATTACH PARTITION would build a second index in place of an invalid one, and CLUSTER ON would fail. During such a command, the
 * other nodes therefore give these indexes the validity that they have on the origin node.
 */

-- On the origin: the validity of these tables' indexes that call the user's functions, as settings for the replay.
CREATE OR REPLACE FUNCTION allwrite.index_validity(relations oid[]) RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_strip_nulls(jsonb_build_object('allwrite.index_validity', jsonb_object_agg(i.indexrelid::regclass::text, i.indisvalid)::text))
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
   WHERE i.indrelid = ANY (relations) AND c.relpersistence <> 't' AND allwrite.by_functions(i.indexrelid)
$$;
REVOKE ALL ON FUNCTION allwrite.index_validity(oid[]) FROM PUBLIC;

-- Returns the indexes that it has changed. The planner ignores them, because they may lack rows.
CREATE OR REPLACE FUNCTION allwrite.borrow_validity(validity jsonb) RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  WITH changed AS (
    UPDATE pg_index i SET indisvalid = NOT i.indisvalid, indcheckxmin = true FROM jsonb_each_text(validity) v
     WHERE i.indexrelid = to_regclass(v.key) AND i.indisvalid <> v.value::boolean RETURNING i.indexrelid)
  SELECT ARRAY(TABLE changed)
$$;
REVOKE ALL ON FUNCTION allwrite.borrow_validity(jsonb) FROM PUBLIC;

-- An index is not made valid again if the replay has had to skip it.
CREATE OR REPLACE FUNCTION allwrite.restore_validity(validity jsonb, indexes oid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_index i SET indisvalid = i.indisready AND NOT v.value::boolean FROM jsonb_each_text(validity) v
   WHERE i.indexrelid = to_regclass(v.key) AND i.indexrelid = ANY (indexes)
$$;
REVOKE ALL ON FUNCTION allwrite.restore_validity(jsonb, oid[]) FROM PUBLIC;
