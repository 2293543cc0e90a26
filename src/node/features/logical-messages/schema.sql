/**
 * Transactional logical messages are replicated as rows of `allwrite.message`, as notifications are (ADR 70).
 *
 * On the origin node, pg_logical_emit_message() writes the message to the WAL. It also inserts a row, which logical decoding captures in order with the
 * transaction's other changes, and deletes it immediately. Other nodes emit the message instead of storing the row.
 *
 * Allwrite's own messages are all non-transactional, so a replicated message cannot be mistaken for one, whatever its prefix.
 */

-- With a primary key, the delete does not write the content to the WAL again. The content is not compressed, because it is never read.
CREATE TABLE IF NOT EXISTS allwrite.message (prefix text NOT NULL, content bytea STORAGE EXTERNAL NOT NULL, id uuid PRIMARY KEY);
REVOKE ALL ON allwrite.message FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.replicate_message(prefix text, content bytea) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  -- The row is decoded as hexadecimal text, which must stay well below PostgreSQL's limit of 1 GB.
  bytes_max CONSTANT integer := 128 * 1024 * 1024;
  place tid;
BEGIN
  IF current_setting('transaction_read_only')::boolean THEN
    RAISE EXCEPTION 'cannot emit a transactional logical message in a read-only transaction' USING ERRCODE = '25006',
      HINT = 'In a cluster, the message is replicated as a row, so it requires a read-write transaction.';
  ELSIF octet_length(prefix)::bigint + octet_length(content) > bytes_max THEN
    RAISE EXCEPTION 'transactional logical message is too large' USING ERRCODE = '54000', DETAIL = format('In a cluster, the limit is %s bytes.', bytes_max);
  END IF;
  INSERT INTO allwrite.message VALUES (prefix, content, gen_random_uuid()) RETURNING ctid INTO place;
  DELETE FROM allwrite.message m WHERE m.ctid = place;
END $$;

-- Fires when the apply worker inserts another node's row. The SQL applier emits the message itself (apply/sql-applier/steps.ts).
CREATE OR REPLACE FUNCTION allwrite.on_message() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- The row comes from a client session that runs with session_replication_role = replica.
  IF session_user <> 'allwrite' THEN RETURN NEW; END IF;
  PERFORM allwrite.raw_pg_logical_emit_message(true, NEW.prefix, NEW.content);
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.replicate_message(text, bytea), allwrite.on_message() FROM PUBLIC;
CREATE OR REPLACE TRIGGER on_message BEFORE INSERT ON allwrite.message FOR EACH ROW EXECUTE FUNCTION allwrite.on_message();
ALTER TABLE allwrite.message ENABLE REPLICA TRIGGER on_message;
