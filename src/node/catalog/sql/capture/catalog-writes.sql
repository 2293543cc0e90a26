/**
 * Detects writes to the system catalogs that no replicated command accounts for. Logical decoding does not show them, so they would change one node only.
 *
 * Until a transaction's first DDL command its locks tell: DML keeps a RowExclusiveLock on the catalog. After that they do not, because some of
 * PostgreSQL's commands and our own event triggers keep such locks too. So each command is bracketed by two checkpoints, and anything that changed
 * between one command's end and the next one's start (or the commit) is a direct write:
 *
 * - The backend's tuple counters say which catalogs to look at. They also count work that was rolled back.
 * - An insert or update is proven by a visible row with a command id above the checkpoint's.
 * - A delete leaves no row, so the counter and the lock together are the evidence.
 *
 * TRUNCATE, CLUSTER, ANALYZE and DISCARD TEMP fire no event trigger and are recognised by what they leave behind. That is not exact, so
 * DML on the catalogs that they write is rejected when it starts (catalog-guards.sql).
 */

-- Rows are only inserted: after an update that was rolled back, cmin would read as a combo command id.
-- writes, deletes: the counters of watched_catalogs(), in its order. attempts: the insert counter of this table.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.catalog_checkpoint (
  xid xid8, attempts bigint, writes bigint[] NOT NULL, deletes bigint[] NOT NULL, PRIMARY KEY (xid, attempts));
REVOKE ALL ON allwrite.catalog_checkpoint FROM PUBLIC;

-- The catalogs of this database, except planner statistics, which are local to a node, and those that only the agent's functions change.
DO $do$ BEGIN EXECUTE format(
  'CREATE OR REPLACE FUNCTION allwrite.watched_catalogs() RETURNS oid[] LANGUAGE sql IMMUTABLE RETURN %L::oid[]',
  ARRAY(SELECT c.oid FROM pg_class c WHERE c.oid < 10000 AND c.relkind = 'r' AND NOT c.relisshared
           AND c.relname !~ '^pg_(statistic$|statistic_ext_data$|largeobject|sequence|subscription_rel$)' ORDER BY c.oid));
END $do$;

-- The catalogs on which DDL commands or our event triggers keep a RowExclusiveLock.
CREATE OR REPLACE FUNCTION allwrite.catalogs_locked_by_ddl() RETURNS regclass[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT '{pg_class, pg_depend, pg_description, pg_namespace, pg_proc, pg_trigger, pg_type}'::regclass[]
    -- features/row-types keeps this lock too.
    || CASE WHEN current_setting('allwrite.shadowed', true) = 'on' THEN '{pg_attribute}'::regclass[] END
$$;

CREATE OR REPLACE FUNCTION allwrite.take_catalog_checkpoint() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- REINDEX also runs in a read-only transaction.
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL OR current_setting('transaction_read_only')::boolean THEN RETURN; END IF;
  IF NOT current_setting('track_counts')::boolean THEN
    RAISE EXCEPTION 'DDL is not supported while track_counts is off' USING ERRCODE = '0A000',
      DETAIL = 'Allwrite uses the counters to detect direct writes to system catalogs.', HINT = 'Set track_counts to on.';
  END IF;
  INSERT INTO allwrite.catalog_checkpoint
  SELECT allwrite.raw_pg_current_xact_id_if_assigned(), pg_stat_get_xact_tuples_inserted('allwrite.catalog_checkpoint'::regclass) + 1,
         array_agg(pg_stat_get_xact_tuples_inserted(c) + pg_stat_get_xact_tuples_updated(c)), array_agg(pg_stat_get_xact_tuples_deleted(c))
    FROM unnest(allwrite.watched_catalogs()) c;
END $$;
REVOKE ALL ON FUNCTION allwrite.take_catalog_checkpoint() FROM PUBLIC;

-- The command id of the last checkpoint, or -1. Inside a DDL command, own catalog rows with a higher one were written by that command.
CREATE OR REPLACE FUNCTION allwrite.last_checkpoint() RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  RETURN coalesce((SELECT k.cmin::text::bigint FROM allwrite.catalog_checkpoint k
                    WHERE k.xid = allwrite.raw_pg_current_xact_id_if_assigned() ORDER BY k.attempts DESC LIMIT 1), -1);
END $$;
REVOKE ALL ON FUNCTION allwrite.last_checkpoint() FROM PUBLIC;

-- Returns whether this transaction wrote the row after the command id `since`.
CREATE OR REPLACE FUNCTION allwrite.written_after(xmin xid, cmin cid, since bigint) RETURNS boolean
LANGUAGE sql STABLE RETURN CASE WHEN age(xmin) <= 0 AND cmin::text::bigint > since THEN allwrite.own_write(xmin) ELSE false END;

CREATE OR REPLACE FUNCTION allwrite.locked_relations(mode text) RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT l.relation FROM pg_lock_status() l WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.mode = $1)
$$;

