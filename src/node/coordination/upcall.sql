/**
 * Upcalls: a function in a client's session sends a request to the agent and waits for the response. The request is a
 * notice that contains two secret numbers. The agent responds by holding an advisory lock on the server (upcall.ts):
 *
 * - The first number means yes.
 * - The first number with its lowest bit flipped means no.
 * - The second number means "not yet". The backend waits for that lock like any other, so timeouts and cancellation
 *   work.
 *
 * An agent that has exited holds no locks and never responds, but its server stops with it.
 */

-- Must not be called on the agent's own connections, which would never get a response.
CREATE OR REPLACE FUNCTION allwrite.ask_agent(question text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
DECLARE
  secret text := gen_random_uuid()::text;
  yes bigint := hashtextextended(secret, 0);
  no bigint := yes # 1;
  wait bigint := hashtextextended(secret, 1);
  pause double precision := 0.0001;
  free boolean;
BEGIN
  RAISE NOTICE USING MESSAGE = concat_ws(' ', 'ask', yes, wait, question), ERRCODE = '@upcallSqlState@';
  -- Each lock is acquired and released in one expression, which a cancel cannot interrupt. A lock that stayed with this
  -- session would block the connection on which the agent responds to all sessions.
  LOOP
    free := CASE WHEN allwrite.raw_pg_try_advisory_lock_shared(yes) THEN allwrite.raw_pg_advisory_unlock_shared(yes) ELSE false END;
    IF NOT free THEN RETURN true; END IF;
    free := CASE WHEN allwrite.raw_pg_try_advisory_lock_shared(no) THEN allwrite.raw_pg_advisory_unlock_shared(no) ELSE false END;
    IF NOT free THEN RETURN false; END IF;
    free := CASE WHEN allwrite.raw_pg_try_advisory_lock_shared(wait) THEN allwrite.raw_pg_advisory_unlock_shared(wait) ELSE false END;
    IF free THEN
      -- Not answered yet.
      PERFORM pg_sleep(pause);
      pause := least(pause * 1.5, 0.01);
    ELSE
      free := CASE WHEN allwrite.raw_pg_advisory_lock_shared(wait) IS NOT NULL THEN allwrite.raw_pg_advisory_unlock_shared(wait) END;
    END IF;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.ask_agent(text) FROM PUBLIC;
