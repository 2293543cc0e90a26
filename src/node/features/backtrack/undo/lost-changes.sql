/**
 * The functions that the script of `allwrite region lost --sql` calls (backup/lost/script.ts). They need no backtrack window.
 */

/*
 * Writes one part of a lost transaction, as conditional writes. Returns false, after a warning for each conflict, if the caller must roll back.
 * complete: no more rows follow before the next DDL or the commit, so the foreign keys of all parts are checked.
 */
CREATE OR REPLACE FUNCTION allwrite.repeat_changes(label text, changes jsonb, complete boolean) RETURNS boolean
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
  matches := allwrite.match_rows(mine);
  IF NOT EXISTS (SELECT FROM unnest(matches) m WHERE m.conflict IS NOT NULL) THEN
    matches := allwrite.write_rows(mine, matches, cardinality(matches));
    IF cardinality(matches) = 0 AND complete THEN matches := ARRAY(SELECT allwrite.check_written_rows(mine)); END IF;
  END IF;
  FOR conflict IN SELECT allwrite.describe_conflicts(mine, matches) LOOP
    RAISE WARNING '% is skipped: %', label, conflict;
    is_clean := false;
  END LOOP;
  DELETE FROM allwrite.row_change c WHERE c.request = mine;
  RETURN is_clean;
END $$;

/*
 * Moves the sequences of a table's columns past the values that lost transactions used. ranges: [lowest, highest] by column name.
 *
 * A node may have leased these values again since the failover, even if the sequence is already beyond them. So the sequence always restarts, after
 * both these values and all leases.
 */
CREATE OR REPLACE FUNCTION allwrite.advance_sequences(schema_name text, table_name text, ranges jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass := to_regclass(format('%I.%I', schema_name, table_name)); used record; leased bigint;
BEGIN
  FOR used IN
    SELECT s.seqrelid::regclass AS sequence, s.seqincrement AS step, s.seqmin, s.seqmax,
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
    -- This changes nothing, but it locks the sequence and conflicts with any later lease.
    EXECUTE format('ALTER SEQUENCE %s INCREMENT BY %s', used.sequence, used.step);
    leased := (pg_get_sequence_data(used.sequence)).last_value;
    IF leased = (CASE WHEN used.step > 0 THEN used.seqmax ELSE used.seqmin END) THEN
      RAISE WARNING 'sequence % was not advanced, because all of its values have been leased', used.sequence USING HINT = 'Set it with setval().';
    ELSE
      PERFORM setval(used.sequence, (CASE WHEN used.step > 0 THEN greatest(leased, used.high) ELSE least(leased, used.low) END)::bigint);
    END IF;
  END LOOP;
END $$;

REVOKE ALL ON FUNCTION allwrite.repeat_changes, allwrite.advance_sequences FROM PUBLIC;
