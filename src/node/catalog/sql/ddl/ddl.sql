/**
 * Captures DDL with event triggers. They are ENABLE ALWAYS, because a client may set session_replication_role to
 * replica. Under that role they skip the agent's own statements and those that it replays for other nodes.
 *
 * Each command writes one row of allwrite.ddl, ordered among the row changes.
 *
 * Security: the row names the role as which other nodes run the command, so no user may forge it. That role is the
 * effective user, which in a SECURITY DEFINER function is the function's owner. The recording triggers run as the agent
 * and cannot see it. ddl_actor therefore runs as the invoker immediately before each of them, and stores the role in a
 * setting. A user can change that setting, but no user code runs between the two triggers.
 *
 * Triggers for one event fire in name order, and users' event triggers may change the schema and rows. Allwrite's
 * triggers are named so that no user trigger runs between them and the command (statement/event-triggers.ts). After a
 * command they fire first, so that its record precedes those of the users' triggers. Before a command they fire last,
 * so that rows written by the users' triggers are decoded before the catalogs change.
 */

-- Waits until the agent's walsender has decoded everything that this backend has written.
--
-- Decoding a running transaction reads its catalog rows in their current state, and uses a map of (row, cmin, cmax) to
-- decide which were visible at the time of a change. Changes to a catalog row in a rolled-back savepoint stay in that
-- map. If the transaction changes the row again, or another row reuses its slot on the page, rows written in between
-- but decoded later hit the wrong entry. The result is "could not map filenumber", "unexpected duplicate", or another
-- table's columns [found by experiment on 18.4]. Rows must therefore be decoded before the catalogs change again.
--
-- To print a value of a row type, the walsender opens the type's relation, which waits for a transaction that has
-- created or altered it. features/row-types prevents this for the transaction's own rows, with rare exceptions.
CREATE OR REPLACE FUNCTION allwrite.await_decoding() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  written pg_lsn; sent pg_lsn; sent_before pg_lsn; walsender integer; deadline timestamptz;
BEGIN
  -- No WAL has been written since the last command that was excluded from decoding (decoding-exclusion.sql).
  IF EXISTS (SELECT FROM allwrite.quiet_until q WHERE q.xid = allwrite.raw_pg_current_xact_id_if_assigned() AND q.at = allwrite.raw_pg_current_wal_insert_lsn()) THEN RETURN; END IF;
  PERFORM allwrite.resume_streaming(false);
  written := allwrite.raw_pg_logical_emit_message(false, 'allwrite_flush', '', true);
  FOR round IN 1 .. 2147483647 LOOP
    SELECT w.sent_lsn, w.pid INTO sent, walsender FROM pg_get_replication_slots() s JOIN pg_stat_get_wal_senders() w ON w.pid = s.active_pid,
           LATERAL pg_stat_get_activity(w.pid) a
     WHERE a.usesysid = 'allwrite'::regrole AND s.slot_name ~ '^allwrite(_\d+)?$' AND s.datoid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database());
    -- If no walsender is decoding, the agent is gone, and this backend will soon end too.
    EXIT WHEN sent IS NULL OR sent >= written;
    IF round % 32 = 0 AND allwrite.raw_pg_backend_pid() = ANY (allwrite.raw_pg_blocking_pids(walsender)) THEN
      -- The walsender reads the catalogs, and this transaction may have locked one (REINDEX of an index on pg_class).
      -- Waiting would then deadlock.
      EXIT WHEN EXISTS (SELECT FROM pg_lock_status() l WHERE l.pid = walsender AND NOT l.granted AND l.relation < 16384);
      -- If the type is older than this transaction, the rows may be another's.
      IF EXISTS (SELECT FROM pg_lock_status() l JOIN pg_attribute a ON a.attrelid = l.relation AND a.attnum IN (-1, 1)
                  WHERE l.pid = walsender AND NOT l.granted AND NOT allwrite.own_write(a.xmin)) THEN
        RAISE EXCEPTION 'could not serialize access due to a concurrent write of a row type that this transaction has changed' USING ERRCODE = '40001',
          HINT = 'Retry the transaction.';
      END IF;
      RAISE EXCEPTION 'cannot replicate these values of a row type in the transaction that created or altered it' USING ERRCODE = '0A000',
        HINT = 'Commit the type change before writing the rows.';
    END IF;
    IF sent IS DISTINCT FROM sent_before THEN
      sent_before := sent;
      deadline := clock_timestamp() + interval '60 s';
    ELSIF clock_timestamp() > deadline THEN
      RAISE EXCEPTION 'cannot change the schema because logical decoding on this node has stalled' USING ERRCODE = '57014', HINT = 'Try again later.';
    END IF;
    PERFORM pg_sleep(0.001);
  END LOOP;
END $$;

-- TRUNCATE gives its table a new file, which changes the catalogs, but it fires no event trigger.
-- allwrite.settle_tables() therefore adds this trigger to every table. It waits only if the table may have undecoded
-- rows, so that a TRUNCATE of many tables does not wait for each. It also acts under a client's replica role.
CREATE OR REPLACE FUNCTION allwrite.before_truncate() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF session_user = 'allwrite' AND current_setting('session_replication_role') = 'replica' THEN RETURN NULL; END IF;
  IF pg_stat_get_xact_tuples_inserted(tg_relid) + pg_stat_get_xact_tuples_updated(tg_relid) + pg_stat_get_xact_tuples_deleted(tg_relid) > 0
     OR NOT current_setting('track_counts')::boolean THEN
    PERFORM allwrite.await_decoding();
  END IF;
  PERFORM allwrite.lock_elsewhere(tg_relid);
  RETURN NULL;
END $$;

