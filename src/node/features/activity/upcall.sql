/**
 * Sends a request about the cluster's sessions to the agent, and waits for the file that holds the response (upcall.ts).
 *
 * The agent applies the caller's privileges. A SECURITY DEFINER function cannot tell who called it, so the request is sent by a function that runs with
 * the caller's rights and adds the current role itself.
 */

-- Whether an agent responds to this backend's upcalls. It does not for its own connections, replication connections, background workers and login
-- triggers, which run before the session has a state.
CREATE OR REPLACE FUNCTION allwrite.has_agent() RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF session_user = 'allwrite' OR current_setting('allwrite.pid_offset', true) IS NULL THEN RETURN false; END IF;
  RETURN EXISTS (SELECT FROM pg_stat_get_activity(allwrite.raw_pg_backend_pid()) a
                  WHERE a.backend_type = 'client backend' AND a.state <> 'starting' AND a.usesysid <> 'allwrite'::regrole);
END $$;

-- Whether PostgreSQL's monitoring views and signalling functions cover all nodes in this session.
CREATE OR REPLACE FUNCTION allwrite.sees_cluster() RETURNS boolean LANGUAGE sql STABLE
RETURN session_user <> 'allwrite' AND current_setting('allwrite.process_ids', true) IS DISTINCT FROM 'node' AND allwrite.has_agent();

-- Returns NULL until the response exists. Only the requester knows the random ID.
CREATE OR REPLACE FUNCTION allwrite.read_response(id uuid) RETURNS bytea
LANGUAGE sql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN pg_read_binary_file(concat_ws('/', btrim(current_setting('unix_socket_directories'), '"'), '@responseDirName@', id), true);

-- The request is hexadecimal, because a notice is converted to the client's encoding.
CREATE OR REPLACE FUNCTION allwrite.ask_nodes(about text, target integer) RETURNS json
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
DECLARE
  id uuid := gen_random_uuid();
  roles name[];
  response bytea;
  pause double precision := 0.0005;
BEGIN
  IF NOT allwrite.has_agent() THEN RETURN NULL; END IF;
  -- Only a superuser has the privileges of the agent's role.
  IF NOT pg_has_role('allwrite', 'USAGE') THEN roles := ARRAY(SELECT r.rolname FROM pg_roles r WHERE pg_has_role(r.oid, 'USAGE')); END IF;
  RAISE NOTICE USING ERRCODE = '@upcallSqlState@', MESSAGE = id || ' ' || encode(convert_to(
    json_build_object('reader', json_build_object('name', current_user, 'roles', roles), 'about', about, 'pid', target)::text, 'UTF8'), 'hex');
  WHILE response IS NULL LOOP
    PERFORM pg_sleep(pause);
    pause := least(pause * 1.5, 0.01);
    response := allwrite.read_response(id);
  END LOOP;
  RETURN coalesce(nullif(convert_from(response, 'UTF8'), ''), '{"failure": "the agent could not write its response; the disk may be full"}');
END $$;

-- Returns the result of a request (requests.ts), or NULL if this backend has no agent.
CREATE OR REPLACE FUNCTION allwrite.ask_cluster(about text, target integer DEFAULT NULL) RETURNS json
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE response record;
BEGIN
  SELECT * INTO response FROM json_to_record(allwrite.ask_nodes(about, target)) AS r (result json, missing text, failure text);
  IF response.failure IS NOT NULL THEN
    RAISE EXCEPTION 'could not collect the sessions of the cluster' USING ERRCODE = '58000', DETAIL = response.failure,
      HINT = 'To see only this node, set allwrite.process_ids to ''node''.';
  ELSIF response.missing <> '' THEN
    RAISE WARNING 'no response from %', response.missing USING DETAIL = CASE WHEN target IS NULL
      THEN 'The sessions and locks of a node that does not respond may be missing from the result.'
      ELSE 'If the session is on a node that does not respond, it may or may not receive the signal.' END;
  END IF;
  RETURN response.result;
END $$;
