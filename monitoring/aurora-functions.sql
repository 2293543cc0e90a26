-- Aurora's monitoring functions for Allwrite (docs/aurora.md). Run this script as postgres in each database that needs them.
--
-- They are not built in, because tools take their presence as proof of Aurora and then call functions that Allwrite lacks.

BEGIN;

CREATE OR REPLACE FUNCTION public.aurora_version() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('%s.%s.0', v / 10000, v % 10000) FROM CAST(current_setting('server_version_num') AS integer) v
$$;

CREATE OR REPLACE FUNCTION public.aurora_db_instance_identifier() RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(n.instance, n.name)
    FROM json_to_recordset(allwrite.global_database('nodes')) AS n (name text, instance text, "isOwn" boolean)
   WHERE n."isOwn"
$$;

CREATE OR REPLACE FUNCTION public.aurora_replica_status() RETURNS TABLE (
  server_id text, session_id text, durable_lsn bigint, highest_lsn_rcvd bigint, current_read_lsn bigint,
  cur_replay_latency_in_usec bigint, active_txns integer, is_current boolean, last_transport_error integer,
  last_error_timestamp timestamptz, last_update_timestamp timestamptz, feedback_xmin bigint, feedback_epoch bigint,
  replica_lag_in_msec double precision, log_stream_speed_in_kib_per_second double precision, log_buffer_sequence_number bigint,
  oldest_read_view_trx_id bigint, oldest_read_view_lsn bigint, pending_read_ios bigint, read_ios bigint, iops integer, cpu double precision)
LANGUAGE plpgsql VOLATILE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  FOR server_id, session_id, durable_lsn, highest_lsn_rcvd, current_read_lsn, replica_lag_in_msec, last_update_timestamp IN
    -- Scripts select the replicas with session_id <> 'MASTER_SESSION_ID', so that column must not be NULL.
    SELECT coalesce(n.instance, n.name), CASE WHEN n."isWriter" THEN 'MASTER_SESSION_ID' ELSE n.name END,
           n.applied, n.received, n.applied, n."lagMs", clock_timestamp()
      FROM json_to_recordset(allwrite.global_database('nodes')) AS n (
        name text, instance text, "isWriter" boolean, applied bigint, received bigint, "lagMs" bigint)
     WHERE n.applied IS NOT NULL
  LOOP
    RETURN NEXT;
  END LOOP;
END $$;

COMMIT;
