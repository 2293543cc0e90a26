/**
 * Supports applications that store PIDs. For example, a worker stores pg_backend_pid() with the job that it takes, and
 * other workers release the jobs of PIDs that are not in pg_stat_activity. A session that asks for its PID is therefore
 * registered in a replicated row, from before it receives the PID until it ends (pid-registry.ts). Other sessions
 * pay nothing for this.
 *
 * Monitoring views read the registry only for a session that no responding node lists
 * (features/activity/last-known.ts).
 */

CREATE TABLE IF NOT EXISTS allwrite.living_session (
  pid integer PRIMARY KEY,
  node integer NOT NULL,
  role name NOT NULL,
  application_name text,
  backend_start timestamptz NOT NULL,
  -- From cluster version 6 on: the ID of a pool's connection or nothing, a space, and the backend's PID with its
  -- machine's offset. The column has this name because earlier releases have it.
  signal text
);
REVOKE ALL ON allwrite.living_session FROM PUBLIC;

-- Returns the PID of the session that has this backend, if it has read its PID. The argument includes the machine's
-- offset.
CREATE OR REPLACE FUNCTION allwrite.kept_pid(backend integer) RETURNS integer
LANGUAGE sql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT min(s.pid) FROM allwrite.living_session s
         WHERE s.node > 0 AND split_part(s.signal, ' ', 2) = backend::text);

-- Converts the ID of a local process to the ID that this session sees (util/process-ids.ts). The agent sets the offset when it starts the server.
CREATE OR REPLACE FUNCTION allwrite.cluster_pid(local_pid integer) RETURNS integer LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN session_user = 'allwrite' OR current_setting('allwrite.process_ids', true) = 'node' THEN local_pid
            ELSE (SELECT coalesce(allwrite.kept_pid(p), p)
                    FROM coalesce(local_pid + current_setting('allwrite.pid_offset', true)::integer, local_pid) p) END;

-- Registers the session, and caches "backend PID" in a setting. The setting is lost in a reset or a rollback. The
-- upcall is then repeated, and the agent remembers an earlier registration. It responds whether a pool can move the
-- session, and the backend waits for that as for a lock. The notice is for session/backend/pid-notice.ts.
CREATE OR REPLACE FUNCTION allwrite.announce_session(own integer) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET client_min_messages = notice SET lock_timeout = 0 AS $$
DECLARE
  is_movable boolean;
  pid text;
BEGIN
  IF session_user = 'allwrite' THEN RETURN; END IF;
  is_movable := allwrite.ask_agent('process');
  pid := coalesce(allwrite.ask_cluster('cluster pid', own) #>> '{}', allwrite.cluster_pid(own)::text);
  RAISE NOTICE USING MESSAGE = concat_ws(' ', pid, is_movable), ERRCODE = '@upcallSqlState@';
  PERFORM set_config('allwrite.announced', concat_ws(' ', own, pid), false);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_backend_pid() RETURNS integer
LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
  own pg_catalog.int4 := allwrite.raw_pg_backend_pid();
BEGIN
  IF session_user OPERATOR(pg_catalog.=) 'allwrite' THEN RETURN own; END IF;
  IF pg_catalog.current_setting('allwrite.process_ids', true) OPERATOR(pg_catalog.=) 'node' THEN
    PERFORM allwrite.announce_backend();
    RETURN own;
  END IF;
  IF pg_catalog.starts_with(pg_catalog.current_setting('allwrite.announced', true),
                            pg_catalog.concat(own, ' ')) IS NOT TRUE THEN
    PERFORM allwrite.announce_session(own);
  END IF;
  RETURN pg_catalog.split_part(pg_catalog.current_setting('allwrite.announced'), ' ', 2)::pg_catalog.int4;
END $$;

-- Tells the agent that the session has read the PID of its backend, which cannot move.
CREATE OR REPLACE FUNCTION allwrite.announce_backend() RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
BEGIN
  IF current_setting('allwrite.announced', true) IS DISTINCT FROM 'backend' AND allwrite.has_agent() THEN
    RAISE NOTICE USING MESSAGE = 'backend', ERRCODE = '@upcallSqlState@';
    PERFORM set_config('allwrite.announced', 'backend', false);
  END IF;
END $$;

-- The steps with which a pool takes a session's PID to another backend. `claims` has one word for each session:
-- "connection,…=pid" parks its PID, and "connection,…=" releases it.
CREATE OR REPLACE FUNCTION allwrite.park_pids(claims text) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- User code may run on the agent's connections, which get no response to an upcall.
  IF session_user <> 'allwrite' THEN PERFORM allwrite.ask_agent('park-pids ' || claims); END IF;
END $$;

CREATE OR REPLACE FUNCTION allwrite.resume_pid(connections text) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF (CASE WHEN session_user <> 'allwrite' THEN allwrite.ask_agent('resume-pid ' || connections) END) IS NOT TRUE THEN
    RAISE EXCEPTION 'its process ID has been missing from pg_stat_activity' USING ERRCODE = '55000';
  END IF;
  PERFORM allwrite.announce_session(allwrite.raw_pg_backend_pid());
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
