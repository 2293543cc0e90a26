/**
 * Lists the state that pins a session, but that a pool can recreate on another node (ADR 97). Commands are hexadecimal, in the
 * client's encoding.
 *
 *   kind      what                       identity
 *   listen    the command                the same
 *   prepare   the command                the statement's name and parameter types
 *   lock      its space and key          those and its mode
 */
CREATE OR REPLACE FUNCTION allwrite.movable_state() RETURNS TABLE (kind text, what text, identity text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT c.kind, encode(convert_to(c.command, pg_client_encoding()), 'hex'), encode(convert_to(c.identity, 'UTF8'), 'hex')
    FROM (SELECT 'listen', format('LISTEN %I', channel), channel FROM pg_listening_channels() channel
          UNION ALL
          SELECT 'prepare', s.statement, s.name || s.parameter_types::text FROM pg_prepared_statement() s WHERE s.from_sql
         ) c (kind, command, identity)
  UNION ALL
  SELECT 'lock', id, id || ' ' || l.mode
    FROM pg_lock_status() l, format('%s, %L', l.objsubid, (l.classid::int8 << 32) | l.objid::int8) id
   WHERE l.locktype = 'advisory' AND l.pid = allwrite.raw_pg_backend_pid()
$$;
