/**
 * Lists the state that pins a session, but that a pool can recreate on another node (ADR 119).
 * Commands and names are hexadecimal, in the client's encoding.
 *
 *   kind      what                 identity
 *   listen    the command          the channel
 *   prepare   the command          the statement's name and parameter types
 *   lock      space:key:shared
 *
 * The pool calls it outside a transaction of the agent's (statement/read-only-proof.ts).
 */
CREATE OR REPLACE FUNCTION allwrite.movable_state() RETURNS TABLE (kind text, what text, identity text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN QUERY
  SELECT c.kind, encode(convert_to(c.command, pg_client_encoding()), 'hex'),
         encode(convert_to(c.identity, pg_client_encoding()), 'hex')
    FROM (SELECT 'listen', format('LISTEN %I', channel), channel FROM allwrite.raw_pg_listening_channels() channel
          UNION ALL
          SELECT 'prepare', s.statement, s.name || s.parameter_types::text FROM pg_prepared_statement() s WHERE s.from_sql
         ) c (kind, command, identity)
  UNION ALL
  SELECT 'lock', concat_ws(':', l.objsubid, (l.classid::int8 << 32) | l.objid::int8, l.mode = 'ShareLock'), NULL
    FROM pg_lock_status() l WHERE l.locktype = 'advisory' AND l.pid = allwrite.raw_pg_backend_pid();
END $$;

-- Returns the settings of wire/pgwire/parse-settings.ts as hexadecimal JSON. It has no SET clause, because
-- search_path is one of them.
CREATE OR REPLACE FUNCTION allwrite.parse_settings() RETURNS text LANGUAGE sql STABLE
RETURN (SELECT encode(convert_to(json_object_agg(name, current_setting(name))::text, 'UTF8'), 'hex')
          FROM unnest('{@parseSettingNames@}'::text[]) name);
