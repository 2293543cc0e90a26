/** The steps with which a pool takes a session's advisory locks to another node (takeover.ts). */

-- `claims` has one word for each session.
CREATE OR REPLACE FUNCTION allwrite.park_locks(claims text) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- User code may run on the agent's connections, which get no response to an upcall.
  IF session_user <> 'allwrite' THEN PERFORM allwrite.ask_agent('park ' || claims); END IF;
END $$;

-- The backend acquires the server's locks first, so that the node's waiters queue behind it. It waits for as long as
-- the locks are parked for it, because a previous backend on this server may still be exiting. Each lock is
-- `space:key:shared`, and is acquired `counts` times. A cancel does not undo that, so a repeated call starts from zero.
-- Its transaction holds the locks meanwhile.
CREATE OR REPLACE FUNCTION allwrite.resume_locks(connections text, locks text[], counts integer[]) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE one record; scope text; claim text := format('%s=%s', connections, array_to_string(locks, ','));
BEGIN
  <<acquiring>> BEGIN
    EXIT acquiring WHEN session_user = 'allwrite';
    FOREACH scope IN ARRAY '{_xact,""}'::text[] LOOP
      FOR one IN SELECT string_to_array(l.name, ':') AS part, l.count FROM unnest(locks, counts) l (name, count) LOOP
        LOOP
          BEGIN
            EXECUTE format('SELECT count(allwrite.raw_pg_advisory%s_lock%s(%s)) FROM (SELECT generate_series(1, $2))',
              scope, CASE WHEN one.part[3]::boolean THEN '_shared' END,
              CASE one.part[1] WHEN '1' THEN '$1' ELSE '($1 >> 32)::integer, $1::bit(32)::integer' END)
              USING one.part[2]::bigint, CASE scope WHEN '' THEN one.count ELSE 1 END;
            EXIT;
          EXCEPTION WHEN lock_not_available THEN
            IF NOT allwrite.ask_agent('park ' || claim) THEN EXIT acquiring; END IF;
          END;
        END LOOP;
      END LOOP;
      IF scope <> '' THEN PERFORM allwrite.raw_pg_advisory_unlock_all(); END IF;
    END LOOP;
    IF allwrite.ask_agent('resume ' || claim) THEN RETURN; END IF;
    PERFORM allwrite.raw_pg_advisory_unlock_all();
  END;
  RAISE EXCEPTION 'another session may have held its advisory locks' USING ERRCODE = '55P03';
END $$;
