/**
 * Gives new objects the same OIDs on all nodes (ADR 112). This file steers the servers' counters, so that a replay
 * usually takes the origin's OIDs by itself. oid-lists.sql checks the result, and corrects it.
 *
 * - The OIDs are divided into blocks of 128, which belong to eight slots in turn. A command begins in a block of its
 *   node's slot. Concurrent DDL, and the temporary objects of other nodes, therefore take different OIDs. The last slot
 *   belongs to no node. It is for provisional OIDs, and for objects that each server creates by itself.
 * - The origin first advances its counter past the likely position of the others, and records the OID at which the
 *   command began. The other nodes advance to that OID before the replay. The lead is 16 OIDs, plus one for each ms
 *   since the counters were last level, and at most 1024, which takes 2 ms.
 * - A node that is 500,000 or more OIDs behind does not catch up, because that would delay all later records by a
 *   second.
 * - A running command takes its OIDs wherever the counter then stands. So a replay does not move the counter while a
 *   local transaction with such a command is open. All databases share the counter, so they exclude each other with
 *   a lock on a shared catalog that is rarely used.
 * - A node does not catch up either if it has recently created temporary objects, and its own commands let those
 *   finish before they move the counter.
 * - The counter wraps around from 2^32 - 1 to 16384. After that, older objects have higher OIDs than new ones, so OIDs
 *   are compared by their distance on that ring.
 * - pg_nextoid() is called a thousand times in a row, directly and not through a wrapper. It looks up each OID in a
 *   catalog, so it is given one that is usually empty.
 */

