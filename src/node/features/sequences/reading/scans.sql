/**
 * The agent cannot rewrite a view or a function, so one that selects from a sequence reads this node's file (ADR 118).
 * The statement first requests the active range, and fails if the file still does not show the cluster's position.
 * That needs a prediction, which dynamic SQL can evade. The scans that a transaction has really made are therefore
 * checked after such SQL, and at its end.
 *
 * The arguments "names" and "path" are those of allwrite.unprepared_sequences().
 */

-- Returns the sequences from which a statement may select, and whose active range is not here.
CREATE OR REPLACE FUNCTION allwrite.scanned_sequences(names text[], path name[]) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
-- As in allwrite.unprepared_sequences().
SET work_mem = '128kB' SET jit = off AS $$
DECLARE
  remote oid[] := ARRAY(SELECT g.sequence FROM allwrite.range g JOIN allwrite.sequence q USING (name)
    WHERE (g.runs <> 'here' OR allwrite.is_claimed(q.home, g.claim)) AND NOT g.opened AND NOT g.pending
      AND (SELECT n.nodes FROM allwrite.node n) > 1);
  found_names text[];
BEGIN
  IF remote = '{}' THEN RETURN remote; END IF;
  WITH RECURSIVE reached (name) AS (
    SELECT unnest(names) COLLATE "default"
    UNION SELECT more.name COLLATE "default"
      FROM reached r, parse_ident(ltrim(r.name, '*?'), false) part, allwrite.relations_named(part, path) relations,
      LATERAL (
        SELECT p.prosrc COLLATE "default", p.prosqlbody::text COLLATE "default" FROM pg_proc p
         WHERE p.oid >= 16384 AND p.pronamespace <> ALL ('{allwrite, pg_catalog}'::regnamespace[]) AND p.oid = ANY (ARRAY(
           SELECT f.oid FROM pg_proc f WHERE f.proname = part[cardinality(part)]::name AND r.name !~ '^[*?]'
           UNION ALL SELECT t.tgfoid FROM pg_trigger t WHERE t.tgrelid = ANY (relations) AND r.name !~ '^[?]'))
        UNION ALL SELECT NULL, allwrite.relation_tree(one) COLLATE "default" FROM unnest(relations) one OFFSET 0) code (body, tree),
      LATERAL (
        SELECT coalesce(m[1], m[4], '*' || coalesce(m[2], m[3]), '@everySequence@')
          FROM regexp_matches(code.body, $pattern$@allocationPattern@$pattern$, 'gi') m
        UNION ALL SELECT '?' || m[1] FROM regexp_matches(code.body, $pattern$@fromItem@$pattern$, 'gi') m
        UNION ALL SELECT '?' || m[1]::oid::regclass FROM regexp_matches(code.tree, ':relid ([1-9]\d*)', 'g') m
        UNION ALL SELECT quote_ident((SELECT f.proname FROM pg_proc f WHERE f.oid = m[1]::oid)) COLLATE "default"
          FROM regexp_matches(code.tree, ':funcid (\d{5,})', 'g') m) more (name)
     WHERE more.name !~ '^[?]\d')
  SELECT array_agg(r.name) INTO found_names FROM reached r;
  RETURN CASE WHEN '@everySequence@' = ANY (found_names) THEN remote ELSE ARRAY(
    SELECT unnest(allwrite.relations_named(parse_ident(substr(n, 2), false), path)) FROM unnest(found_names) n
     WHERE starts_with(n, '?') INTERSECT SELECT unnest(remote)) END;
END $$;
REVOKE ALL ON FUNCTION allwrite.scanned_sequences(text[], name[]) FROM PUBLIC;

-- Returns how many of this transaction's scans of a sequence need no check.
CREATE OR REPLACE FUNCTION allwrite.accepted_scans(target oid) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN coalesce((nullif(current_setting('allwrite.accepted_scans', true), '')::jsonb ->> target::text)::bigint, 0);

