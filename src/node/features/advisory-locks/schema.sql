/**
 * Cluster-wide advisory locks (ADR 49). pg_advisory_lock() and related functions first ask the agent to obtain the lock
 * for this node, then acquire it from the server as usual. PostgreSQL still handles waits between local sessions,
 * unlocking, and release on rollback or disconnect.
 *
 * coordination/upcall.sql describes the upcall to the agent. For a waiting request, a negative response means a
 * deadlock.
 *
 * With allwrite.advisory_locks = 'node', a session skips the upcall. Its locks then apply only on its own node, to all
 * sessions there, whatever their setting.
 */

-- Records which nodes may grant a lock to their sessions (features/advisory-locks/lock-state.ts). space and key follow
-- pg_locks: space is 1 for a single key, and 2 for a pair of keys, which key combines.
CREATE TABLE IF NOT EXISTS allwrite.advisory_lock (
  space smallint,
  key bigint,
  state jsonb NOT NULL,
  waited boolean NOT NULL,
  PRIMARY KEY (space, key)
);
CREATE INDEX IF NOT EXISTS advisory_lock_waited ON allwrite.advisory_lock (waited) WHERE waited;
-- Heartbeat counters. A node increments its counter while other nodes wait for it. So does the expiry of its locks.
CREATE TABLE IF NOT EXISTS allwrite.lock_beat (node integer PRIMARY KEY, beats bigint NOT NULL);
REVOKE ALL ON allwrite.advisory_lock, allwrite.lock_beat FROM PUBLIC;

DROP FUNCTION IF EXISTS allwrite.ask_for_lock(integer, bigint, boolean, boolean), allwrite.lock_taken(),
  allwrite.transfer_lock(text, integer, bigint, boolean, integer);

-- Returns NULL if no upcall is needed. `guard` is a secret number for confirm_lock().
CREATE OR REPLACE FUNCTION allwrite.request_lock(space integer, key bigint, shared boolean, tries boolean,
  session_level boolean, guard bigint)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- The agent's own connections skip the upcall, including when they run statements on behalf of others.
  IF session_user = 'allwrite' OR current_setting('allwrite.advisory_locks', true) = 'node' THEN RETURN NULL; END IF;
  RETURN allwrite.ask_agent(concat_ws(' ', 'lock', space, key, shared, session_level, tries, guard));
END $$;

-- Call it with the server's lock. If the agent holds `guard`, the lock's row must change before the session may use
-- the lock. Fails with AW003 if the previous holder has taken the lock to another node.
CREATE OR REPLACE FUNCTION allwrite.confirm_lock(space integer, key bigint, shared boolean, session_level boolean,
  guard bigint)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF (CASE WHEN allwrite.raw_pg_try_advisory_lock_shared(guard) THEN allwrite.raw_pg_advisory_unlock_shared(guard)
           ELSE allwrite.ask_agent(concat_ws(' ', 'confirm', space, key, shared, session_level)) END) THEN
    RETURN true;
  END IF;
  RAISE SQLSTATE 'AW003';
END $$;

-- Tells the agent that the granted lock is now in pg_locks or could not be acquired, and whether the transaction holds
-- it until it ends (session/transaction/session-locks.ts). Without a fixed search_path, the notice would show this
-- function's name without its schema, because "$user" is the agent's role here.
CREATE OR REPLACE FUNCTION allwrite.lock_held(is_held boolean) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
BEGIN
  IF session_user = 'allwrite' THEN RETURN false; END IF;
  RAISE NOTICE USING MESSAGE = 'taken', ERRCODE = '@upcallSqlState@',
    DETAIL = CASE WHEN is_held THEN 'transaction' ELSE '' END;
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.request_lock(integer, bigint, boolean, boolean, boolean, bigint),
  allwrite.confirm_lock(integer, bigint, boolean, boolean, bigint), allwrite.lock_held(boolean) FROM PUBLIC;

-- Tells the agent that the session's count of a session-level lock is about to change (NULL), or by how much it has
-- changed (session/transaction/session-locks.ts).
CREATE OR REPLACE FUNCTION allwrite.lock_taken(space integer, key bigint, shared boolean, change integer) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
DECLARE context text;
BEGIN
  IF session_user = 'allwrite' THEN
    -- An applier would keep the lock forever. After this error, it skips the user's code (catalog/sql/capture/hidden-writes.sql).
    GET DIAGNOSTICS context = PG_CONTEXT;
    IF current_user = 'allwrite' AND (current_setting('allwrite.applying', true) = 'on' OR strpos(context, E'\nprocessing remote data') > 0) THEN
      IF NOT allwrite.in_extension_script(substr(context, strpos(context, E'\n') + 1)) THEN
        RAISE EXCEPTION 'user code cannot acquire a session-level advisory lock during replication' USING ERRCODE = '@hiddenWriteState@';
      END IF;
    END IF;
    RETURN false;
  END IF;
  RAISE NOTICE USING MESSAGE = concat_ws(' ', 'taken', concat_ws(':', space, key, shared), change), ERRCODE = '@upcallSqlState@';
  RETURN true;
END $$;

-- The changes are unknown, so there is no second report.
CREATE OR REPLACE FUNCTION pg_catalog.pg_advisory_unlock_all() RETURNS void
LANGUAGE plpgsql VOLATILE STRICT PARALLEL RESTRICTED AS $$
BEGIN
  PERFORM allwrite.lock_taken(0, 0, false, NULL);
  PERFORM allwrite.raw_pg_advisory_unlock_all();
END $$;
