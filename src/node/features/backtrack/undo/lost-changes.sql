/**
 * The functions that the script of `allwrite region lost --sql` calls (backup/lost/script.ts). They need no backtrack window.
 *
 * If a skipped transaction created a key, an unrelated row may have that key now. Later transactions must neither change that row nor refer to it.
 * The script therefore keeps the skipped keys, as {table: [{column: value}]}, in a psql variable, which survives rollbacks and reconnections.
 */

DROP FUNCTION IF EXISTS allwrite.repeat_changes(text, jsonb, boolean);

-- Lists the key columns of each unique index on plain columns.
CREATE OR REPLACE FUNCTION allwrite.unique_keys(target regclass) RETURNS SETOF text[]
LANGUAGE sql STABLE ROWS 2 SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = ANY (i.indkey[:i.indnkeyatts - 1]))
    FROM pg_index i WHERE i.indrelid = target AND i.indisunique AND i.indexprs IS NULL AND i.indpred IS NULL
$$;

-- Lists the unique keys that each change creates or, unless `created`, those by which it finds its row.
CREATE OR REPLACE FUNCTION allwrite.keys_of_changes(changes jsonb, created boolean) RETURNS TABLE (number bigint, root text, key jsonb)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH change AS MATERIALIZED (
    SELECT e.number, to_regclass(format('%I.%I', e.c->>'schema', e.c->>'table')) AS target, e.c FROM jsonb_array_elements(changes) WITH ORDINALITY e (c, number)),
  index AS MATERIALIZED (
    SELECT t.target, allwrite.root_name(t.target) AS root, k.names FROM (SELECT DISTINCT target FROM change) t, allwrite.unique_keys(t.target) k (names))
  SELECT c.number, i.root, k.key FROM change c JOIN index i USING (target), LATERAL (
      SELECT jsonb_strip_nulls(jsonb_object_agg(n, coalesce(CASE WHEN created THEN c.c->'new'->n END, c.c->'key'->n))) AS key FROM unnest(i.names) n) k
   WHERE k.key ?& i.names AND CASE WHEN created THEN c.c->'new' ?| i.names ELSE c.c->>'action' <> 'insert' END
$$;

-- Adds the keys that one part of a skipped transaction would have created. The keys of the rows that it would have changed are listed
-- under "changed TABLE", because other rows may still refer to those.
CREATE OR REPLACE FUNCTION allwrite.add_skipped_keys(skipped jsonb, changes jsonb) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT skipped || coalesce(jsonb_object_agg(t.root, coalesce(skipped->t.root, '[]') || t.keys), '{}')
    FROM (SELECT k.root, jsonb_agg(k.key) AS keys FROM allwrite.keys_of_changes(changes, true) k GROUP BY k.root
          UNION ALL SELECT 'changed ' || k.root, jsonb_agg(k.key) FROM allwrite.keys_of_changes(changes, false) k GROUP BY k.root) t
$$;

/*
 * Writes one part of a lost transaction, as conditional writes. Returns false, after a warning for each conflict, if the caller must roll back.
 * complete: no more rows follow before the next DDL or the commit, so the foreign keys of all parts are checked.
 */
CREATE OR REPLACE FUNCTION allwrite.repeat_changes(label text, changes jsonb, skipped jsonb, complete boolean) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_custom_plan AS $$
DECLARE
  -- The state after the transaction's earlier parts.
  earlier jsonb := coalesce(nullif(current_setting('allwrite.repeated_changes', true), '')::jsonb, jsonb_build_object('request', gen_random_uuid(), 'count', 0, 'tables', '[]'::jsonb));
  mine uuid := earlier->>'request'; first integer := earlier->'count'; fresh boolean := allwrite.is_fresh_transaction();
  tables jsonb := (SELECT coalesce(jsonb_agg(DISTINCT t.name), '[]') FROM (
    SELECT jsonb_array_elements(earlier->'tables') UNION ALL SELECT jsonb_build_array(c->'schema', c->'table') FROM jsonb_array_elements(changes) c) t (name));
  matches allwrite.row_match[]; conflict text; is_clean boolean := true;
