/**
 * The steps with which a pool moves a session-level advisory lock to another node (transfer.ts, proxy/pool/move/locks.ts).
 *
 *   step      backend   effect                                              argument        result
 *   expect    new       acquires the server's lock; the node requests it
 *   offer     old       makes the new node the next holder                  the new node
 *   release   old       releases the lock                                                   how often it was held
 *   confirm   new       waits until the node holds the lock
 *   repeat    new       acquires the server's lock again                    how many times
 */
CREATE OR REPLACE FUNCTION allwrite.transfer_lock(step text, space integer, key bigint, shared boolean, argument integer)
RETURNS integer LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET log_min_messages = error AS $$
DECLARE
  call text := format('SELECT allwrite.%I(%s)',
    CASE step WHEN 'release' THEN 'raw_pg_advisory_unlock' ELSE 'raw_pg_try_advisory_lock' END
      || CASE WHEN shared THEN '_shared' ELSE '' END,
    CASE space WHEN 1 THEN '$1' ELSE '($1 >> 32)::integer, $1::bit(32)::integer' END);
  -- User code may run on the agent's connections, which get no response to an upcall.
  done boolean := session_user <> 'allwrite';
  held integer := 0;
BEGIN
  IF done AND step = 'release' THEN
    LOOP
      EXECUTE call INTO done USING key;
      IF NOT done THEN RETURN held; END IF;
      held := held + 1;
    END LOOP;
  END IF;
  FOR i IN 1 .. CASE step WHEN 'expect' THEN 1 WHEN 'repeat' THEN argument ELSE 0 END LOOP
    IF done THEN EXECUTE call INTO done USING key; END IF;
  END LOOP;
  IF done AND step IN ('expect', 'offer') THEN
    done := allwrite.ask_agent(concat_ws(' ', 'transfer', step, space, key, shared, argument));
  ELSIF done AND step = 'confirm' THEN
    done := allwrite.ask_for_lock(space, key, shared, false);
    PERFORM allwrite.lock_taken();
  END IF;
  IF done THEN RETURN 0; END IF;
  RAISE EXCEPTION 'could not transfer advisory lock %', key USING ERRCODE = '55P03';
END $$;
