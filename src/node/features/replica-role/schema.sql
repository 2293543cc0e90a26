/**
 * Supports `session_replication_role = replica`, which seed scripts and dumps use to write rows without triggers, rules
 * and foreign keys.
 *
 * The setting does not affect logical decoding, which captures rows. Allwrite's own code relies on ordinary triggers,
 * so the transaction switches to `local` while that code runs. PostgreSQL treats `local` like `origin`.
 *
 * The event triggers and a paused COMMIT switch by themselves, after the user's code has run. The session switches for
 * the other statements (index.ts). If the session does not know that it has to, capture rejects the transaction
 * (RULES 5).
 */

-- Switches the open transaction between the session's `replica` setting and `local`. It needs no privilege check,
-- because it only restores a value that the session was allowed to set.
CREATE OR REPLACE FUNCTION allwrite.as_replica(wanted boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE role text := current_setting('session_replication_role');
BEGIN
  IF wanted AND role = 'local' AND current_setting('allwrite.as_replica', true) = 'on' THEN
    PERFORM set_config('session_replication_role', 'replica', true), set_config('allwrite.as_replica', 'off', true);
  ELSIF NOT wanted AND role = 'replica' AND session_user <> 'allwrite' THEN
    PERFORM set_config('session_replication_role', 'local', true), set_config('allwrite.as_replica', 'on', true);
  END IF;
END $$;
