/**
 * Finds the transaction that wrote a key that violates a constraint. The agent calls it if a transaction chose the key
 * under its locks (index.ts).
 *
 * A snapshot does not show where a row came from, so the function reads the WAL to find the rows that other nodes'
 * transactions have written since. Keys are compared in the text form of the error, which depends on the session's
 * settings.
 */

-- Returns the key that `detail` names and the journal position of its transaction (as replication origin progress), if
-- another node wrote it and it was applied here after `known`. Otherwise returns NULL. since is an LSN before that.
-- Expression indexes are skipped, because they run user-defined code.
CREATE OR REPLACE FUNCTION allwrite.taken_key(schema_name text, table_name text, constraint_name text, detail text, since pg_lsn, known pg_lsn,
  settings jsonb, OUT key text, OUT place pg_lsn)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Reading more WAL than this is not worth the cost, so only the most recent part is read.
  range_max CONSTANT numeric := 4 * 1024 * 1024;
  upto pg_lsn := allwrite.raw_pg_logical_emit_message(false, 'allwrite_flush', '', true);
  relation oid;
  file oid;
  columns text;
  shown text;
  places tid[];
  origins pg_lsn[];
BEGIN
  SELECT c.oid, pg_relation_filenode(c.oid), string_agg(pg_get_indexdef(x.indexrelid, k::int, true), ', ' ORDER BY k),
         string_agg(format('CASE WHEN r.%1$I IS NOT DISTINCT FROM NULL THEN ''null'' ELSE format(''%%s'', r.%1$I) END', a.attname), ', ' ORDER BY k)
    INTO relation, file, columns, shown
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_index x ON x.indrelid = c.oid
    JOIN pg_class i ON i.oid = x.indexrelid CROSS JOIN generate_series(1, x.indnkeyatts) AS k
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = x.indkey[k - 1]
   WHERE n.nspname = schema_name AND c.relname = table_name AND i.relname = constraint_name AND x.indexprs IS NULL
   GROUP BY c.oid;
  IF relation IS NULL THEN RETURN; END IF;
  WITH wal AS MATERIALIZED (
    SELECT w.* FROM allwrite.wal_records(greatest(since, upto - range_max), upto) w WHERE w.resource_manager IN ('Heap', 'Transaction')),
  theirs AS (
    SELECT w.xid, substring(w.description FROM 'origin: node \d+, lsn ([0-9A-F]+/[0-9A-F]+)')::pg_lsn AS origin
      FROM wal w WHERE w.record_type = 'COMMIT')
  SELECT array_agg(w.place), array_agg(t.origin) INTO places, origins
    FROM theirs t JOIN (
      SELECT w.xid, tidin(textout(format('(%s,%s)', substring(w.block_ref FROM '^blkref #0: rel \d+/\d+/' || file || ' fork main blk (\d+)'),
               substring(w.description FROM '\m(?:new_)?off: (\d+)')))) AS place
        FROM wal w WHERE w.record_type ~ '^(INSERT|UPDATE|HOT_UPDATE)' AND w.block_ref ~ ('^blkref #0: rel \d+/\d+/' || file || ' fork main')) w ON w.xid = t.xid
   WHERE t.origin > known;
  IF places IS NULL THEN RETURN; END IF;
  PERFORM set_config(s.key, s.value, true) FROM jsonb_each_text(settings) s;
  EXECUTE format('SELECT k.key, ($2)[array_position($1, k.place)] FROM (
      SELECT r.ctid AS place, concat(%L, concat_ws('', '', %s), '')'') AS key FROM ONLY %s r WHERE r.ctid = ANY ($1)) k
     WHERE strpos($3, k.key) > 0 LIMIT 1', format('(%s)=(', columns), shown, format('%I.%I', schema_name, table_name))
    INTO key, place USING places, origins, detail;
EXCEPTION WHEN undefined_function THEN RETURN;
END $$;
REVOKE ALL ON FUNCTION allwrite.taken_key(text, text, text, text, pg_lsn, pg_lsn, jsonb) FROM PUBLIC;
