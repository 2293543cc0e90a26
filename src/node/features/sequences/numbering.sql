/**
 * Where the numbering of a sequence runs (ADR 51). As long as one node at a time draws from it, that node has the range in which the numbers go
 * on without a gap; who wants to draw next takes over what is left of it (numbering.ts). allwrite.range.runs says of a node:
 *
 *   here         it goes on here, until another node asks
 *   elsewhere    another node is asked before something is drawn. What draws without that has the node's own share
 *   everywhere   several nodes draw at a time: each has its own ranges, and nobody asks
 *
 * A range is given up, and taken over, while the sequence is locked: no transaction that is open has drawn from it, so no session draws by bounds that it
 * has read before.
 */

-- What the nodes ask each other, and answer: each writes its own row, so that no two are in each other's way.
CREATE TABLE IF NOT EXISTS allwrite.numbering (
  node integer PRIMARY KEY,
  question jsonb,
  answers jsonb NOT NULL DEFAULT '{}'
);
REVOKE ALL ON allwrite.numbering FROM PUBLIC;

-- Which sequences a statement may draw from, by the names in it (drawing.ts), and whose numbering runs elsewhere. Functions and triggers are looked
-- into, views looked through. By arrays and OFFSET 0, not by joins, for which catalogs may be read whole (catalog/lookups.ts).
CREATE OR REPLACE FUNCTION allwrite.numbered_elsewhere(names text[]) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  WITH RECURSIVE reached (name) AS (
    SELECT unnest(names)
    UNION SELECT more.name FROM reached r, parse_ident(ltrim(r.name, '*'), false) AS part, LATERAL (
      SELECT coalesce(found[1], found[3], found[4], '*' || found[2]) AS name
        FROM (SELECT p.prosrc, p.pronamespace FROM pg_proc p WHERE p.proname = part[cardinality(part)] AND p.oid >= 16384
              UNION ALL SELECT p.prosrc, p.pronamespace FROM pg_class c JOIN pg_trigger t ON t.tgrelid = c.oid JOIN pg_proc p ON p.oid = t.tgfoid
               WHERE c.relname = part[cardinality(part)] AND NOT t.tgisinternal) code, regexp_matches(code.prosrc COLLATE "default", $pattern$@drawing@$pattern$, 'gi') AS found
       WHERE code.pronamespace <> 'allwrite'::regnamespace
      UNION ALL SELECT format('%I.%I', s.nspname, seen.relname) COLLATE "default"
        FROM pg_class c JOIN pg_rewrite w ON w.ev_class = c.oid JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid
        JOIN pg_class seen ON d.refclassid = 'pg_class'::regclass AND seen.oid = d.refobjid AND seen.oid <> c.oid JOIN pg_namespace s ON s.oid = seen.relnamespace
       WHERE c.relname = part[cardinality(part)] AND c.relkind = 'v' AND c.oid >= 16384) more),
  named AS (
    SELECT c.oid, c.relkind FROM reached r, parse_ident(r.name, false) AS part,
           LATERAL (SELECT * FROM pg_class WHERE relname = part[cardinality(part)] OFFSET 0) c JOIN pg_namespace s ON s.oid = c.relnamespace
     WHERE left(r.name, 1) <> '*' AND c.relkind IN ('r', 'p', 'S')
       AND s.nspname = coalesce(part[cardinality(part) - 1], s.nspname)),
  drawn AS (
    SELECT oid FROM named WHERE relkind = 'S'
    UNION SELECT d.objid FROM pg_depend d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (ARRAY(SELECT oid FROM named)) AND d.classid = 'pg_class'::regclass AND d.deptype IN ('a', 'i')
    UNION SELECT d.refobjid FROM pg_depend d
     WHERE d.classid = 'pg_attrdef'::regclass AND d.refclassid = 'pg_class'::regclass
       AND d.objid = ANY (ARRAY(SELECT a.oid FROM pg_attrdef a WHERE a.adrelid = ANY (ARRAY(SELECT oid FROM named)))))
  SELECT g.name FROM allwrite.range g
   WHERE g.sequence = ANY (ARRAY(SELECT oid FROM drawn)) AND g.runs = 'elsewhere' AND NOT g.opened AND NOT g.pending AND (SELECT nodes FROM allwrite.node) > 1
     -- Who alters it will have the numbering.
     AND NOT EXISTS (SELECT FROM pg_lock_status() l WHERE l.relation = g.sequence AND l.locktype = 'relation' AND l.granted
                        AND l.mode IN ('ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
$$;
REVOKE ALL ON FUNCTION allwrite.numbered_elsewhere(text[]) FROM PUBLIC;

-- Until the transaction ends nobody draws from it. Says nothing new of the sequence: LOCK TABLE takes none. Fails with 55P03 where a transaction that is
-- open has drawn from it.
CREATE OR REPLACE FUNCTION allwrite.lock_sequence(target oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
BEGIN
  EXECUTE format('ALTER SEQUENCE %s SET LOGGED', target::regclass);
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_sequence(oid) FROM PUBLIC;

-- For a sequence that is locked. The file is new: a rollback brings the position back together with the bounds.
CREATE OR REPLACE FUNCTION allwrite.move_range(target oid, stands bigint, called boolean, last bigint, declared allwrite.sequence) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
BEGIN
  UPDATE pg_sequence_here SET seqmin = declared.user_min, seqmax = declared.user_max WHERE seqrelid = target;
  EXECUTE format('ALTER SEQUENCE %s RESTART WITH %s', target::regclass, stands);
  IF called THEN PERFORM allwrite.raw_setval(target, stands, true); END IF;
  PERFORM allwrite.enforce_range(target, stands, last, declared);
END $$;
REVOKE ALL ON FUNCTION allwrite.move_range(oid, bigint, boolean, bigint, allwrite.sequence) FROM PUBLIC;

-- What this node has not drawn of the range in which the numbering runs, for a node that asks: from where the sequence stands up to "last". runs: as it was.
-- 'busy': somebody here uses the sequence, or alters it. Without "last" there is nothing left.
DROP FUNCTION IF EXISTS allwrite.give_range(text);
CREATE OR REPLACE FUNCTION allwrite.give_range(sequence_name text, OUT runs text, OUT epoch integer, OUT stands bigint, OUT called boolean, OUT last bigint, OUT leads boolean)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5ms' AS $$
DECLARE held allwrite.range; declared allwrite.sequence; size bigint; count numeric; first numeric;
BEGIN
  SELECT * INTO held FROM allwrite.range g WHERE g.name = sequence_name FOR UPDATE;
  runs := coalesce(held.runs, 'elsewhere');
  IF runs <> 'here' THEN RETURN; END IF;
  -- Looked at first: who waits for a lock is in the way of those who come later.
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
    -- The end of it is for what draws here without asking.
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

-- The numbering goes on here, in a range that another node gave up. False where that can't be: numbering started over since, or a transaction that is open
-- here has drawn from the node's own share.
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
  PERFORM allwrite.move_range(held.sequence, given_stands, given_called, last, declared);
  UPDATE allwrite.range g SET runs = 'here', leads = given_leads, kept_low = own.low, kept_high = CASE WHEN own.low IS NOT NULL THEN held.high END
    FROM (SELECT CASE WHEN NOT called THEN position
                      WHEN abs(held.high::numeric - position) >= abs(declared.increment::numeric) THEN position + declared.increment END AS low) own
   WHERE g.sequence = held.sequence;
  RETURN true;
EXCEPTION WHEN lock_not_available THEN RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.take_range(text, integer, bigint, boolean, bigint, boolean) FROM PUBLIC;
