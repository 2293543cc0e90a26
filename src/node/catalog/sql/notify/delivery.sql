/**
 * Notifications are replicated as rows of `allwrite.notification` (ADR 20).
 *
 * On the origin node, pg_notify() calls the built-in function, so local listeners get PostgreSQL's behaviour for
 * duplicates, savepoints and errors. It also inserts a row, which logical decoding captures, and deletes it
 * immediately. On other nodes, the row arrives with the rest of the transaction. A trigger that fires only during apply
 * (ENABLE REPLICA) sends the notification instead of storing the row. PostgreSQL delivers it when the apply transaction
 * commits.
 *
 * These functions run once per notification, so they set no search_path, and every name and operator is
 * schema-qualified. They use assignments instead of PERFORM, because PL/pgSQL evaluates assignments without SPI.
 */

-- A listener that stays in a transaction, or does not read its socket, keeps the queue from being truncated. If the
-- queue became full, COMMIT would fail and stop all apply (RULES 8). PostgreSQL does not show which sessions listen, so
-- this terminates the sessions that have been busy for the longest time, until there is room.
CREATE OR REPLACE FUNCTION allwrite.end_stalled_listeners() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE stalled integer; wait_ms CONSTANT bigint := 5000;
BEGIN
  PERFORM pg_stat_clear_snapshot();
  FOR stalled IN SELECT a.pid FROM pg_stat_get_activity(NULL) a
                  WHERE a.backend_type = 'client backend' AND a.usesysid <> 'allwrite'::regrole
                    AND (a.state <> 'idle' OR a.wait_event = 'ClientWrite')
                  ORDER BY coalesce(a.xact_start, a.state_change) LOOP
    RAISE WARNING 'terminating process % because the NOTIFY queue is almost full', stalled;
    PERFORM allwrite.raw_pg_terminate_backend(stalled, wait_ms);
    IF pg_notification_queue_usage() <= 0.9 THEN RETURN true; END IF;
  END LOOP;
  RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.end_stalled_listeners() FROM PUBLIC;

-- Sends another node's notification to this server's listeners.
CREATE OR REPLACE FUNCTION allwrite.deliver(channel text, payload text) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  IF pg_catalog.pg_notification_queue_usage() OPERATOR(pg_catalog.>) 0.9 THEN PERFORM allwrite.end_stalled_listeners();
    END IF;
  RETURN allwrite.raw_pg_notify(channel, payload) IS NOT NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.deliver(text, text) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.on_notification() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
  told boolean;
BEGIN
  -- The row comes from a client session that runs with session_replication_role = replica.
  IF session_user OPERATOR(pg_catalog.<>) 'allwrite' THEN RETURN NEW; END IF;
  told := allwrite.deliver(NEW.channel, NEW.payload);
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.on_notification() FROM PUBLIC;
CREATE OR REPLACE TRIGGER on_notification BEFORE INSERT ON allwrite.notification FOR EACH ROW EXECUTE FUNCTION allwrite.on_notification();
ALTER TABLE allwrite.notification ENABLE REPLICA TRIGGER on_notification;
