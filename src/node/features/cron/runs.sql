/**
 * The replicated state of the jobs, and the transactions with which a node starts and ends a run (scheduler.ts).
 */

-- One row for each job that is active or running. A dump omits it, so a restored job starts its schedule anew.
CREATE TABLE IF NOT EXISTS allwrite.cron_state (
  jobid bigint PRIMARY KEY,
  schedule text NOT NULL,
  -- The next run is the first that the schedule has after this time.
  scheduled_at timestamptz NOT NULL,
  -- The node of the latest run.
  node integer,
  is_running boolean NOT NULL DEFAULT false,
  -- The running job's row in cron.job_run_details.
  runid bigint,
  ended_at timestamptz
);
CREATE TABLE IF NOT EXISTS allwrite.cron_heartbeat (node integer PRIMARY KEY, beats bigint NOT NULL);
REVOKE ALL ON allwrite.cron_state, allwrite.cron_heartbeat FROM PUBLIC;

-- The agent is a superuser, and after DROP EXTENSION any role could create tables with the extension's names.
CREATE OR REPLACE FUNCTION allwrite.cron_is_created() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname = 'pg_cron');

-- A state is outdated if its job has changed, or if a node with a wrong clock has written it.
CREATE OR REPLACE FUNCTION allwrite.cron_is_current(state allwrite.cron_state, schedule text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce($1.schedule = $2 AND $1.scheduled_at < now() + interval '3 hours', false)
$$;

-- Starts the schedules of new and changed jobs at the time `since`, and deletes the state of inactive ones.
CREATE OR REPLACE FUNCTION allwrite.cron_follow_jobs(since timestamptz) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT allwrite.cron_is_created() THEN RETURN; END IF;
  DELETE FROM allwrite.cron_state s
   WHERE NOT s.is_running AND NOT EXISTS (SELECT FROM cron.job j WHERE j.jobid = s.jobid AND j.active);
  INSERT INTO allwrite.cron_state (jobid, schedule, scheduled_at)
  SELECT j.jobid, j.schedule, since FROM cron.job j LEFT JOIN allwrite.cron_state s USING (jobid)
   WHERE j.active AND NOT allwrite.cron_is_current(s, j.schedule)
  ON CONFLICT (jobid) DO UPDATE SET schedule = excluded.schedule, scheduled_at = excluded.scheduled_at;
END $$;

-- Each node has its own range of the sequence, but users expect the latest run to have the highest ID. This skips lower
-- values. If that exhausts the range, the node leases a higher one, and the scheduler tries again.
CREATE OR REPLACE FUNCTION allwrite.cron_next_runid() RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE highest bigint := (SELECT max(runid) FROM cron.job_run_details); id bigint;
BEGIN
  LOOP
    id := nextval('cron.runid_seq');
    EXIT WHEN (highest - id BETWEEN 0 AND 100000) IS NOT TRUE;
  END LOOP;
  RETURN id;
END $$;

-- Takes the run that is due at `due` for a node, and returns the job's command. Returns NULL if another node has taken
-- the run, or if the job differs from `seen`. With a `failure`, it only records the run as failed.
CREATE OR REPLACE FUNCTION allwrite.cron_claim(claimer integer, seen jsonb, due timestamptz, pid integer, failure text)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE job record; id bigint;
BEGIN
  IF NOT allwrite.cron_is_created() THEN RETURN NULL; END IF;
  SELECT j.* INTO job FROM cron.job j JOIN allwrite.cron_state s USING (jobid, schedule)
   WHERE jobid = (seen ->> 'id')::bigint AND j.active AND j.database = seen ->> 'database'
     AND j.username = seen ->> 'role' AND NOT s.is_running AND s.scheduled_at = (seen ->> 'scheduledAt')::timestamptz
     FOR UPDATE OF s;
  IF NOT FOUND THEN RETURN NULL; END IF;
  IF current_setting('cron.log_run')::boolean THEN
    id := allwrite.cron_next_runid();
    INSERT INTO cron.job_run_details
    VALUES (job.jobid, id, pid, job.database, job.username, job.command,
            CASE WHEN failure IS NULL THEN 'running' ELSE 'failed' END, failure, now(),
            CASE WHEN failure IS NOT NULL THEN now() END);
  END IF;
  -- If several runs are due, this one stands for all of them.
  UPDATE allwrite.cron_state SET node = claimer, is_running = failure IS NULL, runid = id, scheduled_at =
      CASE WHEN allwrite.cron_next(schedule, due, current_setting('cron.timezone')) <= now() THEN now() ELSE due END
   WHERE jobid = job.jobid;
  RETURN job.command;
END $$;

-- Ends a node's run of one job, or all its runs if `job` is NULL.
CREATE OR REPLACE FUNCTION allwrite.cron_finish(runner integer, job bigint, outcome text, message text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE ids bigint[];
BEGIN
  WITH ended AS (
    UPDATE allwrite.cron_state SET is_running = false, ended_at = now()
     WHERE node = runner AND is_running AND jobid = coalesce(job, jobid) RETURNING runid)
  SELECT array_agg(runid) INTO ids FROM ended;
  IF NOT allwrite.cron_is_created() THEN RETURN; END IF;
  UPDATE cron.job_run_details SET status = outcome, return_message = message, end_time = now() WHERE runid = ANY (ids);
END $$;

REVOKE ALL ON FUNCTION allwrite.cron_is_current, allwrite.cron_follow_jobs, allwrite.cron_next_runid,
  allwrite.cron_claim, allwrite.cron_finish FROM PUBLIC;

-- Makes the calling session's commits depend on its node's lease (lease.ts), and returns the backend's PID.
CREATE OR REPLACE FUNCTION allwrite.cron_enter() RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
BEGIN
  RAISE NOTICE USING ERRCODE = '@upcallSqlState@', MESSAGE = '@enterMessage@';
  RETURN allwrite.raw_pg_backend_pid();
END $$;