-- An event trigger calls this if it fires under the replica role. Returns false if the command is the agent's own.
-- Otherwise it switches to `local`, and the trigger must switch back when it ends (features/replica-role).
CREATE OR REPLACE FUNCTION allwrite.suspend_replica_role(context text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF session_user = 'allwrite' OR context ~ E'\nPL/pgSQL function "?allwrite"?\\.' THEN RETURN false; END IF;
  PERFORM allwrite.as_replica(false);
  RETURN true;
END $$;

-- Rejects unsupported commands and prepares for the others. Runs as the invoker.
CREATE OR REPLACE FUNCTION allwrite.at_ddl_start() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  context text;
  is_top_level boolean;
  is_replica boolean := current_setting('session_replication_role') = 'replica';
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF is_replica AND NOT allwrite.suspend_replica_role(context) THEN RETURN; END IF;
  is_top_level := strpos(context, E'\n') = 0;
  IF is_top_level OR allwrite.running_command_kinds() = '' THEN PERFORM allwrite.assert_heard(); END IF;
  IF tg_tag LIKE '% SUBSCRIPTION' THEN
    RAISE EXCEPTION '% is supported at top level only in a cluster', tg_tag USING ERRCODE = '0A000',
      DETAIL = 'The agent must contact the publisher to execute this command.', HINT = 'Run the command as a separate statement, outside any function.';
  ELSIF tg_tag NOT IN (@tagList@) THEN
    RAISE EXCEPTION '% is not supported in a cluster yet', tg_tag USING ERRCODE = '0A000',
      HINT = 'Supported: tables, indexes, views, types, functions, triggers, schemas, extensions, sequences, rules, policies, publications and privileges.';
  END IF;
  -- The outer command has already had effects, but its record is written only when it ends.
  IF current_setting('allwrite.midway', true) <> '' THEN
    RAISE EXCEPTION '% inside % is not supported in a cluster', tg_tag, current_setting('allwrite.midway') USING ERRCODE = '0A000',
      HINT = 'Run the command from a ddl_command_end event trigger.';
  END IF;
  IF tg_tag IN ('CREATE INDEX', 'DROP INDEX') AND allwrite.mentions(current_query(), 'concurrently')
     AND current_query() ~* '\mindex\s+concurrently\M' THEN
    RAISE EXCEPTION 'CONCURRENTLY is supported at top level only in a cluster' USING ERRCODE = '0A000', HINT = 'Omit CONCURRENTLY.';
  END IF;
  IF tg_tag IN ('DROP SCHEMA', 'ALTER SCHEMA') AND allwrite.names_own_schema(coalesce(allwrite.statement_text(context), current_query())) THEN
    RAISE EXCEPTION 'schema allwrite belongs to the cluster' USING ERRCODE = '0A000', HINT = 'Do not alter or drop it.';
  END IF;
  -- Instrumented copies (session/procedures) have the same owners as their originals, and exist only on this node.
  IF allwrite.statement_text(context) ~* '\m@copySchemaPrefix@\d' THEN
    RAISE EXCEPTION 'schemas @copySchemaPrefix@… belong to the cluster' USING ERRCODE = '0A000', HINT = 'Do not alter or drop them.';
  END IF;
  -- A transaction without an ID has written nothing, not even in a savepoint.
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL THEN PERFORM allwrite.await_decoding(); END IF;
  PERFORM allwrite.before_command(tg_tag, context);
  IF tg_tag IN ('ALTER SEQUENCE', 'ALTER TABLE') THEN PERFORM allwrite.before_alter(tg_tag, context || current_query()); END IF;
  IF allwrite.may_skip_oids(context) THEN
    PERFORM allwrite.begin_oids(tg_tag, tg_tag NOT LIKE 'CREATE %' OR current_query() !~* '\mtemp(orary)?\M');
  END IF;
  -- An extension's script writes to tables that have no trigger yet. REINDEX may commit.
  IF tg_tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
    PERFORM allwrite.end_quiet();
  ELSIF tg_tag <> 'REINDEX' AND allwrite.may_be_quiet(context) THEN
    PERFORM allwrite.begin_quiet_command();
  END IF;
  IF is_replica THEN PERFORM allwrite.as_replica(true); END IF;
END $$;

-- Keeps one letter for each level of nested DDL: 'r' if other nodes replay the command, and 'o' if its query runs on the
-- origin node only. Call it before enter_command() increments the depth.
CREATE OR REPLACE FUNCTION allwrite.record_command_kind(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM set_config('allwrite.ddl_kinds', allwrite.running_command_kinds() || CASE WHEN tag IN ('CREATE TABLE AS', 'SELECT INTO') THEN 'o' ELSE 'r' END, true);
END $$;

CREATE OR REPLACE FUNCTION allwrite.running_command_kinds() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN coalesce(left(current_setting('allwrite.ddl_kinds', true), nullif(current_setting('allwrite.ddl_depth', true), '')::integer), '');
END $$;

-- The part of at_ddl_start() that needs the agent's privileges.
CREATE OR REPLACE FUNCTION allwrite.before_command(tag text, context text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE statement text := allwrite.statement_text(context); counted bytea := allwrite.command_source(context);
BEGIN
  -- Raises 39P03 unless an event trigger is the caller.
  PERFORM count(*) FROM pg_event_trigger_ddl_commands();
  -- The command sees all DDL that has committed by now (ADR 89). With a fixed snapshot, our own queries would not.
  IF allwrite.running_command_kinds() = '' AND current_setting('transaction_isolation') = 'read committed' THEN
    PERFORM set_config('allwrite.ddl_began', allwrite.raw_pg_current_wal_insert_lsn()::text, true);
    -- Locking an object makes the backend process its cache invalidations.
    PERFORM pg_get_object_address('language', '{internal}', '{}');
  END IF;
  -- The command may drop an event trigger that has just fired.
  IF tag LIKE 'DROP %' THEN PERFORM allwrite.note_code(allwrite.has_user_event_triggers()); END IF;
  PERFORM allwrite.prepare_row_types(tag, statement);
  PERFORM allwrite.record_command_kind(tag);
  PERFORM allwrite.enter_command(statement);
  IF counted IS NOT NULL AND NOT current_setting('transaction_read_only')::boolean THEN
    INSERT INTO allwrite.command_count AS c VALUES (allwrite.raw_pg_current_xact_id(), counted, 1) ON CONFLICT (xid, source) DO UPDATE SET started = c.started + 1;
  END IF;
  IF tag = 'ALTER TABLE' THEN PERFORM allwrite.note_string_source(statement); END IF;
  -- Idle nodes have level counters. Without blocks or this offset, enums that they create at the same time would
  -- conflict (enum-labels.sql).
  IF tag = 'CREATE TYPE' AND allwrite.may_skip_oids(context) AND allwrite.own_oid_slot() IS NULL
    THEN PERFORM allwrite.consume_oids(1 + extract(microseconds FROM clock_timestamp())::bigint % 1000); END IF;
  IF tag = 'DROP OWNED' THEN PERFORM allwrite.empty_owned_large_objects(statement); END IF;
END $$;

-- Returns whether a command may check or change a sequence's bounds. The declared bounds are then restored for its
-- duration, and at_ddl_end() narrows them again.
CREATE OR REPLACE FUNCTION allwrite.needs_open_sequences(tag text, statement text) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT tag = 'ALTER SEQUENCE' AND statement ~* '\m(restart|start|increment|minvalue|maxvalue|cycle|cache|as|owned)\M'
      OR tag = 'ALTER TABLE' AND statement ~* '\m(restart|start|increment|minvalue|maxvalue|cycle|cache|identity|type)\M'
$$;

CREATE OR REPLACE FUNCTION allwrite.before_alter(tag text, statement text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.needs_open_sequences(tag, statement) THEN
    -- Raises 39P03 unless an event trigger is the caller. A user could otherwise allocate values beyond the leased
    -- range.
    PERFORM count(*) FROM pg_event_trigger_ddl_commands();
    PERFORM allwrite.open_sequences(statement);
  END IF;
END $$;

-- Predicts whether the replay of a command on these relations takes long enough to be worth a speculative apply (ADR 56).
CREATE OR REPLACE FUNCTION allwrite.has_scanned(relations oid[]) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT sum(pg_table_size(r)) >= 1024 * 1024 FROM unnest(relations) r WHERE pg_stat_get_xact_numscans(r) > 0
$$;
REVOKE ALL ON FUNCTION allwrite.has_scanned(oid[]) FROM PUBLIC;

-- If a command has updated a relation's row, and another transaction has done so since a fixed snapshot was taken, our
-- queries see both versions. At READ COMMITTED, the callers skip this check.
CREATE OR REPLACE FUNCTION allwrite.reject_outdated(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (relations) GROUP BY c.oid HAVING count(*) > 1) THEN
    RAISE EXCEPTION 'could not serialize access due to a concurrent schema change' USING ERRCODE = '40001',
      HINT = 'Retry the transaction.';
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.reject_outdated(oid[]) FROM PUBLIC;

-- Journals the commands in pg_event_trigger_ddl_commands(), except those on temporary objects. Uses generic plans,
-- because planning its queries takes longer than running them.
-- actor: the role that ran the command. facts: for catalog/resolve.ts.
DROP FUNCTION IF EXISTS allwrite.on_ddl(text, text, jsonb), allwrite.on_ddl(text, text, jsonb, jsonb);
CREATE OR REPLACE FUNCTION allwrite.on_ddl(tag text, actor text, context text, settings jsonb, facts jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  command record; relation record; statement text; permanent boolean := false; created oid[] := '{}'; made oid[] := '{}'; tables text[]; objects text[] := '{}'; relations oid[]; nonempty boolean; temporary text; origin_only jsonb;
  labels record; is_catalog_only boolean;
  ran_code boolean := NOT allwrite.evaluates_nothing(tag);
BEGIN
  PERFORM allwrite.note_code(ran_code OR strpos(context, E'\n') > 0);
  PERFORM allwrite.restore_row_types();
  IF tag IN ('CREATE TABLE', 'CREATE SCHEMA') THEN PERFORM allwrite.declare_copied_bounds(allwrite.statement_text(context)); END IF;
  -- Their queries may call any function, also if the table is temporary.
  IF tag IN ('CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW') THEN
    PERFORM allwrite.reject_catalog_dml();
  END IF;
  FOR command IN SELECT * FROM pg_event_trigger_ddl_commands() c
                  WHERE NOT c.in_extension AND CASE WHEN c.classid = 'pg_class'::regclass AND c.schema_name IS NOT NULL THEN c.schema_name !~ '^pg_temp(_|$)'
                                                    ELSE NOT allwrite.is_temporary(c.classid, c.objid, c.schema_name) END LOOP
    permanent := true;
    IF command.objid IS NOT NULL THEN
      objects := objects || (SELECT allwrite.object_name(command.classid, a.object_names) FROM pg_identify_object_as_address(command.classid, command.objid, command.objsubid) a);
    END IF;
    IF command.classid = 'pg_class'::regclass THEN made := made || command.objid; END IF;
    IF command.classid = 'pg_class'::regclass AND command.object_type = 'table' AND command.command_tag LIKE '%TABLE AS' OR command.command_tag = 'SELECT INTO' THEN
      created := created || command.objid;
    END IF;
  END LOOP;
  -- ALTER PUBLICATION ... DROP TABLE reports no command.
  IF NOT permanent AND tag NOT IN ('DROP OWNED', 'ALTER PUBLICATION') THEN
    IF tag NOT LIKE 'DROP %' THEN PERFORM allwrite.note_code(true); END IF;
    IF EXISTS (SELECT FROM allwrite.range WHERE opened) THEN PERFORM allwrite.settle_sequences(true, ''); END IF;
    RETURN;
  END IF;
  IF tag = 'REINDEX' THEN PERFORM allwrite.after_reindex(made); END IF;
  -- The sql_drop trigger has journaled DROP commands, and any other REINDEX is local to each node.
  IF tag LIKE 'DROP %' AND tag <> 'DROP OWNED' OR tag = 'REINDEX' THEN RETURN; END IF;
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM allwrite.reject_outdated(made); END IF;

  -- For a standalone table, both lists are known without examining the rest of the transaction, which may have created
  -- thousands of tables.
  IF tag = 'CREATE INDEX' THEN
    relations := made || (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = made[1]);
  END IF;
  IF tag = 'CREATE TABLE' AND NOT allwrite.has_relatives(made)
     OR tag = 'CREATE INDEX' AND allwrite.is_standalone(relations[2]) AND cardinality(made) = 1 THEN
    relations := coalesce(relations, made);
    tables := ARRAY(SELECT concat(n.nspname, '.', c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p'));
  ELSE
    relations := CASE WHEN tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE INDEX', 'CREATE SEQUENCE', 'COMMENT') THEN allwrite.concerned_relations(made) ELSE allwrite.changed_relations() END;
    tables := allwrite.locked_tables();
  END IF;
  IF tag IN ('CREATE TABLE AS', 'SELECT INTO') THEN
    -- The next steps change the table, so any of its rows that are decoded must be decoded first. The bulk load replaces them.
    IF NOT pg_replication_origin_session_is_setup() THEN PERFORM allwrite.await_decoding(); END IF;
    facts := facts || jsonb_build_object('replaces', created[1]::bigint);
    SELECT c.oid, c.relpersistence, c.oid::regclass AS name INTO STRICT relation FROM pg_class c WHERE c.oid = created[1];
    IF relation.relpersistence = 'u' THEN
      EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s)', relation.name) INTO nonempty;
      IF nonempty THEN
        RAISE EXCEPTION 'CREATE UNLOGGED TABLE AS is not supported in a cluster' USING ERRCODE = '0A000', HINT = 'Omit UNLOGGED.';
      END IF;
    END IF;
    statement := allwrite.table_text(relation.oid);
  ELSIF tag = 'CREATE MATERIALIZED VIEW' THEN
    statement := allwrite.materialized_view_text(made[1]);
    settings := settings || '{"search_path": "pg_catalog", "array_nulls": "on", "xmloption": "content"}';
  ELSIF tag = 'REFRESH MATERIALIZED VIEW' THEN
    PERFORM allwrite.observe_index_build(made[1]);
    PERFORM allwrite.journal_refresh(made[1], settings || allwrite.chosen_settings());
    PERFORM allwrite.lock_elsewhere(NULL, false);
    RETURN;
  ELSIF tag = 'IMPORT FOREIGN SCHEMA' THEN
    statement := allwrite.foreign_tables_text(made);
  ELSE
    statement := allwrite.statement_text(context);
    facts := facts || allwrite.command_ordinal(context);
    IF statement IS NULL THEN
      RAISE EXCEPTION '% inside an SQL-language function is not supported in a cluster', tag USING ERRCODE = '0A000',
        HINT = 'Write the function in PL/pgSQL.';
    END IF;
  END IF;
  IF tag IN ('GRANT', 'REVOKE') AND pg_my_temp_schema() <> 0 THEN
    SELECT o.name INTO temporary FROM (
      SELECT c.relname FROM pg_class c WHERE c.relnamespace = pg_my_temp_schema() AND c.relkind IN ('r', 'v', 'S', 'p')
      UNION ALL SELECT t.typname FROM pg_type t WHERE t.typnamespace = pg_my_temp_schema()) o (name)
     WHERE o.name = ANY (allwrite.names_in(statement)) OR strpos(o.name, '"') > 0 OR statement ~* '\mu&"' LIMIT 1;
    IF temporary IS NOT NULL THEN
      RAISE EXCEPTION '% on temporary object "%" is not supported in a cluster', tag, temporary USING ERRCODE = '0A000',
        HINT = 'Other sessions cannot access temporary objects.';
    END IF;
  END IF;
  -- A session keeps its temporary schema even after all its objects are dropped.
  IF pg_my_temp_schema() <> 0 AND tag NOT IN ('CREATE TABLE AS', 'SELECT INTO')
     AND EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = pg_my_temp_schema()) THEN
    temporary := allwrite.needs_temporary(statement);
    IF temporary IS NOT NULL THEN
      RAISE EXCEPTION '% that uses temporary object "%" is not supported in a cluster', tag, temporary USING ERRCODE = '0A000',
        HINT = 'The temporary object does not exist on other nodes.';
    END IF;
  END IF;
  IF tag IN ('CREATE TABLE', 'ALTER TABLE') THEN
    SELECT format('%I.%I', c.relname, a.attname) INTO relation
      FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum JOIN pg_class c ON c.oid = a.attrelid
     WHERE d.adrelid = ANY (relations) AND age(d.xmin) <= 0 AND a.attgenerated = 's' AND c.relpersistence <> 't' AND d.adbin::text LIKE '%:varattno -6 %' AND allwrite.own_write(d.xmin) LIMIT 1;
    IF FOUND THEN
      RAISE EXCEPTION 'stored generated column % that depends on tableoid is not supported in a cluster', relation.format USING ERRCODE = '0A000',
        HINT = 'Make the column VIRTUAL, because a table can have a different OID on each node.';
    END IF;
  END IF;
  IF tag = 'CREATE ACCESS METHOD' AND EXISTS (
       SELECT FROM pg_am m JOIN pg_proc p ON p.oid = m.amhandler
        WHERE m.amtype = 't' AND p.prosrc <> 'heap_tableam_handler' AND allwrite.own_write(m.xmin)) THEN
    RAISE EXCEPTION 'a table access method other than heap is not supported in a cluster' USING ERRCODE = '0A000',
      HINT = 'Replication requires rows that are visible to logical decoding.';
  END IF;
  IF tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE MATERIALIZED VIEW') AND allwrite.unreadable_column(relations) IS NOT NULL THEN
    RAISE EXCEPTION 'column % is not supported in a cluster', allwrite.unreadable_column(relations) USING ERRCODE = '0A000',
      HINT = 'Values of this type are not valid on other nodes. Store them as text, or use a temporary table.';
  END IF;
  PERFORM allwrite.reject_large_definitions(relations);
  -- Other nodes replay the command in a context where PostgreSQL forbids setting a role, even in a function's SET
  -- clause.
  IF split_part(tag, ' ', 2) IN ('FUNCTION', 'PROCEDURE', 'ROUTINE') AND EXISTS (
       SELECT FROM pg_proc p, unnest(p.proconfig) AS setting
        WHERE age(p.xmin) <= 0 AND setting ~* '^(role|session_authorization)=' AND allwrite.own_write(p.xmin)) THEN
    RAISE EXCEPTION '% ... SET role is not supported in a cluster', tag USING ERRCODE = '0A000',
      HINT = 'Make the role the owner of a SECURITY DEFINER function.';
  END IF;
  IF tag IN ('ALTER TABLE', 'CREATE RULE')
     AND (EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = ANY (relations) AND t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal)
          OR EXISTS (SELECT FROM pg_rewrite r WHERE r.ev_class = ANY (relations) AND r.ev_enabled IN ('A', 'R'))) THEN
    RAISE EXCEPTION 'ENABLE ALWAYS and ENABLE REPLICA are not supported in a cluster' USING ERRCODE = '0A000',
      HINT = 'Rows from other nodes would fire the trigger or rule a second time.';
  END IF;
  IF tag = 'CREATE RULE' AND EXISTS (SELECT FROM pg_rewrite r WHERE allwrite.own_write(r.xmin) AND r.ev_action::text ~ '\{NOTIFYSTMT ') THEN
    RAISE EXCEPTION 'NOTIFY in a rule is not supported' USING ERRCODE = '0A000', HINT = 'Use a trigger that calls pg_notify(channel, payload).';
  END IF;

  -- PostgreSQL turns 'now' into a constant when it parses a command, so each node would store a different one. Only defaults and partition bounds can be copied.
  IF tag <> 'CREATE MATERIALIZED VIEW' AND allwrite.may_have_relative_date(statement)
     AND allwrite.stores_constant(ARRAY[@clockTypes@]::oid[]) THEN
    RAISE EXCEPTION '''now'' or ''today'' in % would evaluate to a different constant on each node', tag USING ERRCODE = '0A000',
      HINT = 'Use now() or current_date to get the time of each use, or specify the date explicitly.';
  END IF;
  IF allwrite.may_spell(statement, '[''$][{(,"\s]*\(\s*\d+,\s*\d+\)')
     AND allwrite.stores_constant('{tid}'::regtype[]) THEN
    RAISE EXCEPTION 'a tid constant in % is not supported in a cluster', tag USING ERRCODE = '0A000',
      DETAIL = 'Each node stores its rows at its own positions.', HINT = 'Identify the row by its primary key.';
  END IF;
  -- A connection through the server's own socket would bypass the agent.
  IF tag IN ('CREATE SERVER', 'ALTER SERVER', 'CREATE FOREIGN DATA WRAPPER', 'ALTER FOREIGN DATA WRAPPER') AND EXISTS (
       SELECT FROM (SELECT unnest(srvoptions) AS option, xmin FROM pg_foreign_server
                    UNION ALL SELECT unnest(fdwoptions), xmin FROM pg_foreign_data_wrapper) o
        WHERE allwrite.own_write(o.xmin) AND o.option ~* '^(host\s*=\s*([^=]*,)?\s*[/@]|service(file)?\s*=)') THEN
    RAISE EXCEPTION 'a foreign server that uses a Unix socket or a service file is not supported in a cluster' USING ERRCODE = '0A000',
      HINT = 'Specify a host name and a port. To connect to this cluster, use those of its endpoint.';
  END IF;

  -- A new partition changes no index of the transaction's other tables.
  IF allwrite.check_index_settings(tag, CASE tag WHEN 'CREATE TABLE' THEN made ELSE relations END) THEN
    tables := allwrite.locked_tables();
  END IF;
  PERFORM allwrite.check_folded_settings(tag);
  IF NOT ran_code AND tag IN ('CREATE TABLE', 'CREATE INDEX', 'ALTER TABLE') THEN
    ran_code := allwrite.may_have_run_code(statement, relations);
    IF ran_code THEN PERFORM allwrite.note_code(true); END IF;
  END IF;
  -- The searches for settings take longer than most commands.
  is_catalog_only := NOT ran_code AND allwrite.is_catalog_only(relations);
  IF is_catalog_only IS NOT TRUE THEN settings := settings || allwrite.chosen_settings(); END IF;
  IF tag IN ('ALTER TABLE', 'CREATE INDEX', 'CREATE EXTENSION', 'ALTER EXTENSION')
       AND (is_catalog_only IS NOT TRUE OR strpos(statement, '''') > 0)
     OR tag = 'CREATE TABLE' AND ran_code THEN
    settings := settings || allwrite.asked_settings(statement);
  ELSE
    -- Any command that opens an index or a partition key evaluates the constant parts of its expressions.
    settings := settings || coalesce(allwrite.index_settings(), '{}');
  END IF;
  IF allwrite.has_word(statement, 'values') AND tag ~ '^(CREATE|ALTER) (TABLE|FOREIGN TABLE|SCHEMA)$' THEN facts := facts || allwrite.partition_bounds(relations); END IF;
  IF tag IN ('ALTER TABLE', 'ALTER INDEX', 'ALTER SEQUENCE', 'ALTER MATERIALIZED VIEW')
     OR tag IN ('CREATE TABLE', 'CREATE INDEX') AND EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = ANY (relations)) THEN
    objects := objects || allwrite.unreported_names(tag, statement, relations, made);
  END IF;
  IF tag IN ('CREATE INDEX', 'ALTER TABLE') THEN settings := settings || allwrite.indexed_tables(relations); END IF;
  IF tag IN ('ALTER TABLE', 'ALTER INDEX', 'ALTER MATERIALIZED VIEW')
       AND (allwrite.has_word(statement, 'attach') OR allwrite.has_word(statement, 'cluster'))
     OR tag = 'CREATE INDEX' AND EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (made) AND c.relkind = 'I') THEN
    settings := settings || allwrite.index_validity(relations);
  END IF;
  IF tag IN ('CREATE TABLE', 'CREATE SCHEMA')
     AND (allwrite.has_word(statement, 'including') OR allwrite.has_word(statement, 'partition')) THEN
    settings := settings || allwrite.copied_indexes(statement, made);
  END IF;
  FOR labels IN SELECT * FROM allwrite.written_labels() WHERE tag IN ('CREATE TYPE', 'ALTER TYPE') LOOP
    settings := settings || labels.settings;
    objects := objects || labels.objects;
  END LOOP;
  IF split_part(tag, ' ', -1) = ANY ('{TABLE, AS, INTO, VIEW, TYPE, DOMAIN, SCHEMA, TRIGGER, EXTENSION}') THEN
    facts := facts || jsonb_build_object(
      'constraints', allwrite.written_constraints(relations), 'storesNames', allwrite.stores_names(relations));
  END IF;
  origin_only := allwrite.plan_origin_only(tag, statement, made, relations);
  -- The other nodes skip the scans that only validate.
  IF tag IN ('CREATE INDEX', 'ALTER TABLE') AND (origin_only IS DISTINCT FROM '{"suspended": true}' OR settings ? 'allwrite.indexed') AND allwrite.has_scanned(relations) THEN
    facts := facts || '{"scans": true}';
  END IF;
  PERFORM allwrite.journal(statement, actor, settings || allwrite.first_oid(), tables, CASE WHEN created <> '{}' THEN 'create table' ELSE lower(tag) END, objects, facts || coalesce(origin_only, '{}'));
  IF allwrite.may_rename(tag, statement) THEN PERFORM allwrite.lock_for_rename(statement); END IF;
  PERFORM allwrite.journal_defaults(statement, actor, relations, ARRAY(SELECT jsonb_array_elements_text(origin_only -> 'nullDefaults')), settings);
  IF tag IN ('ALTER TABLE', 'ALTER TYPE') THEN PERFORM allwrite.journal_missing(relations); END IF;
  IF origin_only @> '{"suspended": true}' THEN PERFORM allwrite.journal('SELECT allwrite.resume_evaluation()', 'allwrite', settings, '{}', 'value'); END IF;
  PERFORM allwrite.journal_rewritten(settings ->> 'search_path');
  IF created <> '{}' THEN PERFORM allwrite.journal_rows(created[1], settings ->> 'search_path', '{}'); END IF;
  IF tag IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN PERFORM allwrite.journal_extension_rows(settings ->> 'search_path'); END IF;
  IF tag IN ('CREATE MATERIALIZED VIEW', 'CREATE EXTENSION', 'ALTER EXTENSION') THEN PERFORM allwrite.journal_populated_views(relations, settings); END IF;
  IF tag = 'ALTER TABLE' THEN PERFORM allwrite.declare_identity(statement, made); END IF;
  IF tag IN ('ALTER TABLE', 'ALTER FOREIGN TABLE', 'CREATE VIEW') AND statement ~* '\m(add|drop|replace)\M' THEN PERFORM allwrite.journal_row_type_change(relations); END IF;
  -- Only a unique index changes its table's replication requirements, and no index affects sequences.
  IF tag <> 'CREATE INDEX' OR allwrite.has_word(statement, 'unique') THEN
    PERFORM allwrite.settle_tables(relations);
  END IF;
  PERFORM allwrite.check_publications(tag);
  IF tag <> 'CREATE INDEX' THEN
    PERFORM allwrite.settle_sequences(true, statement, CASE WHEN tag = 'ALTER SCHEMA' THEN allwrite.every_sequence() ELSE relations END);
  END IF;
  -- The remaining commands take no lock that blocks readers of existing objects.
  IF split_part(tag, ' ', 1) NOT IN ('CREATE', 'COMMENT', 'GRANT', 'REVOKE', 'SECURITY') AND tag <> 'ALTER LARGE OBJECT'
     OR tag IN ('CREATE VIEW', 'CREATE RULE', 'CREATE POLICY')
     OR tag = 'CREATE TABLE' AND EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (made) AND c.relispartition) THEN
    PERFORM allwrite.lock_elsewhere(NULL, tag IN ('DROP OWNED', 'ALTER EXTENSION'));
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.on_ddl(text, text, text, jsonb, jsonb) FROM PUBLIC;

-- Replicates the value of each default that the running command computed once for all existing rows. If reading the value could run code of the
-- type's owner as the agent (a domain inside an array, row or range type), the other nodes compute it or receive the rows instead (origin-only.sql).
DROP FUNCTION IF EXISTS allwrite.journal_missing();
CREATE OR REPLACE FUNCTION allwrite.journal_missing(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
DECLARE added record; since bigint := allwrite.last_checkpoint();
BEGIN
  FOR added IN SELECT format('%I.%I', n.nspname, c.relname) AS name, c.oid, a.attname, a.attmissingval::text AS value
                 FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE a.attrelid = ANY (relations) AND a.atthasmissing AND allwrite.written_after(a.xmin, a.cmin, since) AND c.relpersistence <> 't' AND allwrite.plain_type(a.atttypid) IS NOT NULL LOOP
    PERFORM allwrite.journal(format('SELECT allwrite.set_missing(%L, %L, %L)', added.name, added.attname, added.value), 'allwrite',
      jsonb_build_object('search_path', 'pg_catalog', 'lc_monetary', current_setting('lc_monetary')), ARRAY[added.name], 'value',
      '{}', jsonb_build_object('storesNames', allwrite.stores_names(ARRAY[added.oid])));
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_missing(oid[]) FROM PUBLIC;

DROP FUNCTION IF EXISTS allwrite.on_drop(text, text, jsonb);
CREATE OR REPLACE FUNCTION allwrite.on_drop(tag text, actor text, context text, settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE statement text; permanent bigint; temporary bigint; tables text[]; objects text[]; facts jsonb;
BEGIN
  -- ALTER TABLE also drops objects, but at_ddl_end() journals it. DROP OWNED fires both triggers.
  IF tag NOT LIKE 'DROP %' OR tag = 'DROP OWNED' OR allwrite.in_extension_script(context) THEN RETURN; END IF;
  SELECT count(*) FILTER (WHERE o.original AND NOT t), count(*) FILTER (WHERE o.original AND t),
         coalesce(array_agg(o.schema_name || '.' || o.object_name) FILTER (WHERE o.object_type = 'table' AND NOT t), '{}'),
         coalesce(array_agg(DISTINCT allwrite.object_name(o.classid, o.address_names)) FILTER (WHERE NOT t AND cardinality(o.address_names) > 0), '{}')
    INTO permanent, temporary, tables, objects
    FROM pg_event_trigger_dropped_objects() o,
         -- For a rule, only its identity string shows that its table is temporary.
         LATERAL (SELECT o.is_temporary OR coalesce(o.schema_name = 'pg_temp', false)
                         OR o.schema_name IS NULL AND o.object_identity ~ ' on pg_temp\.("([^"]|"")*"|[^" ]+)$' AS t) x;
  IF permanent = 0 THEN RETURN; END IF;
  IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() o WHERE o.object_type = 'publication' AND o.object_identity = 'allwrite') THEN
    RAISE EXCEPTION 'publication "allwrite" belongs to the cluster' USING ERRCODE = '0A000', HINT = 'Do not alter or drop it.';
  END IF;
  IF temporary > 0 THEN
    RAISE EXCEPTION '% of temporary and permanent objects in one command is not supported in a cluster', tag
      USING ERRCODE = '0A000', HINT = 'Drop them in separate commands.';
  END IF;
  statement := allwrite.statement_text(context);
  IF statement IS NULL THEN
    RAISE EXCEPTION '% inside an SQL-language function is not supported in a cluster', tag USING ERRCODE = '0A000', HINT = 'Write the function in PL/pgSQL.';
  END IF;
  facts := allwrite.command_ordinal(context);
  -- A failed REINDEX CONCURRENTLY leaves a copy of the index on its own node only, and PostgreSQL's manual says to drop it.
  IF tag = 'DROP INDEX' AND EXISTS (SELECT FROM pg_event_trigger_dropped_objects() o WHERE o.original AND o.object_name ~ '_cc(new|old)[0-9]*$') THEN
    SELECT format('DROP INDEX IF EXISTS %s CASCADE', string_agg(o.object_identity, ', ')), '{}' INTO statement, facts
      FROM pg_event_trigger_dropped_objects() o WHERE o.original;
  END IF;
  IF NOT (allwrite.evaluates_nothing(tag) AND allwrite.is_catalog_only('{}')) THEN
    settings := settings || allwrite.chosen_settings();
  END IF;
  PERFORM allwrite.check_folded_settings(tag);
  settings := settings || coalesce(allwrite.index_settings(), '{}');
  PERFORM allwrite.journal(statement, actor, settings, tables || allwrite.locked_tables(), lower(tag), objects, facts);
  PERFORM allwrite.settle_tables();
  PERFORM allwrite.settle_sequences(true, statement);
  PERFORM allwrite.lock_elsewhere();
END $$;
REVOKE ALL ON FUNCTION allwrite.on_drop(text, text, text, jsonb) FROM PUBLIC;

-- Passes the effective user to the trigger that fires next.
CREATE OR REPLACE FUNCTION allwrite.ddl_actor() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM set_config('allwrite.actor', current_user, true);
END $$;

-- These two functions record the caller's search_path, so they cannot have a SET clause. Until they replace the path,
-- every name is qualified and no operator is used.
CREATE OR REPLACE FUNCTION allwrite.at_ddl_end() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
  actor text := pg_catalog.current_setting('allwrite.actor');
  path text := pg_catalog.current_setting('search_path');
  is_replica boolean := pg_catalog.current_setting('session_replication_role') OPERATOR(pg_catalog.=) 'replica';
  settings jsonb;
  facts jsonb;
  context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF is_replica AND NOT allwrite.suspend_replica_role(context) THEN RETURN; END IF;
  settings := allwrite.semantic_settings();
  PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
  facts := allwrite.from_current(allwrite.statement_text(context));
  IF is_replica THEN facts := jsonb_set(facts, '{current, session_replication_role}', '"replica"', false); END IF;
  PERFORM allwrite.on_ddl(tg_tag, actor, context, settings, facts);
  PERFORM allwrite.leave_command();
  IF allwrite.may_be_quiet(context) THEN PERFORM allwrite.end_quiet_command(); END IF;
  PERFORM pg_catalog.set_config('allwrite.midway', '', true);
  PERFORM pg_catalog.set_config('search_path', path, true);
  IF is_replica THEN PERFORM allwrite.as_replica(true); END IF;
END $$;

CREATE OR REPLACE FUNCTION allwrite.at_ddl_drop() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
  actor text := pg_catalog.current_setting('allwrite.actor');
  path text := pg_catalog.current_setting('search_path');
  is_replica boolean := pg_catalog.current_setting('session_replication_role') OPERATOR(pg_catalog.=) 'replica';
  settings jsonb;
  context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF is_replica AND NOT allwrite.suspend_replica_role(context) THEN RETURN; END IF;
  settings := allwrite.semantic_settings();
  PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
  PERFORM allwrite.on_drop(tg_tag, actor, context, settings);
  IF tg_tag OPERATOR(pg_catalog.!~~) 'DROP %' OR tg_tag OPERATOR(pg_catalog.=) 'DROP OWNED' THEN
    PERFORM pg_catalog.set_config('allwrite.midway', tg_tag, true);
  END IF;
  PERFORM pg_catalog.set_config('search_path', path, true);
  IF is_replica THEN PERFORM allwrite.as_replica(true); END IF;
END $$;

-- A table rewrite computes values that are not visible to logical decoding (rewrites.sql).
CREATE OR REPLACE FUNCTION allwrite.at_ddl_rewrite() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text; is_replica boolean := current_setting('session_replication_role') = 'replica';
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF is_replica AND NOT allwrite.suspend_replica_role(context) THEN RETURN; END IF;
  PERFORM set_config('allwrite.midway', tg_tag, true);
  -- Take the remote table locks before the rewrite starts.
  PERFORM allwrite.lock_elsewhere(pg_event_trigger_table_rewrite_oid());
  IF current_setting('transaction_isolation') <> 'read committed' THEN
    PERFORM allwrite.reject_outdated(ARRAY[pg_event_trigger_table_rewrite_oid()]);
  END IF;
  PERFORM allwrite.before_rewrite(pg_event_trigger_table_rewrite_oid(), pg_event_trigger_table_rewrite_reason(), tg_tag, context);
  IF is_replica THEN PERFORM allwrite.as_replica(true); END IF;
END $$;

-- The stored schemas of earlier releases also have triggers and functions with other names.
DROP EVENT TRIGGER IF EXISTS allwrite_ddl_start;
DROP EVENT TRIGGER IF EXISTS allwrite_ddl_end;
DROP EVENT TRIGGER IF EXISTS allwrite_ddl_drop;
DROP EVENT TRIGGER IF EXISTS allwrite_ddl_rewrite;
DROP EVENT TRIGGER IF EXISTS "~allwrite_ddl_start";
DROP EVENT TRIGGER IF EXISTS "!allwrite_ddl_end";
DROP EVENT TRIGGER IF EXISTS "!allwrite_ddl_drop";
DROP EVENT TRIGGER IF EXISTS "!allwrite_ddl_rewrite";
DROP EVENT TRIGGER IF EXISTS "~allwrite_ddl_replica";
DROP FUNCTION IF EXISTS allwrite.ddl_start(), allwrite.ddl_end(), allwrite.ddl_drop(), allwrite.ddl_rewrite(),
  allwrite.ddl_as_replica();
CREATE EVENT TRIGGER "~allwrite_ddl_start" ON ddl_command_start EXECUTE FUNCTION allwrite.at_ddl_start();
CREATE EVENT TRIGGER "!allwrite_ddl_end" ON ddl_command_end EXECUTE FUNCTION allwrite.at_ddl_end();
CREATE EVENT TRIGGER "!allwrite_ddl_drop" ON sql_drop EXECUTE FUNCTION allwrite.at_ddl_drop();
CREATE EVENT TRIGGER "!allwrite_ddl_rewrite" ON table_rewrite EXECUTE FUNCTION allwrite.at_ddl_rewrite();
-- These names sort before those of the triggers above for the same events.
DROP EVENT TRIGGER IF EXISTS "!allwrite_ddl_actor_drop";
DROP EVENT TRIGGER IF EXISTS "!allwrite_ddl_actor_end";
CREATE EVENT TRIGGER "!allwrite_ddl_actor_drop" ON sql_drop EXECUTE FUNCTION allwrite.ddl_actor();
CREATE EVENT TRIGGER "!allwrite_ddl_actor_end" ON ddl_command_end EXECUTE FUNCTION allwrite.ddl_actor();
ALTER EVENT TRIGGER "~allwrite_ddl_start" ENABLE ALWAYS;
ALTER EVENT TRIGGER "!allwrite_ddl_end" ENABLE ALWAYS;
ALTER EVENT TRIGGER "!allwrite_ddl_drop" ENABLE ALWAYS;
ALTER EVENT TRIGGER "!allwrite_ddl_rewrite" ENABLE ALWAYS;
ALTER EVENT TRIGGER "!allwrite_ddl_actor_drop" ENABLE ALWAYS;
ALTER EVENT TRIGGER "!allwrite_ddl_actor_end" ENABLE ALWAYS;
