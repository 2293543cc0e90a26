/**
 * Excludes from decoding the commands that change only catalogs and no user rows.
 *
 * The capture stream shows no catalog rows, but it still has to process them. After the first change that might be a
 * row, such as a catalog update, PostgreSQL's decoder streams the transaction at every change. Each time, it goes
 * through all of the transaction's catalog changes so far. The cost is quadratic: 10 s of CPU time for 200 tables.
 * Changes written under a replication origin are skipped immediately, because the stream uses `origin = none`.
 *
 * Such a command therefore runs under a dedicated origin, from its first event trigger to its last. Any row written in
 * between would silently fail to replicate, so:
 *
 * - Only top-level commands qualify, and most only if they call no user code (`is_quiet`).
 * - A command that fills a new table or a materialized view qualifies if it is unlikely to write another table
 *   (`only_fills`). Its rows are replicated as a bulk load. It fails at its end if it did write another table
 *   (`verify_quiet_command`). A large COPY or INSERT is treated similarly (features/bulk-loads).
 * - PostgreSQL fires no trigger at the end of a failed command. The session then resets the origin before anything else
 *   runs (session/core.ts, restoreGuard), and the capture rejects the transaction if it has not.
 */

-- Only one session can use an origin at a time, and a parallel restore runs several loads.
CREATE OR REPLACE FUNCTION allwrite.quiet_origins() RETURNS text[]
LANGUAGE sql IMMUTABLE RETURN ARRAY(SELECT concat('allwrite_quiet', '_' || nullif(n, 1)::text) FROM generate_series(1, @quietOrigins@) n);
SELECT pg_replication_origin_create(name) FROM unnest(allwrite.quiet_origins()) name WHERE name NOT IN (SELECT roname FROM pg_replication_origin);
-- Every role that captures a transaction calls this function.
GRANT EXECUTE ON FUNCTION pg_replication_origin_session_is_setup() TO PUBLIC;
-- Record the grant as an initial privilege, which pg_dump omits.
UPDATE pg_init_privs i SET initprivs = p.proacl FROM pg_proc p
 WHERE p.oid = 'pg_replication_origin_session_is_setup()'::regprocedure AND i.classoid = 'pg_proc'::regclass AND i.objoid = p.oid;