-- The server's count of scans includes recent transactions, unless they have had it flushed.
CREATE OR REPLACE FUNCTION allwrite.accept_scans(target oid, scans bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE accepted jsonb := coalesce(nullif(current_setting('allwrite.accepted_scans', true), ''), '{}');
BEGIN
  PERFORM set_config('allwrite.accepted_scans', (accepted || jsonb_build_object(target, scans))::text, true),
    pg_stat_force_next_flush();
END $$;

-- A query that the agent has rewritten calls this with the row that it has scanned (statement.ts).
CREATE OR REPLACE FUNCTION allwrite.scanned_position(target regclass, INOUT last_value bigint, INOUT is_called boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.accept_scans(target, allwrite.accepted_scans(target) + 1);
  SELECT p.* INTO last_value, is_called FROM allwrite.cluster_position(target, last_value, is_called) p;
END $$;

-- Fails unless the file shows the cluster's position or, if the active range is here, a later one.
-- has_read: the statement has already run. The error then names the sequence, which the agent prepares for a retry.
CREATE OR REPLACE FUNCTION allwrite.check_file(target oid, has_read boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE own record := allwrite.raw_pg_get_sequence_data(target); shared record; held record; latest bigint;
BEGIN
  SELECT * INTO shared FROM allwrite.cluster_position(target, own.last_value, own.is_called);
  IF (own.last_value, own.is_called) = (shared.last_value, shared.is_called) THEN RETURN; END IF;
  -- This node may have allocated values in between.
  latest := (allwrite.raw_pg_get_sequence_data(target)).last_value;
  SELECT name, q.increment, g.runs = 'here' AND NOT allwrite.is_claimed(q.home, g.claim) AS is_here INTO held
    FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = target;
  IF shared.is_called AND shared.last_value BETWEEN SYMMETRIC own.last_value AND latest
     OR held.is_here AND (latest::numeric - shared.last_value) * held.increment >= 0 THEN RETURN; END IF;
  RAISE EXCEPTION 'cannot read sequence % here while another node is using it', target::regclass
    USING ERRCODE = '0A000', DETAIL = 'The query would show only the position of this node.',
      HINT = 'Use pg_sequence_last_value(), or select from the qualified name outside any function or view.',
      TABLE = CASE WHEN has_read THEN coalesce(held.name, '') ELSE '' END;
END $$;

-- Checks the scans and allocations that this transaction has made, or only the scans of "wanted". Each leaves a lock,
-- which other commands take too, and a count. The counts are cheaper unless there are many sequences. Any user may call
-- it, because it changes nothing.
CREATE OR REPLACE FUNCTION allwrite.check_sequences(wanted oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  -- About 700 sequences.
  scanned_bytes_max CONSTANT integer := 65536;
  has_counts boolean := current_setting('track_counts');
  used record; scans bigint;
BEGIN
  IF has_counts AND (CASE WHEN wanted IS NOT NULL THEN pg_stat_get_xact_numscans(wanted) = 0
    WHEN pg_relation_size('pg_sequence_here') > scanned_bytes_max THEN false
    ELSE NOT EXISTS (SELECT FROM pg_sequence_here s WHERE CASE WHEN pg_stat_get_xact_blocks_fetched(s.seqrelid) > 0
      THEN pg_stat_get_xact_numscans(s.seqrelid) > 0 OR allwrite.is_elsewhere(s.seqrelid) END) END) THEN
    RETURN;
  END IF;
  FOR used IN SELECT l.relation, l.mode FROM pg_lock_status() l
               WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.relation = coalesce(wanted, l.relation)
                 AND EXISTS (SELECT FROM pg_sequence_here s WHERE s.seqrelid = l.relation OFFSET 0) LOOP
    scans := CASE WHEN has_counts THEN pg_stat_get_xact_numscans(used.relation) ELSE 1 END;
    IF used.mode = 'AccessShareLock' AND scans > allwrite.accepted_scans(used.relation) THEN
      PERFORM allwrite.accept_scans(used.relation, scans);
      PERFORM allwrite.check_file(used.relation, true);
    ELSIF used.mode = 'RowExclusiveLock' AND wanted IS NULL AND allwrite.is_elsewhere(used.relation) THEN
      PERFORM allwrite.check_allocation(used.relation);
    END IF;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.check_file(oid, boolean) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.check_sequences() RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM allwrite.check_sequences(NULL); END $$;

CREATE OR REPLACE FUNCTION allwrite.check_files_in(names text[], path name[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.check_file(target, false) FROM unnest(allwrite.scanned_sequences(names, path)) target;
END $$;

CREATE OR REPLACE FUNCTION allwrite.check_sequence_files(names text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM allwrite.check_files_in(ARRAY(SELECT pg_catalog.json_array_elements_text(names::pg_catalog.json)),
    pg_catalog.current_schemas(true));
END $$;
