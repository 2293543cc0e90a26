/**
 * `session_replication_role = replica`: no triggers, rules and foreign keys for the rows that a session writes, as seeds and dumps ask for it.
 *
 * Rows are captured by decoding, which does not mind. Schema changes are by event triggers, TRUNCATE waits in a trigger: for those, and at its end, the transaction
 * is `local`, by which PostgreSQL means the same as `origin`. The session says which it needs before each statement (replica-role.ts). Where it does not know
 * that it has to, the capture refuses (RULES 5).
 */

-- Makes the open transaction what the session has set, or `local` in its place. Whoever has set it had the right to; this takes none, as it only
-- goes back to that.
CREATE OR REPLACE FUNCTION allwrite.as_replica(wanted boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE role text := current_setting('session_replication_role');
BEGIN
  IF wanted AND role = 'local' AND current_setting('allwrite.as_replica', true) = 'on' THEN
    PERFORM set_config('session_replication_role', 'replica', true);
  ELSIF NOT wanted AND role = 'replica' AND session_user <> 'allwrite' THEN
    PERFORM set_config('session_replication_role', 'local', true), set_config('allwrite.as_replica', 'on', true);
  END IF;
END $$;

-- A function that changes the schema meanwhile would do so unseen. The agent's own statements do, at other nodes and in some of its functions.
CREATE OR REPLACE FUNCTION allwrite.ddl_as_replica() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF session_user <> 'allwrite' AND context !~ E'\nPL/pgSQL function "?allwrite"?\\.' THEN
    RAISE EXCEPTION '% in a function is not supported under session_replication_role = replica in a cluster', tg_tag USING ERRCODE = '0A000',
      HINT = 'Give the command by itself, or SET session_replication_role = origin.';
  END IF;
END $$;
DROP EVENT TRIGGER IF EXISTS "~allwrite_ddl_replica";
CREATE EVENT TRIGGER "~allwrite_ddl_replica" ON ddl_command_start EXECUTE FUNCTION allwrite.ddl_as_replica();
ALTER EVENT TRIGGER "~allwrite_ddl_replica" ENABLE REPLICA;