-- The number of steps that the counter takes from one OID to the other.
CREATE OR REPLACE FUNCTION allwrite.oid_distance(start bigint, target bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE RETURN (target - start + (4294967296 - 16384)) % (4294967296 - 16384);
REVOKE ALL ON FUNCTION allwrite.oid_distance(bigint, bigint) FROM PUBLIC;

-- Consumes that many OIDs, at least one, and returns the last.
CREATE OR REPLACE FUNCTION allwrite.consume_oids(number bigint) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  PERFORM count(pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')) FROM generate_series(2, number);
  RETURN pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index');
END $$;
REVOKE ALL ON FUNCTION allwrite.consume_oids(bigint) FROM PUBLIC;

-- The OIDs that the counter assigned after `start`, up to `stop`: one range, or two if it wrapped around.
CREATE OR REPLACE FUNCTION allwrite.oid_ranges(start bigint, stop bigint) RETURNS TABLE (low oid, high oid)
LANGUAGE sql IMMUTABLE ROWS 1 BEGIN ATOMIC
  SELECT (start + 1)::oid, (CASE WHEN stop >= start THEN stop ELSE 4294967295 END)::oid WHERE start < 4294967295
  UNION ALL SELECT 16384::oid, stop::oid WHERE stop < start;
END;
REVOKE ALL ON FUNCTION allwrite.oid_ranges(bigint, bigint) FROM PUBLIC;

-- Has this node's number from cluster version 6 on. Before that, a node uses no blocks and journals no lists of OIDs.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.oid_node (only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
  node integer NOT NULL);
REVOKE ALL ON allwrite.oid_node FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.use_oid_blocks(node integer) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO allwrite.oid_node (node) VALUES ($1) ON CONFLICT (only_row) DO UPDATE SET node = excluded.node
$$;
REVOKE ALL ON FUNCTION allwrite.use_oid_blocks(integer) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.own_oid_slot() RETURNS integer
LANGUAGE sql STABLE RETURN (SELECT n.node % 7 FROM allwrite.oid_node n);
REVOKE ALL ON FUNCTION allwrite.own_oid_slot() FROM PUBLIC;

-- The number of OIDs to skip after `at`, so that at least 48 remain in a block of the slot. 0 if the slot is NULL.
CREATE OR REPLACE FUNCTION allwrite.oids_to_block(slot integer, at bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE
RETURN CASE WHEN (at + 1 - slot * 128) % 1024 > 80 THEN 1024 - (at + 1 - slot * 128) % 1024 ELSE 0 END;
REVOKE ALL ON FUNCTION allwrite.oids_to_block(integer, bigint) FROM PUBLIC;

-- Consumes `lead` OIDs, and more until the counter is in a block of the slot. Returns the last.
CREATE OR REPLACE FUNCTION allwrite.enter_oid_block(slot integer, lead integer DEFAULT 1) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE at bigint := allwrite.consume_oids(lead);
BEGIN
  -- Other sessions may take OIDs meanwhile.
  FOR attempt IN 1 .. 3 LOOP
    EXIT WHEN allwrite.oids_to_block(slot, at) = 0;
    at := allwrite.consume_oids(allwrite.oids_to_block(slot, at));
  END LOOP;
  RETURN at;
END $$;
REVOKE ALL ON FUNCTION allwrite.enter_oid_block(integer, integer) FROM PUBLIC;

-- Called before this server creates an object whose OID the other nodes do not adopt.
CREATE OR REPLACE FUNCTION allwrite.enter_local_oids() RETURNS bigint
LANGUAGE sql RETURN allwrite.enter_oid_block(CASE WHEN allwrite.own_oid_slot() IS NOT NULL THEN 7 END);
REVOKE ALL ON FUNCTION allwrite.enter_local_oids() FROM PUBLIC;

-- Called on all nodes after each has created objects with OIDs of its own, densely. Later commands on any node then
-- leave those OIDs alone, even if a crash has put one counter 8,192 ahead.
CREATE OR REPLACE FUNCTION allwrite.pass_local_oids() RETURNS bigint
LANGUAGE sql RETURN allwrite.consume_oids(16384);
REVOKE ALL ON FUNCTION allwrite.pass_local_oids() FROM PUBLIC;

-- Unix times in ms, which a crash resets. oids_met: this node last skipped ahead or caught up with another node.
-- oids_replayed: it last replayed another node's command. oids_temporary: it last began to create a temporary object.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.oids_met;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.oids_replayed;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.oids_temporary;
REVOKE ALL ON SEQUENCE allwrite.oids_met, allwrite.oids_replayed, allwrite.oids_temporary FROM PUBLIC;

DROP FUNCTION IF EXISTS allwrite.note_oids_met();
CREATE OR REPLACE FUNCTION allwrite.note_time(stamp regclass) RETURNS bigint
LANGUAGE sql RETURN allwrite.raw_setval(stamp, (extract(epoch FROM clock_timestamp()) * 1000)::bigint, true);

-- If the clock was set back, the result is still positive.
CREATE OR REPLACE FUNCTION allwrite.ms_since(stamp regclass) RETURNS bigint
LANGUAGE sql
RETURN abs(extract(epoch FROM clock_timestamp()) * 1000 - coalesce(allwrite.raw_pg_sequence_last_value(stamp), 0));
REVOKE ALL ON FUNCTION allwrite.note_time(regclass), allwrite.ms_since(regclass) FROM PUBLIC;

-- Returns the number of OIDs to skip.
CREATE OR REPLACE FUNCTION allwrite.oid_lead() RETURNS integer
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT least(1024, CASE WHEN allwrite.own_oid_slot() IS NULL THEN 64 + 5 * passed ELSE 16 + passed END)::integer
    FROM allwrite.ms_since('allwrite.oids_met') passed
$$;
REVOKE ALL ON FUNCTION allwrite.oid_lead() FROM PUBLIC;

-- Returns true if a command may be creating temporary objects. They must not get OIDs that another node will assign.
CREATE OR REPLACE FUNCTION allwrite.has_temporary_ddl() RETURNS boolean
LANGUAGE sql RETURN allwrite.own_oid_slot() IS NOT NULL AND allwrite.ms_since('allwrite.oids_temporary') < 60000;
REVOKE ALL ON FUNCTION allwrite.has_temporary_ddl() FROM PUBLIC;

-- Enters a block of this node for a client's command. If other nodes run DDL too, one session at a time moves the
-- counter, after the last temporary object has had 50 ms to take its OIDs.
CREATE OR REPLACE FUNCTION allwrite.enter_own_oids(lead integer, is_temporary boolean) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE slot integer := allwrite.own_oid_slot(); at bigint;
BEGIN
  -- Without blocks, other nodes' OIDs are equal only if the replay catches up.
  IF slot IS NOT NULL THEN LOCK pg_shseclabel IN ACCESS SHARE MODE; END IF;
  IF (is_temporary OR allwrite.has_temporary_ddl()) AND allwrite.ms_since('allwrite.oids_replayed') < 600000 THEN
    BEGIN
      -- The exception below releases the lock.
      PERFORM allwrite.raw_pg_advisory_xact_lock('pg_class'::regclass::integer, 0);
      IF lead > 1 OR allwrite.oids_to_block(slot, allwrite.consume_oids(1) + 1) > 0 THEN
        PERFORM pg_sleep((50 - allwrite.ms_since('allwrite.oids_temporary')) / 1000.0);
      END IF;
      at := allwrite.enter_oid_block(slot, lead);
      IF is_temporary THEN PERFORM allwrite.note_time('allwrite.oids_temporary'); END IF;
      RAISE SQLSTATE 'AW00S';
    EXCEPTION WHEN SQLSTATE 'AW00S' THEN RETURN at;
    END;
  END IF;
  IF is_temporary THEN PERFORM allwrite.note_time('allwrite.oids_temporary'); END IF;
  RETURN allwrite.enter_oid_block(slot, lead);
END $$;
REVOKE ALL ON FUNCTION allwrite.enter_own_oids(integer, boolean) FROM PUBLIC;

-- Other nodes run an extension's script without the event triggers, so its commands must skip no OIDs. context: a trigger's PG_CONTEXT.
CREATE OR REPLACE FUNCTION allwrite.may_skip_oids(context text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN strpos(context, E'\nextension script file "') = 0;

-- Called before a command. allwrite.led_oids keeps the counter's position for each level of nested DDL.
-- needs_lead: false if the command probably creates only temporary objects.
CREATE OR REPLACE FUNCTION allwrite.begin_oids(tag text, needs_lead boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE starts jsonb := nullif(current_setting('allwrite.led_oids', true), '');
  depth text := current_setting('allwrite.ddl_depth'); at bigint;
BEGIN
  -- Raises 39P03 unless an event trigger is the caller.
  PERFORM count(*) FROM pg_event_trigger_ddl_commands();
  IF tag NOT LIKE 'CREATE %' AND tag NOT IN ('SELECT INTO', 'IMPORT FOREIGN SCHEMA', 'ALTER TABLE',
    'ALTER FOREIGN TABLE', 'ALTER VIEW', 'ALTER MATERIALIZED VIEW',
       'ALTER TYPE', 'ALTER DOMAIN', 'ALTER EXTENSION', 'ALTER PUBLICATION', 'ALTER DEFAULT PRIVILEGES',
         'ALTER OPERATOR FAMILY') THEN
    IF tag = 'REINDEX' THEN PERFORM allwrite.enter_local_oids(); END IF;
    IF starts IS NOT NULL THEN PERFORM set_config('allwrite.led_oids', (starts - depth)::text, true); END IF;
    RETURN;
  END IF;
  at := allwrite.enter_own_oids(CASE WHEN NOT needs_lead THEN 1 WHEN starts IS NULL THEN allwrite.oid_lead() ELSE 16 END,
    NOT needs_lead);
  PERFORM set_config('allwrite.led_oids', (coalesce(starts, '{}') || jsonb_build_object(depth, at))::text, true);
  IF needs_lead AND starts IS NULL THEN PERFORM allwrite.note_time('allwrite.oids_met'); END IF;
END $$;

-- The relations that this transaction created with an OID after `start`, up to `stop`. nth gives their order of creation.
CREATE OR REPLACE FUNCTION allwrite.created_relations(start bigint, stop bigint) RETURNS TABLE (relation oid, relname name, nth bigint)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  SELECT c.oid, c.relname, allwrite.oid_distance(start, c.oid::bigint)
    FROM allwrite.oid_ranges(start, stop) r, LATERAL (SELECT oid, relname, relnamespace, xmin FROM pg_class WHERE oid BETWEEN r.low AND r.high OFFSET 0) c
   WHERE c.relnamespace <> 'pg_toast'::regnamespace AND allwrite.own_write(c.xmin)
$$;
REVOKE ALL ON FUNCTION allwrite.created_relations(bigint, bigint) FROM PUBLIC;

-- The number of relations, types and functions that this transaction created in that range, and the sum of their OIDs.
-- Records below cluster version 6 have this instead of a list.
CREATE OR REPLACE FUNCTION allwrite.created_oids(start bigint, stop bigint) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  SELECT concat(count(*), ' ', sum(made.oid::bigint)) FROM allwrite.oid_ranges(start, stop) r, LATERAL (
    SELECT c.oid, c.xmin FROM pg_class c WHERE c.oid BETWEEN r.low AND r.high AND c.relnamespace <> 'pg_toast'::regnamespace
    UNION ALL SELECT t.oid, t.xmin FROM pg_type t WHERE t.oid BETWEEN r.low AND r.high
    UNION ALL SELECT p.oid, p.xmin FROM pg_proc p WHERE p.oid BETWEEN r.low AND r.high OFFSET 0) made
   WHERE allwrite.own_write(made.xmin)
$$;
REVOKE ALL ON FUNCTION allwrite.created_oids(bigint, bigint) FROM PUBLIC;

-- Called after the command. Returns the OIDs that it took, as settings for the replay on other nodes. PostgreSQL does
-- not report what ALTER TABLE
-- created, usually an index, or all that an extension needed: that took the next OID, unless another session was faster.
CREATE OR REPLACE FUNCTION allwrite.first_oid() RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE led bigint := nullif(current_setting('allwrite.led_oids', true), '')::jsonb ->>
  current_setting('allwrite.ddl_depth'); stop bigint; first bigint;
BEGIN
  IF led IS NULL THEN RETURN '{}'; END IF;
  stop := allwrite.consume_oids(1);
  -- Read by directly_written_catalogs().
  PERFORM set_config('allwrite.last_oid', stop::text, true);
  SELECT o INTO first FROM pg_event_trigger_ddl_commands() c,
         unnest(c.objid || (SELECT ARRAY[t.typarray, t.typrelid] FROM pg_type t WHERE c.classid = 'pg_type'::regclass AND t.oid = c.objid)) o,
         allwrite.oid_ranges(led, stop) r
   WHERE o BETWEEN r.low AND r.high AND NOT c.in_extension AND c.classid <> 'pg_extension'::regclass ORDER BY allwrite.oid_distance(led, o::bigint) LIMIT 1;
  first := coalesce(first, CASE WHEN led = 4294967295 THEN 16384 ELSE led + 1 END);
  RETURN jsonb_strip_nulls(jsonb_build_object('allwrite.first_oid', first::text,
    'allwrite.made', (SELECT json_agg(relname ORDER BY nth)::text FROM allwrite.created_relations(led, stop))))
    || CASE WHEN allwrite.own_oid_slot() IS NULL
      THEN jsonb_build_object('allwrite.oids', allwrite.created_oids(first - 1, stop))
        ELSE allwrite.oid_list(led, stop) END;
END $$;
REVOKE ALL ON FUNCTION allwrite.first_oid() FROM PUBLIC;

-- Moves the counter for a replay, to just before `first`, or to a local block if that is NULL. Returns the last OID
-- that it has consumed, or NULL if a local command may be taking OIDs (enter_own_oids).
CREATE OR REPLACE FUNCTION allwrite.try_to_move_oids(first bigint) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE at bigint; distance bigint;
BEGIN
  -- The exception below releases the lock.
  LOCK pg_shseclabel IN ACCESS EXCLUSIVE MODE NOWAIT;
  at := CASE WHEN first IS NULL THEN allwrite.enter_local_oids() ELSE allwrite.consume_oids(1) END;
  distance := allwrite.oid_distance(at, first);
  IF distance BETWEEN 2 AND 499999 THEN at := allwrite.consume_oids(distance - 1); END IF;
  RAISE SQLSTATE 'AW00S';
EXCEPTION WHEN lock_not_available OR SQLSTATE 'AW00S' THEN RETURN at;
END $$;
REVOKE ALL ON FUNCTION allwrite.try_to_move_oids(bigint) FROM PUBLIC;

-- Called on other nodes before the replay. Advances the counter to just before `first` if it can, and records in allwrite.reached_oid where it then stands.
CREATE OR REPLACE FUNCTION allwrite.reach_oid(first bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  at bigint := coalesce(CASE WHEN NOT allwrite.has_temporary_ddl() THEN allwrite.try_to_move_oids(first) END,
    allwrite.consume_oids(1));
BEGIN
  PERFORM set_config('allwrite.reached_oid', at::text, true), set_config('allwrite.replayed_oid', '', true);
  PERFORM allwrite.note_time('allwrite.oids_met'), allwrite.note_time('allwrite.oids_replayed');
END $$;
REVOKE ALL ON FUNCTION allwrite.reach_oid(bigint) FROM PUBLIC;

-- Where the counter stood when the replay of the command began.
CREATE OR REPLACE FUNCTION allwrite.reached_oid(first oid) RETURNS bigint
LANGUAGE sql STABLE RETURN coalesce(nullif(current_setting('allwrite.reached_oid', true), '')::bigint, first::bigint - 1);
REVOKE ALL ON FUNCTION allwrite.reached_oid(oid) FROM PUBLIC;

-- Where it stood when the replay ended. Reading it consumes an OID, so it is read once, as on the origin: the counters then stay level.
CREATE OR REPLACE FUNCTION allwrite.replayed_oid() RETURNS bigint
LANGUAGE sql RETURN coalesce(nullif(current_setting('allwrite.replayed_oid', true), ''), set_config('allwrite.replayed_oid', allwrite.consume_oids(1)::text, true))::bigint;
REVOKE ALL ON FUNCTION allwrite.replayed_oid() FROM PUBLIC;

-- Called after the replay of a record below cluster version 6, which has too little information for a correction.
CREATE OR REPLACE FUNCTION allwrite.compare_oids(first oid, at_home text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.created_oids(allwrite.reached_oid(first), allwrite.replayed_oid()) <> at_home THEN
    RAISE LOG 'new object has a different OID on this node than on the origin node, where the first OID is %', first;
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.compare_oids(oid, text) FROM PUBLIC;

-- Called after the replay. Renames new relations to match the origin. If a command gives no name for an index or a
-- serial column's sequence, PostgreSQL picks an unused one, and also avoids names used by open local transactions that
-- are going to lose a conflict. The rename waits for such a transaction, which causes its brute-force abort
-- (blockers.ts).
CREATE OR REPLACE FUNCTION allwrite.name_as_at_home(first oid, names text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE made record; stop bigint := allwrite.replayed_oid();
BEGIN
  -- Pair the names that are missing on either side, because ALTER TABLE may recreate relations in a different order.
  FOR made IN
    WITH here AS MATERIALIZED (SELECT relation, relname::text, nth AS place FROM allwrite.created_relations(allwrite.reached_oid(first), stop))
    SELECT h.relation::regclass, w.name
      FROM (SELECT relation, row_number() OVER (ORDER BY place) AS nth FROM here WHERE relname <> ALL (names)) h
      JOIN (SELECT name, row_number() OVER (ORDER BY place) AS nth FROM unnest(names) WITH ORDINALITY AS n (name, place)
             WHERE name NOT IN (SELECT relname FROM here)) w USING (nth) ORDER BY nth LOOP
    EXECUTE format('ALTER TABLE %s RENAME TO %I', made.relation, made.name);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.name_as_at_home(oid, text[]) FROM PUBLIC;
