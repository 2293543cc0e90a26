/**
 * Replaces setval with the equivalent ALTER SEQUENCE, so that it is transactional and journaled. It runs with the
 * caller's privileges and requires ownership, whereas PostgreSQL requires UPDATE. The manual lists the differences.
 */

-- Returns the command that sets the value, or NULL if the agent has set it. is_last: nextval() must follow the command.
CREATE OR REPLACE FUNCTION allwrite.plan_setval(sequence regclass, value bigint, is_called boolean,
  OUT command text, OUT is_last boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  target text; step bigint; lowest bigint; highest bigint;
  replica boolean := current_setting('session_replication_role') = 'replica';
BEGIN
  SELECT format('%I.%I', n.nspname, c.relname), s.seqincrement, s.seqmin, s.seqmax INTO target, step, lowest, highest
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_sequence s ON s.seqrelid = c.oid
   WHERE c.oid = sequence;
  IF target IS NULL THEN
    RAISE EXCEPTION '"%" is not a sequence', sequence USING ERRCODE = '42809';
  END IF;
  IF value NOT BETWEEN lowest AND highest THEN
    RAISE EXCEPTION 'setval: value % is out of bounds for sequence "%" (%..%)', value, (SELECT relname FROM pg_class WHERE oid = sequence), lowest, highest
      USING ERRCODE = '22003';
  END IF;
  -- The view's trigger must fire (features/replica-role).
  IF replica THEN PERFORM allwrite.as_replica(false); END IF;
  -- If this inserts a row, the agent has set the value outside the transaction (setval-upcall.sql).
  INSERT INTO allwrite.standing (sequence, value, called) VALUES (sequence, value, is_called);
  IF NOT FOUND THEN
    is_last := is_called AND value::numeric + step NOT BETWEEN lowest AND highest;
    IF is_called AND NOT is_last THEN value := value + step; END IF;
    command := format('ALTER SEQUENCE %s RESTART WITH %s', target, value);
  END IF;
  IF replica THEN PERFORM allwrite.as_replica(true); END IF;
END $$;

-- These functions have no SET clause, because the user's event triggers need the session's search_path.
CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint, is_called boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT AS $$
DECLARE planned pg_catalog.record := allwrite.plan_setval(sequence, value, is_called);
BEGIN
  IF planned.command IS NOT NULL THEN EXECUTE planned.command; END IF;
  IF planned.is_last THEN PERFORM pg_catalog.nextval(sequence); END IF;
  RETURN value;
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT AS $$
BEGIN
  RETURN pg_catalog.setval(sequence, value, true);
END $$;
