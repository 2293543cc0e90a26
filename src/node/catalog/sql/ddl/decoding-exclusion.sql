/**
 * Excludes DDL commands and bulk loads from decoding (ADR 53).
 *
 * The capture stream shows no catalog rows, but it still has to process them. After the first change that might be a
 * row, such as a catalog update, PostgreSQL's decoder streams the transaction at every change. Each time, it goes
 * through all of the transaction's catalog changes so far. The cost is quadratic: 10 s of CPU time for 200 tables.
 * Changes written under a replication origin are skipped immediately, because the stream uses `origin = none`.
 *
 * A command at top level, or directly in a DO block, therefore runs under a dedicated origin, from its first event trigger to its last. No row may be lost in between:
 *
 * - If code that the command calls writes to a table, that table's trigger ends the exclusion first (capture/hidden-writes.sql).
 * - The rows with which a command fills a new table or a materialized view are replicated as a bulk load.
 * - PostgreSQL fires no trigger at the end of a failed command. The session then resets the origin before anything else
 *   runs (session/core.ts, restoreSafeguards), and a write fails if it has not. A command in a function is not excluded, because
 *   its caller can catch the error and continue a statement whose trigger has already fired.
 *
 * A large COPY or INSERT is excluded too, and fails at its end if it has written anything but its own rows (features/bulk-loads).
 */

DROP FUNCTION IF EXISTS allwrite.is_quiet(text, text), allwrite.only_fills(text, text), allwrite.may_call_writer(text), allwrite.may_call_writer(text, boolean),
  allwrite.table_writes(), allwrite.check_quiet_command(text), allwrite.verify_quiet_command(text), allwrite.begin_quiet(), allwrite.begin_quiet(boolean),
  allwrite.before_row() CASCADE;

-- Only one session can use an origin at a time, and a parallel restore runs several loads.
CREATE OR REPLACE FUNCTION allwrite.quiet_origins() RETURNS text[]
LANGUAGE sql IMMUTABLE RETURN ARRAY(SELECT concat('allwrite_quiet', '_' || nullif(n, 1)::text) FROM generate_series(1, @excludedOrigins@) n);
SELECT pg_replication_origin_create(name) FROM unnest(allwrite.quiet_origins()) name WHERE name NOT IN (SELECT roname FROM pg_replication_origin);
-- Every role that writes to a table calls this function.
GRANT EXECUTE ON FUNCTION pg_replication_origin_session_is_setup() TO PUBLIC;
-- Record the grant as an initial privilege, which pg_dump omits.
UPDATE pg_init_privs i SET initprivs = p.proacl FROM pg_proc p
 WHERE p.oid = 'pg_replication_origin_session_is_setup()'::regprocedure AND i.classoid = 'pg_proc'::regclass AND i.objoid = p.oid;

-- The WAL position up to which the transaction has no rows left to decode.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.quiet_until (xid xid8 PRIMARY KEY, at pg_lsn NOT NULL);
REVOKE ALL ON allwrite.quiet_until FROM PUBLIC;

-- Has a row during a bulk load. writes: writes_by_table() before it.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.quiet_command (xid xid8 PRIMARY KEY, writes text NOT NULL);
REVOKE ALL ON allwrite.quiet_command FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.in_quiet_command() RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  SELECT EXISTS (SELECT FROM allwrite.quiet_command q WHERE q.xid = allwrite.raw_pg_current_xact_id_if_assigned())
$$;

-- Returns false if other sessions are using all origins. The command is then decoded as usual.
CREATE OR REPLACE FUNCTION allwrite.try_quiet() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE origin text;
BEGIN
  FOREACH origin IN ARRAY allwrite.quiet_origins() LOOP
    BEGIN
      PERFORM pg_replication_origin_session_setup(origin);
      RETURN true;
    EXCEPTION WHEN object_in_use OR configuration_limit_exceeded THEN NULL;
    END;
  END LOOP;
  RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.try_quiet() FROM PUBLIC;

-- Returns whether no statement that writes rows can be running around a command. context: that of its event trigger, whose own line is the first.
-- A DO block that may catch an error is left out, because its next write would fail.
CREATE OR REPLACE FUNCTION allwrite.may_be_quiet(context text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT strpos(context, E'\n') = 0
      OR context ~ '^[^\n]*\nSQL statement ".*"\nPL/pgSQL function inline_code_block line \d+ at (EXECUTE|SQL statement)$'
         AND regexp_count(context, '\n(SQL|PL/)') = 2 AND current_query() !~* 'exception'
$$;

-- Only at_ddl_start() may call this, although it runs as the user. The caller is verified by the whole context and by the running
-- command, because part of a context can be forged. It must call with PERFORM, whose context lines never vary. An
-- assignment gains an extra line for the rest of the session if a cancel arrives while it is being planned.
CREATE OR REPLACE FUNCTION allwrite.begin_quiet_command() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text; caller text;
BEGIN
  -- Raises 39P03 unless a DDL command is running.
  PERFORM count(*) FROM pg_event_trigger_ddl_commands();
  GET DIAGNOSTICS context = PG_CONTEXT;
  caller := array_to_string((string_to_array(context, E'\n'))[3:], E'\n');
  IF (split_part(context, E'\n', 2) = 'SQL statement "SELECT allwrite.begin_quiet_command()"'
      AND caller ~ '^PL/pgSQL function allwrite\.at_ddl_start\(\) line \d+ at PERFORM'
      AND allwrite.may_be_quiet(caller)) IS NOT TRUE THEN
    RAISE EXCEPTION 'permission denied for function begin_quiet_command' USING ERRCODE = '42501';
  END IF;
  PERFORM allwrite.try_quiet();
END $$;

-- Called at the end of a command that may_be_quiet(). A command that stayed excluded to its end has left no rows to decode.
CREATE OR REPLACE FUNCTION allwrite.end_quiet_command() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT pg_replication_origin_session_is_setup() THEN RETURN; END IF;
  PERFORM pg_replication_origin_session_reset();
  INSERT INTO allwrite.quiet_until SELECT x, allwrite.raw_pg_current_wal_insert_lsn() FROM allwrite.raw_pg_current_xact_id_if_assigned() x WHERE num_nulls(x) = 0
  ON CONFLICT (xid) DO UPDATE SET at = excluded.at;
END $$;
REVOKE ALL ON FUNCTION allwrite.end_quiet_command() FROM PUBLIC;

-- Any role may call this, because it only restores normal decoding.
CREATE OR REPLACE FUNCTION allwrite.end_quiet() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF pg_replication_origin_session_is_setup() THEN PERFORM pg_replication_origin_session_reset(); END IF;
END $$;

-- Call it outside of DDL commands. A failed one may have left the origin set, in which case later writes are missing from the stream.
CREATE OR REPLACE FUNCTION allwrite.assert_heard() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT pg_replication_origin_session_is_setup() THEN RETURN; END IF;
  IF allwrite.in_quiet_command() THEN RETURN; END IF;
  PERFORM allwrite.end_quiet();
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL THEN
    RAISE EXCEPTION 'could not capture writes made after a failed schema change' USING ERRCODE = '40001', HINT = 'Retry the transaction.';
  END IF;
END $$;
