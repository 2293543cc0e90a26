/**
 * COMMIT and ROLLBACK inside procedures and DO blocks (ADR 48). This code runs in the client's backend, while the agent
 * listens for its notices.
 *
 * A procedure that ends transactions cannot run in a transaction that the agent opened, yet it must never commit
 * without the agent. Each of its transactions therefore begins with open_transaction(), which updates a row that has a
 * deferred constraint trigger. PostgreSQL fires that trigger as the last user-level code before any commit. The trigger
 * captures the transaction and pauses until the journal has decided (allwrite.pause_commit). The notice `begun N + 1`, or the
 * end of the command, tells the agent that transaction N has committed.
 *
 * The notices and the capture nonces contain a token that only the agent and this code know. A transaction that was not opened is
 * READ ONLY by the session's default, so no write escapes capture.
 *
 * Each COMMIT is followed by open_transaction() in the procedure's instrumented copy, which lives in a
 * separate schema. statement/transaction-control.ts generates its source. Only the agent calls these copies.
 * Their schema names begin with pg_, so they do not appear in dumps or in \dn.
 */

-- One row for each backend that runs such a procedure. The agent inserts and deletes it. The table is unlogged because
-- its rows are meaningless after a crash.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.procedure (
  pid integer PRIMARY KEY,
  backend_start timestamptz NOT NULL,
  token text NOT NULL,
  -- The number of the command's current or most recent transaction.
  number integer NOT NULL DEFAULT 0,
  xid xid8,
  -- An LSN before that transaction's first WAL record.
  since pg_lsn,
  -- The name under which the pooled connection's transactions are counted (outcome.sql). Empty if they are not counted.
  pool text NOT NULL
) WITH (fillfactor = 50);
-- A time between the session's previous statement and the command.
ALTER TABLE allwrite.procedure ADD COLUMN IF NOT EXISTS registered timestamptz NOT NULL DEFAULT now();
-- The command that wrote the row's previous version in this transaction.
ALTER TABLE allwrite.procedure ADD COLUMN IF NOT EXISTS previous cid;
REVOKE ALL ON allwrite.procedure FROM PUBLIC;

-- SERIALIZABLE procedures must not depend on each other through this table. A backend therefore reaches its row only
-- through the index, and each page has room for HOT updates.
ALTER TABLE allwrite.procedure SET (fillfactor = 10);

CREATE OR REPLACE FUNCTION allwrite.own_procedure() RETURNS allwrite.procedure
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_indexscan = on AS $$
BEGIN
  RETURN (SELECT p FROM allwrite.procedure p WHERE p.pid = allwrite.raw_pg_backend_pid());
END $$;

