/**
 * Functions that the agent calls in the client's backend at the end of a transaction. They write the capture message,
 * check for writes that are not visible to logical decoding, and journal statements that fire no event trigger.
 *
 * capture() runs once per write transaction, so it has no SET clause. Names and operators are qualified instead.
 */

-- Returns the tables and materialized views that a SERIALIZABLE transaction has read, based on its SIREAD locks, as a
-- JSON array of ReadRelation (capture/keys.ts). PostgreSQL drops the lock on a row that the transaction has written,
-- which is fine because that row has its own key; page and relation locks remain. Locks of the backend's earlier
-- transactions may still exist, and are excluded by virtual transaction ID. System tables and Allwrite's own are
-- skipped: they are local, and no other transaction depends on them. So are sequences, which are not transactional.
CREATE OR REPLACE FUNCTION allwrite.serializable_reads() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH own AS (SELECT * FROM pg_lock_status() l WHERE l.pid = allwrite.raw_pg_backend_pid()),
  held AS (SELECT o.relation FROM own o WHERE o.locktype = 'relation' AND o.mode <> 'SIReadLock')
  SELECT coalesce(jsonb_agg(DISTINCT jsonb_build_object(
           'oid', coalesce(x.indrelid, l.relation)::bigint, 'schema', n.nspname, 'name', c.relname,
           'kind', CASE WHEN c.relkind <> 'm' THEN 'table' WHEN c.oid IN (TABLE held) THEN 'view' ELSE 'unnamed' END
         )), '[]')::text
    FROM own l
    JOIN own v ON v.locktype = 'virtualxid' AND v.virtualxid = l.virtualtransaction
    LEFT JOIN pg_index x ON x.indexrelid = l.relation
    LEFT JOIN pg_class c ON c.oid = coalesce(x.indrelid, l.relation)
    LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE l.mode = 'SIReadLock'
     AND (n.nspname IN ('allwrite', 'pg_catalog', 'information_schema') OR c.relkind NOT IN ('r', 'p', 'm')) IS NOT TRUE
$$;

-- Returns the session state on which functions in generated columns, partition keys and indexes may depend. The SQL
-- applier restores it (RULES 8). Empty if everything has its default value.
CREATE OR REPLACE FUNCTION allwrite.session_context() RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
  path pg_catalog.name[] := pg_catalog.current_schemas(false);
  custom pg_catalog.jsonb := allwrite.index_settings();
  said pg_catalog.text := '';
BEGIN
  IF path OPERATOR(pg_catalog.<>) '{public}' THEN
    said := pg_catalog.concat(' x', pg_catalog.encode(pg_catalog.convert_to(pg_catalog.array_to_json(path)::pg_catalog.text, 'UTF8'), 'hex'));
  END IF;
  IF custom IS NOT NULL
     OR pg_catalog.concat_ws('|', @currentSettings@) OPERATOR(pg_catalog.<>) ALL (ARRAY[@usualSettings@]) THEN
    said := pg_catalog.concat(said, ' s', pg_catalog.encode(pg_catalog.convert_to(
      pg_catalog.json_build_array(@currentSettings@, custom)::pg_catalog.text, 'UTF8'), 'hex'));
  END IF;
  RETURN said;
END $$;

-- Writes the capture message, and returns the transaction's ID. Uses assignments instead of PERFORM,
-- because PL/pgSQL evaluates them without SPI.
CREATE OR REPLACE FUNCTION allwrite.capture_plain(nonce text) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  xid text := allwrite.raw_pg_current_xact_id_if_assigned();
  reads text;
  probed text;
  flushed pg_catalog.pg_lsn;
