/**
 * Commands that the capture stream need not hear of: they change catalogs, and no row of a user's.
 *
 * The stream shows no catalog rows, but it is no less busy with them. From the first change on that might be a row, PostgreSQL's decoder hands on what it has of the transaction at
 * each change, and each time it goes through all that the transaction has changed in the catalogs so far: n², 10 s of the processor for 200 tables. An update of a catalog is
 * one that might be a row. Written under a replication origin it is left out at once, as the stream is asked for `origin = none`.
 *
 * So such a command runs under an origin of its own: from its first event trigger to its last one. In between nothing may write a row that the others need, or it would be
 * lost without a word. Hence
 *
 * - only commands by themselves, not those inside of functions, and only such as call no code of users (`is_quiet`);
 * - PostgreSQL has no end of a command that has failed: there the session ends it before anything else runs (session/core.ts, mendGuard), and what captures a
 *   transaction refuses where it has not.
 */

SELECT pg_replication_origin_create('allwrite_quiet') WHERE NOT EXISTS (SELECT FROM pg_replication_origin WHERE roname = 'allwrite_quiet');
-- Whoever captures a transaction asks.
GRANT EXECUTE ON FUNCTION pg_replication_origin_session_is_setup() TO PUBLIC;
-- pg_dump leaves out privileges that were there from the beginning.
UPDATE pg_init_privs i SET initprivs = p.proacl FROM pg_proc p
 WHERE p.oid = 'pg_replication_origin_session_is_setup()'::regprocedure AND i.classoid = 'pg_proc'::regclass AND i.objoid = p.oid;

-- Does the command call no code of users? A CHECK of a domain is asked where a value of an array of it is read, which a default may hold.
CREATE OR REPLACE FUNCTION allwrite.is_quiet(tag text, statement text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE tag WHEN 'CREATE TABLE' THEN statement !~* '\m(partition|exclude)\M|\mas\s*\('
                  WHEN 'CREATE INDEX' THEN statement ~* '@plainIndex@'
                  WHEN 'ALTER TABLE' THEN statement ~* '@plainAlter@'
                  ELSE tag IN ('CREATE VIEW', 'CREATE SEQUENCE', 'CREATE TRIGGER', 'COMMENT', 'GRANT', 'REVOKE') END
     AND NOT EXISTS (SELECT FROM pg_constraint k, LATERAL (SELECT * FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND objid = k.oid OFFSET 0) d
                      WHERE k.contypid > 0 AND d.refclassid = 'pg_proc'::regclass)
$$;

-- What this transaction has written up to there has no rows that still have to be decoded.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.quiet_until (xid xid8 PRIMARY KEY, at pg_lsn NOT NULL);
REVOKE ALL ON allwrite.quiet_until FROM PUBLIC;

-- False: another session is quiet, and this one is heard as usual.
CREATE OR REPLACE FUNCTION allwrite.try_quiet() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM pg_replication_origin_session_setup('allwrite_quiet');
  RETURN true;
EXCEPTION WHEN object_in_use OR configuration_limit_exceeded THEN RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.try_quiet() FROM PUBLIC;

-- For ddl_start() of a command by itself, which runs as the user, and for nobody else. It is known by the whole context: a part of one can be forged.
-- It calls by PERFORM, whose lines are always the same. An assignment gets one more, for the rest of the session, once a cancel has come while it was planned.
CREATE OR REPLACE FUNCTION allwrite.begin_quiet() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF context !~ '^[^\n]*\nSQL statement "SELECT allwrite\.begin_quiet\(\)"\nPL/pgSQL function allwrite\.ddl_start\(\) line \d+ at PERFORM$' THEN
    RAISE EXCEPTION 'permission denied for function begin_quiet' USING ERRCODE = '42501';
  END IF;
  RETURN allwrite.try_quiet();
END $$;

-- The end of a command. One that was quiet to its end has written no rows.
CREATE OR REPLACE FUNCTION allwrite.end_quiet_command() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT pg_replication_origin_session_is_setup() THEN RETURN; END IF;
  PERFORM pg_replication_origin_session_reset();
  INSERT INTO allwrite.quiet_until SELECT x, pg_current_wal_insert_lsn() FROM allwrite.raw_pg_current_xact_id_if_assigned() x WHERE num_nulls(x) = 0
  ON CONFLICT (xid) DO UPDATE SET at = excluded.at;
END $$;
REVOKE ALL ON FUNCTION allwrite.end_quiet_command() FROM PUBLIC;

-- Anybody may: to be heard is the rule.
CREATE OR REPLACE FUNCTION allwrite.end_quiet() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF pg_replication_origin_session_is_setup() THEN PERFORM pg_replication_origin_session_reset(); END IF;
END $$;

-- Rows of the agent's own that travel are heard, whatever writes them.
CREATE OR REPLACE FUNCTION allwrite.before_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.end_quiet();
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER heard BEFORE INSERT OR UPDATE OR DELETE ON allwrite.sequence EXECUTE FUNCTION allwrite.before_row();
CREATE OR REPLACE TRIGGER heard BEFORE INSERT ON allwrite.statements EXECUTE FUNCTION allwrite.before_row();

-- A command that has failed may have left the session quiet, and what it has written since is not in the stream.
CREATE OR REPLACE FUNCTION allwrite.assert_heard() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT pg_replication_origin_session_is_setup() THEN RETURN; END IF;
  PERFORM allwrite.end_quiet();
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL THEN
    RAISE EXCEPTION 'what was written behind a failed schema change could not be captured' USING ERRCODE = '40001', HINT = 'Run the transaction again.';
  END IF;
END $$;
