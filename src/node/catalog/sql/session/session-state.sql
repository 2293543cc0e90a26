/**
 * Detects the session state that is lost if a transaction is rolled back on its origin node and then committed from the
 * journal. The agent reads the state before the submission and after the rollback, and tells the client that its
 * session is lost only if the two differ.
 */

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
      OR EXISTS (SELECT FROM pg_event_trigger e WHERE e.evtname <> 'allwrite_login' AND e.evtname !~ '^[!~]allwrite_ddl_') AS may_have_run)
  SELECT CASE WHEN NOT code.may_have_run AND pg_my_temp_schema() = 0 THEN 'same'
    -- The search for custom settings takes several milliseconds in a backend that has run DDL.
    WHEN NOT code.may_have_run OR NOT allwrite.has_other_settings(ARRAY(SELECT s.name FROM changed s)) THEN
    md5(concat_ws(E'\n',
      session_user, current_setting('role'),
      (SELECT string_agg(concat_ws('=', s.name, s.setting), E'\n' ORDER BY s.name)
         FROM changed s WHERE s.name NOT LIKE 'transaction\_%'),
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
