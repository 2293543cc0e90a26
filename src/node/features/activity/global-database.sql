/**
 * Aurora Global Database's monitoring functions. The rows come from the supervisor of the session's machine. LSN columns hold journal
 * positions, and columns that have no counterpart are NULL.
 */

CREATE OR REPLACE FUNCTION allwrite.global_database(part text) RETURNS json
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE response json := allwrite.ask_nodes('global database', NULL);
BEGIN
  IF response IS NULL OR response ->> 'failure' IS NOT NULL THEN
    RAISE EXCEPTION 'could not read the status of the regions' USING ERRCODE = '58000',
      DETAIL = coalesce(response ->> 'failure', 'The status is available only in client sessions.');
  END IF;
  RETURN response -> 'result' -> part;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.aurora_global_db_status() RETURNS TABLE (
  aws_region text, highest_lsn_written bigint, durability_lag_in_msec bigint, rpo_lag_in_msec bigint,
  last_lag_calculation_time timestamptz, feedback_epoch bigint, feedback_xmin bigint)
LANGUAGE sql VOLATILE ROWS 2 SET search_path = pg_catalog, pg_temp AS $$
  SELECT r.name, r.position, r."durabilityLagMs", r."rpoLagMs", clock_timestamp(), NULL::bigint, NULL::bigint
    FROM json_to_recordset(allwrite.global_database('regions')) AS r (name text, position bigint, "durabilityLagMs" bigint, "rpoLagMs" bigint)
$$;

CREATE OR REPLACE FUNCTION pg_catalog.aurora_global_db_instance_status() RETURNS TABLE (
  server_id text, session_id text, aws_region text, durable_lsn bigint, highest_lsn_rcvd bigint,
  feedback_epoch bigint, feedback_xmin bigint, oldest_read_view_lsn bigint, visibility_lag_in_msec bigint)
LANGUAGE sql VOLATILE ROWS 4 SET search_path = pg_catalog, pg_temp AS $$
  SELECT n.name, CASE WHEN n."isWriter" THEN 'MASTER_SESSION_ID' END, n.region, n.applied, n.received,
         NULL::bigint, NULL::bigint, NULL::bigint, n."staleMs"
    FROM json_to_recordset(allwrite.global_database('nodes')) AS n (
      name text, "isWriter" boolean, region text, applied bigint, received bigint, "staleMs" bigint)
$$;
