/**
 * Spare ranges: values that belong to this node but lie outside the range from which it allocates (ADR 67). They are
 * leases taken in advance, the rest of a range that the node has left, and values that another node has returned.
 *
 * Values leave the current range only through nextval, which hands each of them out once. No lock is needed for that,
 * so open transactions that use the sequence do not matter.
 */

-- A row is valid while the sequence has this epoch. The table is unlogged, so a crash or a copy empties it (RULES 14).
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.spare_range (sequence oid NOT NULL, epoch integer NOT NULL, first bigint NOT NULL, last bigint NOT NULL);
CREATE INDEX IF NOT EXISTS spare_range_sequence ON allwrite.spare_range (sequence);
REVOKE ALL ON allwrite.spare_range FROM PUBLIC;

-- Stores a range for later use, unless the sequence has been restarted or dropped since it was leased.
CREATE OR REPLACE FUNCTION allwrite.keep_range(sequence_name text, lease_epoch integer, first numeric, last bigint) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  DELETE FROM allwrite.spare_range s
   WHERE NOT EXISTS (SELECT FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = s.sequence AND q.epoch = s.epoch);
  INSERT INTO allwrite.spare_range
  SELECT g.sequence, q.epoch, $3, $4 FROM allwrite.range g JOIN allwrite.sequence q USING (name)
   WHERE name = $1 AND q.epoch = $2 AND ($4 - $3) * sign(q.increment) >= 0
$$;
REVOKE ALL ON FUNCTION allwrite.keep_range(text, integer, numeric, bigint) FROM PUBLIC;

-- Moves a fraction of the unused values of the current range to the spare ranges. The caller has locked the row "held".
CREATE OR REPLACE FUNCTION allwrite.set_aside(held allwrite.range, declared allwrite.sequence, fraction numeric) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Takes about 50 ms.
  values_max CONSTANT integer := 131072;
  cache bigint; unused numeric; taken bigint[] := '{}';
BEGIN
  -- A node that cycles on its own (grant_range) would repeat the values that it gives away.
  UPDATE pg_sequence_here SET seqcycle = false WHERE seqrelid = held.sequence AND seqcycle;
  SELECT p.seqcache INTO cache FROM pg_sequence_here p WHERE p.seqrelid = held.sequence;
  EXECUTE format('SELECT div($1::numeric - last_value, $2) + (NOT is_called)::int FROM %s', held.sequence::regclass) INTO unused USING held.high, declared.increment;
  BEGIN
    -- Take whole caches, so that no value stays behind in this session.
    FOR i IN 1 .. least(values_max, ceil(greatest(unused, 0) * fraction / cache) * cache) LOOP
      taken := taken || nextval(held.sequence);
    END LOOP;
  EXCEPTION WHEN sequence_generator_limit_exceeded THEN NULL;
  END;
  -- Other sessions may have allocated values in between, so each run of consecutive values becomes one range.
  INSERT INTO allwrite.spare_range
  SELECT held.sequence, declared.epoch, CASE WHEN declared.increment > 0 THEN min(t.value) ELSE max(t.value) END,
         CASE WHEN declared.increment > 0 THEN max(t.value) ELSE min(t.value) END
    FROM unnest(taken) WITH ORDINALITY AS t (value, place) GROUP BY t.value - t.place::numeric * declared.increment;
END $$;
REVOKE ALL ON FUNCTION allwrite.set_aside(allwrite.range, allwrite.sequence, numeric) FROM PUBLIC;

-- Locks and returns this node's range. The result is NULL if the sequence is unknown or is being altered.
CREATE OR REPLACE FUNCTION allwrite.lock_range(sequence_name text) RETURNS allwrite.range
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE held allwrite.range;
BEGIN
  -- Waits for any uncommitted local DDL on the sequence, so that the following statements see its result.
  SELECT * INTO held FROM allwrite.range g WHERE g.name = sequence_name FOR UPDATE;
  IF NOT held.opened AND NOT held.pending AND held.filenode = (SELECT c.relfilenode FROM pg_class c WHERE c.oid = held.sequence) THEN RETURN held; END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_range(text) FROM PUBLIC;

-- Turns the node's own share, which it keeps while it has the active range, into a spare range.
CREATE OR REPLACE FUNCTION allwrite.release_share(held allwrite.range, declared allwrite.sequence) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF held.kept_low IS NULL THEN RETURN; END IF;
  PERFORM allwrite.keep_range(held.name, declared.epoch, held.kept_low, held.kept_high);
  UPDATE allwrite.range SET kept_low = NULL, kept_high = NULL WHERE sequence = held.sequence;