BEGIN
  IF xid IS NULL THEN RETURN NULL; END IF;
  IF pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'serializable' THEN
    reads := pg_catalog.concat(' ', allwrite.serializable_reads());
  END IF;
  IF pg_catalog.current_setting('session_replication_role') OPERATOR(pg_catalog.=) 'replica'
     OR pg_catalog.current_setting('event_triggers', true) OPERATOR(pg_catalog.<>) 'on' THEN
    RAISE EXCEPTION 'writes require session_replication_role = origin and event_triggers = on' USING ERRCODE = '0A000',
      HINT = 'RESET session_replication_role; RESET event_triggers;';
  END IF;
  IF pg_catalog.pg_replication_origin_session_is_setup() THEN PERFORM allwrite.assert_heard(); END IF;
  IF pg_catalog.current_setting('allwrite.unfinished', true) OPERATOR(pg_catalog.<>) '' THEN
    PERFORM allwrite.finish_sequences();
    PERFORM allwrite.write_statements();
  END IF;
  IF pg_catalog.current_setting('allwrite.index_values', true) IS NOT NULL THEN
    PERFORM allwrite.check_index_values(NULL, pg_catalog.current_schemas(false));
  END IF;
  -- Streaming may be paused, and a read-only transaction cannot resume it (streaming.sql).
  IF pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' AND allwrite.holds_write_locks() THEN
    flushed := allwrite.raw_pg_logical_emit_message(true, 'allwrite_flush', nonce, false);
    probed := ' p';
  END IF;
  flushed := allwrite.raw_pg_logical_emit_message(false, 'allwrite', pg_catalog.concat(nonce, ' ', xid, probed, allwrite.session_context(), reads), true);
  RETURN xid;
END $$;

-- Captures a transaction that may have run opaque code.
CREATE OR REPLACE FUNCTION allwrite.capture(nonce text) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL THEN RETURN NULL; END IF;
  -- The agent must journal the transaction's changes to roles and databases before it captures. Any role can change
  -- this setting, so it is only a hint to check.
  IF pg_catalog.current_setting('allwrite.unjournaled', true) OPERATOR(pg_catalog.=) 'on' THEN
    IF allwrite.unseen_writes() IS NOT NULL THEN RETURN NULL; END IF;
  END IF;
  RETURN allwrite.capture_plain(nonce);
END $$;

