/**
 * Finds the rows and tables that a transaction has locked without writing them. It runs in the client's backend at the
 * end of the transaction (ADR 13).
 *
 * PostgreSQL stores row locks only in the rows, so they are found through their `Heap LOCK` WAL records, which give the
 * transaction ID, the ctid and the lock mode. An ID that is in progress and that no other backend holds counts as this
 * transaction's, because nothing else links the IDs of released savepoints to it. If a row cannot be identified with
 * certainty, its table is used as the key.
 *
 * All functions are PL/pgSQL, which caches its plans. Planning would cost more than everything else.
 */

-- Declare the function without installing pg_walinspect, whose objects users could see and drop. A server without the
-- library uses only table keys.
DO $$ BEGIN
  CREATE OR REPLACE FUNCTION allwrite.wal_records(start_lsn pg_lsn, end_lsn pg_lsn, OUT start_lsn pg_lsn, OUT end_lsn pg_lsn,
    OUT prev_lsn pg_lsn, OUT xid xid, OUT resource_manager text, OUT record_type text, OUT record_length int4,
    OUT main_data_length int4, OUT fpi_length int4, OUT description text, OUT block_ref text)
  RETURNS SETOF record AS '$libdir/pg_walinspect', 'pg_get_wal_records_info' LANGUAGE c VOLATILE STRICT;
  REVOKE ALL ON FUNCTION allwrite.wal_records(pg_lsn, pg_lsn) FROM PUBLIC;
EXCEPTION WHEN undefined_file OR undefined_function THEN NULL;
END $$;

-- Returns whether the relation is a replicated user table.
CREATE OR REPLACE FUNCTION allwrite.is_user_table(class pg_catalog.pg_class) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN class.relkind IN ('r', 'p') AND class.relpersistence <> 't'
     AND class.relnamespace <> ALL (ARRAY['allwrite', 'pg_catalog', 'information_schema', 'pg_toast']::regnamespace[]);
END $$;

