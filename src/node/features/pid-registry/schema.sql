/**
 * Supports applications that store PIDs. For example, a worker stores pg_backend_pid() with the job that it takes, and
 * other workers release the jobs of PIDs that are not in pg_stat_activity. A session that asks for its PID is therefore
 * registered in a replicated row, from before it receives the PID until it ends (pid-registry.ts). Other sessions
 * pay nothing for this.
 *
 * Monitoring views read the registry only for a node that does not respond (features/activity/last-known.ts).
 */

CREATE TABLE IF NOT EXISTS allwrite.living_session (
  pid integer PRIMARY KEY,
  node integer NOT NULL,
  role name NOT NULL,
  application_name text,
  backend_start timestamptz NOT NULL,
  -- Unused. Journal entries of earlier releases have a value for it.
  signal text
);
REVOKE ALL ON allwrite.living_session FROM PUBLIC;

-- Converts the ID of a local process to the ID that this session sees (util/process-ids.ts). The agent sets the offset when it starts the server.
CREATE OR REPLACE FUNCTION allwrite.cluster_pid(local_pid integer) RETURNS integer LANGUAGE sql STABLE PARALLEL SAFE
RETURN local_pid + CASE WHEN session_user = 'allwrite' OR current_setting('allwrite.process_ids', true) = 'node' THEN 0
                        ELSE coalesce(current_setting('allwrite.pid_offset', true)::integer, 0) END;

-- Registers the session and caches that fact in a setting. The setting is lost when the session ends or the transaction
-- rolls back. The upcall is then repeated, and the agent remembers an earlier registration.
CREATE OR REPLACE FUNCTION allwrite.announce_session(own integer) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF session_user = 'allwrite' THEN RETURN; END IF;
  IF current_setting('allwrite.process_ids', true) IS DISTINCT FROM 'node' AND NOT allwrite.ask_agent('process') THEN
    RAISE EXCEPTION 'process ID % is already in use by a session on another node', allwrite.cluster_pid(own) USING ERRCODE = '55006',
      HINT = 'Reconnect to get a different process ID.';
  END IF;
  PERFORM set_config('allwrite.announced', own::text, false);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_backend_pid() RETURNS integer
LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
  own pg_catalog.int4 := allwrite.raw_pg_backend_pid();
BEGIN
  IF pg_catalog.current_setting('allwrite.announced', true) IS DISTINCT FROM own::pg_catalog.text THEN
    PERFORM allwrite.announce_session(own);
  END IF;
  RETURN allwrite.cluster_pid(own);
END $$;

-- PostgreSQL's per-server views, such as pg_stat_ssl and pg_stat_progress_copy, show the same IDs, so that they can be joined with pg_stat_activity.
SET LOCAL allow_system_table_mods = on;
DO $$
DECLARE found record;
BEGIN
  FOR found IN
    SELECT c.oid::regclass AS view, rtrim(pg_get_viewdef(c.oid), ';') AS original,
           string_agg(CASE WHEN a.attname !~ '(^|_)pid$' THEN quote_ident(a.attname)
                           ELSE format('CASE WHEN %1$I > 0 THEN allwrite.cluster_pid(%1$I::integer) ELSE %1$I END AS %1$I', a.attname) END, ', ' ORDER BY a.attnum) AS columns
      FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
     WHERE c.relnamespace = 'pg_catalog'::regnamespace AND c.relkind = 'v' AND c.relname NOT IN ('pg_stat_activity', 'pg_locks')
     GROUP BY c.oid HAVING bool_or(a.attname ~ '(^|_)pid$')
  LOOP
    CONTINUE WHEN found.original LIKE '%allwrite.cluster_pid(%';
    EXECUTE format('CREATE OR REPLACE VIEW %s AS SELECT %s FROM (%s) original', found.view, found.columns, found.original);
  END LOOP;
END $$;
SET LOCAL allow_system_table_mods = off;
