/**
 * Sequence ranges (RULES 14). A node allocates values only within a range that it has leased through the journal. A
 * certified transaction advances allwrite.sequence.next. The node then sets seqmax (seqmin for a descending sequence)
 * in its catalog pg_sequence_here (views.sql) to the end of the lease, so PostgreSQL's own nextval enforces the limit.
 * The catalog row is updated directly, because ALTER SEQUENCE would wait for every open transaction that has used the
 * sequence, and would write a new file.
 *
 * nextval reads the bound from the syscache, and a backend processes invalidations when it acquires a lock. A
 * transaction that has already used the sequence may therefore miss a new bound. Bounds only move away from the
 * allocated values, so a stale bound is always too tight, which at worst causes error 2200H. When a sequence restarts or
 * returns to an earlier range, a lock keeps other sessions out.
 *
 * Shares: a transaction that creates or restarts a sequence leases a range, called a share, for *every* node in the
 * same record. Each node takes its share when it applies the DDL, so no node starts with an empty range. A share must
 * be taken only once, even if the record is applied again after a crash, by a copy of the node, or by a node that was
 * rebuilt under the same number. A share is therefore taken only from records after the applying agent's fence, which
 * no other incarnation of the node can have applied. (allwrite.node has a row only from that point on.) Earlier records
 * void the range, and the agent leases a new one.
 *
 * The node that created the sequence gets a larger share. That share is the active range, which other nodes take over
 * from it (active-range.sql).
 */

DROP FUNCTION IF EXISTS allwrite.first_block();

-- Declares that this server is node number "node" of "nodes" and takes shares from now on. The agent calls it after its
-- own fence.
CREATE OR REPLACE FUNCTION allwrite.set_node(node integer, nodes integer) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO allwrite.node AS n (node, nodes) VALUES ($1, greatest($1, $2))
  ON CONFLICT (only_row) DO UPDATE SET node = excluded.node, nodes = excluded.nodes
$$;
REVOKE ALL ON FUNCTION allwrite.set_node(integer, integer) FROM PUBLIC;

-- Stops taking shares. The agent calls it before it applies anything.
CREATE OR REPLACE FUNCTION allwrite.forget_node() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'DELETE FROM allwrite.node';
REVOKE ALL ON FUNCTION allwrite.forget_node() FROM PUBLIC;

-- Returns the size of a node's share of low..high. It is small enough that a thousand nodes and restarts do not exhaust
-- an int4. Returns 0 if the sequence is too small to divide in advance. Nodes then lease on demand.
CREATE OR REPLACE FUNCTION allwrite.first_block(increment bigint, low numeric, high numeric) RETURNS bigint
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT greatest(0, least(CASE WHEN high - low < 2147483648 THEN 1024 ELSE 4096 END, trunc((high - low + 1) / abs(increment::numeric) / 1024)))::bigint
$$;

-- Returns the size of the initial active range, given that other nodes' shares have "size" values. It is large enough
-- for loading a schema's initial data, but at most 1/64 of all values. For a sequence too small to divide, it is a
-- quarter of the values, and at least the 32 that PostgreSQL can lose in a crash.
CREATE OR REPLACE FUNCTION allwrite.running_block(size bigint, increment bigint, low numeric, high numeric) RETURNS bigint
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT greatest(size, CASE WHEN high - low < 1024 * abs(increment::numeric) THEN greatest(32, trunc((high - low + 1) / abs(increment::numeric) / 4))
                             ELSE least(65536, trunc((high - low + 1) / abs(increment::numeric) / 64)) END)::bigint
$$;