-- The agent calls this for statements that fire no event trigger. tables: additional tables besides the locked ones.
CREATE OR REPLACE FUNCTION allwrite.journal_statement(secret text, statement text, tables text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
  path text := pg_catalog.current_setting('search_path');
  settings jsonb := allwrite.session_settings();
BEGIN
  PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
  PERFORM allwrite.assert_agent(secret);
  PERFORM allwrite.account_for_statement(statement);
  IF current_setting('allwrite.shared_write_count', true) IS DISTINCT FROM 'code' THEN
    PERFORM set_config('allwrite.shared_write_count', allwrite.shared_write_count(), true);
  END IF;
  IF statement ~* '\mcreate\M' THEN settings := settings || allwrite.last_role_settings(); END IF;
  PERFORM allwrite.journal(statement, allwrite.session_role(), settings,
                           ARRAY(SELECT unnest(tables) UNION SELECT unnest(allwrite.locked_tables())), 'statement', '{}', allwrite.from_current(statement));
  -- Each node would parse VALID UNTIL 'now' as another time.
  IF statement ~* '\mvalid\M' AND allwrite.names_moment(statement) THEN
    PERFORM allwrite.journal(format('ALTER ROLE %I VALID UNTIL %L', r.rolname, to_json(r.rolvaliduntil) #>> '{}'), 'allwrite', '{}', '{}', 'statement')
       FROM pg_authid r WHERE r.rolvaliduntil IS NOT NULL AND age(r.xmin) <= 0 AND allwrite.own_write(r.xmin);
  END IF;
  PERFORM pg_catalog.set_config('search_path', path, true);
END $$;

-- Returns whether the transaction changed event triggers in a way that cannot be replicated. Commands on event triggers
-- fire none, so each change must appear in the transaction's journaled statements. In addition, the remaining event
-- triggers must satisfy the rules of statement/event-triggers.ts.
-- locked: the event triggers that the transaction has locked exclusively. A DROP holds such a lock until the
-- transaction ends.
DROP FUNCTION IF EXISTS allwrite.unseen_event_trigger(xid8);
CREATE OR REPLACE FUNCTION allwrite.unseen_event_trigger(own_xid xid8, locked oid[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH journaled AS (
    SELECT d.kind, lower(d.statement) AS text FROM allwrite.ddl d WHERE d.xid = own_xid),
  dropped AS (
    SELECT count(DISTINCT l.objid) AS number FROM unnest(locked) AS l (objid) WHERE NOT EXISTS (SELECT FROM pg_event_trigger e WHERE e.oid = l.objid))
  SELECT EXISTS (SELECT FROM pg_event_trigger e WHERE age(e.xmin) <= 0 AND allwrite.own_write(e.xmin)
                  AND NOT EXISTS (SELECT FROM journaled j WHERE j.kind = 'statement'
                                    AND (j.text ~ '\mevent\s+trigger\M' AND strpos(j.text, lower(e.evtname)) > 0 OR j.text ~ '\mreassign\s+owned\M'))
                  -- Every node runs an extension's script.
                  AND NOT (EXISTS (SELECT FROM journaled j WHERE j.kind = 'create extension') AND EXISTS (
                    SELECT FROM pg_depend d
                     WHERE d.classid = e.tableoid AND d.objid = e.oid AND d.deptype = 'e' AND d.xmin = e.xmin)))
      OR (SELECT d.number FROM dropped d) > (SELECT coalesce(sum(1 + length(j.text) - length(replace(j.text, ',', ''))), 0) FROM journaled j
                                              WHERE j.kind = 'statement' AND j.text ~ '\mdrop\s+event\s+trigger\M')
         -- DROP ... CASCADE of a function, DROP OWNED and DROP EXTENSION also drop event triggers.
         AND NOT EXISTS (SELECT FROM journaled j WHERE j.kind = 'drop extension')
         AND NOT EXISTS (SELECT FROM journaled j WHERE j.kind LIKE 'drop %' AND (j.text ~ '\mcascade\M' OR j.kind = 'drop owned'))
      OR (SELECT count(*) FROM pg_event_trigger e WHERE e.evtname ~ '^[!~]allwrite_ddl_' AND e.evtenabled = 'A' AND e.evtowner = 'allwrite'::regrole) <> 6
      OR EXISTS (SELECT FROM pg_event_trigger e WHERE e.evtname <> 'allwrite_login' AND e.evtname !~ '^[!~]allwrite_ddl_'
                  AND (e.evtenabled IN ('A', 'R') OR e.evtevent = 'login' OR e.evtname !~ '^[A-Za-z0-9_]'
                       OR (SELECT p.pronamespace FROM pg_proc p WHERE p.oid = e.evtfoid) = 'allwrite'::regnamespace))
$$;

-- Returns false if postgres_fdw reports that the transaction has not used the table's server. EXPLAIN, and a partition
-- that is pruned at run time, only lock a foreign table.
CREATE OR REPLACE FUNCTION allwrite.may_have_used_server(foreign_table oid) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE server name; lister oid; is_used boolean;
BEGIN
  SELECT s.srvname, p.oid INTO server, lister
    FROM pg_foreign_table t JOIN pg_foreign_server s ON s.oid = t.ftserver
      JOIN pg_foreign_data_wrapper w ON w.oid = s.srvfdw
    JOIN pg_proc handler ON handler.oid = w.fdwhandler JOIN pg_proc p ON p.probin = handler.probin
   WHERE t.ftrelid = foreign_table AND p.proname = 'postgres_fdw_get_connections'
     AND 'used_in_xact' = ANY (p.proargnames)
     AND (SELECT count(*) FROM pg_proc other WHERE other.proname = p.proname) = 1;
  IF lister IS NULL THEN RETURN true; END IF;
  -- The name is NULL if the server has been dropped.
  EXECUTE format('SELECT bool_or(used_in_xact) FROM %s(false) WHERE coalesce(server_name = $1, true)', lister::regproc)
    INTO is_used USING server;
  RETURN is_used IS TRUE;
END $$;
REVOKE ALL ON FUNCTION allwrite.may_have_used_server(oid) FROM PUBLIC;

-- A foreign server commits inside the local COMMIT, which follows the journal entry. If it failed then, the local
-- changes would stay. A transaction that has written a foreign table must therefore have no record, and is not counted
-- (outcome.sql).
CREATE OR REPLACE FUNCTION allwrite.check_foreign_writes() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  -- TRUNCATE takes the same lock as DDL.
  has_ddl boolean := EXISTS (SELECT FROM allwrite.ddl d WHERE d.xid = allwrite.raw_pg_current_xact_id_if_assigned());
  written text;
  needs_record boolean;
BEGIN
  SELECT min(c.oid::regclass::text) FILTER (WHERE CASE WHEN c.relkind = 'f'
           AND (l.mode = 'RowExclusiveLock' OR l.mode = 'AccessExclusiveLock' AND NOT has_ddl)
             THEN allwrite.may_have_used_server(c.oid) END),
         bool_or(c.relpersistence = 'p' AND (c.oid >= 16384 OR c.relisshared)
           AND (c.relkind IN ('r', 'm') OR c.relkind = 'p' AND l.mode !~ '^Row'))
    INTO written, needs_record
    FROM pg_lock_status() l, LATERAL (SELECT * FROM pg_class WHERE oid = l.relation OFFSET 0) c
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation'
     AND l.mode NOT IN ('AccessShareLock', 'SIReadLock');
  IF written IS NULL THEN RETURN; END IF;
  IF needs_record THEN
    RAISE EXCEPTION 'cannot commit a transaction that writes a foreign table, and also writes or locks replicated data'
      USING ERRCODE = '0A000',
      DETAIL = format('If the server of %s failed to commit, the cluster could not roll back the rest.', written),
      HINT = 'Write the foreign table in a separate transaction.';
  END IF;
  PERFORM set_config('allwrite.foreign_write', 'on', true);
END $$;

-- Returns the name of something that the transaction wrote and that no row change, lock key or journaled statement
-- replicates, or NULL if there is none.
--
-- catalog-writes.sql covers the catalogs of this database. Writes to the others are found by their locks or, in a small
-- catalog, by the transaction's own rows (age() <= 0 rules out nearly all rows without a function call). Planner
-- statistics are exempt (features/maintenance), and so are the tables in schema allwrite that Allwrite's functions write.
-- features/large-objects covers pg_largeobject.
--
-- This runs for every transaction that fires a trigger. Reading the server's locks takes 0.3 ms, so they are read once,
-- and they determine all tables and sequences to examine.
-- is_last: false if deferred triggers are yet to write.
CREATE OR REPLACE FUNCTION allwrite.find_unseen_writes(is_last boolean) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  own_xid xid8 := allwrite.raw_pg_current_xact_id_if_assigned();
  ddl boolean; statements boolean; found_name text; written oid[]; modified oid[]; closed oid[]; analyzed oid[]; event_triggers oid[];
BEGIN
  IF EXISTS (SELECT FROM pg_foreign_table) THEN PERFORM allwrite.check_foreign_writes(); END IF;
  PERFORM allwrite.check_sequences(NULL);
  IF own_xid IS NULL THEN RETURN NULL; END IF;
  SELECT count(*) > 0, coalesce(bool_or(kind = 'statement'), false) INTO ddl, statements FROM allwrite.ddl d WHERE d.xid = own_xid;
  SELECT array_agg(l.relation) FILTER (WHERE l.locktype = 'relation' AND l.mode <> 'ShareUpdateExclusiveLock'),
         array_agg(l.relation) FILTER (WHERE l.locktype = 'relation' AND l.mode = 'ShareUpdateExclusiveLock'),
         coalesce(array_agg(l.relation) FILTER (WHERE l.locktype = 'relation' AND l.mode = 'RowExclusiveLock'), '{}'),
         array_agg(l.relation) FILTER (WHERE l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock'),
         array_agg(l.objid) FILTER (WHERE l.locktype = 'object' AND l.classid = 'pg_event_trigger'::regclass AND l.mode = 'AccessExclusiveLock')
    INTO written, analyzed, modified, closed, event_triggers FROM pg_lock_status() l
   WHERE l.mode IN ('RowExclusiveLock', 'ShareUpdateExclusiveLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') AND l.pid = allwrite.raw_pg_backend_pid();
  IF allwrite.journal_kept_positions(modified) THEN RETURN allwrite.find_unseen_writes(is_last); END IF;
  found_name := 'catalog ' || (allwrite.directly_written_catalogs(modified))[1];
  IF found_name IS NOT NULL THEN RETURN found_name; END IF;
  SELECT CASE WHEN n.nspname <> 'pg_catalog' THEN concat('table ', n.nspname, '.', c.relname)
              WHEN c.relname = 'pg_largeobject_metadata' THEN 'a large object' ELSE 'catalog ' || c.relname END INTO found_name
    FROM (SELECT * FROM pg_class WHERE oid = ANY (written) OFFSET 0) c JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE n.nspname IN ('pg_catalog', 'information_schema', 'allwrite') AND c.relkind = 'r'
     AND c.relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_largeobject') AND NOT (c.oid = ANY (allwrite.watched_catalogs()) AND c.oid <> ALL (coalesce(closed, '{}')))
     AND CASE n.nspname WHEN 'allwrite' THEN c.relname NOT IN ('ddl', 'statements', 'quiet_until', 'quiet_command', 'catalog_checkpoint', 'command_count', 'sequence', 'range', 'rewritten', 'bulk_load', 'shadowed_type', 'past_row', 'row_change', 'written_row', 'notification', 'message', 'concurrent', 'database_command', 'connection', 'procedure',
                                                                 'access_key', 'lambda_event', 'subscription', 'subscription_progress', 'subscription_table', 'living_session', 'transaction_commit', 'deferred_capture',
                                                                 'large_object', 'large_object_pages', 'claimed_large_object', 'dirty_page', 'streaming', 'index_setting', 'indexed_code')
              WHEN 'information_schema' THEN true
              ELSE c.relname IN ('pg_largeobject_metadata', 'pg_shdepend', 'pg_tablespace') OR NOT statements AND c.relisshared OR NOT ddl END
   ORDER BY c.relname IN (@sharedCatalogs@), c.relname LIMIT 1;
  IF found_name IS NOT NULL THEN RETURN allwrite.flag_shared_write(found_name); END IF;
  IF allwrite.unseen_event_trigger(own_xid, event_triggers) THEN RETURN 'an event trigger'; END IF;
  IF NOT statements THEN
    IF EXISTS (SELECT FROM pg_tablespace t WHERE age(t.xmin) <= 0 AND allwrite.own_write(t.xmin)) THEN RETURN 'privileges on a tablespace'; END IF;
    IF EXISTS (SELECT FROM pg_database d WHERE age(d.xmin) <= 0 AND allwrite.own_write(d.xmin)) THEN RETURN allwrite.flag_shared_write('catalog pg_database'); END IF;
  END IF;
  -- The rest runs once, after the transaction's last write. If COMMIT runs user code, a trigger calls this function again.
  IF NOT is_last OR pg_trigger_depth() = 0 AND allwrite.must_defer_capture() THEN RETURN NULL; END IF;
  -- This also rejects changes that could never be decoded.
  IF ddl THEN PERFORM allwrite.await_decoding(); END IF;
  PERFORM allwrite.restore_row_types();
  IF allwrite.last_checkpoint() < 0 THEN found_name := allwrite.untracked_objects(closed); END IF;
  found_name := coalesce(found_name, allwrite.capture_large_objects(ddl));
  IF found_name IS NOT NULL THEN RETURN found_name; END IF;
  -- A function ran TRUNCATE ... RESTART IDENTITY. The restart is journaled late, but completely.
  IF EXISTS (SELECT FROM allwrite.range g WHERE g.sequence = ANY (written) AND g.filenode <> (SELECT c.relfilenode FROM pg_class c WHERE c.oid = g.sequence)) THEN
    PERFORM allwrite.truncate_restarted();
  END IF;
  IF closed IS NOT NULL THEN PERFORM allwrite.reject_local_cluster(closed); END IF;
  IF analyzed IS NOT NULL THEN PERFORM allwrite.report_statistics(analyzed, ddl); END IF;
  PERFORM allwrite.finish_sequences();
  IF EXISTS (SELECT FROM allwrite.ddl d WHERE d.xid = own_xid) THEN PERFORM allwrite.write_statements(); END IF;
  -- Only deletes and truncations can be waiting to be streamed. With DDL, the row of statements has followed them.
  -- The counters cannot rule out a delete, because track_counts may have been off for a while.
  PERFORM allwrite.resume_streaming(NOT ddl AND (closed IS NOT NULL
    OR 'allwrite.deferred_capture'::regclass::oid <> ANY (modified)));
  RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION allwrite.unseen_writes() RETURNS text
LANGUAGE plpgsql AS $$ BEGIN RETURN allwrite.find_unseen_writes(true); END $$;
