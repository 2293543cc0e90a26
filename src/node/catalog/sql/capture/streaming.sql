/**
 * Pauses and resumes the streaming of the current transaction.
 *
 * The decoder does not stream a transaction that has an incomplete change: TOAST rows without their main row, or an
 * INSERT ... ON CONFLICT that was never confirmed. It spills the following changes to disk instead, until the
 * transaction next inserts or updates a row. This also holds if the incomplete change failed and was rolled back to a
 * savepoint. Later deletes and truncations would then reach the agent after the capture message.
 *
 * A transaction that has become read-only cannot insert a row, so it cannot resume streaming. Its capture call emits a
 * probe instead: a transactional message, which is streamed in order with the rows. If the probe has not arrived before
 * the capture message, the agent rejects the commit (capture/decoder.ts).
 */

-- Always empty, and ignored by the agent (capture/decoder.ts). Inserting a negative number fails in the second index,
-- after the row has been written to the WAL. Each backend uses its own PID, so none waits for another.
CREATE TABLE IF NOT EXISTS allwrite.streaming (pid integer PRIMARY KEY);
CREATE INDEX IF NOT EXISTS streaming_error ON allwrite.streaming ((1 / greatest(pid, 0)));
REVOKE ALL ON allwrite.streaming FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.pause_streaming() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  INSERT INTO allwrite.streaming VALUES (-allwrite.raw_pg_backend_pid()) ON CONFLICT (pid) DO NOTHING;
EXCEPTION WHEN division_by_zero THEN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.pause_streaming() FROM PUBLIC;

-- Resumes streaming if pause_streaming() was called, also in a savepoint that was rolled back.
-- always: resume in any case, because a failed statement may have paused it.
CREATE OR REPLACE FUNCTION allwrite.resume_streaming(always boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  -- Only a pause inserts a row without deleting it.
  paused boolean := pg_stat_get_xact_tuples_inserted('allwrite.streaming'::regclass) <> pg_stat_get_xact_tuples_deleted('allwrite.streaming'::regclass);
  place tid;
BEGIN
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL OR NOT (paused OR always) OR current_setting('transaction_read_only')::boolean THEN RETURN; END IF;
  INSERT INTO allwrite.streaming VALUES (allwrite.raw_pg_backend_pid()) RETURNING ctid INTO place;
  DELETE FROM allwrite.streaming s WHERE s.ctid = place;
END $$;
REVOKE ALL ON FUNCTION allwrite.resume_streaming(boolean) FROM PUBLIC;
