/**
 * Keeps a table's constraints, defaults, policies, rules, triggers and row filters out of TOAST tables.
 *
 * To decode a row, the WAL sender scans these catalogs for its table. During a running transaction, PostgreSQL 18
 * permits table access only while the flag `bsysscan` is set (genam.c). Fetching a TOAST value is a scan of its own,
 * whose end clears the flag. The outer scan then fails at its next row, and the agent loses its capture connection.
 */

SET LOCAL allow_system_table_mods = on;
DO $$
DECLARE catalog regclass; names text; flattened text; chunks text;
BEGIN
  FOREACH catalog IN ARRAY '{pg_attrdef, pg_constraint, pg_policy, pg_publication_rel, pg_rewrite, pg_trigger}'::text[]
  LOOP
    -- A fixed compression method gives a definition the same size on every node.
    UPDATE pg_attribute SET attstorage = 'm', attcompression = 'p' WHERE attrelid = catalog AND attstorage = 'x';
    SELECT string_agg(attname, ', '), string_agg('(whole).' || attname, ', '),
           string_agg(format('pg_column_toast_chunk_id(%s)', attname), ', ')
      INTO names, flattened, chunks FROM pg_attribute WHERE attrelid = catalog AND attstorage = 'm';
    -- Moves existing definitions. A whole-row value contains its TOAST values.
    EXECUTE format('UPDATE %1$s c
                       SET (%2$s) = (SELECT %3$s FROM (SELECT w FROM %1$s w WHERE w.oid = c.oid OFFSET 0) AS r (whole))
                     WHERE c.oid >= 16384 AND coalesce(%4$s) IS NOT NULL', catalog, names, flattened, chunks);
  END LOOP;
END $$;
SET LOCAL allow_system_table_mods = off;

-- Rejects a new definition that might not fit into a page of its catalog.
CREATE OR REPLACE FUNCTION allwrite.reject_large_definitions(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  -- Leaves room for the row's other columns, and for OIDs that are longer on another node.
  bytes_max CONSTANT integer := 7500;
  large record;
BEGIN
  SELECT pg_describe_object(d.tableoid, d.oid, 0) AS name, d.bytes INTO large FROM (
    SELECT tableoid, oid, xmin, adrelid, pg_column_size(adbin) FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, xmin, conrelid,
      pg_column_size(conbin) + coalesce(pg_column_size(conkey), 0) FROM pg_constraint
    UNION ALL SELECT tableoid, oid, xmin, polrelid, pg_column_size(polroles)
      + coalesce(pg_column_size(polqual), 0) + coalesce(pg_column_size(polwithcheck), 0) FROM pg_policy
    UNION ALL SELECT tableoid, oid, xmin, prrelid,
      pg_column_size(prqual) + coalesce(pg_column_size(prattrs), 0) FROM pg_publication_rel
    UNION ALL SELECT tableoid, oid, xmin, ev_class, pg_column_size(ev_qual) + pg_column_size(ev_action) FROM pg_rewrite
    UNION ALL SELECT tableoid, oid, xmin, tgrelid,
      coalesce(pg_column_size(tgqual), 0) + pg_column_size(tgargs) + pg_column_size(tgattr) FROM pg_trigger
  ) AS d (tableoid, oid, xmin, relation, bytes)
   WHERE d.relation = ANY (relations) AND d.bytes > bytes_max AND allwrite.own_write(d.xmin)
     AND (SELECT c.relkind IN ('r', 'p') AND c.relpersistence <> 't' FROM pg_class c WHERE c.oid = d.relation) LIMIT 1;
  IF NOT FOUND THEN RETURN; END IF;
  RAISE EXCEPTION '% is too large for a cluster', large.name USING ERRCODE = '54000',
    DETAIL = format('Its compressed definition has %s bytes, and the limit is %s.', large.bytes, bytes_max),
    HINT = 'Move the expression into a function, or a list of values into a table or an enum.';
END $$;
REVOKE ALL ON FUNCTION allwrite.reject_large_definitions(oid[]) FROM PUBLIC;
