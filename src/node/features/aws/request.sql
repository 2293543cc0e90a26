/**
 * The upcall through which a backend asks the agent to contact S3 or Lambda (upcalls.ts). The backend waits for a lock
 * meanwhile, so cancels, timeouts and brute-force aborts work. The response is a file (exchange.ts).
 */

-- The notice may contain credentials, so it must not reach the server's log. The user's lock_timeout is meant for other
-- sessions' locks.
CREATE OR REPLACE FUNCTION allwrite.aws_request(action text, arguments jsonb, data bytea DEFAULT '') RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET log_min_messages = warning AS $$
DECLARE
  id text := gen_random_uuid();
  request bytea := convert_to((arguments || jsonb_build_object('action', action,
    'repeatable', coalesce(nullif(current_setting('allwrite.repeat_calls', true), '')::boolean, false)))::text, 'UTF8');
  response jsonb;
BEGIN
  -- No session would respond to the upcall.
  IF session_user = 'allwrite' OR system_user LIKE '%:allwrite' OR EXISTS (SELECT FROM pg_stat_get_wal_senders() w WHERE w.pid = allwrite.raw_pg_backend_pid()) THEN
    RAISE EXCEPTION 'S3 and Lambda can be called only from an ordinary client session' USING ERRCODE = '0A000',
      HINT = 'Do not call them from an index expression, a generated column or a replication connection.';
  END IF;
  IF strpos(allwrite.running_command_kinds(), 'r') > 0 THEN
    RAISE EXCEPTION 'S3 and Lambda cannot be called during DDL in a cluster' USING ERRCODE = '0A000',
      DETAIL = 'Every node runs the command.', HINT = 'Make the call in a separate statement, or in CREATE TABLE AS.';
  END IF;
  IF length(request) > 1024 * 1024 THEN
    RAISE EXCEPTION 'the arguments of the call are too long' USING ERRCODE = '54000';
  END IF;
  IF NOT allwrite.ask_agent(concat_ws(' ', '@upcallName@', id, encode(request, 'base64'), encode(data, 'base64'))) THEN
    RAISE EXCEPTION 'the agent could not store the response of the call' USING ERRCODE = '58030',
      DETAIL = 'The call may have been made.', HINT = 'See agent.log, and check the free space on the node''s disk.';
  END IF;
  response := convert_from(pg_read_binary_file(regexp_replace(current_setting('data_directory'), '[^/]+$', '@exchangeName@/' || id)), 'UTF8');
  IF NOT response ? 'error' THEN RETURN response; END IF;
  response := response -> 'error';
  -- RAISE accepts no NULL option.
  IF response ? 'detail' AND response ? 'hint' THEN
    RAISE EXCEPTION USING ERRCODE = response ->> 'sqlState', MESSAGE = response ->> 'message', DETAIL = response ->> 'detail', HINT = response ->> 'hint';
  ELSIF response ? 'detail' THEN
    RAISE EXCEPTION USING ERRCODE = response ->> 'sqlState', MESSAGE = response ->> 'message', DETAIL = response ->> 'detail';
  ELSIF response ? 'hint' THEN
    RAISE EXCEPTION USING ERRCODE = response ->> 'sqlState', MESSAGE = response ->> 'message', HINT = response ->> 'hint';
  END IF;
  RAISE EXCEPTION USING ERRCODE = response ->> 'sqlState', MESSAGE = response ->> 'message';
END $$;
REVOKE ALL ON FUNCTION allwrite.aws_request(text, jsonb, bytea) FROM PUBLIC;
