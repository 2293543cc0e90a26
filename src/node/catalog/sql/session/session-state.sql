/**
 * Detects the session state that is lost if a transaction is rolled back on its origin node and then committed from the
 * journal. The agent reads the state before the submission and after the rollback, and tells the client that its
 * session is lost only if the two differ.
 */

-- Records whether a DDL command of this transaction may have called user code, which may have changed the session's state.
CREATE OR REPLACE FUNCTION allwrite.note_code(may_have_run boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF may_have_run THEN
    PERFORM set_config('allwrite.code', 'some', true);
  ELSIF coalesce(current_setting('allwrite.code', true), '') = '' THEN
    PERFORM set_config('allwrite.code', 'none', true);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION allwrite.has_user_event_triggers() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_event_trigger e WHERE e.evtname !~ '^[!~]allwrite_ddl_' AND evtname <> 'allwrite_login')
$$;

-- Returns whether a command calls no user code, apart from what may_have_run_code() finds after it. Parsing an array of a domain runs the domain's
-- CHECK, and the validators of other languages can run parts of a function's body.
CREATE OR REPLACE FUNCTION allwrite.evaluates_nothing(tag text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
  IF tag IN ('DROP TABLE', 'DROP INDEX', 'DROP VIEW', 'DROP SEQUENCE', 'DROP TRIGGER', 'DROP TYPE', 'DROP FUNCTION', 'DROP PROCEDURE',
             'CREATE SEQUENCE', 'ALTER SEQUENCE', 'COMMENT', 'GRANT', 'REVOKE') THEN
    RETURN true;
  END IF;
  RETURN (tag IN ('CREATE TABLE', 'CREATE INDEX', 'ALTER TABLE', 'CREATE VIEW', 'CREATE TRIGGER')
          OR tag IN ('CREATE FUNCTION', 'CREATE PROCEDURE') AND NOT EXISTS (SELECT FROM pg_language l WHERE l.lanispl AND l.lanname <> 'plpgsql'))
     AND NOT EXISTS (SELECT FROM pg_constraint k, allwrite.tree_functions(k.conbin::text) f WHERE k.contypid >= 16384 AND allwrite.may_change_session(f));
END $$;

CREATE OR REPLACE FUNCTION allwrite.may_change_session(function oid) RETURNS boolean
LANGUAGE sql STABLE RETURN function >= 16384
  OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = function AND p.provolatile = 'v' AND p.proname NOT IN ('nextval', 'gen_random_uuid'));

-- Returns whether an operator class, a cast or a range type has a function that is not written in C. PostgreSQL calls
-- these although no stored expression names them.
CREATE OR REPLACE FUNCTION allwrite.has_implicit_code() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
  SELECT EXISTS (
    SELECT FROM (SELECT a.amproc::oid FROM pg_amproc a WHERE a.oid >= 16384
                 UNION ALL SELECT (SELECT oprcode FROM pg_operator WHERE oid = amopopr) FROM pg_amop WHERE oid >= 16384
                 UNION ALL SELECT c.castfunc FROM pg_cast c WHERE c.oid >= 16384
                 UNION ALL SELECT r.rngsubdiff FROM pg_range r WHERE r.rngtypid >= 16384) f (oid)
     -- 12 and 13 are the languages "internal" and "c".
     WHERE f.oid >= 16384 AND (SELECT p.prolang NOT IN (12, 13) FROM pg_proc p WHERE p.oid = f.oid))
$$;

