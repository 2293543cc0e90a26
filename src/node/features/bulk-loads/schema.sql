/**
 * Turns a large COPY … FROM or INSERT … SELECT into a bulk load (ADR 73). The agent calls load_threshold() before the
 * statement. If the statement is large enough, the agent runs it between begin_load() and end_load().
 *
 * In between, the backend's changes are excluded from decoding (catalog/sql/ddl/decoding-exclusion.sql), so the statement
 * must write nothing but its own rows. end_load() verifies that, finds those rows by their transaction and command IDs,
 * and exports them (catalog/sql/capture/bulk-rows.sql).
 *
 * An import from S3 runs its INSERT between the same steps (features/aws/s3.sql).
 */

-- Carries the result of export_rows() into the capture stream, in order with the transaction's other changes and subject to
-- its savepoints. A row is deleted as soon as it is inserted, and is not replicated.
CREATE TABLE IF NOT EXISTS allwrite.bulk_load (exported text NOT NULL);
ALTER TABLE allwrite.bulk_load REPLICA IDENTITY FULL;
REVOKE ALL ON allwrite.bulk_load FROM PUBLIC;
-- Without a policy, this keeps out the members of pg_write_all_data.
ALTER TABLE allwrite.bulk_load ENABLE ROW LEVEL SECURITY;

-- Returns the table and its partitions.
CREATE OR REPLACE FUNCTION allwrite.load_targets(target oid) RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH RECURSIVE tree (oid) AS (
    SELECT target UNION ALL SELECT i.inhrelid FROM tree t JOIN pg_class c ON c.oid = t.oid AND c.relkind = 'p' JOIN pg_inherits i ON i.inhparent = t.oid)
  SELECT ARRAY(SELECT oid FROM tree)
$$;

