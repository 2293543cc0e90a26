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

-- The first before_truncate() of a TRUNCATE calls this. If the session has switched for that statement, it switches
-- back, so that the user's triggers do not fire. It waits in place of the other tables' before_truncate().
CREATE OR REPLACE FUNCTION allwrite.truncate_as_replica(first oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE before_truncate CONSTANT smallint := 34; fired name; context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  -- If code has run the TRUNCATE, the context has more lines. The DDL or COMMIT around it still needs triggers.
  IF current_setting('session_replication_role') <> 'local' OR regexp_count(context, E'\n') > 2
     OR current_setting('allwrite.ddl_depth', true) NOT IN ('', '0') THEN
    RETURN;
  END IF;
  SELECT t.tgname INTO fired FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid
   WHERE t.tgrelid = ANY (allwrite.locked_relations('AccessExclusiveLock'))
     AND t.tgtype & before_truncate = before_truncate AND t.tgenabled = 'O'
     AND (c.relkind <> 'r' OR c.oid = first AND t.tgname < 'allwrite_truncate');
  IF FOUND THEN
    RAISE EXCEPTION 'cannot skip trigger "%" under session_replication_role = replica', fired USING ERRCODE = '0A000',
      DETAIL = 'It fires before the trigger that replicates TRUNCATE.',
      HINT = 'Use ALTER TABLE ... DISABLE TRIGGER, or DELETE.';
  END IF;
  PERFORM allwrite.await_decoding(), allwrite.lock_elsewhere(), allwrite.as_replica(true);
END $$;
REVOKE ALL ON FUNCTION allwrite.truncate_as_replica(oid) FROM PUBLIC;
