/**
 * The SQL interface of cluster slots. Each function asks the agent first (sql-calls.ts), and falls back to the server's
 * own slots.
 */

-- Only the first database's table has rows. database: its ID. history: that of the journal when the slot was created.
-- role: that of its consumer. compared_node, compared_from: see comparison.ts.
CREATE TABLE IF NOT EXISTS allwrite.slot (
  name name PRIMARY KEY,
  id text NOT NULL,
  database oid NOT NULL,
  plugin name NOT NULL,
  confirmed pg_lsn NOT NULL,
  history integer NOT NULL,
  role name NOT NULL,
  is_lost boolean NOT NULL DEFAULT false,
  compared_node integer,
  compared_from pg_lsn
);
REVOKE ALL ON allwrite.slot FROM PUBLIC;

-- Returns NULL if the cluster has no slot (state.ts).
CREATE OR REPLACE FUNCTION allwrite.slot_file() RETURNS json
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
RETURN pg_read_file(btrim(current_setting('unix_socket_directories'), '"') || '/@stateFileName@', true)::json;

-- Returns NULL if the call does not concern cluster slots. The agent accepts it only from its own role.
CREATE OR REPLACE FUNCTION allwrite.ask_slots(request json) RETURNS json
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE r record;
BEGIN
  SELECT * INTO r FROM json_to_record(allwrite.ask_cluster(
    concat_ws(' ', '@request@', allwrite.raw_pg_backend_pid(), encode(convert_to(request::text, 'UTF8'), 'hex'))))
    AS r (value json, state text, message text, detail text, hint text);
  IF r.state IS NULL THEN RETURN r.value; END IF;
  IF r.detail IS NULL AND r.hint IS NULL THEN RAISE USING ERRCODE = r.state, MESSAGE = r.message; END IF;
  IF r.detail IS NULL THEN RAISE USING ERRCODE = r.state, MESSAGE = r.message, HINT = r.hint; END IF;
  IF r.hint IS NULL THEN RAISE USING ERRCODE = r.state, MESSAGE = r.message, DETAIL = r.detail; END IF;
  RAISE USING ERRCODE = r.state, MESSAGE = r.message, DETAIL = r.detail, HINT = r.hint;
END $$;
REVOKE ALL ON FUNCTION allwrite.slot_file(), allwrite.ask_slots(json) FROM PUBLIC;

-- Makes a call that names a slot, and that needs the REPLICATION attribute.
CREATE OR REPLACE FUNCTION allwrite.use_slot(call text, slot name, arguments jsonb DEFAULT '{}') RETURNS json
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF session_user = 'allwrite' THEN RETURN NULL; END IF;
  IF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = allwrite.session_role() AND (r.rolreplication OR r.rolsuper))
  THEN
    RAISE EXCEPTION 'permission denied to use replication slots' USING ERRCODE = '42501',
      DETAIL = 'Only roles with the REPLICATION attribute may use replication slots.';
  ELSIF starts_with(slot, '@slotCopyPrefix@') THEN
    RAISE EXCEPTION 'replication slot "%" belongs to the cluster', slot USING ERRCODE = '42501';
  END IF;
  RETURN allwrite.ask_slots((arguments || jsonb_build_object('call', call, 'slot', slot))::json);
END $$;

-- Returns what every role may know. call: 'current' for the LSN alone, or 'list' for the slots too.
CREATE OR REPLACE FUNCTION allwrite.slot_state(call text) RETURNS json
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE state json := CASE WHEN session_user <> 'allwrite' AND call IN ('current', 'list') THEN allwrite.slot_file() END;
BEGIN
  IF state IS NULL THEN RETURN NULL; END IF;
  IF allwrite.has_agent() THEN RETURN allwrite.ask_slots(json_build_object('call', call)); END IF;
  IF NOT (state -> 'pooled')::jsonb @> to_jsonb(allwrite.raw_pg_backend_pid()) THEN RETURN NULL; END IF;
  RETURN CASE call WHEN 'current' THEN state -> 'current' ELSE state END;
END $$;