-- Returns the size of one lease. It never exceeds 1/64 of all values, so that a small sequence can still serve every
-- node.
CREATE OR REPLACE FUNCTION allwrite.bounded_block(wanted bigint, increment bigint, low bigint, high bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT greatest(1, least(greatest(wanted, allwrite.first_block(increment, low, high))::numeric, 67108864,
                           trunc((high::numeric - low + 1) / abs(increment::numeric) / 64)))::bigint
$$;

-- Limits nextval to the values from the sequence's current position up to and including "last".
CREATE OR REPLACE FUNCTION allwrite.enforce_range(target oid, first bigint, last bigint, declared allwrite.sequence) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  UPDATE pg_sequence_here SET seqcycle = false,
         seqmin = CASE WHEN declared.increment > 0 THEN least(declared.user_min, first) ELSE last END,
         seqmax = CASE WHEN declared.increment > 0 THEN last ELSE greatest(declared.user_max, first) END
   WHERE seqrelid = target;
  INSERT INTO allwrite.range (sequence, name, filenode, low, high, opened)
  SELECT target, declared.name, c.relfilenode, first, last, false FROM pg_class c WHERE c.oid = target
  ON CONFLICT (sequence) DO UPDATE SET name = excluded.name, filenode = excluded.filenode, low = excluded.low, high = excluded.high, opened = false, pending = false;
END $$;
REVOKE ALL ON FUNCTION allwrite.enforce_range(oid, bigint, bigint, allwrite.sequence) FROM PUBLIC;

-- Empties this node's range. nextval then fails with 2200H, and the agent leases a new range.
CREATE OR REPLACE FUNCTION allwrite.void_range(target oid, declared allwrite.sequence) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE position bigint; called boolean; is_lost boolean := NOT EXISTS (SELECT FROM allwrite.range g WHERE g.sequence = target);
BEGIN
  EXECUTE format('SELECT last_value, is_called FROM %s', target::regclass) INTO position, called;
  -- Set the bounds first, in this transaction, because raw_setval checks against them.
  PERFORM allwrite.enforce_range(target, position, position, declared);
  UPDATE allwrite.range SET runs = 'elsewhere', leads = false, kept_low = NULL, kept_high = NULL WHERE sequence = target;
  -- After a crash, the file shows how far this node had come (reading/positions.sql).
  UPDATE allwrite.range SET lost_epoch = declared.epoch, issued_epoch = declared.epoch, issued = CASE WHEN called THEN position END WHERE sequence = target AND is_lost;
  PERFORM allwrite.raw_setval(target, position, true);
END $$;
REVOKE ALL ON FUNCTION allwrite.void_range(oid, allwrite.sequence) FROM PUBLIC;

-- Takes this node's share, which the same record reserved. Runs at the end of a transaction that gave the sequence a
-- new file. Returns false if there is no share. written is the xmin of the row "declared".
CREATE OR REPLACE FUNCTION allwrite.take_share(target oid, declared allwrite.sequence, written xid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE own integer; index integer; first numeric;
BEGIN
  SELECT n.node INTO own FROM allwrite.node n;
  IF own IS NULL OR written IS NULL OR own > declared.shares OR NOT allwrite.own_write(written) THEN RETURN false; END IF;
  index := CASE WHEN own = declared.home THEN 0 WHEN own < declared.home THEN own ELSE own - 1 END;
  first := declared.next - (declared.shares - index)::numeric * declared.block * declared.increment;
  PERFORM allwrite.enforce_range(target, first::bigint, (first + (declared.block - 1)::numeric * declared.increment)::bigint, declared);
  UPDATE allwrite.range SET runs = 'elsewhere', leads = false, kept_low = NULL, kept_high = NULL WHERE sequence = target;
  PERFORM allwrite.raw_setval(target, first::bigint, false);
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.take_share(oid, allwrite.sequence, xid) FROM PUBLIC;

-- Temporarily restores the declared bounds of the sequences that an ALTER statement names, directly or through their
-- table.
CREATE OR REPLACE FUNCTION allwrite.open_sequences(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  target record; named oid[]; names name[] := allwrite.names_in(statement);
  -- A comment or a quoted name could contain the dot.
  unqualified name[] := CASE WHEN statement ~ '--|/\*|"' THEN names ELSE allwrite.names_in(regexp_replace(statement, '\.\s*\w+', '', 'g')) END;
BEGIN
  named := CASE WHEN statement ~* '\mU&|""' THEN allwrite.every_sequence() ELSE ARRAY(
    SELECT c.oid FROM pg_class c WHERE c.relname = ANY (names)
       AND (c.relname = ANY (unqualified) OR (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) = ANY (names))) END;
  named := named || ARRAY(SELECT d.objid FROM pg_depend d
    WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (named) AND d.classid = 'pg_class'::regclass AND d.deptype IN ('a', 'i'));
  FOR target IN
    SELECT g.sequence, q.user_min, q.user_max, q.cycle
      FROM allwrite.range g, LATERAL (SELECT * FROM allwrite.sequence WHERE name = g.name OFFSET 0) q
     WHERE g.sequence = ANY (named) AND NOT g.opened AND NOT g.pending FOR UPDATE OF g LOOP
    UPDATE pg_sequence_here SET seqmin = target.user_min, seqmax = target.user_max, seqcycle = target.cycle WHERE seqrelid = target.sequence;
    UPDATE allwrite.range SET opened = true WHERE sequence = target.sequence;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.open_sequences(text) FROM PUBLIC;

-- Runs before another node's statement that may change a sequence's bounds. PostgreSQL checks new bounds against the
-- current position, which lies in this node's share and differs from the position on the origin node. If the position
-- is outside the new bounds, this function moves it to the start value, which must be within them anyway. The move
-- creates a new file, so a rollback restores the old position. Afterwards, settle_sequences() takes a new share or
-- voids the rest of the range.
--
-- The position is moved only if necessary, because a void range is leased again immediately, and that lease conflicts
-- with the next DDL.
CREATE OR REPLACE FUNCTION allwrite.place_sequences(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  s record; start bigint; position bigint;
  low numeric := replace((regexp_match(statement, '\mminvalue\s+(-?\s*\d+)', 'i'))[1], ' ', '');
  high numeric := least(replace((regexp_match(statement, '\mmaxvalue\s+(-?\s*\d+)', 'i'))[1], ' ', '')::numeric,
    CASE WHEN statement ~* '\m(as|type)\s+(smallint|int2)\M' THEN 32767 WHEN statement ~* '\m(as|type)\s+(integer|int|int4)\M' THEN 2147483647 END);
BEGIN
  -- RESTART sets the position itself.
  IF low IS NULL AND high IS NULL OR statement ~* '\mrestart\M' THEN RETURN; END IF;
  FOR s IN SELECT p.* FROM allwrite.range g JOIN pg_sequence_here p ON p.seqrelid = g.sequence WHERE g.opened LOOP
    EXECUTE format('SELECT last_value FROM %s', s.seqrelid::regclass) INTO position;
    CONTINUE WHEN position BETWEEN coalesce(low, position) AND coalesce(high, position);
    start := coalesce(replace((regexp_match(statement, '\mstart\s+(?:with\s+)?(-?\s*\d+)', 'i'))[1], ' ', '')::bigint, s.seqstart);
    -- The bounds may already be the statement's new ones, which may not fit the type that it is about to change.
    UPDATE pg_sequence_here SET seqtypid = 'bigint'::regtype, seqmin = -9223372036854775808, seqmax = 9223372036854775807 WHERE seqrelid = s.seqrelid;
    EXECUTE format('ALTER SEQUENCE %s RESTART WITH %s', s.seqrelid::regclass, start);
    UPDATE pg_sequence_here SET seqtypid = s.seqtypid, seqmin = s.seqmin, seqmax = s.seqmax WHERE seqrelid = s.seqrelid;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.place_sequences(text) FROM PUBLIC;

-- Returns how many nodes get a share of the values from "first" on, and the size of each share. The size depends on the
-- remaining values, not on the total, because RESTART may have moved close to the end.
CREATE OR REPLACE FUNCTION allwrite.shares_from(declared allwrite.sequence, first numeric, OUT served integer, OUT size bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  size := CASE WHEN declared.increment > 0 THEN allwrite.first_block(declared.increment, first, declared.user_max)
               ELSE allwrite.first_block(declared.increment, declared.user_min, first) END;
  -- A share is up to 1/1024 of the remaining values, so more nodes than this would take too many of them.
  served := CASE WHEN size > 0 THEN (SELECT n.nodes FROM allwrite.node n WHERE n.nodes <= 256) END;
  IF served IS NULL THEN
    served := 0;
    size := allwrite.bounded_block(1024, declared.increment, declared.user_min, declared.user_max);
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.shares_from(allwrite.sequence, numeric) FROM PUBLIC;

-- Returns the size of an active range that begins at "first". In a single-node cluster, later leases are contiguous, so
-- no larger range is needed.
CREATE OR REPLACE FUNCTION allwrite.active_block(declared allwrite.sequence, first numeric) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN dealt.served = 1 THEN dealt.size
              WHEN declared.increment > 0 THEN allwrite.running_block(dealt.size, declared.increment, first, declared.user_max)
              ELSE allwrite.running_block(dealt.size, declared.increment, declared.user_min, first) END
    FROM allwrite.shares_from(declared, first) dealt
$$;
REVOKE ALL ON FUNCTION allwrite.active_block(allwrite.sequence, numeric) FROM PUBLIC;

-- Updates the ranges after DDL. If home is true, this is the transaction that made the change. It also updates
-- allwrite.sequence, whose rows are replicated. On other nodes, the same changes leave the node with its share or with
-- an empty range, and the rows arrive through replication.
-- relations lists the relations that may have changed, including sequences.
CREATE OR REPLACE FUNCTION allwrite.settle_sequences(home boolean, statement text, relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
-- A bitmap scan would visit the dead entries of range_unsettled again and again.
SET enable_bitmapscan = off AS $$
DECLARE
  s record; declared allwrite.sequence; declared_by xid; position bigint; called boolean; restarted boolean; fresh boolean;
  changed oid[] := relations || ARRAY(SELECT g.sequence FROM allwrite.range g WHERE g.opened); gone text[]; unknown boolean;
  step bigint; least_room bigint; until bigint; room numeric; dealt record;
BEGIN
  WITH deleted AS (
    DELETE FROM allwrite.range g WHERE g.sequence = ANY (changed) AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = g.sequence AND c.relkind = 'S')
    RETURNING g.name)
  SELECT array_agg(d.name) INTO gone FROM deleted d;

  -- Catalog names have collation "C", with which a lookup in allwrite.sequence could not use the index.
  FOR s IN SELECT g.sequence, g.name AS old_name, format('%I.%I', n.nspname, c.relname) COLLATE "default" AS name
             FROM allwrite.range g JOIN pg_class c ON c.oid = g.sequence JOIN pg_namespace n ON n.oid = c.relnamespace
            WHERE c.oid = ANY (changed) AND g.sequence = ANY (changed)
              AND g.name <> format('%I.%I', n.nspname, c.relname) LOOP
    IF home THEN
      DELETE FROM allwrite.sequence q WHERE q.name = s.name;
      UPDATE allwrite.sequence q SET name = s.name, shares = 0 WHERE q.name = s.old_name;
    END IF;
    UPDATE allwrite.range SET name = s.name WHERE sequence = s.sequence;
  END LOOP;

  IF home AND num_nulls(gone) = 0 THEN
    DELETE FROM allwrite.sequence q
     WHERE q.name = ANY (gone) AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = to_regclass(q.name) AND c.relkind = 'S');
  END IF;

  FOR s IN SELECT c.oid, format('%I.%I', n.nspname, c.relname) COLLATE "default" AS name,
                  c.relfilenode, p.seqincrement, p.seqmin, p.seqmax, p.seqcycle,
                  p.xmin AS written, g.sequence IS NOT NULL AS known, g.filenode, g.low, g.high, g.opened, g.pending, g.runs, g.claim
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             JOIN LATERAL (SELECT xmin, * FROM pg_sequence_here WHERE seqrelid = c.oid OFFSET 0) p ON true
             LEFT JOIN LATERAL (SELECT * FROM allwrite.range WHERE sequence = c.oid OFFSET 0) g ON true
            WHERE c.oid = ANY (changed) AND c.relkind = 'S' AND c.relpersistence = 'p' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'allwrite')
              AND (g.sequence IS NULL OR g.filenode <> c.relfilenode OR g.opened
                   -- A sequence that this transaction created has no row in allwrite.sequence yet.
                   OR g.pending AND EXISTS (SELECT FROM allwrite.sequence q WHERE q.name = g.name OFFSET 0)) LOOP
    SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = s.name;
    SELECT q.xmin INTO declared_by FROM allwrite.sequence q WHERE q.name = s.name;
    unknown := declared.name IS NULL;
    step := declared.increment;
    -- The headroom that this transaction may still need itself.
    least_room := greatest(1, 4 * allwrite.first_block(declared.increment, declared.user_min, declared.user_max));
    fresh := home AND NOT s.known AND allwrite.own_write(s.written);
    -- If the catalog shows the declared bounds, they are the latest ones. That is not so if this node has lost its
    -- ranges.
    IF declared.name IS NULL OR s.opened OR s.pending OR fresh THEN
      declared.name := s.name; declared.increment := s.seqincrement;
      declared.user_min := s.seqmin; declared.user_max := s.seqmax; declared.cycle := s.seqcycle;
      IF home AND s.known THEN
        UPDATE allwrite.sequence SET increment = s.seqincrement, user_min = s.seqmin, user_max = s.seqmax, cycle = s.seqcycle, shares = 0
         WHERE name = s.name AND (increment, user_min, user_max, cycle) IS DISTINCT FROM (s.seqincrement, s.seqmin, s.seqmax, s.seqcycle);
      END IF;
    END IF;
    CONTINUE WHEN s.pending AND s.filenode = s.relfilenode AND home;

    IF s.known AND s.filenode = s.relfilenode THEN
      -- The declared bounds were restored, but the sequence was not altered.
      PERFORM allwrite.enforce_range(s.oid, s.low, s.high, declared);
      CONTINUE;
    END IF;
    IF NOT home THEN
      IF NOT allwrite.take_share(s.oid, declared, declared_by) THEN PERFORM allwrite.void_range(s.oid, declared); END IF;
      CONTINUE;
    END IF;

    EXECUTE format('SELECT last_value, is_called FROM %s', s.oid::regclass) INTO position, called;
    IF NOT s.known AND NOT fresh AND declared.next IS NOT NULL THEN
      PERFORM allwrite.void_range(s.oid, declared);
      CONTINUE;
    END IF;
    IF NOT s.known AND NOT fresh THEN
      RAISE EXCEPTION 'sequence % is unknown to the cluster', s.name USING ERRCODE = 'XX000', HINT = 'Restart the node''s agent.';
    END IF;
    -- Outside ALTER SEQUENCE a new file means TRUNCATE ... RESTART IDENTITY.
    restarted := NOT s.known OR s.pending OR statement IS NULL OR NOT called AND regexp_replace(statement, '"([^"]|"")*"', '', 'g') ~* '\mrestart\M';
    until := CASE WHEN declared.increment > 0 THEN least(s.high, declared.user_max) ELSE greatest(s.high, declared.user_min) END;
    room := trunc((until::numeric - position) / declared.increment);
    IF NOT restarted AND s.runs = 'here' AND NOT allwrite.is_claimed(declared.home, s.claim) AND sign(step) = sign(declared.increment)
       AND room >= least_room THEN
      -- The active range stays on this node. Other nodes get new shares after all leased values or, if those are now
      -- out of bounds, from this range.
      IF declared.next NOT BETWEEN declared.user_min AND declared.user_max THEN
        until := position + trunc(room / 4) * declared.increment;
        declared.next := until::numeric + declared.increment;
      END IF;
      PERFORM allwrite.enforce_range(s.oid, position, until, declared);
      UPDATE allwrite.range SET runs = 'here', leads = true, kept_low = NULL, kept_high = NULL WHERE sequence = s.oid;
      SELECT * INTO dealt FROM allwrite.shares_from(declared, declared.next);
      UPDATE allwrite.sequence q SET epoch = q.epoch + 1, next = declared.next + dealt.size::numeric * greatest(dealt.served - 1, 0) * declared.increment,
             increment = declared.increment, user_min = declared.user_min, user_max = declared.user_max, cycle = declared.cycle,
             block = dealt.size, shares = dealt.served, home = coalesce((SELECT n.node FROM allwrite.node n), 0)
       WHERE q.name = s.name;
      CONTINUE;
    END IF;
    -- DDL locks keep other sessions from using the sequence until this transaction ends. Until then, it has its
    -- declared bounds. allwrite.finish_sequences(), called before the capture message, turns the allocated values into
    -- a lease.
    UPDATE pg_sequence_here SET seqmin = declared.user_min, seqmax = declared.user_max, seqcycle = declared.cycle
     WHERE seqrelid = s.oid AND (seqmin, seqmax, seqcycle) IS DISTINCT FROM (declared.user_min, declared.user_max, declared.cycle);
    IF restarted THEN
      declared.next := position + CASE WHEN called THEN declared.increment ELSE 0 END;
    ELSIF declared.next BETWEEN declared.user_min AND declared.user_max THEN
      -- Skip the values that other nodes have leased. The file is new, so a rollback also undoes this. A setval() under
      -- a savepoint may have moved further.
      IF (declared.next - position) * step > 0
        THEN PERFORM allwrite.raw_setval(s.oid, declared.next::bigint, false); END IF;
    ELSE
      PERFORM allwrite.raw_setval(s.oid, CASE WHEN declared.increment > 0 THEN declared.user_max ELSE declared.user_min END, true);
    END IF;
    INSERT INTO allwrite.range (sequence, name, filenode, low, high, pending) VALUES (s.oid, s.name, s.relfilenode, position, position, true)
    ON CONFLICT (sequence) DO UPDATE SET filenode = excluded.filenode, opened = false, pending = true;
    -- A new sequence gets its row at the end of the transaction.
    IF NOT unknown THEN
      UPDATE allwrite.sequence q SET epoch = q.epoch + 1, next = declared.next, increment = declared.increment,
             user_min = declared.user_min, user_max = declared.user_max, cycle = declared.cycle, block = 1, shares = 0
       WHERE q.name = s.name;
    END IF;
    PERFORM set_config('allwrite.unfinished', 'sequences', true);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_sequences(boolean, text, oid[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.every_sequence() RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind = 'S' UNION SELECT g.sequence FROM allwrite.range g)
$$;
REVOKE ALL ON FUNCTION allwrite.every_sequence() FROM PUBLIC;

-- Like changed_relations(), with the relations of the schemas that this transaction has changed. Returns NULL if it has changed none.
-- PostgreSQL locks the sequences that a command affects, except when it renames their schema.
CREATE OR REPLACE FUNCTION allwrite.moved_sequences() RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN (SELECT allwrite.changed_relations() || ARRAY(
           SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = ANY (s.changed) AND d.classid = 'pg_class'::regclass)
    FROM (SELECT array_agg(n.oid) FROM pg_namespace n WHERE age(n.xmin) <= 0 AND allwrite.own_write(n.xmin)) AS s (changed) WHERE s.changed IS NOT NULL);
END $$;
REVOKE ALL ON FUNCTION allwrite.moved_sequences() FROM PUBLIC;

-- Updates the ranges at the end of a command.
CREATE OR REPLACE FUNCTION allwrite.settle_sequences(home boolean, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.settle_sequences(home, statement, coalesce(allwrite.moved_sequences(), allwrite.changed_relations()));
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_sequences(boolean, text) FROM PUBLIC;

-- Runs before the capture message of a transaction that created or altered sequences. It divides the values that the
-- transaction has not allocated: one share for every node, starting with this one, and the rest for later leases. Any
-- user may call it, because it acts only on this transaction's own changes.
CREATE OR REPLACE FUNCTION allwrite.finish_sequences() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  s record; declared allwrite.sequence; position bigint; called boolean; first numeric; last bigint; dealt record; own_size bigint; told allwrite.sequence[] := '{}';
BEGIN
  PERFORM allwrite.try_quiet();
  FOR s IN SELECT g.sequence, g.name, p.seqincrement, p.seqmin, p.seqmax, p.seqcycle
             FROM allwrite.range g, LATERAL (SELECT * FROM pg_sequence_here WHERE seqrelid = g.sequence OFFSET 0) p
            WHERE g.pending AND allwrite.own_write(g.xmin) LOOP
    SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = s.name;
    IF NOT FOUND THEN
      -- The first epoch is arbitrary, so that a lease is not mistaken for one of another sequence that had this name.
      declared.epoch := hashtext(concat(s.name, clock_timestamp())) & 1073741823;
      declared.name := s.name; declared.increment := s.seqincrement;
      declared.user_min := s.seqmin; declared.user_max := s.seqmax; declared.cycle := s.seqcycle;
    END IF;
    EXECUTE format('SELECT last_value, is_called FROM %s', s.sequence::regclass) INTO position, called;
    first := position + CASE WHEN called THEN declared.increment ELSE 0 END::numeric;
    SELECT * INTO dealt FROM allwrite.shares_from(declared, first);
    own_size := allwrite.active_block(declared, first);
    last := CASE WHEN declared.increment > 0 THEN least(declared.user_max, first + (own_size - 1)::numeric * declared.increment)
                 ELSE greatest(declared.user_min, first + (own_size - 1)::numeric * declared.increment) END;
    PERFORM allwrite.enforce_range(s.sequence, position, last, declared);
    UPDATE allwrite.range SET runs = 'here', leads = true, kept_low = NULL, kept_high = NULL WHERE sequence = s.sequence;
    declared.next := first + (own_size + dealt.size::numeric * greatest(dealt.served - 1, 0)) * declared.increment;
    declared.block := dealt.size; declared.shares := dealt.served; declared.home := coalesce((SELECT n.node FROM allwrite.node n), 0);
    told := told || declared;
  END LOOP;
  PERFORM allwrite.end_quiet();
  IF cardinality(told) > 0 THEN
    INSERT INTO allwrite.sequence SELECT * FROM unnest(told)
    ON CONFLICT (name) DO UPDATE SET next = excluded.next, block = excluded.block, shares = excluded.shares, home = excluded.home;
  END IF;
  PERFORM set_config('allwrite.unfinished', '', true);
END $$;

-- Journals the restarts and updates the leases after TRUNCATE ... RESTART IDENTITY, which fires no event trigger. The
-- agent calls it in the client's backend after such a statement. allwrite.unseen_writes() calls it for statements
-- inside functions. Any user may call it, because it acts only on this transaction's own changes.
CREATE OR REPLACE FUNCTION allwrite.truncate_restarted() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE s record; tables text[]; changed oid[] := allwrite.changed_relations();
BEGIN
  FOR s IN SELECT g.name FROM allwrite.range g, LATERAL (SELECT xmin, * FROM pg_class WHERE oid = g.sequence OFFSET 0) c
            WHERE g.sequence = ANY (changed) AND c.relfilenode <> g.filenode AND c.relkind = 'S'
              AND allwrite.own_write(c.xmin) ORDER BY g.name LOOP
    tables := coalesce(tables, allwrite.locked_tables());
    PERFORM allwrite.journal(format('ALTER SEQUENCE %s RESTART', s.name), 'allwrite', '{"search_path": "pg_catalog"}', tables, 'restart');
  END LOOP;
  IF tables IS NOT NULL THEN PERFORM allwrite.settle_sequences(true, NULL, changed); END IF;
END $$;

-- Activates a leased range on this node. Returns false if the lease is void, because the sequence has since been
-- restarted or dropped, or is being altered. If the new range is not adjacent to the old one, the sequence switches to
-- it. The rest of the old range then becomes a spare range if the sequence may run out soon, and otherwise a gap.
-- Fails with 55P03 if the new range lies before the old one and an open transaction has used the sequence.
CREATE OR REPLACE FUNCTION allwrite.grant_range(sequence_name text, lease_epoch integer, first bigint, last bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE
  -- Limits the number of spare ranges to about a thousand per sequence.
  scarce CONSTANT integer := 1048576;
  held allwrite.range := allwrite.lock_range(sequence_name); declared allwrite.sequence; backwards boolean;
BEGIN
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = held.name;
  IF declared.epoch IS DISTINCT FROM lease_epoch THEN RETURN false; END IF;
  -- A setval() that failed may have left the position beyond the range.
  IF held.high::numeric + declared.increment = first
     AND coalesce((held.high::numeric - allwrite.raw_pg_sequence_last_value(held.sequence)) * declared.increment >= 0, true) THEN
    PERFORM allwrite.enforce_range(held.sequence, held.low, last, declared);
  ELSE
    -- A backend that has cached the old bound would allocate beyond the end of an earlier range.
    backwards := (held.high::numeric - last) * sign(declared.increment) > 0;
    IF backwards THEN
      SET LOCAL lock_timeout = '50ms';
      PERFORM allwrite.lock_sequence(held.sequence);
    END IF;
    PERFORM allwrite.remember_issued(held, declared);
    IF (CASE WHEN declared.increment > 0 THEN declared.user_max ELSE declared.user_min END - declared.next) / declared.increment < scarce THEN
      PERFORM allwrite.set_aside(held, declared, 1);
    END IF;
    IF backwards THEN PERFORM allwrite.move_range(held.sequence, first, false, last, declared);
    ELSE PERFORM allwrite.enforce_range(held.sequence, first, last, declared);
    END IF;
    -- If a statement needed so many values that the lease covers the whole sequence, it may need even more. Let the
    -- sequence cycle locally.
    UPDATE pg_sequence_here SET seqcycle = true
     WHERE seqrelid = held.sequence AND declared.cycle AND first IN (declared.user_min, declared.user_max)
       AND abs(last::numeric - first) + abs(declared.increment::numeric) > declared.user_max::numeric - declared.user_min;
    UPDATE allwrite.range SET leads = false WHERE sequence = held.sequence;
    -- This takes effect immediately, before the bounds do. Other sessions can allocate "first", which belongs to this
    -- node, but nothing after it.
    IF NOT backwards THEN PERFORM allwrite.raw_setval(held.sequence, first, false); END IF;
  END IF;
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.grant_range(text, integer, bigint, bigint) FROM PUBLIC;

-- Shows how much of each range this node has used. Columns:
-- - used: the consumed fraction of the range, from 0 to 1.
-- - exhausted: nextval fails.
-- - available: the cluster has enough values left that a node may hold a range without using it.
-- - leasable: the cluster has any values left to lease.
-- - spare: the first value of the next spare range (spare-ranges.sql), or NULL.
-- - watched: a column gets its values from the sequence.
--
-- Sequences that an open transaction is altering are omitted. Reading their position would wait for that transaction,
-- and would then pair the new position with the old range.
DROP VIEW IF EXISTS allwrite.range_use;
CREATE VIEW allwrite.range_use AS
SELECT u.name, u.relname, u.epoch, u.cycle, u.next BETWEEN u.user_min AND u.user_max AS leasable, u.increment, u.high, u.position, trunc((u.high::numeric - u.low) / u.increment) + 1 AS size,
       CASE WHEN u.position IS NULL THEN 0 WHEN u.high = u.low THEN 1
            ELSE least(1, greatest(0, (u.position::numeric - u.low) / (u.high::numeric - u.low))) END::float8 AS used,
       coalesce(CASE WHEN u.increment > 0 THEN u.position::numeric + u.increment > u.high ELSE u.position::numeric + u.increment < u.high END, false) AS exhausted,
       -- Computed in the outer query, and thus only for the few selected rows, because the agent polls all sequences
       -- four times a second.
       CASE WHEN u.increment > 0 THEN allwrite.first_block(u.increment, u.next, u.user_max)
            ELSE allwrite.first_block(u.increment, u.user_min, u.next) END > 0 AS available,
       (SELECT s.first FROM allwrite.spare_range s WHERE s.sequence = u.sequence AND s.epoch = u.epoch AND (s.first::numeric - u.high) * sign(u.increment) > 0
         ORDER BY abs(s.first::numeric - u.high) LIMIT 1) AS spare,
       EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = u.sequence AND d.deptype = 'i'
               UNION ALL SELECT FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = u.sequence AND d.classid = 'pg_attrdef'::regclass) AS watched
  FROM (SELECT g.sequence, g.name, c.relname::text, q.increment, g.low, g.high, allwrite.raw_pg_sequence_last_value(g.sequence) AS position,
               q.next, q.user_min, q.user_max, q.epoch, q.cycle
          FROM allwrite.range g JOIN allwrite.sequence q ON q.name = g.name JOIN pg_class c ON c.oid = g.sequence
         WHERE NOT g.opened AND NOT g.pending
           AND NOT EXISTS (SELECT FROM pg_lock_status() l WHERE l.relation = g.sequence AND l.locktype = 'relation' AND l.granted
                              AND l.mode IN ('ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))) u;
REVOKE ALL ON allwrite.range_use FROM PUBLIC;