END $$;
REVOKE ALL ON FUNCTION allwrite.release_share(allwrite.range, allwrite.sequence) FROM PUBLIC;

-- Removes and returns the first spare range after the current one. If "earlier" is true, it considers all of the node's
-- values. The caller commits this before it calls use_spare(), because a rollback would not undo the switch.
CREATE OR REPLACE FUNCTION allwrite.remove_spare(sequence_name text, earlier boolean) RETURNS SETOF allwrite.spare_range
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE held allwrite.range := allwrite.lock_range(sequence_name); declared allwrite.sequence;
BEGIN
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = held.name;
  IF earlier THEN PERFORM allwrite.release_share(held, declared); END IF;
  RETURN QUERY
  DELETE FROM allwrite.spare_range WHERE ctid = (
    SELECT s.ctid FROM allwrite.spare_range s, LATERAL (SELECT (s.first::numeric - held.high) / declared.increment AS distance) d
     WHERE s.sequence = held.sequence AND s.epoch = declared.epoch AND (earlier OR d.distance > 0) ORDER BY d.distance LIMIT 1)
  RETURNING *;
END $$;
REVOKE ALL ON FUNCTION allwrite.remove_spare(text, boolean) FROM PUBLIC;

-- Switches to a range from remove_spare(). Returns 'switched', 'none' if the range has become void, or 'busy' if an open
-- transaction prevents the switch. In the last case, the range is spare again.
CREATE OR REPLACE FUNCTION allwrite.use_spare(sequence_name text, epoch integer, first bigint, last bigint) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN CASE WHEN allwrite.grant_range(sequence_name, epoch, first, last) THEN 'switched' ELSE 'none' END;
EXCEPTION WHEN lock_not_available THEN
  PERFORM allwrite.keep_range(sequence_name, epoch, first, last);
  RETURN 'busy';
END $$;
REVOKE ALL ON FUNCTION allwrite.use_spare(text, integer, bigint, bigint) FROM PUBLIC;

-- Removes about half of this node's unused values, and returns them for a node that has none.
CREATE OR REPLACE FUNCTION allwrite.return_values(sequence_name text) RETURNS TABLE (epoch integer, first bigint, last bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' AS $$
#variable_conflict use_column
DECLARE ranges_max CONSTANT integer := 256; held allwrite.range := allwrite.lock_range(sequence_name); declared allwrite.sequence;
BEGIN
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = held.name;
  IF NOT FOUND THEN RETURN; END IF;
  PERFORM allwrite.release_share(held, declared);
  DELETE FROM allwrite.spare_range s WHERE s.sequence = held.sequence AND s.epoch <> declared.epoch;
  IF NOT EXISTS (SELECT FROM allwrite.spare_range s WHERE s.sequence = held.sequence) THEN PERFORM allwrite.set_aside(held, declared, 0.5); END IF;
  UPDATE allwrite.range SET leads = false WHERE sequence = held.sequence AND leads;
  RETURN QUERY
  DELETE FROM allwrite.spare_range s WHERE s.ctid IN (
    SELECT r.ctid FROM allwrite.spare_range r WHERE r.sequence = held.sequence ORDER BY r.first * sign(declared.increment)::numeric
     LIMIT (SELECT least(ranges_max, (count(*) + 1) / 2) FROM allwrite.spare_range a WHERE a.sequence = held.sequence))
  RETURNING s.epoch, s.first, s.last;
END $$;
REVOKE ALL ON FUNCTION allwrite.return_values(text) FROM PUBLIC;

-- Moves an exhausted range to the declared bound, so that the error of nextval names that bound. Returns false if it is
-- there already.
CREATE OR REPLACE FUNCTION allwrite.show_bound(sequence_name text, exhausted_epoch integer) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE held allwrite.range := allwrite.lock_range(sequence_name); declared allwrite.sequence; bound bigint;
BEGIN
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = held.name;
  bound := CASE WHEN declared.increment > 0 THEN declared.user_max ELSE declared.user_min END;
  -- If the sequence has been restarted or has received an active range in the meantime, the caller must look again.
  IF declared.epoch IS DISTINCT FROM exhausted_epoch OR NOT EXISTS (SELECT FROM allwrite.range_use u WHERE u.name = sequence_name AND u.exhausted) THEN RETURN true; END IF;
  IF held.high = bound THEN RETURN false; END IF;
  PERFORM allwrite.enforce_range(held.sequence, bound, bound, declared);
  PERFORM allwrite.raw_setval(held.sequence, bound, true);
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.show_bound(text, integer) FROM PUBLIC;
