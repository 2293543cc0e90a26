/**
 * Reports the state that a transaction has left in its session, for a pool that lends the connection to other clients (ADR 28). The pool calls it after each
 * transaction that ran opaque code, so it is planned once and runs outside a transaction of the agent's (statement/read-only-proof.ts).
 *
 * It has no SET clause, which would be one of the settings: names and operators are qualified instead.
 */

CREATE OR REPLACE FUNCTION allwrite.holds_advisory_lock() RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  RETURN EXISTS (
    SELECT FROM pg_catalog.pg_lock_status() l
     WHERE l.locktype OPERATOR(pg_catalog.=) 'advisory' AND l.pid OPERATOR(pg_catalog.=) allwrite.raw_pg_backend_pid());
END $$;

-- Returns true if the backend has loaded an unknown library with a function that a statement can call.
CREATE OR REPLACE FUNCTION allwrite.may_have_library_state() RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE library text;
BEGIN
  FOR library IN SELECT split_part(m.file_name, '.', 1) FROM pg_get_loaded_modules() m LOOP
    CONTINUE WHEN regexp_replace(library, '-\d+$', '') = ANY ('{dblink,@containedLibraries@}');
    PERFORM FROM pg_proc p WHERE p.oid >= 16384 AND (p.provolatile = 'v' OR p.probin !~ '@statelessPattern@')
      AND split_part(split_part(p.probin, '/', -1), '.', 1) = library
      AND 'internal'::regtype <> ALL (p.proargtypes) AND p.prorettype <> 'event_trigger'::regtype LIMIT 1;
    IF FOUND THEN RETURN true; END IF;
  END LOOP;
  RETURN false;
END $$;

-- custom: the names of the custom settings that the pool knows of. Each row has one of these kinds:
--   s         a setting and its value
--   role      the current role and the session user. 'none' is the default role, and '' is SET ROLE NONE in spite of a default
--   p         a reason why the session cannot leave its connection
--   hidden    the session has a setting that is not among the rows
--   variables the result of count_variables(), which changes whenever a setting is defined
--   temp      the backend has had temporary objects, so temp_buffers may be fixed
CREATE OR REPLACE FUNCTION allwrite.left_in_session(custom text[] DEFAULT '{}') RETURNS TABLE (kind text, what text, value text)
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  temporary pg_catalog.oid := pg_catalog.pg_my_temp_schema();
  known pg_catalog.text[] := '{}';
  privileged boolean;
  acting pg_catalog.text := pg_catalog.current_setting('role');
  -- ALTER ROLE … SET can give a session a default role, which only a reset reveals.
  usual pg_catalog.text := pg_catalog.set_config('role', NULL, true);
BEGIN
  acting := pg_catalog.set_config('role', acting, true);
  kind := 's';
  FOR what, privileged IN
    SELECT s.name, s.context OPERATOR(pg_catalog.<>) 'user' FROM pg_catalog.pg_show_all_settings() s
     WHERE s.source OPERATOR(pg_catalog.=) 'session'
       AND s.name OPERATOR(pg_catalog.<>) ALL ('{transaction_isolation,transaction_deferrable,transaction_read_only,default_transaction_read_only}')
    UNION ALL SELECT c, false FROM pg_catalog.unnest(custom) c WHERE 'NO_SHOW_ALL' OPERATOR(pg_catalog.=) ANY (pg_catalog.pg_settings_get_flags(c))
  LOOP
    known := pg_catalog.array_append(known, what);
    value := pg_catalog.current_setting(what);
    RETURN NEXT;
    -- A SECURITY DEFINER function has set it. The pool could neither restore nor reset it.
    IF privileged AND NOT pg_catalog.has_parameter_privilege(session_user, what, 'SET') THEN
      RETURN QUERY SELECT 'p', 'a setting that its role cannot change', NULL;
    END IF;
  END LOOP;
  RETURN QUERY
    WITH statement AS (SELECT s.name, s.from_sql FROM pg_catalog.pg_prepared_statement() s)
    SELECT 'role', CASE WHEN acting OPERATOR(pg_catalog.=) usual THEN 'none' WHEN acting OPERATOR(pg_catalog.=) 'none' THEN '' ELSE acting END, session_user::pg_catalog.text
    UNION ALL SELECT 'p', 'a session-level advisory lock', NULL WHERE allwrite.holds_advisory_lock()
    UNION ALL SELECT 'p', 'a WITH HOLD cursor', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors c WHERE c.is_holdable)
    UNION ALL SELECT 'temp', NULL, NULL WHERE temporary OPERATOR(pg_catalog.<>) 0
    UNION ALL SELECT 'p', 'LISTEN', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
    UNION ALL SELECT DISTINCT 'p', CASE WHEN s.name OPERATOR(pg_catalog.=) 'allwrite.seeded' THEN 'setseed()' ELSE 'a statement made by PREPARE' END, NULL
      FROM statement s WHERE s.from_sql
    -- Interpreters have global variables, and dblink has connections. SQL can neither list nor reset them.
    UNION ALL SELECT 'p', 'dblink or a procedural language with global variables', NULL
     WHERE EXISTS (SELECT FROM pg_catalog.pg_get_loaded_modules() m, pg_catalog.split_part(m.file_name, '.', 1) library
                    WHERE library OPERATOR(pg_catalog.<>) 'plpgsql'
                      AND (library OPERATOR(pg_catalog.=) 'dblink' OR EXISTS (
                        SELECT FROM pg_catalog.pg_language l JOIN pg_catalog.pg_proc handler ON handler.oid OPERATOR(pg_catalog.=) l.lanplcallfoid
                         WHERE pg_catalog.strpos(handler.probin, library) OPERATOR(pg_catalog.>) 0)))
    UNION ALL SELECT 'p', 'a C extension that may keep state', NULL WHERE allwrite.may_have_library_state()
    UNION ALL SELECT 'p', 'a temporary replication slot', NULL WHERE allwrite.has_temporary_slot()
    UNION ALL SELECT 'variables', pg_catalog.concat(allwrite.count_variables()), NULL;
  IF allwrite.has_other_settings(known) THEN
    RETURN QUERY SELECT 'hidden', 'a setting', NULL;
  END IF;
  IF pg_catalog.current_setting('allwrite.announced', true) OPERATOR(pg_catalog.<>) '' THEN
    RETURN QUERY SELECT 'p', 'pg_backend_pid()', NULL;
  END IF;
  IF temporary OPERATOR(pg_catalog.<>) 0 THEN
    RETURN QUERY SELECT 'p', 'temporary objects', NULL WHERE EXISTS (
      SELECT FROM pg_catalog.pg_depend d
       WHERE d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.refobjid OPERATOR(pg_catalog.=) temporary);
  END IF;
END $$;