-- Called after a command on these tables. Partition bounds, USING clauses and a default that the command has replaced leave no expression to examine.
CREATE OR REPLACE FUNCTION allwrite.may_have_run_code(statement text, relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
BEGIN
  -- To validate a foreign key, PostgreSQL plans a query on both tables, and so folds all their stored expressions.
  relations := relations || ARRAY(
    SELECT k.confrelid FROM pg_constraint k WHERE k.conrelid = ANY (relations) AND k.contype = 'f'
    UNION SELECT (SELECT k.conrelid FROM pg_constraint k WHERE k.oid = d.objid) FROM pg_depend d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (relations) AND d.deptype = 'n'
       -- The cast keeps the planner from choosing the index on classid.
       AND d.classid::bigint = 'pg_constraint'::regclass::bigint);
  RETURN allwrite.using_text(statement) IS NOT NULL OR allwrite.replaces_new_default(statement) OR EXISTS (SELECT FROM allwrite.rewritten)
    OR allwrite.has_implicit_code()
    OR EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (relations)
                  AND (c.relispartition OR c.relkind = 'p' OR c.relrowsecurity))
    OR EXISTS (SELECT FROM (SELECT d.adbin::text FROM pg_attrdef d WHERE d.adrelid = ANY (relations)
                            UNION ALL SELECT t.typdefaultbin::text FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = ANY (relations) AND a.atttypid >= 16384
                            UNION ALL SELECT k.conbin::text FROM pg_constraint k WHERE k.conrelid = ANY (relations)
                            UNION ALL SELECT s.stxexprs::text FROM pg_statistic_ext s WHERE s.stxrelid = ANY (relations)
                            UNION ALL SELECT nullif(concat(i.indexprs, i.indpred), '') FROM pg_index i WHERE i.indrelid = ANY (relations)) e (tree),
                           allwrite.tree_functions(e.tree) f
                WHERE e.tree IS NOT NULL AND allwrite.may_change_session(f));
END $$;
REVOKE ALL ON FUNCTION allwrite.may_have_run_code(text, oid[]) FROM PUBLIC;

-- Returns a digest of everything besides data that a rollback undoes: settings, temporary objects (a changed one is
-- still locked), WITH HOLD cursors and LISTEN channels. Prepared statements, advisory locks and currval() survive a
-- rollback. Returns NULL if user code may have changed a custom setting, whose value cannot be read without its name.
-- Returns 'same' if no user code ran in the transaction and the session has no temporary objects, because the agent
-- already knows the statements that change session state themselves.
CREATE OR REPLACE FUNCTION allwrite.session_state() RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  WITH changed AS MATERIALIZED (SELECT s.name, s.setting FROM pg_settings s WHERE s.source = 'session'),
  code AS MATERIALIZED (
    SELECT allwrite.raw_pg_current_xact_id_if_assigned() IS NULL OR current_setting('allwrite.code', true) IS DISTINCT FROM 'none'
      OR allwrite.has_user_event_triggers() AS may_have_run)
  SELECT CASE WHEN NOT code.may_have_run AND pg_my_temp_schema() = 0 THEN 'same'
    -- The search for custom settings takes several milliseconds in a backend that has run DDL.
    WHEN NOT code.may_have_run OR NOT allwrite.has_other_settings(ARRAY(SELECT s.name FROM changed s)) THEN
    md5(concat_ws(E'\n',
      session_user, current_setting('role'),
      (SELECT string_agg(concat_ws('=', s.name, s.setting), E'\n' ORDER BY s.name)
         FROM changed s WHERE s.name !~ '^transaction_(isolation|deferrable)$|transaction_read_only$'),
      CASE WHEN pg_my_temp_schema() <> 0 THEN concat_ws(E'\n',
        (SELECT concat_ws(' ', count(*), sum(c.oid::bigint)) FROM pg_class c WHERE c.relnamespace = pg_my_temp_schema()),
        (SELECT count(*) FROM pg_lock_status() l JOIN pg_class c ON c.oid = l.relation
          WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.mode <> 'AccessShareLock' AND c.relnamespace = pg_my_temp_schema()),
        (SELECT string_agg(concat_ws(' ', t.oid, t.xmin), E'\n' ORDER BY t.oid)
           FROM pg_type t WHERE t.typnamespace = pg_my_temp_schema()),
        (SELECT string_agg(concat_ws(' ', p.oid, p.xmin), E'\n' ORDER BY p.oid)
           FROM pg_proc p WHERE p.pronamespace = pg_my_temp_schema())) END,
      (SELECT string_agg(c.name, E'\n' ORDER BY c.name) FROM pg_cursors c WHERE c.is_holdable),
      (SELECT string_agg(c, E'\n' ORDER BY c) FROM pg_listening_channels() c)))
  END FROM code
$$;
