/**
 * Reads a node slot's changes, for clients that poll. The built-in functions decode in the client's own backend, and so
 * bypass the relay that filters schema `allwrite` out of a stream (node/replication/stream.ts). They are therefore
 * restricted to the agent, and these functions apply the same filter.
 *
 * Like the relay, they understand pgoutput and test_decoding. Output of other plugins is passed through unchanged.
 *
 * Their callers (poll.sql) check the role's privilege.
 */

CREATE OR REPLACE FUNCTION allwrite.node_slot_@verb@_changes(name, pg_lsn, integer, text[],
  OUT lsn pg_lsn, OUT xid xid, OUT data text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  wanted integer := $3;
  decoded integer;
  shown boolean := false;
BEGIN
  -- Only flushed WAL is decoded, and journaled transactions commit locally without a flush.
  PERFORM allwrite.raw_pg_logical_emit_message(false, 'allwrite_flush', '', true);
  LOOP
    decoded := 0;
    FOR lsn, xid, data IN SELECT t.lsn, t.xid, t.data FROM allwrite.raw_pg_logical_slot_@verb@_changes($1, $2, wanted, VARIADIC $4) t LOOP
      decoded := decoded + 1;
      CONTINUE WHEN left(data, 64) ~ '^(table allwrite\.|message: transactional: (0 prefix: allwrite|. prefix: allwrite_flush), )';
      shown := true;
      RETURN NEXT;
    END LOOP;
    -- If all requested changes were filtered out, read more. The client would take an empty result for the end, and a
    -- peek would never get past them.
    EXIT WHEN shown OR coalesce(wanted, 0) <= 0 OR decoded < wanted;
    wanted := 2 * decoded;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION allwrite.node_slot_@verb@_binary_changes(name, pg_lsn, integer, text[],
  OUT lsn pg_lsn, OUT xid xid, OUT data bytea)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  wanted integer := $3;
  decoded integer;
  shown boolean := false;
  plugin name := (SELECT s.plugin FROM pg_get_replication_slots() s WHERE s.slot_name = $1);
  kind text;
  -- The four-byte IDs under which the stream has announced the relations of schema allwrite.
  hidden bytea[] := '{}';
  -- Between Stream Start and Stream Stop each message begins with a transaction id.
  streaming boolean := false;
  at integer;
BEGIN
  -- Only flushed WAL is decoded, and journaled transactions commit locally without a flush.
  PERFORM allwrite.raw_pg_logical_emit_message(false, 'allwrite_flush', '', true);
  LOOP
    decoded := 0;
    FOR lsn, xid, data IN SELECT t.lsn, t.xid, t.data FROM allwrite.raw_pg_logical_slot_@verb@_binary_changes($1, $2, wanted, VARIADIC $4) t LOOP
      decoded := decoded + 1;
      IF plugin = 'pgoutput' THEN
        kind := chr(get_byte(data, 0));
        at := CASE WHEN streaming THEN 6 ELSE 2 END;
        IF kind IN ('S', 'E') THEN
          streaming := kind = 'S';
        ELSIF kind = 'R' THEN
          hidden := array_remove(hidden, substr(data, at, 4));
          IF substr(data, at + 4, 9) = 'allwrite\000' THEN
            hidden := hidden || substr(data, at, 4);
            CONTINUE;
          END IF;
        ELSIF kind IN ('I', 'U', 'D') THEN
          CONTINUE WHEN substr(data, at, 4) = ANY (hidden);
        ELSIF kind = 'T' THEN
          CONTINUE WHEN substr(data, at + 5, 4) = ANY (hidden);
        ELSIF kind = 'M' THEN
          -- Of the agent's own messages, only allwrite_flush can be transactional.
          CONTINUE WHEN get_byte(data, at - 1) & 1 = 0 AND substr(data, at + 9, 9) = 'allwrite\000' OR substr(data, at + 9, 15) = 'allwrite_flush\000';
        END IF;
      ELSIF plugin = 'test_decoding' THEN
        CONTINUE WHEN encode(substr(data, 1, 64), 'escape') ~ '^(table allwrite\.|message: transactional: (0 prefix: allwrite|. prefix: allwrite_flush), )';
      END IF;
      shown := true;
      RETURN NEXT;
    END LOOP;
    -- If all requested changes were filtered out, read more. The client would take an empty result for the end, and a
    -- peek would never get past them.
    EXIT WHEN shown OR coalesce(wanted, 0) <= 0 OR decoded < wanted;
    wanted := 2 * decoded;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.node_slot_@verb@_changes(name, pg_lsn, integer, text[]),
  allwrite.node_slot_@verb@_binary_changes(name, pg_lsn, integer, text[]) FROM PUBLIC;
