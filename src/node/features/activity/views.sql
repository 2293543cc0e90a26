/**
 * The monitoring views. In a client's session, their rows come from the agent, which collects them from all nodes. In other backends, and with
 * allwrite.process_ids = 'node', PostgreSQL's views have their original definitions.
 */

-- `about` selects the nodes and the columns that the agent collects (requests.ts). Role OIDs differ between nodes, so they are looked up by name.
CREATE OR REPLACE FUNCTION allwrite.processes(about text) RETURNS TABLE (
  node text, kind text, blocked_by integer[], datid oid, datname name, pid integer, leader_pid integer, usesysid oid, usename name, application_name text,
  client_addr inet, client_hostname text, client_port integer, backend_start timestamptz, xact_start timestamptz, query_start timestamptz,
  state_change timestamptz, wait_event_type text, wait_event text, state text, backend_xid xid, backend_xmin xid, query_id bigint, query text, backend_type text)
LANGUAGE sql VOLATILE ROWS 100 SET search_path = pg_catalog, pg_temp AS $$
  SELECT p.node, p.kind, p.blocked_by, p.datid, p.datname, p.pid, p.leader_pid, to_regrole(quote_ident(p.usename))::oid, p.usename, p.application_name,
         p.client_addr, NULL, p.client_port, p.backend_start, p.xact_start, p.query_start,
         p.state_change, p.wait_event_type, p.wait_event, p.state, p.backend_xid, p.backend_xmin, p.query_id, p.query, p.backend_type
    FROM json_to_recordset(allwrite.ask_cluster(about)) AS p (
      node text, kind text, blocked_by integer[], datid oid, datname name, pid integer, leader_pid integer, usename name, application_name text,
      client_addr inet, client_port integer, backend_start timestamptz, xact_start timestamptz, query_start timestamptz,
      state_change timestamptz, wait_event_type text, wait_event text, state text, backend_xid xid, backend_xmin xid, query_id bigint, query text, backend_type text)
$$;

CREATE OR REPLACE VIEW allwrite.activity AS
SELECT node, datid, datname, pid, leader_pid, usesysid, usename, application_name, client_addr, client_hostname, client_port, backend_start, xact_start,
       query_start, state_change, wait_event_type, wait_event, state, backend_xid, backend_xmin, query_id, query, backend_type, blocked_by
  FROM allwrite.processes('sessions and blockers') WHERE kind = 'client';

CREATE OR REPLACE VIEW allwrite.sessions AS
SELECT node, pid, datname, usename, application_name, client_addr, client_port,
       backend_start, xact_start, query_start, state_change, wait_event_type, wait_event, state, backend_type, query
  FROM allwrite.processes(CASE WHEN allwrite.sees_cluster() THEN 'local sessions' ELSE 'local backends' END)
 WHERE kind = 'client' AND datname = current_database();
GRANT SELECT ON allwrite.activity, allwrite.sessions TO PUBLIC;
DROP TABLE IF EXISTS allwrite.session_client;

-- A query usually calls this function for every row of pg_stat_activity. The blockers of all sessions, which every role may see, are therefore cached
-- in a setting: "statement|expiry| pid=blocker,blocker pid=…". The expiry lets a PL/pgSQL loop see changes.
CREATE OR REPLACE FUNCTION pg_catalog.pg_blocking_pids(integer) RETURNS integer[]
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  cache text := current_setting('allwrite.blockers', true);
  statement text := extract(epoch FROM statement_timestamp());
  started numeric := extract(epoch FROM clock_timestamp());
BEGIN
  IF NOT allwrite.sees_cluster() THEN
    RETURN ARRAY(SELECT allwrite.cluster_pid(b) FROM unnest(allwrite.raw_pg_blocking_pids($1 - allwrite.cluster_pid(0))) b);
  END IF;
  IF (CASE WHEN starts_with(cache, statement || '|') THEN split_part(cache, '|', 2)::numeric < started ELSE true END) THEN
    cache := allwrite.ask_cluster('blockers') #>> '{}';
    -- The result is valid for 100 ms, plus as long as it took to collect.
    cache := set_config('allwrite.blockers', concat_ws('|', statement, 2 * extract(epoch FROM clock_timestamp()) - started + 0.1, cache), true);
  END IF;
  RETURN string_to_array(split_part(split_part(cache, ' ' || $1 || '=', 2), ' ', 1), ',')::integer[];
END $$;

SET LOCAL allow_system_table_mods = on;

CREATE OR REPLACE VIEW pg_catalog.pg_stat_activity AS
SELECT s.datid, d.datname, allwrite.cluster_pid(s.pid) AS pid, allwrite.cluster_pid(s.leader_pid) AS leader_pid, s.usesysid, u.rolname AS usename,
       s.application_name, s.client_addr, s.client_hostname, s.client_port, s.backend_start, s.xact_start, s.query_start, s.state_change,
       s.wait_event_type, s.wait_event, s.state, s.backend_xid, s.backend_xmin, s.query_id, s.query, s.backend_type
  FROM pg_stat_get_activity(NULL) s LEFT JOIN pg_database d ON s.datid = d.oid LEFT JOIN pg_authid u ON s.usesysid = u.oid
 WHERE NOT allwrite.sees_cluster()
UNION ALL
SELECT datid, datname, pid, leader_pid, usesysid, usename, application_name, client_addr, client_hostname, client_port, backend_start, xact_start,
       query_start, state_change, wait_event_type, wait_event, state, backend_xid, backend_xmin, query_id, query, backend_type
  FROM allwrite.processes('sessions') WHERE allwrite.sees_cluster();

CREATE OR REPLACE VIEW pg_catalog.pg_locks AS
SELECT locktype, database, relation, page, tuple, virtualxid, transactionid, classid, objid, objsubid, virtualtransaction,
       allwrite.cluster_pid(pid) AS pid, mode, granted, fastpath, waitstart
  FROM pg_lock_status() WHERE NOT allwrite.sees_cluster()
UNION ALL
SELECT * FROM json_to_recordset(allwrite.ask_cluster('locks')) AS l (
    locktype text, database oid, relation oid, page integer, tuple smallint, virtualxid text, transactionid xid, classid oid, objid oid, objsubid smallint,
    virtualtransaction text, pid integer, mode text, granted boolean, fastpath boolean, waitstart timestamptz)
 WHERE allwrite.sees_cluster();

SET LOCAL allow_system_table_mods = off;
