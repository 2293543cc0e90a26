/**
 * Tracks the active range of each sequence (ADR 51). As long as one node at a time uses a sequence, that node has the
 * range from which the values continue without a gap. The next node to use the sequence takes over the rest of it
 * (active-range.ts). allwrite.range.runs gives this node's state:
 *
 * - here: this node has the active range, until another node requests it.
 * - elsewhere: this node requests the range before it allocates. Allocations that skip the request use the node's own
 *   share, and check_allocation() makes them retry.
 * - everywhere: several nodes allocate concurrently. Each uses its own ranges, and none makes requests, until one of them
 *   claims the sequence (claims.ts).
 *
 * A range is handed over and taken over while the sequence is locked. No open transaction has then used the sequence,
 * so no session allocates with stale bounds.
 */

-- Requests and responses between nodes (mailbox.ts). Each node writes only its own row, so the writes never conflict.
CREATE TABLE IF NOT EXISTS allwrite.numbering (
  node integer PRIMARY KEY,
  question jsonb,
  answers jsonb NOT NULL DEFAULT '{}'
);
REVOKE ALL ON allwrite.numbering FROM PUBLIC;

-- Returns true if another node has claimed the sequence since this node's state was set. That state then counts as 'elsewhere'.
CREATE OR REPLACE FUNCTION allwrite.is_claimed(home integer, claim integer) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT home < 0 AND home <> claim AND NOT EXISTS (SELECT FROM allwrite.node n WHERE n.node = -home % 65536)
$$;
REVOKE ALL ON FUNCTION allwrite.is_claimed(integer, integer) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.is_elsewhere(target oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  RETURN EXISTS (SELECT FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = target
    AND (g.runs = 'elsewhere' OR allwrite.is_claimed(q.home, g.claim)) AND NOT g.opened AND NOT g.pending
    AND (SELECT n.nodes FROM allwrite.node n) > 1);
END $$;

-- Fails if this backend has allocated a value without the active range, because the values might then descend. The
-- error names the sequence, which the agent prepares for a retry. If another node has changed the sequence during the
-- transaction, the two are using it at once.
CREATE OR REPLACE FUNCTION allwrite.check_allocation(target oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE used text; age_ms bigint := extract(epoch FROM clock_timestamp() - transaction_timestamp()) * 1000;
BEGIN
  BEGIN
    SELECT name INTO used FROM allwrite.range g JOIN allwrite.sequence q USING (name)
     WHERE g.sequence = target AND allwrite.raw_currval(target) BETWEEN SYMMETRIC g.low AND g.high AND age(q.xmin) > 0;
  EXCEPTION WHEN object_not_in_prerequisite_state THEN NULL;
  END;
  IF used IS NULL THEN RETURN; END IF;
  IF allwrite.ask_nodes(concat_ws(' ', '@aboutOrder@', target, age_ms), NULL) ->> 'result' = 'true' THEN
    RAISE EXCEPTION 'could not serialize access: sequence % was last used on another node', target::regclass
      USING ERRCODE = '40001', HINT = 'Retry the transaction.', TABLE = used;
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.is_elsewhere(oid), allwrite.check_allocation(oid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.follow_claims(names text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE claimed record;
BEGIN
  FOR claimed IN SELECT g AS held, q AS declared, g.sequence, q.home FROM allwrite.range g JOIN allwrite.sequence q USING (name)
                  WHERE name = ANY (names) AND allwrite.is_claimed(q.home, g.claim) FOR UPDATE OF g SKIP LOCKED LOOP
    PERFORM allwrite.release_share(claimed.held, claimed.declared);
    UPDATE allwrite.range SET runs = 'elsewhere', claim = claimed.home WHERE sequence = claimed.sequence;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.follow_claims(text[]) FROM PUBLIC;

-- Predicts the relations that a name, given by its parts, refers to in a session with these schemas in its search_path.
CREATE OR REPLACE FUNCTION allwrite.relations_named(parts text[], path name[]) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE wanted name := parts[cardinality(parts)]; qualifier name := parts[cardinality(parts) - 1]; first oid;
BEGIN
  SELECT c.oid INTO first FROM unnest(CASE WHEN qualifier IS NULL THEN path ELSE ARRAY[qualifier] END) WITH ORDINALITY AS p (name, nth), LATERAL (
    SELECT oid FROM pg_class WHERE relname = wanted AND relnamespace = (SELECT n.oid FROM pg_namespace n WHERE n.nspname = p.name) OFFSET 0) c
   ORDER BY p.nth LIMIT 1;
  RETURN CASE WHEN first IS NOT NULL OR qualifier IS NOT NULL THEN ARRAY[first] ELSE ARRAY(SELECT c.oid FROM pg_class c WHERE c.relname = wanted) END;
END $$;
REVOKE ALL ON FUNCTION allwrite.relations_named(text[], name[]) FROM PUBLIC;

-- Returns the sequences that a statement may use and that may need preparation, given the names in the statement
-- (allocation-scan.ts). If neither of the following is true, several nodes use the sequence.
-- elsewhere: the active range is on another node. scarce: too few values are left to lease in
-- advance. exhausted: the same, and this node's range is used up. Follows functions, triggers and views. Uses arrays and
-- OFFSET 0 instead of joins, which might scan whole catalogs (catalog/lookups.ts).
-- retryable: the agent can retry the statement. A range then does not count as exhausted while sessions may have cached
-- values, because a switch to an earlier range discards them.
-- path: the schemas in the session's search_path. An unqualified name that none of them has stands for those of all schemas.
CREATE OR REPLACE FUNCTION allwrite.unprepared_sequences(names text[], retryable boolean, path name[]) RETURNS TABLE (name text, elsewhere boolean, scarce boolean, exhausted boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
-- The planner expects many thousands of names, and each call would clear hash tables of that size.
SET work_mem = '128kB' SET jit = off AS $$
  WITH RECURSIVE reached (name) AS (
    SELECT n FROM unnest(names) n WHERE left(n, 1) <> '?'
    UNION SELECT more.name FROM reached r, parse_ident(ltrim(r.name, '*'), false) AS part, LATERAL (
      SELECT coalesce(found[1], found[3], found[4], '*' || found[2], '@everySequence@') AS name
        FROM (SELECT p.prosrc, p.pronamespace FROM pg_proc p WHERE p.proname = part[cardinality(part)] AND p.oid >= 16384
              UNION ALL SELECT p.prosrc, p.pronamespace FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
               WHERE t.tgrelid = ANY (allwrite.relations_named(part, path)) AND NOT t.tgisinternal
              UNION ALL SELECT p.prosrc, p.pronamespace FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
               WHERE r.name = '@eventTriggers@') code, regexp_matches(code.prosrc COLLATE "default", $pattern$@allocationPattern@$pattern$, 'gi') AS found
       WHERE code.pronamespace <> 'allwrite'::regnamespace
      UNION ALL SELECT format('%I.%I', s.nspname, seen.relname) COLLATE "default"
        FROM pg_class c JOIN pg_rewrite w ON w.ev_class = c.oid JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid
        JOIN pg_class seen ON d.refclassid = 'pg_class'::regclass AND seen.oid = d.refobjid AND seen.oid <> c.oid JOIN pg_namespace s ON s.oid = seen.relnamespace
       WHERE c.oid = ANY (allwrite.relations_named(part, path)) AND c.relkind = 'v' AND c.oid >= 16384) more),
  named AS (
    SELECT c.oid, c.relkind FROM reached r, parse_ident(r.name, false) AS part,
           LATERAL (SELECT * FROM pg_class WHERE oid = ANY (allwrite.relations_named(part, path)) OFFSET 0) c
     WHERE left(r.name, 1) <> '*' AND c.relkind IN ('r', 'p', 'S')),
  drawn AS (
    SELECT oid FROM named WHERE relkind = 'S'
    UNION SELECT unnest(allwrite.scanned_sequences(names, path))
    UNION SELECT g.sequence FROM allwrite.range g WHERE EXISTS (SELECT FROM reached r WHERE r.name = '@everySequence@')
    UNION SELECT d.objid FROM pg_depend d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (ARRAY(SELECT oid FROM named)) AND d.classid = 'pg_class'::regclass AND d.deptype IN ('a', 'i')
    UNION SELECT d.refobjid FROM pg_depend d
     WHERE d.classid = 'pg_attrdef'::regclass AND d.refclassid = 'pg_class'::regclass
       AND d.objid = ANY (ARRAY(SELECT a.oid FROM pg_attrdef a WHERE a.adrelid = ANY (ARRAY(SELECT oid FROM named)))))
  SELECT g.name, state.*, state.scarce AND coalesce((allwrite.raw_pg_sequence_last_value(g.sequence)::numeric + q.increment - g.high) * sign(q.increment) > 0, false)
         AND NOT (retryable AND (SELECT p.seqcache FROM pg_sequence_here p WHERE p.seqrelid = g.sequence) > 1)
    FROM allwrite.range g, LATERAL (SELECT * FROM allwrite.sequence d WHERE d.name = g.name OFFSET 0) q, LATERAL (
    SELECT (g.runs = 'elsewhere' OR allwrite.is_claimed(q.home, g.claim)) AND (SELECT nodes FROM allwrite.node) > 1 AS elsewhere,
           CASE WHEN q.increment > 0 THEN allwrite.first_block(q.increment, q.next, q.user_max)
                ELSE allwrite.first_block(q.increment, q.user_min, q.next) END = 0 AS scarce) state
   WHERE g.sequence = ANY (ARRAY(SELECT oid FROM drawn)) AND (state.elsewhere OR state.scarce OR g.runs = 'everywhere') AND NOT g.opened AND NOT g.pending
     -- A transaction that is altering the sequence will get the active range anyway.
     AND NOT EXISTS (SELECT FROM pg_lock_status() l WHERE l.relation = g.sequence AND l.locktype = 'relation' AND l.granted
                        AND l.mode IN ('ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
$$;
REVOKE ALL ON FUNCTION allwrite.unprepared_sequences(text[], boolean, name[]) FROM PUBLIC;

-- Blocks allocations until this transaction ends. LOCK TABLE does not accept sequences, so this uses an ALTER that
-- changes nothing. Fails with 55P03 if an open transaction has used the sequence.
CREATE OR REPLACE FUNCTION allwrite.lock_sequence(target oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
BEGIN
  EXECUTE format('ALTER SEQUENCE %s SET LOGGED', target::regclass);
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_sequence(oid) FROM PUBLIC;

-- Moves a locked sequence to another range. The sequence gets a new file, so a rollback restores both the position and
-- the bounds.
CREATE OR REPLACE FUNCTION allwrite.move_range(target oid, stands bigint, called boolean, last bigint, declared allwrite.sequence) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
BEGIN
  UPDATE pg_sequence_here SET seqmin = declared.user_min, seqmax = declared.user_max WHERE seqrelid = target;
  EXECUTE format('ALTER SEQUENCE %s RESTART WITH %s', target::regclass, stands);
  IF called THEN PERFORM allwrite.raw_setval(target, stands, true); END IF;
  PERFORM allwrite.enforce_range(target, stands, last, declared);
END $$;
REVOKE ALL ON FUNCTION allwrite.move_range(oid, bigint, boolean, bigint, allwrite.sequence) FROM PUBLIC;

-- Hands the unused part of the active range, from the current position up to "last", to a requesting node. runs is the
-- previous state, or 'busy' if a local session is using or altering the sequence. If "last" is NULL, no values are
-- left.
DROP FUNCTION IF EXISTS allwrite.give_range(text);
CREATE OR REPLACE FUNCTION allwrite.give_range(sequence_name text, OUT runs text, OUT epoch integer, OUT stands bigint, OUT called boolean, OUT last bigint, OUT leads boolean)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5ms' AS $$
DECLARE held allwrite.range; declared allwrite.sequence; size bigint; count numeric; first numeric;
BEGIN
  SELECT * INTO held FROM allwrite.range g WHERE g.name = sequence_name FOR UPDATE;
  runs := coalesce(held.runs, 'elsewhere');
  IF runs <> 'here' THEN RETURN; END IF;
  -- Check before locking, because waiting for the lock would block later sessions.
  IF held.opened OR held.pending OR EXISTS (
    SELECT FROM pg_lock_status() l WHERE l.locktype = 'relation' AND l.relation = held.sequence AND l.pid <> allwrite.raw_pg_backend_pid()
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())) THEN
    runs := 'busy';
    RETURN;
  END IF;
  SELECT * INTO STRICT declared FROM allwrite.sequence q WHERE q.name = sequence_name;
  epoch := declared.epoch;
  leads := held.leads;
  PERFORM allwrite.lock_sequence(held.sequence);
  EXECUTE format('SELECT last_value, is_called FROM %s', held.sequence::regclass) INTO stands, called;
  first := stands::numeric + CASE WHEN called THEN declared.increment ELSE 0 END;
  count := greatest(0, trunc((held.high - first) / declared.increment) + 1);
  IF (held.high - first) * sign(declared.increment) < 0 THEN count := 0; END IF;
  size := least(allwrite.first_block(declared.increment, declared.user_min, declared.user_max), trunc(count / 4));
  IF held.kept_low IS NOT NULL THEN
    PERFORM allwrite.move_range(held.sequence, held.kept_low, false, held.kept_high, declared);
  ELSIF size > 0 THEN
    -- Keep the end of the range for local allocations that skip the request.
    count := count - size;
    PERFORM allwrite.move_range(held.sequence, (first + count * declared.increment)::bigint, false,
                                (first + (count + size - 1) * declared.increment)::bigint, declared);
  ELSE
    PERFORM allwrite.move_range(held.sequence, stands, true, stands, declared);
  END IF;
  UPDATE allwrite.range SET runs = 'elsewhere', leads = false, kept_low = NULL, kept_high = NULL WHERE sequence = held.sequence;
  IF count > 0 THEN last := first + (count - 1) * declared.increment; END IF;
EXCEPTION WHEN lock_not_available THEN
  runs := 'busy';
  last := NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.give_range(text) FROM PUBLIC;

-- Makes a range from another node this node's active range. Returns false if the sequence has since been restarted, or
-- if an open local transaction has allocated from the node's own share. It also does if the values would descend,
-- because this node has already allocated a later one from its share.
DROP FUNCTION IF EXISTS allwrite.take_range(text, integer, bigint, boolean, bigint);
CREATE OR REPLACE FUNCTION allwrite.take_range(sequence_name text, given_epoch integer, given_stands bigint, given_called boolean, last bigint, given_leads boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '20ms' AS $$
DECLARE held allwrite.range; declared allwrite.sequence; position bigint; called boolean;
BEGIN
  SELECT * INTO held FROM allwrite.range g WHERE g.name = sequence_name FOR UPDATE;
  IF held.sequence IS NULL OR held.opened OR held.pending OR held.runs <> 'elsewhere' THEN RETURN false; END IF;
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = sequence_name;
  IF declared.name IS NULL OR declared.epoch <> given_epoch
     OR held.filenode IS DISTINCT FROM (SELECT c.relfilenode FROM pg_class c WHERE c.oid = held.sequence) THEN RETURN false; END IF;
  PERFORM allwrite.lock_sequence(held.sequence);
  EXECUTE format('SELECT last_value, is_called FROM %s', held.sequence::regclass) INTO position, called;
  IF called AND held.low <> held.high AND (position::numeric - given_stands) * declared.increment > 0 THEN
    RETURN false;
  END IF;
  PERFORM allwrite.remember_issued(held, declared);
  PERFORM allwrite.move_range(held.sequence, given_stands, given_called, last, declared);
  UPDATE allwrite.range g SET runs = 'here', leads = given_leads, kept_low = own.low, kept_high = CASE WHEN own.low IS NOT NULL THEN held.high END
    FROM (SELECT CASE WHEN NOT called THEN position
                      WHEN abs(held.high::numeric - position) >= abs(declared.increment::numeric) THEN position + declared.increment END AS low) own
   WHERE g.sequence = held.sequence;
  RETURN true;
EXCEPTION WHEN lock_not_available THEN RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.take_range(text, integer, bigint, boolean, bigint, boolean) FROM PUBLIC;