-- The watched catalogs whose counters have moved since the last checkpoint.
CREATE OR REPLACE FUNCTION allwrite.changed_catalogs(checkpoint allwrite.catalog_checkpoint) RETURNS TABLE (catalog regclass, written boolean, deleted boolean)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT * FROM (
    SELECT c.catalog::regclass, pg_stat_get_xact_tuples_inserted(c.catalog) + pg_stat_get_xact_tuples_updated(c.catalog) <> c.writes AS written,
           pg_stat_get_xact_tuples_deleted(c.catalog) <> c.deletes AS deleted
      FROM unnest(allwrite.watched_catalogs(), checkpoint.writes, checkpoint.deletes) AS c (catalog, writes, deletes)) counted
   WHERE written OR deleted
$$;

-- The watched catalogs that were written outside of DDL commands since the last checkpoint, or since the transaction began.
-- locked: the relations with a RowExclusiveLock, if the caller has read them.
CREATE OR REPLACE FUNCTION allwrite.directly_written_catalogs(locked oid[] DEFAULT NULL) RETURNS regclass[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  since bigint := allwrite.last_checkpoint();
  checkpoint allwrite.catalog_checkpoint; changed record; result regclass[] := '{}';
  rolled_back boolean; dropped boolean; clustered boolean := false; unexplained boolean; exclusive oid[]; analyzed oid[]; next_oid bigint; recent_oids bigint;
BEGIN
  IF since < 0 OR NOT current_setting('track_counts')::boolean THEN
    RETURN ARRAY(SELECT unnest(coalesce(locked, allwrite.locked_relations('RowExclusiveLock'))) INTERSECT SELECT unnest(allwrite.watched_catalogs()));
  END IF;
  -- This catalog cannot have a guard. No DDL command keeps its lock, so the lock is evidence until the commit.
  IF 'pg_index'::regclass = ANY (locked) AND NOT EXISTS (
       -- The agent's own transaction that completes a unique index (features/concurrent-indexes).
       SELECT FROM allwrite.ddl d WHERE d.xid = allwrite.raw_pg_current_xact_id_if_assigned() AND starts_with(d.statement, 'SELECT allwrite.make_unique(')) THEN
    RETURN '{pg_index}';
  END IF;
  SELECT * INTO checkpoint FROM allwrite.catalog_checkpoint k WHERE k.xid = allwrite.raw_pg_current_xact_id_if_assigned() ORDER BY k.attempts DESC LIMIT 1;
  -- A later checkpoint was rolled back, and a DDL command with it.
  rolled_back := pg_stat_get_xact_tuples_inserted('allwrite.catalog_checkpoint'::regclass) <> checkpoint.attempts;
  -- pg_class comes first.
  FOR changed IN SELECT * FROM allwrite.changed_catalogs(checkpoint) c ORDER BY c.catalog <> 'pg_class'::regclass LOOP
    locked := coalesce(locked, allwrite.locked_relations('RowExclusiveLock'));
    dropped := coalesce(dropped, EXISTS (SELECT FROM allwrite.changed_catalogs(checkpoint) c WHERE c.catalog = 'pg_attribute'::regclass AND c.deleted));
    unexplained := changed.deleted AND changed.catalog = ANY (locked)
      AND NOT ((rolled_back OR dropped) AND changed.catalog = ANY (allwrite.catalogs_locked_by_ddl()));
    IF changed.catalog = 'pg_class'::regclass THEN
      -- TRUNCATE and CLUSTER lock a relation and give it a new file. ANALYZE and pg_restore_relation_stats() take a ShareUpdateExclusiveLock.
      exclusive := allwrite.locked_relations('AccessExclusiveLock');
      analyzed := allwrite.locked_relations('ShareUpdateExclusiveLock');
      next_oid := allwrite.consume_oids(1);
      -- A new file is numbered after the last CREATE or ALTER TABLE. A checkpoint cannot read the counter, because that would advance it on this node only.
      recent_oids := coalesce(allwrite.oid_distance(nullif(current_setting('allwrite.last_oid', true), '')::bigint, next_oid), 100000);
      SELECT unexplained OR coalesce(bool_or(c.relpersistence <> 't' AND NOT (c.new_file OR c.oid = ANY (analyzed))), false),
             coalesce(bool_or(c.relpersistence = 't' OR dropped AND c.new_file), false)
        INTO unexplained, clustered
        FROM (SELECT oid, relpersistence,
                     relfilenode <> 0 AND (relfilenode <> oid OR relnamespace = 'pg_toast'::regnamespace) AND oid = ANY (exclusive)
                       -- After a TRUNCATE that was rolled back, an older row may seem new, because its cmin is a combo command id.
                       AND (allwrite.oid_distance(relfilenode::bigint, next_oid) < recent_oids OR xmax <> 0) AS new_file
                FROM pg_class WHERE allwrite.written_after(xmin, cmin, since) AND NOT (rolled_back AND xmax <> 0) OFFSET 0) c;
    ELSIF changed.written AND NOT unexplained
       AND NOT (clustered AND changed.catalog = ANY ('{pg_attribute, pg_depend, pg_index, pg_namespace, pg_type}'::regclass[])) THEN
      -- A row that a rolled-back command deleted is visible again, with a combo command id.
      EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE allwrite.written_after(xmin, cmin, $1) AND NOT ($2 AND xmax <> 0)%s)', changed.catalog,
                     -- TRUNCATE rebuilds the indexes, which resets their flags, such as indcheckxmin.
                     CASE changed.catalog WHEN 'pg_index'::regclass THEN ' AND indexrelid <> ALL ($3)' END)
        INTO unexplained USING since, rolled_back, coalesce(exclusive, '{}');
    END IF;
    IF unexplained THEN result := result || changed.catalog; END IF;
  END LOOP;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.directly_written_catalogs(oid[]) FROM PUBLIC;

