/**
 * pg_cancel_backend() and pg_terminate_backend() for sessions on any node. The session's own server always sends the signal, with the sender's role, so
 * PostgreSQL's privilege checks and messages apply.
 */

-- Returns true for a connection of the agent or of a proxy, false for any other local process, and NULL if there is no such process.
CREATE OR REPLACE FUNCTION allwrite.is_cluster_connection(local_pid integer) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT (a.backend_type IN ('client backend', 'walsender') AND pg_get_userbyid(a.usesysid) IN ('allwrite', '@proxyRole@')) IS TRUE
    FROM pg_stat_get_activity(local_pid) a WHERE a.pid = local_pid
$$;

-- Runs on the agent's connection, for a request from any node. Returns NULL if this server has no such session.
CREATE OR REPLACE FUNCTION allwrite.signal_session(local_pid integer, signal text, sender name) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.is_cluster_connection(local_pid) IS NOT FALSE THEN RETURN NULL; END IF;
  PERFORM set_config('role', sender, true);
  RETURN CASE signal WHEN 'cancel' THEN allwrite.raw_pg_cancel_backend(local_pid) WHEN 'terminate' THEN allwrite.raw_pg_terminate_backend(local_pid, 0) ELSE true END;
END $$;
REVOKE ALL ON FUNCTION allwrite.signal_session(integer, text, name) FROM PUBLIC;

-- `signal` is 'cancel' or 'terminate'. A positive timeout waits that many ms for the session to end.
CREATE OR REPLACE FUNCTION allwrite.signal_backend(target integer, signal text, timeout bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  local_pid integer := CASE
    WHEN allwrite.sees_cluster() THEN coalesce(allwrite.ask_cluster('local pid', target) #>> '{}', '0')::integer
    ELSE greatest(target, 0) - allwrite.cluster_pid(0) END;
  protected boolean := CASE WHEN session_user = 'allwrite' THEN false ELSE allwrite.is_cluster_connection(local_pid) END;
  started timestamptz := clock_timestamp();
  result json;
BEGIN
  IF timeout < 0 THEN RAISE EXCEPTION '"timeout" must not be negative' USING ERRCODE = '22003'; END IF;
  IF protected THEN
    IF NOT pg_has_role('allwrite', 'USAGE') THEN
      RAISE EXCEPTION 'permission denied to % %', signal, CASE signal WHEN 'cancel' THEN 'query' ELSE 'process' END USING ERRCODE = '42501';
    END IF;
    RAISE WARNING 'PID % is a connection of Allwrite and cannot be signalled', target;
    RETURN false;
  ELSIF NOT protected THEN
    IF signal = 'cancel' AND (local_pid = allwrite.raw_pg_backend_pid() OR NOT allwrite.has_agent()) THEN
      RETURN allwrite.raw_pg_cancel_backend(local_pid);
    END IF;
    IF NOT allwrite.has_agent() THEN RETURN allwrite.raw_pg_terminate_backend(local_pid, timeout); END IF;
    -- The agent signals even a local session. Its statement may be waiting in the agent, and a pool that has not
    -- been told of a termination would continue the session on another connection.
    IF NOT allwrite.sees_cluster() THEN target := allwrite.ask_cluster('cluster pid', local_pid) #>> '{}'; END IF;
  END IF;

  IF protected IS NOT NULL OR allwrite.sees_cluster() THEN result := allwrite.ask_cluster(signal, target); END IF;
  IF result -> 'error' IS NOT NULL THEN
    RAISE EXCEPTION USING ERRCODE = result #>> '{error,code}', MESSAGE = result #>> '{error,message}', DETAIL = coalesce(result #>> '{error,detail}', '');
  ELSIF (result ->> 'sent')::boolean IS NOT TRUE THEN
    RAISE WARNING 'PID % is not a PostgreSQL backend process', target;
    RETURN false;
  END IF;
  -- Only the node that has sent the signal must respond.
  WHILE timeout > 0
    AND (allwrite.ask_cluster(concat_ws(' ', 'probe', result ->> 'node'), target) ->> 'ended')::boolean IS NOT TRUE
  LOOP
    IF extract(epoch FROM clock_timestamp() - started) * 1000 >= timeout THEN
      RAISE WARNING 'backend with PID % did not terminate within % milliseconds', target, timeout;
      RETURN false;
    END IF;
    PERFORM pg_sleep(0.02);
  END LOOP;
  RETURN true;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_cancel_backend(pid integer) RETURNS boolean LANGUAGE plpgsql VOLATILE STRICT AS $$
BEGIN
  RETURN allwrite.signal_backend(pid, 'cancel', 0);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_terminate_backend(pid integer, timeout bigint DEFAULT 0) RETURNS boolean LANGUAGE plpgsql VOLATILE STRICT AS $$
BEGIN
  RETURN allwrite.signal_backend(pid, 'terminate', timeout);
END $$;