-- Returns whether the command is known to call no user code. A domain's CHECK runs when an array of that domain is
-- parsed, and a default may contain one.
CREATE OR REPLACE FUNCTION allwrite.is_quiet(tag text, statement text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE tag WHEN 'CREATE TABLE' THEN statement !~* '\m(partition|exclude)\M|\mas\s*\('
                  WHEN 'CREATE INDEX' THEN statement ~* '@plainIndex@'
                  WHEN 'ALTER TABLE' THEN statement ~* '@plainAlter@'
                  ELSE tag IN ('CREATE VIEW', 'CREATE SEQUENCE', 'CREATE TRIGGER', 'COMMENT', 'GRANT', 'REVOKE') END
     AND NOT EXISTS (SELECT FROM pg_constraint k, LATERAL (SELECT * FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND objid = k.oid OFFSET 0) d
                      WHERE k.contypid > 0 AND d.refclassid = 'pg_proc'::regclass)
$$;

-- Returns whether a command that is not quiet calls no user code either. Parsing a function can run a domain's CHECK,
-- and the validators of other languages can run parts of the body.
CREATE OR REPLACE FUNCTION allwrite.evaluates_nothing(tag text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF tag NOT IN ('CREATE FUNCTION', 'CREATE PROCEDURE') THEN
    RETURN tag IN ('DROP TABLE', 'DROP INDEX', 'DROP VIEW', 'DROP SEQUENCE', 'DROP TRIGGER', 'DROP TYPE', 'DROP FUNCTION', 'DROP PROCEDURE');
  END IF;
  RETURN NOT EXISTS (SELECT FROM pg_language l WHERE l.lanispl AND l.lanname <> 'plpgsql')
     AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.contypid >= 16384 AND k.contype = 'c');
END $$;

-- Estimates whether the command calls a function that writes rows, and must therefore be decoded. It follows the names
-- in the command and in function bodies, and the dependencies of views and policies.
-- cautious: STABLE and IMMUTABLE functions count too, although they can write only through another function. So do the
-- VOLATILE functions of all casts and domains, which a command can call without naming them.
DROP FUNCTION IF EXISTS allwrite.may_call_writer(text);
CREATE OR REPLACE FUNCTION allwrite.may_call_writer(statement text, cautious boolean) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  RETURN EXISTS (
    WITH RECURSIVE used (class, object) AS (
      SELECT 0::oid, 0::oid
      UNION SELECT found.* FROM used u,
        LATERAL (SELECT coalesce((SELECT p.prosrc FROM pg_proc p WHERE u.class = 'pg_proc'::regclass AND p.oid = u.object), CASE WHEN u.class = 0 THEN statement END) AS text OFFSET 0) source,
        LATERAL (SELECT allwrite.names_in(source.text) AS list OFFSET 0) names,
        LATERAL (
          SELECT 'pg_class'::regclass::oid, c.oid FROM pg_class c WHERE c.relname = ANY (names.list) AND c.oid >= 16384
          UNION ALL SELECT 'pg_proc'::regclass, p.oid FROM pg_proc p WHERE p.proname = ANY (names.list) AND p.oid >= 16384
          UNION ALL SELECT 'pg_proc'::regclass, p.oid FROM pg_proc p WHERE cautious AND u.class = 0 AND p.provolatile = 'v' AND p.oid = ANY (ARRAY(
                      SELECT k.castfunc FROM pg_cast k WHERE k.oid >= 16384
                      UNION ALL SELECT d.refobjid FROM pg_constraint k, LATERAL (SELECT * FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND objid = k.oid OFFSET 0) d
                                 WHERE k.contypid > 0 AND d.refclassid = 'pg_proc'::regclass))
          UNION ALL SELECT 'pg_proc'::regclass, o.oprcode FROM pg_operator o WHERE o.oid >= 16384 AND strpos(source.text, o.oprname) > 0
          UNION ALL SELECT 'pg_rewrite'::regclass, r.oid FROM pg_rewrite r WHERE u.class = 'pg_class'::regclass AND r.ev_class = u.object AND r.ev_type = '1'
          UNION ALL SELECT 'pg_policy'::regclass, y.oid FROM pg_policy y WHERE u.class = 'pg_class'::regclass AND y.polrelid = u.object
          UNION ALL SELECT d.refclassid, d.refobjid FROM pg_depend d
                     WHERE d.classid = u.class AND d.objid = u.object AND d.refclassid IN ('pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)) found)
    SELECT FROM used u JOIN pg_proc p ON p.oid = u.object JOIN pg_language l ON l.oid = p.prolang
     WHERE u.class = 'pg_proc'::regclass AND (cautious OR p.provolatile = 'v') AND l.lanname NOT IN ('c', 'internal'));
END $$;

-- Returns whether the command fills a new table or a materialized view, and is unlikely to write any other table.
CREATE OR REPLACE FUNCTION allwrite.only_fills(tag text, statement text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN tag IN ('CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW') THEN NOT allwrite.may_call_writer(statement, false)
              WHEN tag NOT IN ('CREATE TABLE AS', 'SELECT INTO') OR statement ~* '\m(insert|update|delete|merge|execute|temp|temporary)\M' THEN false
              ELSE NOT allwrite.may_call_writer(statement, true) END
$$;

-- The WAL position up to which the transaction has no rows left to decode.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.quiet_until (xid xid8 PRIMARY KEY, at pg_lsn NOT NULL);
REVOKE ALL ON allwrite.quiet_until FROM PUBLIC;

-- Has a row while a command that may call user code is excluded from decoding. writes: writes_by_table() before it.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.quiet_command (xid xid8 PRIMARY KEY, writes text NOT NULL);
REVOKE ALL ON allwrite.quiet_command FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.in_quiet_command() RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM allwrite.quiet_command q WHERE q.xid = allwrite.raw_pg_current_xact_id_if_assigned())
$$;

DROP FUNCTION IF EXISTS allwrite.table_writes(), allwrite.check_quiet_command(text);

-- Maps the OID of each replicated table that this transaction may have written or truncated to [file, number of row changes].
CREATE OR REPLACE FUNCTION allwrite.writes_by_table() RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE locked oid[] := allwrite.locked_relations('RowExclusiveLock') || allwrite.locked_relations('AccessExclusiveLock');
BEGIN
  RETURN (SELECT coalesce(jsonb_object_agg(c.oid, jsonb_build_array(c.relfilenode, allwrite.changes_of(c.oid))), '{}') FROM pg_class c
           WHERE c.oid = ANY (locked) AND c.oid >= 16384 AND c.relkind = 'r' AND c.relpersistence = 'p');
END $$;
REVOKE ALL ON FUNCTION allwrite.writes_by_table() FROM PUBLIC;

-- Called at the end of each top-level command. Returns true if the rows that it wrote were excluded from decoding.
CREATE OR REPLACE FUNCTION allwrite.verify_quiet_command(tag text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE before jsonb;
BEGIN
  IF NOT allwrite.in_quiet_command() THEN RETURN false; END IF;
  DELETE FROM allwrite.quiet_command q WHERE q.xid = allwrite.raw_pg_current_xact_id_if_assigned() RETURNING q.writes INTO before;
  IF before <> allwrite.writes_by_table() - ARRAY(SELECT c.objid::text FROM pg_event_trigger_ddl_commands() c WHERE c.object_type = 'table')
     OR NOT pg_replication_origin_session_is_setup() THEN
    RAISE EXCEPTION '% that writes to a table through a function that is not VOLATILE is not supported in a cluster', tag USING ERRCODE = '0A000',
      HINT = 'Call a VOLATILE function from the query, or run the command in a DO block.';
  END IF;
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.verify_quiet_command(text) FROM PUBLIC;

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

-- Only ddl_start() of a top-level command may call this, although it runs as the user. The caller is verified by the
-- whole context, because part of a context can be forged. It must call with PERFORM, whose context lines never vary. An
-- assignment gains an extra line for the rest of the session if a cancel arrives while it is being planned.
-- checked: the command may call user code.
DROP FUNCTION IF EXISTS allwrite.begin_quiet();
CREATE OR REPLACE FUNCTION allwrite.begin_quiet(checked boolean DEFAULT false) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF context !~ '^[^\n]*\nSQL statement "SELECT allwrite\.begin_quiet\((true)?\)"\nPL/pgSQL function allwrite\.ddl_start\(\) line \d+ at PERFORM$' THEN
    RAISE EXCEPTION 'permission denied for function begin_quiet' USING ERRCODE = '42501';
  END IF;
  IF NOT allwrite.try_quiet() THEN RETURN false; END IF;
  IF checked THEN INSERT INTO allwrite.quiet_command VALUES (allwrite.raw_pg_current_xact_id(), allwrite.writes_by_table()); END IF;
  RETURN true;
END $$;

-- Called at the end of a command. A command that stayed excluded from decoding to its end has written no rows.
CREATE OR REPLACE FUNCTION allwrite.end_quiet_command() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT pg_replication_origin_session_is_setup() THEN RETURN; END IF;
  -- REFRESH MATERIALIZED VIEW CONCURRENTLY runs nested commands on temporary tables.
  IF allwrite.in_quiet_command() THEN RETURN; END IF;
  PERFORM pg_replication_origin_session_reset();
  INSERT INTO allwrite.quiet_until SELECT x, pg_current_wal_insert_lsn() FROM allwrite.raw_pg_current_xact_id_if_assigned() x WHERE num_nulls(x) = 0
  ON CONFLICT (xid) DO UPDATE SET at = excluded.at;
END $$;
REVOKE ALL ON FUNCTION allwrite.end_quiet_command() FROM PUBLIC;

-- Any role may call this, because it only restores normal decoding.
CREATE OR REPLACE FUNCTION allwrite.end_quiet() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF pg_replication_origin_session_is_setup() THEN PERFORM pg_replication_origin_session_reset(); END IF;
END $$;

-- The agent's own replicated rows must be decoded, whichever command writes them.
CREATE OR REPLACE FUNCTION allwrite.before_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.end_quiet();
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER heard BEFORE INSERT OR UPDATE OR DELETE ON allwrite.sequence EXECUTE FUNCTION allwrite.before_row();
CREATE OR REPLACE TRIGGER heard BEFORE INSERT ON allwrite.statements EXECUTE FUNCTION allwrite.before_row();

-- A failed command may have left the origin set, in which case later writes are missing from the stream.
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