-- Before the first checkpoint: names what commands without an event trigger have changed, which keep no lock on a catalog. NULL: nothing.
-- exclusive: the relations with an AccessExclusiveLock.
CREATE OR REPLACE FUNCTION allwrite.untracked_objects(exclusive oid[]) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE found_name text; database oid := (SELECT oid FROM pg_database WHERE datname = current_database());
BEGIN
  -- CREATE TABLE AS under EXPLAIN ANALYZE. A new relation's file is named after its OID.
  SELECT 'table ' || c.oid::regclass INTO found_name
    FROM (SELECT *, xmin FROM pg_class WHERE oid = ANY (exclusive) OFFSET 0) c
   WHERE c.relkind IN ('r', 'm') AND c.relpersistence <> 't' AND c.relfilenode = c.oid AND age(c.xmin) <= 0 AND allwrite.own_write(c.xmin)
     AND c.relnamespace <> 'pg_toast'::regnamespace
   LIMIT 1;
  IF found_name IS NOT NULL THEN RETURN found_name; END IF;
  -- The two index scans skip the rows of large objects. There may be millions, and features/large-objects checks them.
  IF EXISTS (SELECT FROM (SELECT *, xmin FROM pg_shdepend WHERE dbid = database AND classid < 'pg_largeobject'::regclass
                          UNION ALL SELECT *, xmin FROM pg_shdepend WHERE dbid = database AND classid > 'pg_largeobject'::regclass) d
              WHERE d.deptype = 'o' AND age(d.xmin) <= 0 AND allwrite.own_write(d.xmin)
                AND NOT EXISTS (SELECT FROM pg_class c WHERE d.classid = 'pg_class'::regclass AND c.oid = d.objid AND c.relpersistence = 't')
                AND NOT EXISTS (SELECT FROM pg_type t WHERE d.classid = 'pg_type'::regclass AND t.oid = d.objid AND t.typnamespace = pg_my_temp_schema())
                AND NOT EXISTS (SELECT FROM pg_proc p WHERE d.classid = 'pg_proc'::regclass AND p.oid = d.objid AND p.pronamespace = pg_my_temp_schema())) THEN
    RETURN 'ownership of objects';
  END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.untracked_objects(oid[]) FROM PUBLIC;

