/**
 * Session state that the agent caches, so that transactions need not query it until the settings change
 * (session/backend/settings-cache.ts).
 */

-- Returns a digest, a space and the result of session_context(). Two sessions have the same digest exactly if they have
-- the same roles and settings. Returns NULL if capture() must examine every transaction in full. The server does not
-- list custom settings from extensions or users, so a caller that relies on the digest must not run code that can read
-- them, except in an index. There is no SET clause, because the search_path is part of the result.
--
-- A batch runs on one session's backend, which the server's log would name as the sender of all its statements. So the
-- digest also covers whatever identifies a sender in the log.
CREATE OR REPLACE FUNCTION allwrite.known_settings() RETURNS text
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  digest pg_catalog.text;
  prefix CONSTANT pg_catalog.text := pg_catalog.current_setting('log_line_prefix');
  sender pg_catalog.text;
BEGIN
  IF pg_catalog.current_setting('default_transaction_isolation') OPERATOR(pg_catalog.<>) 'read committed'
     OR pg_catalog.current_setting('session_replication_role') OPERATOR(pg_catalog.<>) 'origin'
     OR pg_catalog.current_setting('event_triggers', true) OPERATOR(pg_catalog.<>) 'on'
     -- In a batch, its random() would come from another backend's generator, or other clients' from its own.
     OR allwrite.is_seeded()
     -- Temporary relations shadow the names that other sessions see.
     OR EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.relnamespace OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()) THEN
    RETURN NULL;
  END IF;
  SELECT pg_catalog.md5(pg_catalog.string_agg(pg_catalog.concat(s.name, '=', s.setting), E'\n' ORDER BY s.name COLLATE pg_catalog."C"))
    INTO digest FROM pg_catalog.pg_show_all_settings() s
   WHERE s.source OPERATOR(pg_catalog.=) ANY (ARRAY['database', 'user', 'database user', 'client', 'interactive', 'session'])
     AND s.name OPERATOR(pg_catalog.<>) ALL (ARRAY['application_name', 'transaction_read_only', 'default_transaction_read_only']);
  IF pg_catalog.current_setting('log_statement') OPERATOR(pg_catalog.=) ANY (ARRAY['mod', 'all'])
     OR pg_catalog.current_setting('log_min_duration_statement') OPERATOR(pg_catalog.=) '0'
     OR pg_catalog.current_setting('pgaudit.log', true) OPERATOR(pg_catalog.!~*) '^(none)?$'
     OR pg_catalog.current_setting('pgaudit.role', true) OPERATOR(pg_catalog.<>) ''
     OR prefix OPERATOR(pg_catalog.~) '%-?[0-9]*[hr]' THEN
    sender := pg_catalog.pg_backend_pid();
  ELSIF prefix OPERATOR(pg_catalog.~) '%-?[0-9]*a' THEN
    sender := pg_catalog.current_setting('application_name');
  END IF;
  RETURN pg_catalog.concat(pg_catalog.md5(pg_catalog.concat_ws(E'\n', session_user, pg_catalog.current_setting('role'),
    digest, sender, allwrite.index_settings())), ' ', allwrite.session_context());
END $$;

DROP FUNCTION IF EXISTS allwrite.settings_set();

-- Hide the agent's prepared statements from users.
SET LOCAL allow_system_table_mods = on;
CREATE OR REPLACE VIEW pg_catalog.pg_prepared_statements AS
SELECT * FROM pg_prepared_statement() p WHERE p.name !~ '^allwrite(\.|$)';
SET LOCAL allow_system_table_mods = off;