CREATE OR REPLACE FUNCTION allwrite.cluster_lsn() RETURNS pg_lsn
LANGUAGE sql VOLATILE RETURN (allwrite.slot_state('current') #>> '{}')::pg_lsn;

-- pg_current_snapshot() calls this. Only in REPEATABLE READ and SERIALIZABLE does a snapshot describe other statements'
-- results, so only then can a slot's consumer combine these with the stream (comparison.ts).
CREATE OR REPLACE FUNCTION allwrite.record_snapshot() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') THEN RETURN; END IF;
  IF (allwrite.slot_file() -> 'roles')::jsonb ? session_user THEN PERFORM allwrite.ask_slots('{"call": "snapshot"}');
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.record_snapshot() FROM PUBLIC;

-- A temporary slot belongs to its backend, so a pool must keep the session there.
CREATE OR REPLACE FUNCTION allwrite.has_temporary_slot() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN coalesce((allwrite.slot_file() -> 'owners')::jsonb @> to_jsonb(allwrite.raw_pg_backend_pid()), false);
END $$;

-- Sends a non-transactional message to the cluster slots of this database. Returns its LSN for their clients.
CREATE OR REPLACE FUNCTION allwrite.stream_message(prefix text, content bytea) RETURNS pg_lsn
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.slot_file() IS NULL THEN RETURN NULL; END IF;
  IF octet_length(prefix) + octet_length(content) > 1024 * 1024 THEN
    RAISE EXCEPTION 'non-transactional logical message is too large' USING ERRCODE = '54000',
      DETAIL = 'If the cluster has replication slots, the limit is 1 MiB.', HINT = 'Emit a transactional message.';
  END IF;
  RETURN allwrite.ask_slots(json_build_object('call', 'message', 'prefix', prefix, 'content', encode(content, 'hex')))
    #>> '{}';
END $$;
REVOKE ALL ON FUNCTION allwrite.stream_message(text, bytea) FROM PUBLIC;

-- The settings that a plugin's output depends on, as hexadecimal JSON. It has no SET clause, to see the caller's.
-- The changes are decoded as another role, so "$user" is resolved here.
CREATE OR REPLACE FUNCTION allwrite.output_settings() RETURNS text LANGUAGE sql STABLE
RETURN (SELECT encode(convert_to(json_object_agg(name, CASE name WHEN 'search_path'
    THEN replace(current_setting(name), '"$user"', quote_ident(allwrite.session_role()))
    ELSE current_setting(name) END)::text, 'UTF8'), 'hex')
  FROM unnest('{application_name, bytea_output, client_encoding, datestyle, extra_float_digits, intervalstyle,
    lc_monetary, logical_decoding_work_mem, quote_all_identifiers, search_path, timezone}'::text[]) name);

-- Returns the changes of all pages, given the response to the call that has started the read.
CREATE OR REPLACE FUNCTION allwrite.slot_changes(page json, OUT lsn pg_lsn, OUT xid xid, OUT data bytea)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE parts bytea := '';
BEGIN
  LOOP
    RETURN QUERY SELECT (r ->> 0)::pg_lsn, (r ->> 1)::xid,
           CASE n WHEN 1 THEN parts ELSE '' END || decode(r ->> 2, 'hex')
      FROM json_array_elements(page -> 'rows') WITH ORDINALITY e (r, n);
    EXIT WHEN page -> 'reached' IS NOT NULL;
    parts := coalesce(parts || decode(page ->> 'part', 'hex'), '');
    page := allwrite.ask_slots('{"call": "more"}');
  END LOOP;
END $$;

-- Consumes the changes, once the caller has stored them. The commit of that cannot be withdrawn, so a cancel or a
-- timeout comes too late: the client must get the rows.
CREATE OR REPLACE FUNCTION allwrite.finish_slot_changes() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  LOOP
    BEGIN
      PERFORM allwrite.ask_slots('{"call": "finish"}');
      RETURN;
    EXCEPTION WHEN query_canceled THEN NULL;
    END;
  END LOOP;
END $$;

-- As in PostgreSQL, the text of a change is not validated, because a logical message can have any bytes.
CREATE OR REPLACE FUNCTION allwrite.change_text(bytea) RETURNS text LANGUAGE internal IMMUTABLE STRICT AS 'byteasend';
REVOKE ALL ON FUNCTION allwrite.slot_changes(json), allwrite.finish_slot_changes(), allwrite.change_text(bytea)
  FROM PUBLIC;

CREATE OR REPLACE FUNCTION pg_catalog.pg_create_logical_replication_slot(INOUT slot_name name, plugin name,
  temporary boolean DEFAULT false, twophase boolean DEFAULT false, failover boolean DEFAULT false, OUT lsn pg_lsn)
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  lsn := allwrite.use_slot('create', $1, jsonb_build_object('plugin', $2, 'temporary', $3)) #>> '{}';
  IF lsn IS NULL THEN lsn := (allwrite.raw_pg_create_logical_replication_slot($1, $2, $3, $4, $5)).lsn; END IF;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_drop_replication_slot(name) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.use_slot('drop', $1) IS NULL THEN PERFORM allwrite.raw_pg_drop_replication_slot($1); END IF;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_replication_slot_advance(INOUT slot_name name, upto_lsn pg_lsn,
  OUT end_lsn pg_lsn) LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  end_lsn := allwrite.use_slot('advance', $1, jsonb_build_object('upto', $2)) #>> '{}';
  IF end_lsn IS NULL THEN end_lsn := (allwrite.raw_pg_replication_slot_advance($1, $2)).end_lsn; END IF;
END $$;

SET LOCAL allow_system_table_mods = on;
-- Beside cluster LSNs, the agent's own slots would seem to lag.
CREATE OR REPLACE VIEW pg_catalog.pg_replication_slots AS
WITH cluster AS MATERIALIZED (SELECT allwrite.slot_state('list') -> 'slots' AS slots)
SELECT s.slot_name, s.plugin, s.slot_type, s.datoid, d.datname AS database, s.temporary, s.active, s.active_pid, s.xmin,
       s.catalog_xmin, s.restart_lsn, s.confirmed_flush_lsn, s.wal_status, s.safe_wal_size, s.two_phase, s.two_phase_at,
       s.inactive_since, s.conflicting, s.invalidation_reason, s.failover, s.synced
  FROM pg_get_replication_slots() s LEFT JOIN pg_database d ON d.oid = s.datoid
 WHERE NOT starts_with(s.slot_name, '@slotCopyPrefix@')
   AND (s.slot_name !~ '^allwrite(_\d+)?$' OR (SELECT c.slots IS NULL FROM cluster c))
UNION ALL
SELECT s.name, s.plugin, 'logical', d.oid, d.datname, s.is_temporary, s.pid IS NOT NULL, s.pid, NULL,
       NULL, CASE WHEN NOT s.is_lost THEN s.confirmed END, s.confirmed,
       CASE WHEN s.is_lost THEN 'lost' ELSE 'reserved' END, NULL, false, NULL,
       NULL, false, CASE WHEN s.is_lost THEN 'wal_removed' END, NOT s.is_temporary, false
  FROM json_to_recordset((SELECT c.slots FROM cluster c))
    AS s (name name, database oid, plugin name, confirmed pg_lsn, is_lost boolean, is_temporary boolean, pid integer)
  JOIN pg_database d ON d.oid = s.database OR s.database = 0 AND d.datname = 'postgres';

-- A cluster slot's consumer has the cluster-wide PID and the cluster's LSNs. The agent's own WAL senders are hidden.
CREATE OR REPLACE VIEW pg_catalog.pg_stat_replication AS
WITH cluster AS MATERIALIZED (SELECT allwrite.slot_state('list') -> 'slots' AS slots),
  consumer AS MATERIALIZED (
    SELECT * FROM json_to_recordset((SELECT c.slots FROM cluster c)) AS s (pid integer, sent pg_lsn, confirmed pg_lsn)
     WHERE s.sent IS NOT NULL)
SELECT s.pid, s.usesysid, u.rolname AS usename, s.application_name, s.client_addr, s.client_hostname, s.client_port,
       s.backend_start, s.backend_xmin, w.state, w.sent_lsn, w.write_lsn, w.flush_lsn, w.replay_lsn, w.write_lag,
       w.flush_lag, w.replay_lag, w.sync_priority, w.sync_state, w.reply_time
  FROM pg_stat_get_activity(NULL) s JOIN pg_stat_get_wal_senders() w ON w.pid = s.pid
  LEFT JOIN pg_authid u ON u.oid = s.usesysid
 WHERE (SELECT c.slots IS NULL FROM cluster c) OR u.rolname <> 'allwrite' AND EXISTS (
         SELECT FROM pg_get_replication_slots() n WHERE n.active_pid = s.pid)
UNION ALL
SELECT c.pid, a.usesysid, a.usename, a.application_name, a.client_addr, a.client_hostname, a.client_port,
       a.backend_start, NULL, 'streaming', c.sent, c.confirmed, c.confirmed, c.confirmed, NULL,
       NULL, NULL, 0, 'async', NULL
  FROM consumer c LEFT JOIN (SELECT * FROM pg_stat_activity WHERE EXISTS (SELECT FROM consumer)) a ON a.pid = c.pid
 WHERE a.backend_type IS DISTINCT FROM 'client backend';
SET LOCAL allow_system_table_mods = off;
