/**
 * Lets currval() and lastval() follow a pooled session to another connection (ADR 28).
 *
 * PostgreSQL keeps these values in the backend and has no function that sets them. The pool therefore reads them after
 * each transaction that may have allocated a value. When the session gets another connection, the pool runs DISCARD
 * SEQUENCES and stores the values in the setting allwrite.sequence_values. A value that the backend has is then newer
 * than the stored one, so the setting is used only if the backend has none.
 *
 * The values form a JSON object. Its keys are the OIDs of sequences, and `last` for lastval().
 */

GRANT EXECUTE ON FUNCTION allwrite.raw_currval(regclass), allwrite.raw_lastval() TO PUBLIC;

-- Returns currval(sequence), or lastval() if sequence is NULL.
CREATE OR REPLACE FUNCTION allwrite.restored_sequence_value(sequence regclass) RETURNS bigint
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  stored pg_catalog.text;
BEGIN
  RETURN CASE WHEN sequence IS NULL THEN allwrite.raw_lastval() ELSE allwrite.raw_currval(sequence) END;
EXCEPTION WHEN object_not_in_prerequisite_state THEN
  stored := pg_catalog.current_setting('allwrite.sequence_values')::pg_catalog.json
    OPERATOR(pg_catalog.->>) coalesce(sequence::pg_catalog.oid::pg_catalog.text, 'last');
  IF stored IS NULL THEN RAISE; END IF;
  RETURN stored;
END $$;

-- The planner inlines these two functions, so a session without stored values calls the built-ins directly.
CREATE OR REPLACE FUNCTION pg_catalog.currval(regclass) RETURNS bigint LANGUAGE sql VOLATILE AS $$
  SELECT CASE WHEN pg_catalog.current_setting('allwrite.sequence_values', true) OPERATOR(pg_catalog.<>) '' AND $1 IS NOT NULL
    THEN allwrite.restored_sequence_value($1) ELSE allwrite.raw_currval($1) END
$$;
CREATE OR REPLACE FUNCTION pg_catalog.lastval() RETURNS bigint LANGUAGE sql VOLATILE AS $$
  SELECT CASE WHEN pg_catalog.current_setting('allwrite.sequence_values', true) OPERATOR(pg_catalog.<>) ''
    THEN allwrite.restored_sequence_value(NULL) ELSE allwrite.raw_lastval() END
$$;

-- Returns the backend's values of lastval() and of these sequences. An undefined value is omitted. A value that cannot
-- be read is null, and the pool then forgets its copy.
CREATE OR REPLACE FUNCTION allwrite.current_values(sequences oid[]) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = '1ms' AS $$
DECLARE
  sequence oid;
  result jsonb := '{}';
BEGIN
  -- The NULL element stands for lastval().
  FOREACH sequence IN ARRAY array_append(sequences, NULL) LOOP
    BEGIN
      result := result || jsonb_build_object(coalesce(sequence::text, 'last'),
        (CASE WHEN sequence IS NULL THEN allwrite.raw_lastval() ELSE allwrite.raw_currval(sequence) END)::text);
    EXCEPTION
      WHEN object_not_in_prerequisite_state THEN NULL;
      WHEN OTHERS THEN result := result || jsonb_build_object(coalesce(sequence::text, 'last'), NULL);
    END;
  END LOOP;
  RETURN result;
END $$;

-- Like current_values(), for the sequences that the open transaction has used and those in `also`.
--
-- The transaction holds a lock on each sequence that it has used, but reading the server's locks takes 0.3 ms. The
-- backend's unflushed block counters take 0.4 us for each sequence of the database, so they are used if there are few
-- sequences. The counters miss values that come from a sequence's cache. They also show sequences of recent
-- transactions, which another session may have locked since.
CREATE OR REPLACE FUNCTION allwrite.sequence_values(also oid[]) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  -- About 700 sequences.
  scanned_bytes_max CONSTANT integer := 65536;
  use_locks boolean := pg_relation_size('pg_sequence_here') > scanned_bytes_max OR current_setting('track_counts') = 'off';
  used oid[];
BEGIN
  IF NOT use_locks THEN
    SELECT array_agg(s.seqrelid), bool_or(s.seqcache > 1) INTO used, use_locks FROM pg_sequence_here s
     WHERE s.seqcache > 1 OR pg_stat_get_xact_blocks_fetched(s.seqrelid) > 0;
  END IF;
  IF use_locks THEN
    used := ARRAY(SELECT l.relation FROM pg_lock_status() l
                   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.mode = 'RowExclusiveLock'
                     AND EXISTS (SELECT FROM pg_sequence_here s WHERE s.seqrelid = l.relation OFFSET 0));
  END IF;
  RETURN allwrite.current_values(used || also);
END $$;

-- Counts a transaction whose sequences the agent knows (outcome.sql). Returns the count, a space and their values.
CREATE OR REPLACE FUNCTION allwrite.count_with_sequences(id text, sequences oid[]) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  RETURN pg_catalog.concat(allwrite.count_transaction(id), ' ', allwrite.current_values(sequences));
END $$;