-- Predicts whether a query calls a function in SQL or a procedural language, which could write and so make a bulk load fail. It follows the names in the query
-- and the dependencies of views and policies. A query can call the VOLATILE functions of casts and domains without naming them.
CREATE OR REPLACE FUNCTION allwrite.may_call_user_function(query text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE names name[] := allwrite.names_in(query);
BEGIN
  RETURN EXISTS (
    WITH RECURSIVE used (class, object) AS (
      (SELECT 'pg_class'::regclass::oid, c.oid FROM pg_class c WHERE c.relname = ANY (names) AND c.oid >= 16384
       UNION ALL SELECT 'pg_proc'::regclass, p.oid FROM pg_proc p WHERE p.proname = ANY (names) AND p.oid >= 16384
       UNION ALL SELECT 'pg_proc'::regclass, o.oprcode FROM pg_operator o WHERE o.oid >= 16384 AND strpos(query, o.oprname) > 0
       UNION ALL SELECT 'pg_proc'::regclass, p.oid FROM pg_proc p WHERE p.provolatile = 'v' AND p.oid = ANY (ARRAY(
         SELECT k.castfunc FROM pg_cast k WHERE k.oid >= 16384
         UNION ALL SELECT d.refobjid FROM pg_constraint k, LATERAL (SELECT * FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND objid = k.oid OFFSET 0) d
                    WHERE k.contypid > 0 AND d.refclassid = 'pg_proc'::regclass)))
      UNION SELECT found.* FROM used u, LATERAL (
        SELECT 'pg_rewrite'::regclass::oid, r.oid FROM pg_rewrite r WHERE u.class = 'pg_class'::regclass AND r.ev_class = u.object AND r.ev_type = '1'
        UNION ALL SELECT 'pg_policy'::regclass, y.oid FROM pg_policy y WHERE u.class = 'pg_class'::regclass AND y.polrelid = u.object
        UNION ALL SELECT d.refclassid, d.refobjid FROM pg_depend d
                   WHERE d.classid = u.class AND d.objid = u.object AND d.refclassid IN ('pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)) found)
    SELECT FROM used u JOIN pg_proc p ON p.oid = u.object JOIN pg_language l ON l.oid = p.prolang
     WHERE u.class = 'pg_proc'::regclass AND l.lanname NOT IN ('c', 'internal'));
END $$;

-- Maps the OID of each replicated table that this transaction may have written or truncated to [file, number of row changes].
CREATE OR REPLACE FUNCTION allwrite.writes_by_table() RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE locked oid[] := allwrite.locked_relations('RowExclusiveLock') || allwrite.locked_relations('AccessExclusiveLock');
BEGIN
  RETURN (SELECT coalesce(jsonb_object_agg(c.oid, jsonb_build_array(c.relfilenode, allwrite.changes_of(c.oid))), '{}') FROM pg_class c
           WHERE c.oid = ANY (locked) AND c.oid >= 16384 AND c.relkind = 'r' AND c.relpersistence = 'p');
END $$;
REVOKE ALL ON FUNCTION allwrite.writes_by_table() FROM PUBLIC;

-- Returns the table's OID and the number of bytes from which a statement is worth a bulk load, or NULL. A result also means that the
-- table is locked, and that a COPY without rows has no effect. Runs as the client, to resolve names as the statement does.
-- query: the statement if it is an INSERT, and otherwise empty. The result is then NULL unless the planner expects that many bytes.
CREATE OR REPLACE FUNCTION allwrite.load_threshold(name text, query text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE bytes pg_catalog.int8; plan pg_catalog.jsonb;
BEGIN
  -- Under SERIALIZABLE, reading the rows back would count as a read of the table. Under REPEATABLE READ, the snapshot may
  -- not show the table's latest triggers and constraints.
  IF pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.<>) 'read committed'
     OR NOT allwrite.is_loadable(pg_catalog.to_regclass(name)) THEN
    RETURN NULL;
  END IF;
  EXECUTE pg_catalog.concat('LOCK TABLE ONLY ', name, ' IN ROW EXCLUSIVE MODE NOWAIT');
  bytes := allwrite.table_load_threshold(pg_catalog.to_regclass(name));
  IF bytes IS NULL THEN RETURN NULL; END IF;
  IF query OPERATOR(pg_catalog.<>) '' THEN
    -- Planning can call the statement's functions.
    IF allwrite.may_call_user_function(query) THEN RETURN NULL; END IF;
    EXECUTE pg_catalog.concat('EXPLAIN (FORMAT JSON) ', query) INTO plan;
    IF NOT pg_catalog.jsonb_path_exists(plan, '$[0].Plan.Plans[*] ? (@."Parent Relationship" == "Outer" && @."Plan Rows" * @."Plan Width" >= $bytes)',
                                        pg_catalog.jsonb_build_object('bytes', bytes)) THEN
      RETURN NULL;
    END IF;
  END IF;
  RETURN pg_catalog.concat(pg_catalog.to_regclass(name)::pg_catalog.oid, ' ', bytes);
EXCEPTION WHEN OTHERS THEN
  -- The statement itself waits for the lock, or reports the error.
  RETURN NULL;
END $$;

-- Returns whether the relation is a replicated table on which an INSERT fires no rule, and no trigger except those of constraints.
CREATE OR REPLACE FUNCTION allwrite.is_loadable(target oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE on_insert CONSTANT smallint := 4;
BEGIN
  RETURN EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND allwrite.is_user_table(c) AND NOT c.relhasrules)
     AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = target AND g.tgtype & on_insert <> 0 AND g.tgenabled <> 'D'
                        AND (NOT g.tgisinternal OR g.tgname IN ('~allwrite_row_types', '~allwrite_settings')));
END $$;

-- The part of load_threshold() that follows the lock.
CREATE OR REPLACE FUNCTION allwrite.table_load_threshold(target oid) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1ms' SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  -- end_load() scans the table, which is this many times cheaper per byte than decoding and applying rows.
  scan_ratio CONSTANT integer := 256;
BEGIN
  IF NOT allwrite.is_loadable(target) THEN RETURN NULL; END IF;
  -- The client has announced that its loads are worth the scan.
  IF current_setting('allwrite.large_loads', true) = 'on' THEN RETURN @loadBytesMin@; END IF;
  RETURN (SELECT greatest(@loadBytesMin@, div(sum(pg_relation_size(t)), scan_ratio)) FROM unnest(allwrite.load_targets(target)) t);
END $$;

-- Returns whether storing rows in the table runs only code that writes no other rows, and stores only values whose text is the same in every
-- session and in every node's change stream.
-- given: the columns whose defaults the statement does not use; NULL means all columns.
CREATE OR REPLACE FUNCTION allwrite.is_plain_load(target oid, given jsonb) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  tables oid[] := allwrite.load_targets(target);
  defaults text[] := ARRAY(
    SELECT coalesce(d.adbin, t.typdefaultbin)::text
      FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = target AND a.attnum > 0 AND NOT given ? a.attname);
BEGIN
  RETURN NOT EXISTS (SELECT FROM unnest(tables) t WHERE NOT allwrite.is_loadable(t) OR allwrite.may_run_code(t, defaults))
     AND NOT EXISTS (
       SELECT FROM pg_type t WHERE t.oid = ANY (allwrite.contained_types(ARRAY(SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0)))
          AND t.oid < 16384 AND t.typname ~ '^(reg|aclitem$|money$|tid$)')
     -- The other nodes load stored generated columns as ordinary ones, so their slots would send values that the publication omits.
     AND NOT (EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attgenerated = 's' AND NOT a.attisdropped)
              AND EXISTS (SELECT FROM pg_publication p WHERE p.pubname <> 'allwrite' AND p.pubinsert AND p.pubgencols <> 's'));
END $$;
REVOKE ALL ON FUNCTION allwrite.is_plain_load(oid, jsonb) FROM PUBLIC;

-- Excludes the next statement from decoding, if that is safe, and returns whether it did. given: as for is_plain_load().
CREATE OR REPLACE FUNCTION allwrite.exclude_load(target oid, given jsonb) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE partition regclass;
BEGIN
  PERFORM allwrite.assert_heard();
  -- A statement locks a partition only when it routes a row to it, which would be too late for the check.
  BEGIN
    FOR partition IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY (allwrite.load_targets(target)) AND c.relkind IN ('r', 'p') LOOP
      EXECUTE format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE NOWAIT', partition);
    END LOOP;
  EXCEPTION WHEN lock_not_available THEN RETURN false;
  END;
  IF NOT current_setting('track_counts')::boolean OR NOT allwrite.is_plain_load(target, given) THEN RETURN false; END IF;
  IF NOT allwrite.try_quiet() THEN RETURN false; END IF;
  -- This must be the last write, because the statement is identified as the next command.
  INSERT INTO allwrite.quiet_command VALUES (allwrite.raw_pg_current_xact_id(), allwrite.writes_by_table());
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.exclude_load(oid, jsonb) FROM PUBLIC;

-- Ends the exclusion from decoding, and exports the rows of the statement. copied: the number of rows in its command tag.
CREATE OR REPLACE FUNCTION allwrite.export_load(target oid, copied bigint, frozen boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  start record; written record; exported jsonb; place tid; total bigint := 0; targets oid[] := allwrite.load_targets(target);
  exact boolean := pg_replication_origin_session_is_setup();
BEGIN
  PERFORM allwrite.end_quiet();
  SELECT q.xmin AS xid, q.cmin::text::bigint + 1 AS command, q.writes::jsonb INTO STRICT start
    FROM allwrite.quiet_command q WHERE q.xid = allwrite.raw_pg_current_xact_id();
  DELETE FROM allwrite.quiet_command q WHERE q.xid = allwrite.raw_pg_current_xact_id();
  FOR written IN SELECT n.key::oid AS oid, (n.value -> 1)::bigint - (start.writes -> n.key -> 1)::bigint AS rows, n.value -> 0 = start.writes -> n.key -> 0 AS same_file
                   FROM jsonb_each(allwrite.writes_by_table()) n WHERE n.value IS DISTINCT FROM start.writes -> n.key ORDER BY 1 LOOP
    exact := exact AND written.same_file IS TRUE AND written.oid = ANY (targets);
    EXIT WHEN NOT exact;
    -- After a delete or update that was rolled back, cmin is a combo command ID, and xmax names the aborted subtransaction.
    exported := allwrite.export_rows(written.oid, format('t.xmin = %1$L::xid AND t.cmin = %2$L::cid AND (t.xmax = ''0''::xid OR t.xmax = %1$L::xid)', start.xid, start.command),
                                     'pg_catalog, public', jsonb_build_object('freeze', frozen));
    exact := (exported -> 'rows')::bigint = written.rows;
    total := total + written.rows;
    INSERT INTO allwrite.bulk_load VALUES (exported) RETURNING ctid INTO place;
    DELETE FROM allwrite.bulk_load b WHERE b.ctid = place;
  END LOOP;
  IF NOT exact OR total <> copied THEN
    RAISE EXCEPTION 'a bulk load into table % that also writes other rows is not supported in a cluster', target::regclass USING ERRCODE = '0A000',
      HINT = 'Add WHERE true to a COPY, or ON CONFLICT DO NOTHING to an INSERT. Its rows are then replicated one by one.';
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.export_load(oid, bigint, boolean) FROM PUBLIC;

-- The agent's call of exclude_load(). Returns 'yes' if the statement is a bulk load. An empty `given` means NULL.
CREATE OR REPLACE FUNCTION allwrite.begin_load(secret text, target text, given text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.assert_agent(secret);
  RETURN CASE WHEN allwrite.exclude_load(target::oid, nullif(given, '')::jsonb) THEN 'yes' ELSE 'no' END;
END $$;

-- The agent's call of export_load().
CREATE OR REPLACE FUNCTION allwrite.end_load(secret text, target text, copied text, frozen text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.assert_agent(secret);
  PERFORM allwrite.export_load(target::oid, copied::bigint, frozen::boolean);
  RETURN NULL;
END $$;