CREATE OR REPLACE FUNCTION allwrite.refire_at_commit(previous cid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_indexscan = on AS $$
BEGIN
  SET CONSTRAINTS allwrite.at_commit DEFERRED;
  UPDATE allwrite.procedure p SET previous = $1 WHERE p.pid = allwrite.raw_pg_backend_pid();
END $$;
REVOKE ALL ON FUNCTION allwrite.own_procedure(), allwrite.refire_at_commit(cid) FROM PUBLIC;

DROP FUNCTION IF EXISTS allwrite.gate_key(text, text), allwrite.shut_gates(text, integer), allwrite.permit_commit(text, integer),
  allwrite.open_gate(text, text), allwrite.await_gate(text, text), allwrite.await_permit(text, integer),
  allwrite.make_twin(oid, text);

CREATE OR REPLACE FUNCTION allwrite.tell_agent(message text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
BEGIN
  RAISE NOTICE USING MESSAGE = message, ERRCODE = '@procedureNoticeState@';
END $$;
REVOKE ALL ON FUNCTION allwrite.tell_agent(text) FROM PUBLIC;

-- Runs first in each transaction of an instrumented copy. It does nothing in a nested call or in a client's explicit
-- transaction.
CREATE OR REPLACE PROCEDURE allwrite.open_transaction()
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_indexscan = on AS $$
DECLARE
  start pg_lsn := allwrite.raw_pg_current_wal_insert_lsn();
  opened allwrite.procedure;
BEGIN
  IF NOT EXISTS (SELECT FROM allwrite.procedure p WHERE p.pid = allwrite.raw_pg_backend_pid()) THEN RETURN; END IF;
  IF current_setting('transaction_read_only') = 'on' THEN
    -- Its COMMIT does not pause, so its snapshot is checked now (ADR 95).
    IF current_setting('transaction_isolation') = 'serializable' THEN PERFORM allwrite.await_agent('reads'); END IF;
    RETURN;
  END IF;
  IF current_setting('session_replication_role') <> 'origin' THEN
    RAISE EXCEPTION 'writes require session_replication_role = origin' USING ERRCODE = '0A000', HINT = 'RESET session_replication_role;';
  END IF;
  UPDATE allwrite.procedure p SET number = p.number + 1, xid = allwrite.raw_pg_current_xact_id(), since = start, previous = NULL
   WHERE p.pid = allwrite.raw_pg_backend_pid() AND p.xid IS DISTINCT FROM allwrite.raw_pg_current_xact_id() RETURNING * INTO opened;
  IF opened.pid IS NULL THEN RETURN; END IF;
  PERFORM allwrite.tell_agent(concat_ws(' ', opened.token, 'begun', opened.number));
END $$;

-- Runs after each COMMIT and ROLLBACK, before open_transaction(). If the code has turned the default on, the new
-- transaction is read-only. The read-only guard has the same value, but its source is `client`. The code must
-- not see it.
-- has_mode: true if the code chooses the access mode of this transaction itself.
CREATE OR REPLACE PROCEDURE allwrite.apply_read_only_default(has_mode boolean)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF current_setting('default_transaction_read_only') = 'off' THEN RETURN; END IF;
  IF (SELECT source FROM pg_show_all_settings() WHERE name = 'default_transaction_read_only') <> 'session' THEN
    SET LOCAL default_transaction_read_only = off;
  ELSIF NOT has_mode THEN
    SET TRANSACTION READ ONLY;
  END IF;
END $$;

-- Captures the transaction, and waits until it may commit. No user code may run afterwards.
-- caller: the context line of the COMMIT, or an empty string if the end of the command commits.
CREATE OR REPLACE FUNCTION allwrite.commit_procedure_transaction(caller text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  own allwrite.procedure := allwrite.own_procedure();
BEGIN
  PERFORM allwrite.reject_catalog_write(allwrite.unseen_writes());
  -- Restore the read-only guard for the next transaction.
  IF pg_catalog.current_setting('default_transaction_read_only') OPERATOR(pg_catalog.=) 'off' THEN
    RESET default_transaction_read_only;
  END IF;
  PERFORM allwrite.pause_commit(pg_catalog.concat(own.token, own.number), own.since, own.pool, CASE caller WHEN '' THEN 'last' ELSE 'inner' END);
END $$;
REVOKE ALL ON FUNCTION allwrite.commit_procedure_transaction(text) FROM PUBLIC;

-- The commit trigger, which runs as the agent's role. It sets no search_path, because capture() records the session's.
CREATE OR REPLACE FUNCTION allwrite.allwrite_at_commit() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
  context pg_catalog.text;
BEGIN
  IF pg_catalog.current_setting('allwrite.ended_procedure', true) OPERATOR(pg_catalog.<>) '' THEN
    PERFORM allwrite.assert_agent(pg_catalog.current_setting('allwrite.ended_procedure'));
    RETURN NULL;
  END IF;
  -- The context line after this function's own must be the COMMIT, or absent if the end of the command commits.
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF pg_catalog.split_part(context, E'\n', 2) OPERATOR(pg_catalog.!~) '^(PL/pgSQL function .* at COMMIT)?$' THEN
    RAISE EXCEPTION 'SET CONSTRAINTS ALL IMMEDIATE is not supported in a procedure that ends transactions' USING ERRCODE = '0A000',
      HINT = 'Specify the constraints by name.';
  END IF;
  IF pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' THEN
    RAISE EXCEPTION 'cannot commit a procedure''s transaction that became read-only after it began'
      USING ERRCODE = '0A000', HINT = 'Put SET TRANSACTION READ ONLY immediately after a COMMIT.';
  END IF;
  IF NOT allwrite.fires_alone(NEW.previous, NEW.cmin) THEN
    PERFORM allwrite.refire_at_commit(NEW.cmin);
    RETURN NULL;
  END IF;
  IF allwrite.must_defer_capture() THEN
    -- Another trigger continues after the cursors have run (session/transaction/paused-commit.sql).
    PERFORM allwrite.tell_agent(pg_catalog.concat_ws(' ', NEW.token, 'cursors', NEW.number, allwrite.queue_capture(NULL, NULL, NULL)));
  ELSE
    PERFORM allwrite.commit_procedure_transaction(pg_catalog.split_part(context, E'\n', 2));
  END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.allwrite_at_commit() FROM PUBLIC;

DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'allwrite.procedure'::regclass AND tgname = 'at_commit') THEN
    CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE ON allwrite.procedure DEFERRABLE INITIALLY DEFERRED
      FOR EACH ROW EXECUTE FUNCTION allwrite.allwrite_at_commit();
  END IF;
END $$;
-- If the procedure has changed session_replication_role, the trigger must still fire, and reject the transaction.
ALTER TABLE allwrite.procedure ENABLE ALWAYS TRIGGER at_commit;

-- Discards the pending commit trigger. The agent calls this after its BEGIN has taken over the command's last
-- transaction, which it then captures like any other. Without the agent's secret, the trigger raises an error.
CREATE OR REPLACE FUNCTION allwrite.end_procedure(secret text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM set_config('allwrite.ended_procedure', secret, true);
  SET CONSTRAINTS allwrite.at_commit IMMEDIATE;
  PERFORM set_config('allwrite.ended_procedure', '', true);
END $$;

-- Returns what CALL considers when it chooses between procedures of one name.
CREATE OR REPLACE FUNCTION allwrite.call_signature(p pg_catalog.pg_proc) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ROW(p.proargtypes, p.proallargtypes, p.proargmodes, p.proargnames, p.pronargdefaults)::text
$$;

-- Returns, as JSON, the procedures that CALL would find for these names (a JSON array, as written). An unqualified name
-- resolves to the first schema in the path that has a match. instrumented-copies.ts describes the fields.
CREATE OR REPLACE FUNCTION allwrite.procedures_in(names text, path name[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Before PostgreSQL 18, deferred triggers run as the role that commits, which here would be the agent's.
  supported CONSTANT boolean := current_setting('server_version_num')::integer >= 180000;
BEGIN
  RETURN coalesce((
    WITH candidate AS (
      SELECT c.called, p AS proc, n.nspname, array_position(path, n.nspname) AS place
        FROM (SELECT DISTINCT called, parse_ident(called) AS parts
                FROM jsonb_array_elements_text(names::jsonb) called) c
        JOIN pg_proc p ON p.proname = c.parts[cardinality(c.parts)]::name AND p.prokind = 'p'
        JOIN pg_namespace n ON n.oid = p.pronamespace
       WHERE supported AND n.nspname !~ '^@copySchemaPrefix@' AND has_schema_privilege(n.oid, 'USAGE')
         AND n.nspname = ANY (CASE cardinality(c.parts) WHEN 2 THEN c.parts[1:1]::name[] ELSE path END)
    ), first AS (
      SELECT * FROM candidate c
       WHERE NOT EXISTS (SELECT FROM candidate o WHERE o.called = c.called AND o.place < c.place)
    )
    SELECT jsonb_agg(jsonb_build_object(
             'called', f.called, 'oid', p.oid::text, 'version', p.xmin::text,
             'source', CASE WHEN l.lanname = 'plpgsql' AND NOT p.prosecdef THEN p.prosrc END,
             'schema', format('%I', f.nspname), 'namespace', p.pronamespace::text, 'visible', f.place IS NOT NULL,
             'isAmbiguous', rival.is_found, 'digest', md5((to_jsonb(p) - '{proowner,proacl}'::text[])::text)))
      FROM first f JOIN pg_proc p ON p.oid = (f.proc).oid JOIN pg_language l ON l.oid = p.prolang,
           LATERAL (SELECT EXISTS (SELECT allwrite.call_signature(o.proc) FROM candidate o WHERE o.called = f.called
                                   EXCEPT SELECT allwrite.call_signature(o.proc) FROM first o WHERE o.called = f.called)
                   ) rival (is_found)), '[]')::text;
END $$;
CREATE OR REPLACE FUNCTION allwrite.procedures_called(names text) RETURNS text
LANGUAGE sql STABLE AS $$ SELECT allwrite.procedures_in($1, pg_catalog.current_schemas(false)) $$;

-- The results of these two are hexadecimal UTF-8, because the server converts text to the client's encoding.
CREATE OR REPLACE FUNCTION allwrite.utf8_hex(text) RETURNS text
LANGUAGE sql STABLE AS $$ SELECT pg_catalog.encode(pg_catalog.convert_to($1, 'UTF8'), 'hex') $$;
CREATE OR REPLACE FUNCTION allwrite.describe_procedures(names text) RETURNS text
LANGUAGE sql STABLE AS $$ SELECT allwrite.utf8_hex(allwrite.procedures_called($1)) $$;

-- Raises PostgreSQL's error for a name that leads to no procedure.
CREATE OR REPLACE FUNCTION allwrite.reject_missing_procedure(called text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  -- This fails if the user may not use the schema.
  PERFORM pg_catalog.to_regproc(called);
  RAISE EXCEPTION 'procedure % does not exist', called USING ERRCODE = '42883';
END $$;

-- Returns true if the copies in a schema correspond to these procedures, which are a result of procedures_called().
CREATE OR REPLACE FUNCTION allwrite.has_current_copies(originals jsonb, home name) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH original AS (
    SELECT p.proname, o.digest, o."isAmbiguous" AS is_ambiguous, has_function_privilege(p.oid, 'EXECUTE') AS may_run
      FROM jsonb_to_recordset(originals) o (oid oid, digest text, "isAmbiguous" boolean) JOIN pg_proc p USING (oid)
  ), copy AS (
    SELECT right(p.prosrc, 32) AS digest, has_function_privilege(p.oid, 'EXECUTE') AS may_run FROM pg_proc p
     WHERE p.proname = (SELECT min(proname::text)::name FROM original) AND p.pronamespace = to_regnamespace(home)
  )
  SELECT count(*) > 0 AND bool_and(coalesce(o.may_run = c.may_run AND NOT o.is_ambiguous, false))
    FROM original o FULL JOIN copy c USING (digest)
$$;

-- Precedes each nested call of a copy, because the name was resolved when the outer command began.
-- called: a JSON array with that name. home: the schema of the copy.
CREATE OR REPLACE PROCEDURE allwrite.check_call(called text, home text)
LANGUAGE plpgsql AS $$
BEGIN
  IF allwrite.has_current_copies(allwrite.procedures_called(called)::pg_catalog.jsonb, home::pg_catalog.name) THEN
    RETURN;
  END IF;
  RAISE EXCEPTION 'cannot call a procedure that ends transactions, because it or the search path has changed'
    USING ERRCODE = '0A000',
      HINT = 'Call it in a separate command. If the path has changed, you can also qualify its name.';
END $$;

-- Precedes each LOCK TABLE. open_transaction() has taken the snapshot, so the lock would not make it current.
CREATE OR REPLACE PROCEDURE allwrite.check_lock()
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- See allwrite.capture_weak_locks().
  PERFORM set_config('allwrite.weak_locks', 'on', true);
  IF current_setting('transaction_isolation') IN ('read committed', 'read uncommitted') THEN RETURN; END IF;
  RAISE EXCEPTION 'LOCK TABLE above READ COMMITTED is not supported in a procedure that ends transactions'
    USING ERRCODE = '0A000', HINT = 'Use READ COMMITTED, or control the transaction from the client.';
END $$;

-- Makes an open transaction see the copies that another connection has just written. PostgreSQL processes pending cache
-- invalidations whenever it opens a relation by name, which a cached plan would not do.
CREATE OR REPLACE FUNCTION allwrite.refresh_catalog_cache() RETURNS void
LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT FROM pg_catalog.pg_proc LIMIT 0'; END $$;

-- Code in another language, or with its owner's rights, is not instrumented. Returns a PL/pgSQL wrapper that opens the
-- transaction and calls it.
CREATE OR REPLACE FUNCTION allwrite.wrap_procedure(original pg_catalog.pg_proc) RETURNS pg_catalog.pg_proc
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  wrapper pg_proc := original;
BEGIN
  SELECT format('BEGIN CALL allwrite.open_transaction(); CALL %s.%I(%s); END',
                original.pronamespace::regnamespace, original.proname,
                string_agg(CASE original.proargmodes[n] WHEN 'v' THEN 'VARIADIC $' ELSE '$' END || n, ', ' ORDER BY n))
    INTO wrapper.prosrc FROM generate_series(1, coalesce(cardinality(original.proargmodes), original.pronargs)) n;
  wrapper.prolang := (SELECT oid FROM pg_language WHERE lanname = 'plpgsql');
  wrapper.probin := NULL;
  wrapper.prosqlbody := NULL;
  wrapper.prosecdef := false;
  -- With any SET clause, PostgreSQL forbids transaction control.
  wrapper.proconfig := '{default_transaction_read_only=off}';
  RETURN wrapper;
END $$;

CREATE OR REPLACE FUNCTION allwrite.drop_copies(copies oid[]) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  DELETE FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = ANY (copies);
  DELETE FROM pg_proc WHERE oid = ANY (copies);
$$;

-- Creates a schema for copies. It is dropped with any of the schemas whose OIDs are in its name.
CREATE OR REPLACE FUNCTION allwrite.create_copy_schema(home name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET allow_system_table_mods = on
  SET session_replication_role = replica AS $$
BEGIN
  EXECUTE format('CREATE SCHEMA %I', home);
  EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', home);
  INSERT INTO pg_depend
  SELECT 'pg_namespace'::regclass, home::regnamespace, 0, 'pg_namespace'::regclass, digits[1]::oid, 0, 'a'
    FROM regexp_matches(home, '\d+', 'g') digits;
END $$;

-- Creates the instrumented copy of a procedure, or replaces it if the procedure has changed. source: NULL for a
-- wrapper. Returns false if an open transaction is dropping the previous copy, because the caller must not wait long.
--
-- DDL does not update a copy, and other nodes may have none. So nothing about a copy may obstruct DDL or depend on its
-- effects: automatic dependencies drop it with the original or the schema, and it belongs to the agent's role.
CREATE OR REPLACE FUNCTION allwrite.renew_copy(original oid, home name, source text, digest text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
  wanted pg_proc; present pg_proc;
BEGIN
  -- Two sessions may request the same copy concurrently.
  PERFORM allwrite.raw_pg_advisory_xact_lock('pg_proc'::regclass::integer, 0);
  SET LOCAL lock_timeout = '250ms';
  SELECT * INTO wanted FROM pg_proc WHERE oid = original;
  IF wanted.oid IS NULL THEN RETURN true; END IF;
  IF to_regnamespace(home) IS NULL THEN PERFORM allwrite.create_copy_schema(home); END IF;
  -- If a procedure was renamed or moved, or dropped while its copy was made, that copy must not answer to this name.
  PERFORM allwrite.drop_copies(ARRAY(
    SELECT c.oid FROM pg_proc c
     WHERE c.proname = wanted.proname AND c.pronamespace = home::regnamespace AND NOT EXISTS (
      SELECT FROM pg_depend d JOIN pg_proc o ON o.oid = d.refobjid
       WHERE d.classid = 'pg_proc'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_proc'::regclass
         AND o.proname = wanted.proname AND o.pronamespace = wanted.pronamespace)));
  SELECT p.* INTO present FROM pg_depend d JOIN pg_proc p ON p.oid = d.objid
   WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = original AND d.classid = 'pg_proc'::regclass
     AND p.pronamespace = home::regnamespace;
  wanted.oid := coalesce(present.oid, pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index'));
  wanted.prosrc := source;
  IF source IS NULL OR wanted.prosecdef
     OR wanted.prolang <> (SELECT oid FROM pg_language WHERE lanname = 'plpgsql') THEN
    wanted := allwrite.wrap_procedure(wanted);
  END IF;
  wanted.prosrc := wanted.prosrc || E'\n-- ' || digest;
  wanted.pronamespace := home::regnamespace;
  wanted.proacl := coalesce(wanted.proacl, acldefault('f', wanted.proowner));
  wanted.proowner := current_user::regrole;
  IF present::text = wanted::text THEN RETURN true; END IF;
  PERFORM allwrite.drop_copies(ARRAY[present.oid]);
  INSERT INTO pg_proc SELECT wanted.*;
  INSERT INTO pg_depend VALUES ('pg_proc'::regclass, wanted.oid, 0, 'pg_proc'::regclass, original, 0, 'a'),
    ('pg_proc'::regclass, wanted.oid, 0, 'pg_namespace'::regclass, wanted.pronamespace, 0, 'a');
  RETURN true;
EXCEPTION WHEN lock_not_available THEN
  RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.renew_copy(oid, name, text, text), allwrite.create_copy_schema(name),
  allwrite.drop_copies(oid[]) FROM PUBLIC;

-- The copies that another release has made may break the rules above.
SELECT allwrite.drop_copies(ARRAY(SELECT p.oid FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
                                   WHERE n.nspname ~ '^@copySchemaPrefix@'));