BEGIN
  IF tables <> earlier->'tables' THEN
    PERFORM allwrite.lock_for_past(tables);
    IF fresh THEN PERFORM allwrite.ask_past('{"do": "locked", "fresh": true}'); END IF;
  END IF;
  PERFORM set_config('allwrite.repeated_changes', jsonb_build_object('request', mine, 'count', first + jsonb_array_length(changes), 'tables', tables)::text, true);
  INSERT INTO allwrite.row_change
  SELECT mine, first + e.number, e.number, e.c->>'schema', e.c->>'table', e.c->>'action', coalesce(e.c->'key', '{}'), coalesce(e.c->'old', '{}'), coalesce(e.c->'new', '{}'), e.c->>'conflict'
    FROM jsonb_array_elements(changes) WITH ORDINALITY e (c, number);
  IF skipped <> '{}' THEN
    UPDATE allwrite.row_change c SET conflict = 'a skipped transaction wrote the row' WHERE c.request = mine AND c.number = ANY (ARRAY(
      SELECT first + k.number::integer FROM allwrite.keys_of_changes(changes, false) k
       WHERE (k.root, k.key) IN (SELECT regexp_replace(t.key, '^changed ', ''), jsonb_array_elements(t.value) FROM jsonb_each(skipped) t)));
  END IF;
  matches := allwrite.match_rows(mine);
  IF NOT EXISTS (SELECT FROM unnest(matches) m WHERE m.conflict IS NOT NULL) THEN
    matches := allwrite.write_rows(mine, matches, cardinality(matches));
    IF cardinality(matches) = 0 AND complete THEN matches := ARRAY(SELECT allwrite.check_written_rows(mine, skipped)); END IF;
  END IF;
  FOR conflict IN SELECT allwrite.describe_conflicts(mine, matches) LOOP
    RAISE WARNING '% is skipped: %', label, conflict;
    is_clean := false;
  END LOOP;
  DELETE FROM allwrite.row_change c WHERE c.request = mine;
  RETURN is_clean;
END $$;

/*
 * Moves a sequence past the values that the old primary region leased or used.
 *
 * A node may have leased these values again since the failover, even if the sequence is already beyond them. So the sequence always restarts, after
 * both these values and all leases.
 */
CREATE OR REPLACE FUNCTION allwrite.advance_sequence(name text, lost numeric) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass := to_regclass(name); declared record; last numeric;
BEGIN
  SELECT s.seqincrement AS step, s.seqmin, s.seqmax INTO declared FROM pg_sequence s WHERE s.seqrelid = target;
  IF NOT FOUND THEN
    RAISE WARNING 'sequence % was not advanced to %, because it does not exist', name, lost;
    RETURN;
  END IF;
  -- This changes nothing, but it locks the sequence and conflicts with any later lease.
  EXECUTE format('ALTER SEQUENCE %s INCREMENT BY %s', target, declared.step);
  SELECT q.next - q.increment INTO last FROM allwrite.range g JOIN allwrite.sequence q ON q.name = g.name
   WHERE g.sequence = target;
  last := CASE WHEN declared.step > 0 THEN greatest(last, lost, declared.seqmin) ELSE least(last, lost, declared.seqmax) END;
  IF last + declared.step BETWEEN declared.seqmin AND declared.seqmax THEN
    PERFORM setval(target, last::bigint);
  ELSE
    RAISE WARNING 'sequence % was not advanced, because all of its values have been leased', target USING HINT = 'Set it with setval().';
  END IF;
END $$;

-- Advances the sequences of a table's columns. ranges: [lowest, highest] by column name.
CREATE OR REPLACE FUNCTION allwrite.advance_sequences(schema_name text, table_name text, ranges jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass := to_regclass(format('%I.%I', schema_name, table_name)); used record;
BEGIN
  FOR used IN
    SELECT s.seqrelid::regclass AS sequence, s.seqincrement AS step,
           greatest(min((ranges->a.attname->>0)::numeric), s.seqmin) AS low, least(max((ranges->a.attname->>1)::numeric), s.seqmax) AS high
      FROM pg_attribute a CROSS JOIN LATERAL (
        SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = a.attrelid AND d.refobjsubid = a.attnum AND d.classid = 'pg_class'::regclass
        UNION SELECT d.refobjid FROM pg_attrdef f JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = f.oid AND d.refclassid = 'pg_class'::regclass
               WHERE f.adrelid = a.attrelid AND f.adnum = a.attnum) d
      JOIN pg_sequence s ON s.seqrelid = d.objid
     WHERE a.attrelid = ANY (target::oid || ARRAY(SELECT p.relid::oid FROM pg_partition_ancestors(target) p)) AND ranges ? a.attname
     GROUP BY s.seqrelid, s.seqincrement, s.seqmin, s.seqmax ORDER BY 1
  LOOP
    CONTINUE WHEN used.low > used.high;
    PERFORM allwrite.advance_sequence(used.sequence::text, CASE WHEN used.step > 0 THEN used.high ELSE used.low END);
  END LOOP;
END $$;

REVOKE ALL ON FUNCTION allwrite.unique_keys, allwrite.keys_of_changes, allwrite.add_skipped_keys, allwrite.repeat_changes, allwrite.advance_sequence, allwrite.advance_sequences FROM PUBLIC;
