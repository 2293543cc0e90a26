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

-- Marks the value before a restarted sequence's first as used, so that last_value shows it. Any user may call this,
-- because the next value stays the same, and the transaction has the sequence to itself.
CREATE OR REPLACE FUNCTION allwrite.mark_previous_value(target regclass) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.raw_setval(target, d.last_value - p.seqincrement, true)
     FROM pg_sequence_here p, allwrite.raw_pg_get_sequence_data(target) d
    WHERE p.seqrelid = target AND NOT d.is_called
      AND d.last_value::numeric - p.seqincrement BETWEEN p.seqmin AND p.seqmax
      AND (EXISTS (SELECT FROM allwrite.range g WHERE g.sequence = target AND g.pending AND allwrite.own_write(g.xmin))
           OR EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND c.relnamespace = pg_my_temp_schema()));
END $$;

-- These functions have no SET clause, because the user's event triggers need the session's search_path.
CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint, is_called boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT AS $$
DECLARE planned pg_catalog.record := allwrite.plan_setval(sequence, value, is_called);
BEGIN
  IF planned.command IS NULL THEN RETURN value; END IF;
  EXECUTE planned.command;
  IF planned.is_last THEN
    PERFORM pg_catalog.nextval(sequence);
  ELSIF is_called THEN
    PERFORM allwrite.mark_previous_value(sequence);
  END IF;
  RETURN value;
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT AS $$
BEGIN
  RETURN pg_catalog.setval(sequence, value, true);
END $$;
