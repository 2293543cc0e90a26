/**
 * Nodes differ in which indexes are valid: a node may not have finished a concurrent build, or an index's function may have failed there.
 * That must not change the outcome of later commands. ATTACH PARTITION would build a second index in place of an invalid one, CLUSTER ON
 * would fail, and a partitioned index would stay invalid. The other nodes therefore replay such a command with the origin's validity.
 *
 * They cannot wait for their builds instead, because a build waits for locks that are released only after this record.
 */

-- On the origin, after the command: the validity of the indexes of these relations, and of their ancestors, as settings for the replay.
CREATE OR REPLACE FUNCTION allwrite.index_validity(relations oid[]) RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  WITH own AS MATERIALIZED (SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = ANY (relations) OR i.indexrelid = ANY (relations))
  SELECT jsonb_strip_nulls(jsonb_build_object('allwrite.index_validity', jsonb_object_agg(i.indexrelid::regclass::text, i.indisvalid)::text))
    FROM (TABLE own UNION SELECT pg_partition_ancestors(indexrelid)::oid FROM own) listed JOIN pg_index i USING (indexrelid) JOIN pg_class c ON c.oid = i.indexrelid
   WHERE c.relpersistence <> 't' AND c.relnamespace NOT IN ('pg_toast'::regnamespace, 'allwrite'::regnamespace)
$$;
REVOKE ALL ON FUNCTION allwrite.index_validity(oid[]) FROM PUBLIC;

-- Called before the replay. Returns the indexes that it has changed. The planner ignores them, because they may lack rows.
CREATE OR REPLACE FUNCTION allwrite.borrow_validity(validity jsonb) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE index record; changed oid[] := '{}';
BEGIN
  FOR index IN
    SELECT i.indexrelid, i.indrelid::regclass AS relation, t.relkind, v.value::boolean AS is_valid
      FROM jsonb_each_text(validity) v JOIN pg_index i ON i.indexrelid = to_regclass(v.key) JOIN pg_class t ON t.oid = i.indrelid
     WHERE i.indisvalid <> v.value::boolean AND t.relkind <> 'p' ORDER BY i.indrelid LOOP
    -- Ends a running build, which is repaired later. LOCK does not accept a materialized view.
    IF index.relkind = 'r' THEN EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', index.relation); END IF;
    UPDATE pg_index SET indisvalid = index.is_valid, indcheckxmin = true WHERE indexrelid = index.indexrelid AND indisvalid <> index.is_valid;
    IF FOUND THEN changed := changed || index.indexrelid; END IF;
  END LOOP;
  RETURN changed;
END $$;
REVOKE ALL ON FUNCTION allwrite.borrow_validity(jsonb) FROM PUBLIC;

-- Called after the replay. A borrowed index is not made valid again if the replay has had to skip it. A partitioned index has no rows,
-- and keeps the origin's validity.
CREATE OR REPLACE FUNCTION allwrite.restore_validity(validity jsonb, borrowed oid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_index i SET indisvalid = CASE c.relkind WHEN 'I' THEN v.value::boolean ELSE i.indisready AND NOT v.value::boolean END
    FROM jsonb_each_text(validity) v, pg_class c
   WHERE i.indexrelid = to_regclass(v.key) AND c.oid = i.indexrelid
     AND (i.indexrelid = ANY (borrowed) OR c.relkind = 'I' AND i.indisvalid <> v.value::boolean)
$$;
REVOKE ALL ON FUNCTION allwrite.restore_validity(jsonb, oid[]) FROM PUBLIC;
