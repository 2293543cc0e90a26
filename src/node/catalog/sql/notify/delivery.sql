/**
 * Notifications are replicated as rows of `allwrite.notification` (ADR 20).
 *
 * On the origin node, pg_notify() calls the built-in function, so local listeners get PostgreSQL's behaviour for
 * duplicates, savepoints and errors. It also inserts a row, which logical decoding captures, and deletes it
 * immediately. On other nodes, the row arrives with the rest of the transaction. A trigger that fires only during apply
 * (ENABLE REPLICA) sends the notification instead of storing the row. PostgreSQL delivers it when the apply transaction
 * commits.
 *
 * These functions run once per notification, so they have no SET clauses, and every name and operator is
 * schema-qualified. They use assignments instead of PERFORM, because PL/pgSQL evaluates assignments without SPI.
 */

-- Sends another node's notification to this server's listeners. If a stalled listener has almost filled the queue,
-- COMMIT would soon fail and stop all apply. The node drops the notification instead (RULES 8).
CREATE OR REPLACE FUNCTION allwrite.deliver(channel text, payload text) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  IF pg_catalog.pg_notification_queue_usage() OPERATOR(pg_catalog.>) 0.9 THEN
    RAISE WARNING 'a notification on channel "%" was dropped: the NOTIFY queue is almost full', channel
      USING HINT = 'Check pg_stat_activity for a listening session with a long-running transaction.';
    RETURN false;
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