-- Raises 0A000 unless `what` is NULL.
CREATE OR REPLACE FUNCTION allwrite.reject_catalog_write(what text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF what IS NULL THEN RETURN; END IF;
  RAISE EXCEPTION 'cannot replicate changes to %', what USING ERRCODE = '0A000',
    DETAIL = 'These changes are not visible to logical decoding.', HINT = 'Use a DDL command instead of writing to a system catalog.';
END $$;

-- After loading fixtures, Rails checks each foreign key by one string: UPDATE pg_constraint SET convalidated = false …; ALTER TABLE … VALIDATE CONSTRAINT ….
-- If that UPDATE explains all changes to pg_constraint, this replicates it and returns true.
CREATE OR REPLACE FUNCTION allwrite.replicate_invalidation(statement text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  since bigint := allwrite.last_checkpoint(); marked record;
  deletes bigint := coalesce((SELECT k.deletes[array_position(allwrite.watched_catalogs(), 'pg_constraint'::regclass::oid)] FROM allwrite.catalog_checkpoint k
                               WHERE k.xid = allwrite.raw_pg_current_xact_id_if_assigned() ORDER BY k.attempts DESC LIMIT 1), 0);
BEGIN
  IF statement IS NULL OR statement !~* '^\s*update\s+(pg_catalog\.)?pg_constraint\s+set\s+convalidated\s*=\s*false\s+where\s[^;]*;\s*alter\s+table\s[^;]*;?\s*$'
     OR pg_stat_get_xact_tuples_deleted('pg_constraint'::regclass) <> deletes THEN
    RETURN false;
  END IF;
  FOR marked IN SELECT k.conname, k.convalidated, k.contype, c.relname, c.relpersistence, n.nspname
                  FROM (SELECT * FROM pg_constraint WHERE allwrite.written_after(xmin, cmin, since) OFFSET 0) k
                  LEFT JOIN pg_class c ON c.oid = k.conrelid LEFT JOIN pg_namespace n ON n.oid = c.relnamespace LOOP
    IF marked.convalidated OR marked.contype NOT IN ('c', 'f') OR marked.relname IS NULL THEN RETURN false; END IF;
    CONTINUE WHEN marked.relpersistence = 't';
    PERFORM allwrite.journal(format('SELECT allwrite.invalidate_constraint(%L, %L)', format('%I.%I', marked.nspname, marked.relname), marked.conname),
      'allwrite', '{"search_path": "pg_catalog"}', ARRAY[concat(marked.nspname, '.', marked.relname)], 'value');
  END LOOP;
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.replicate_invalidation(text) FROM PUBLIC;

-- Runs on the other nodes.
CREATE OR REPLACE FUNCTION allwrite.invalidate_constraint(relation text, name text) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_constraint SET convalidated = false WHERE conrelid = relation::regclass AND conname = name
$$;
REVOKE ALL ON FUNCTION allwrite.invalidate_constraint(text, text) FROM PUBLIC;

-- Called before each DDL command. Commands that run inside another one, as an extension's script does, belong to the outer command.
CREATE OR REPLACE FUNCTION allwrite.enter_command(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE depth integer := coalesce(nullif(current_setting('allwrite.ddl_depth', true), ''), '0'); written regclass[];
BEGIN
  PERFORM set_config('allwrite.ddl_depth', (depth + 1)::text, true);
  -- The counters include earlier transactions until the backend flushes them.
  PERFORM pg_stat_force_next_flush();
  IF depth > 0 OR allwrite.raw_pg_current_xact_id_if_assigned() IS NULL THEN RETURN; END IF;
  PERFORM allwrite.check_large_objects();
  written := allwrite.directly_written_catalogs();
  IF written <> '{pg_constraint}' OR NOT allwrite.replicate_invalidation(statement) THEN PERFORM allwrite.reject_catalog_write('catalog ' || written[1]); END IF;
  IF allwrite.last_checkpoint() < 0 THEN PERFORM allwrite.reject_catalog_write(allwrite.untracked_objects(allwrite.locked_relations('AccessExclusiveLock'))); END IF;
  PERFORM allwrite.take_catalog_checkpoint();
END $$;
REVOKE ALL ON FUNCTION allwrite.enter_command(text) FROM PUBLIC;

-- Called after each DDL command, and after all that our event trigger writes for it.
CREATE OR REPLACE FUNCTION allwrite.leave_command() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE depth integer := coalesce(nullif(current_setting('allwrite.ddl_depth', true), ''), '0');
BEGIN
  PERFORM set_config('allwrite.ddl_depth', greatest(depth - 1, 0)::text, true);
  IF depth <= 1 THEN PERFORM allwrite.take_catalog_checkpoint(); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.leave_command() FROM PUBLIC;

-- Called at the end of a command that ran user code on the origin only. Rejects that code's DML on the catalogs that have no guard.
CREATE OR REPLACE FUNCTION allwrite.reject_catalog_dml() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE checkpoint allwrite.catalog_checkpoint; locked regclass[] := allwrite.locked_relations('RowExclusiveLock');
BEGIN
  SELECT * INTO checkpoint FROM allwrite.catalog_checkpoint k WHERE k.xid = allwrite.raw_pg_current_xact_id_if_assigned() ORDER BY k.attempts DESC LIMIT 1;
  PERFORM allwrite.reject_catalog_write('catalog ' || c) FROM unnest(locked) c
   WHERE c = ANY (allwrite.watched_catalogs()) AND c <> ALL (allwrite.catalogs_locked_by_ddl())
     AND (checkpoint.xid IS NULL OR c IN (SELECT catalog FROM allwrite.changed_catalogs(checkpoint)))
     -- The UPDATE that replicate_invalidation() accepted still holds its lock.
     AND NOT (c = 'pg_constraint'::regclass AND EXISTS (
       SELECT FROM allwrite.ddl d WHERE d.xid = checkpoint.xid AND starts_with(d.statement, 'SELECT allwrite.invalidate_constraint(')));
END $$;
REVOKE ALL ON FUNCTION allwrite.reject_catalog_dml() FROM PUBLIC;

-- The agent calls this before a top-level statement that fires no event trigger. Afterwards, the writes of earlier code
-- could not be told from those of the statement. account_for_statement() reports the result.
CREATE OR REPLACE FUNCTION allwrite.find_earlier_writes() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL THEN RETURN; END IF;
  PERFORM set_config('allwrite.earlier_write', coalesce(
    allwrite.untracked_large_object(pg_stat_get_xact_tuples_inserted('allwrite.large_object'::regclass)),
    'catalog ' || (allwrite.directly_written_catalogs())[1],
    CASE WHEN allwrite.last_checkpoint() < 0 THEN allwrite.untracked_objects(allwrite.locked_relations('AccessExclusiveLock')) END, ''), true);
END $$;

-- Called after such a statement. REASSIGN OWNED and commands about event triggers change watched catalogs.
CREATE OR REPLACE FUNCTION allwrite.account_for_statement(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF statement ~* '^\s*create\s+(role|user|group)\s' THEN PERFORM allwrite.move_new_role(); END IF;
  IF statement !~* '\mreassign\M.*\mowned\M|\mevent\M.*\mtrigger\M' THEN RETURN; END IF;
  PERFORM allwrite.reject_catalog_write(nullif(current_setting('allwrite.earlier_write', true), ''));
  PERFORM allwrite.reject_catalog_write('catalog ' || c) FROM unnest(allwrite.directly_written_catalogs()) c
   WHERE c <> ALL ('{pg_depend, pg_description, pg_event_trigger, pg_init_privs}'::regclass[])
     AND NOT (statement ~* '\mreassign\M' AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c AND a.attname ~ '(owner|acl)$'));
  PERFORM allwrite.take_catalog_checkpoint();
END $$;
REVOKE ALL ON FUNCTION allwrite.account_for_statement(text) FROM PUBLIC;