-- Returns the user tables that this transaction has locked. closed: those locked against writers (LOCK TABLE in SHARE
-- mode or stronger). of_rows: those in which it may have locked rows.
CREATE OR REPLACE FUNCTION allwrite.tables_locked(OUT closed oid[], OUT of_rows oid[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  SELECT array_agg(DISTINCT c.oid) FILTER (WHERE l.mode <> 'RowShareLock'), array_agg(DISTINCT c.oid) FILTER (WHERE l.mode = 'RowShareLock')
    INTO closed, of_rows
    FROM pg_lock_status() l,
         -- A join would scan all of pg_class.
         LATERAL (SELECT k.oid FROM pg_class k WHERE k.oid = l.relation AND allwrite.is_user_table(k) OFFSET 0) c
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation'
     AND l.mode IN ('RowShareLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock');
END $$;

-- Returns the user tables that this transaction has locked in a mode between ACCESS SHARE and SHARE, as
-- [[schema, name, whether the mode conflicts with itself], …].
CREATE OR REPLACE FUNCTION allwrite.weak_locks() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN (SELECT jsonb_agg(DISTINCT jsonb_build_array(n.nspname, c.relname, l.mode = 'ShareUpdateExclusiveLock'))
    FROM pg_lock_status() l,
         LATERAL (SELECT * FROM pg_class k WHERE k.oid = l.relation AND allwrite.is_user_table(k) OFFSET 0) c
         JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation'
     AND l.mode IN ('RowShareLock', 'RowExclusiveLock', 'ShareUpdateExclusiveLock'));
END $$;

-- Returns whether the ID belongs to the current transaction or one of its subtransactions. A subtransaction that
-- another transaction has released is a false positive. Rolled-back savepoints are aborted, and their locks are gone.
CREATE OR REPLACE FUNCTION allwrite.may_be_own(candidate xid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF candidate = allwrite.raw_pg_current_xact_id()::xid THEN RETURN true; END IF;
  RETURN NOT EXISTS (SELECT FROM pg_lock_status() l WHERE l.locktype = 'transactionid' AND l.transactionid = candidate
                        AND l.mode = 'ExclusiveLock' AND l.pid IS DISTINCT FROM allwrite.raw_pg_backend_pid())
     AND allwrite.own_write(candidate);
END $$;

-- Returns whether one of the IDs is a member of the multixact. Also returns false if the value is not a multixact.
CREATE OR REPLACE FUNCTION allwrite.in_multixact(multixact xid, members xid[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN EXISTS (SELECT FROM pg_get_multixact_members(multixact) m WHERE m.xid = ANY (members));
EXCEPTION WHEN OTHERS THEN RETURN false;
END $$;

-- Returns a multixact member's strongest lock mode (core/writeset.ts, LockMode), or NULL if it is unknown.
CREATE OR REPLACE FUNCTION allwrite.mode_in_multixact(multixact xid, member xid) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN (SELECT max(CASE m.mode WHEN 'keysh' THEN 0 WHEN 'sh' THEN 1 WHEN 'fornokeyupd' THEN 2 WHEN 'nokeyupd' THEN 2 ELSE 3 END)
            FROM pg_get_multixact_members(multixact) m WHERE m.xid = member);
EXCEPTION WHEN OTHERS THEN RETURN NULL;
END $$;

-- Returns the rows in this transaction's LOCK records, grouped by file, as parallel arrays of ctids and modes
-- (core/writeset.ts, LockMode). Rows that it has deleted are omitted, because the delete is stronger.
CREATE OR REPLACE FUNCTION allwrite.lock_records(since pg_lsn, upto pg_lsn)
RETURNS TABLE (space oid, file oid, places tid[], modes int[], own xid[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_nestloop = off AS $$
#variable_conflict use_column
BEGIN
  RETURN QUERY
  WITH wal AS MATERIALIZED (
    SELECT w.xid, w.record_type, w.description, regexp_match(w.block_ref, 'rel (\d+)/\d+/(\d+) fork main blk (\d+)') AS block
      FROM allwrite.wal_records(since, upto) w
     WHERE w.resource_manager = 'Heap' AND w.record_type IN ('LOCK', 'DELETE')),
  ids AS MATERIALIZED (SELECT array_agg(x.xid) AS own FROM (SELECT DISTINCT w.xid FROM wal w) x WHERE allwrite.may_be_own(x.xid)),
  mine AS MATERIALIZED (
    SELECT w.record_type, w.block[1]::oid AS space, w.block[2]::oid AS file,
           tidin(textout(format('(%s,%s)', w.block[3], substring(w.description FROM '\moff: (\d+)')))) AS place,
           -- A multixact's flag bits reflect its strongest member, which may be another transaction.
           coalesce(CASE WHEN w.description ~ 'IS_MULTI' THEN allwrite.mode_in_multixact(substring(w.description FROM '\mxmax: (\d+)')::xid, w.xid) END,
             CASE WHEN w.description ~ 'KEYS_UPDATED' THEN 3
                  WHEN w.description ~ 'EXCL_LOCK' THEN CASE WHEN w.description ~ 'KEYSHR_LOCK' THEN 1 ELSE 2 END
                  WHEN w.description ~ 'KEYSHR_LOCK' THEN 0 ELSE 3 END) AS mode
      FROM wal w WHERE w.xid = ANY (ARRAY(SELECT unnest(ids.own) FROM ids))),
  locked AS (
    SELECT m.space, m.file, m.place, max(m.mode) AS mode FROM mine m
     GROUP BY m.space, m.file, m.place HAVING NOT bool_or(m.record_type = 'DELETE'))
  SELECT l.space, l.file, array_agg(l.place), array_agg(l.mode), (SELECT ids.own FROM ids) FROM locked l GROUP BY l.space, l.file;
END $$;

-- Returns a table's columns as they appear in the stream, and the expressions for their values. If the table has a
-- primary key, only columns of unique indexes are read, because only those identify rows.
CREATE OR REPLACE FUNCTION allwrite.stream_columns(relation oid, OUT names jsonb, OUT shown text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  SELECT jsonb_agg(a.attname ORDER BY a.attnum),
         string_agg(CASE WHEN i.wanted IS NULL OR a.attnum = ANY (i.wanted)
           THEN format('CASE WHEN r.%1$I IS NOT DISTINCT FROM NULL THEN NULL ELSE format(''%%s'', r.%1$I) END', a.attname)
           ELSE 'false' END, ', ' ORDER BY a.attnum)
    INTO names, shown
    FROM pg_attribute a CROSS JOIN (
      SELECT CASE WHEN bool_or(x.indisprimary) THEN array_agg(k.attnum) END AS wanted
        FROM pg_index x CROSS JOIN LATERAL unnest(x.indkey) AS k (attnum) WHERE x.indrelid = relation AND x.indisunique) i
   WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '';
END $$;

-- Returns the rows at these ctids as [[mode, value, …], …], with each value in the stream's format, or false for a
-- column that was not read. Returns NULL if any row cannot be found with certainty.
--
-- A row that this transaction has updated since is at the end of its update chain (currtid2). Only FOR KEY SHARE lets
-- other transactions update the row, after which its ctid may be reused. In that mode, the row at the ctid is accepted
-- only if it carries the lock. In the other modes, only this transaction can have deleted a row that is gone. Such a
-- row is omitted, because its changes are stronger than the lock.
CREATE OR REPLACE FUNCTION allwrite.rows_locked(relation text, shown text, places tid[], modes int[], own xid[]) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_nestloop = off AS $$
DECLARE
  latest tid[] := ARRAY(SELECT currtid2(relation, p) FROM unnest(places) WITH ORDINALITY AS u (p, n) ORDER BY n);
  here record;
  result jsonb;
  missing bigint;
BEGIN
  -- This query is planned for each call, so it does nothing but fetch the rows.
  EXECUTE format('SELECT array_agg(r.ctid) AS place, array_agg(r.xmin) AS made, array_agg(r.xmax) AS locked,
                         array_agg(jsonb_build_array(%s)) AS row FROM ONLY %s r WHERE r.ctid = ANY ($1)',
                 shown, relation) INTO here USING places || latest;
  WITH either AS (
    SELECT * FROM unnest(places || places, modes || modes, places || latest) AS e (place, mode, spot)),
  named AS MATERIALIZED (
    SELECT e.place, jsonb_build_array(e.mode) || h.row AS row
      FROM either e JOIN unnest(here.place, here.made, here.locked, here.row) AS h (place, made, locked, row)
        ON h.place = e.spot
     WHERE e.mode > 0 OR h.made = ANY (own) OR h.locked = ANY (own) OR allwrite.in_multixact(h.locked, own))
  SELECT (SELECT coalesce(jsonb_agg(DISTINCT n.row), '[]') FROM named n),
         (SELECT count(*) FROM either e WHERE e.mode = 0 AND e.place NOT IN (SELECT n.place FROM named n))
    INTO result, missing;
  RETURN CASE WHEN missing = 0 THEN result END;
END $$;

-- Returns this transaction's locks as JSON, or an empty string if there are none. The JSON is base64-encoded because
-- the client encoding may lack a character.
-- - tables: [[schema, name], …], the tables that count as locked as a whole.
-- - late: such tables that a backtrack has locked (features/backtrack/schema.sql).
-- - weak: the result of weak_locks(), if the transaction may have asked for such a lock.
-- - rows: [[schema, name, [column, …], [[mode, value, …], …]], …].
-- since: a WAL position before the transaction's first record. Only the agent may call this, because the result may
-- include other users' rows.
CREATE OR REPLACE FUNCTION allwrite.locks_since(since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO, MDY' SET intervalstyle = 'postgres' SET timezone = 'UTC'
SET extra_float_digits = 3 SET bytea_output = 'hex' SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  -- Above this size, reading the WAL costs more than a conflict.
  range_max CONSTANT numeric := 4 * 1024 * 1024;
  -- The maximum number of row keys that a record has for one table (key-set.ts, rowKeysMax).
  rows_max CONSTANT int := 4096;
  upto pg_lsn := allwrite.raw_pg_current_wal_flush_lsn();
  rows jsonb := '[]';
  whole oid[];
  of_rows oid[];
  hit record;
  relation record;
  found jsonb;
  weak jsonb := CASE WHEN current_setting('allwrite.weak_locks', true) = 'on' THEN allwrite.weak_locks() END;
BEGIN
  -- In a session with temporary tables, every write that runs a user's function gets here.
  IF pg_my_temp_schema() <> 0 THEN PERFORM allwrite.reject_shadowed_reads(); END IF;
  SELECT l.closed, l.of_rows INTO whole, of_rows FROM allwrite.tables_locked() l;
  -- A table's key covers its rows. This is the case after DDL has validated a foreign key.
  IF of_rows <@ whole AND coalesce(current_setting('allwrite.locked_for_past', true), '') = '' THEN NULL;
  ELSIF of_rows IS NOT NULL AND upto - since > range_max THEN
    whole := whole || of_rows;
  ELSIF of_rows IS NOT NULL THEN
    BEGIN
      FOR hit IN SELECT * FROM allwrite.lock_records(since, upto) LOOP
        SELECT c.oid, n.nspname, c.relname, allwrite.is_user_table(c) AS counts INTO relation
          FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = pg_filenode_relation(hit.space, hit.file);
        CONTINUE WHEN NOT relation.counts;
        found := NULL;
        IF relation.counts AND cardinality(hit.places) <= rows_max THEN
          SELECT jsonb_build_array(relation.nspname, relation.relname, c.names) || nullif(jsonb_build_array(
                   allwrite.rows_locked(format('%I.%I', relation.nspname, relation.relname), c.shown, hit.places, hit.modes, hit.own)), '[null]')
            INTO found FROM allwrite.stream_columns(relation.oid) c;
        END IF;
        IF found IS NOT NULL THEN rows := rows || jsonb_build_array(found);
        -- A file that no longer belongs to a table could have been any of the locked tables.
        ELSE whole := whole || CASE WHEN relation.counts THEN ARRAY[relation.oid] ELSE of_rows END;
        END IF;
      END LOOP;
    EXCEPTION WHEN OTHERS THEN
      rows := '[]';
      whole := whole || of_rows;
    END;
  END IF;
  IF whole IS NULL AND rows = '[]' AND weak IS NULL THEN RETURN ''; END IF;
  IF whole IS NULL THEN
    found := jsonb_build_object('rows', rows, 'weak', weak, 'tables', '[]'::jsonb, 'late', '[]'::jsonb);
    RETURN encode(convert_to(found::text, 'UTF8'), 'base64');
  END IF;
  RETURN encode(convert_to((SELECT jsonb_build_object('rows', rows, 'weak', weak,
      'tables', coalesce(jsonb_agg(DISTINCT t.name) FILTER (WHERE NOT t.late), '[]'), 'late', coalesce(jsonb_agg(DISTINCT t.name) FILTER (WHERE t.late), '[]'))
    FROM (SELECT jsonb_build_array(n.nspname, c.relname) AS name,
                 strpos(coalesce(current_setting('allwrite.locked_for_past', true), ''), concat(' ', c.oid, ' ')) > 0 AS late
            FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY (whole)) t)::text, 'UTF8'), 'base64');
END $$;
REVOKE ALL ON FUNCTION allwrite.locks_since(pg_lsn) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.locks_held(secret text, since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.assert_agent(secret);
  RETURN allwrite.locks_since(since);
END $$;

-- Like capture(), for a transaction that may have locked rows without writing them. Returns the ID, a space and the
-- result of locks_held(), followed at READ COMMITTED by a space and 'rc'. Returns 'deferred' instead if the capture must
-- wait until COMMIT has run the transaction's cursors (session/transaction/paused-commit.sql).
CREATE OR REPLACE FUNCTION allwrite.capture_locking(secret text, nonce text, since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  xid text;
BEGIN
  IF allwrite.must_defer_capture() THEN RETURN 'deferred'; END IF;
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL THEN
    IF (SELECT l.closed IS NULL FROM allwrite.tables_locked() l) THEN RETURN allwrite.capture(nonce); END IF;
    -- LOCK TABLE assigns no transaction ID, but the record needs one.
    PERFORM allwrite.raw_pg_current_xact_id();
  END IF;
  xid := allwrite.capture(nonce);
  RETURN pg_catalog.concat(xid, ' ', allwrite.locks_held(secret, since),
    CASE WHEN pg_catalog.current_setting('transaction_isolation') IN ('read committed', 'read uncommitted') THEN ' rc' END);
END $$;

-- A write locks its row before ON CONFLICT DO UPDATE … WHERE or a BEFORE trigger can skip it, but takes no RowShareLock
-- on the table. This function takes that lock, so that locks_since() searches the table. It never waits, because the
-- transaction holds a stronger one.
CREATE OR REPLACE FUNCTION allwrite.lock_written_tables() RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  written regclass;
BEGIN
  FOR written IN
    SELECT c.oid FROM pg_lock_status() l,
           LATERAL (SELECT k.oid FROM pg_class k WHERE k.oid = l.relation AND k.relkind = 'r'
                       AND allwrite.is_user_table(k) OFFSET 0) c
     WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.mode = 'RowExclusiveLock'
  LOOP
    EXECUTE format('LOCK TABLE ONLY %s IN ROW SHARE MODE', written);
  END LOOP;
END $$;

-- Like capture_locking(), for a transaction that may have skipped a write.
CREATE OR REPLACE FUNCTION allwrite.capture_skipping(secret text, nonce text, since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL THEN PERFORM allwrite.lock_written_tables(); END IF;
  RETURN allwrite.capture_locking(secret, nonce, since);
END $$;

-- Like capture_skipping(), for a transaction that may have run LOCK TABLE in a weak mode. Ordinary statements take such
-- locks too, and their rows' keys suffice.
CREATE OR REPLACE FUNCTION allwrite.capture_weak_locks(secret text, nonce text, since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  PERFORM pg_catalog.set_config('allwrite.weak_locks', 'on', true);
  RETURN allwrite.capture_skipping(secret, nonce, since);
END $$;

-- Like capture_locking(), for code that runs as the agent's role, inside COMMIT.
CREATE OR REPLACE FUNCTION allwrite.capture_held(nonce text, since pg_lsn) RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  PERFORM allwrite.lock_written_tables();
  RETURN pg_catalog.concat(allwrite.capture(nonce), ' ', allwrite.locks_since(since),
    CASE WHEN pg_catalog.current_setting('transaction_isolation') IN ('read committed', 'read uncommitted') THEN ' rc' END);
END $$;
REVOKE ALL ON FUNCTION allwrite.capture_held(text, pg_lsn) FROM PUBLIC;
