/**
 * allwrite.settle() puts a server's tables and sequences into the state that replication needs. It runs on all of them
 * when an agent starts. At the end of DDL, it runs on those that the transaction has locked and so may have changed: in
 * the original transaction on the origin node, and in the apply transaction on the others.
 *
 * Catalog rows are updated directly, because ALTER TABLE ... REPLICA IDENTITY would need a stronger lock than CREATE
 * INDEX holds.
 */

-- Returns a superset of the tables and sequences that this transaction has created or altered, or on which it has
-- created or dropped an index.
CREATE OR REPLACE FUNCTION allwrite.changed_relations() RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(array_agg(DISTINCT l.relation), '{}') FROM pg_lock_status() l
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.granted AND l.relation >= 16384
     AND l.mode IN ('ShareUpdateExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
$$;
REVOKE ALL ON FUNCTION allwrite.changed_relations() FROM PUBLIC;

-- Like changed_relations(), for one command that reports these relations as created or altered. Returns only their
-- tables and sequences, because the transaction may already have changed thousands. With partitions or inheritance the
-- report is incomplete, so it falls back to changed_relations().
CREATE OR REPLACE FUNCTION allwrite.concerned_relations(altered oid[]) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE tables oid[] := altered || ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (altered));
BEGIN
  IF cardinality(altered) = 0 OR EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (tables) AND c.relkind IN ('p', 'I'))
     OR EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = ANY (tables)) OR EXISTS (SELECT FROM pg_inherits i WHERE i.inhparent = ANY (tables)) THEN
    RETURN allwrite.changed_relations();
  END IF;
  RETURN tables || ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind = 'S' AND c.oid = ANY (ARRAY(
    SELECT d.objid FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (tables) AND d.classid = 'pg_class'::regclass)));
END $$;
REVOKE ALL ON FUNCTION allwrite.concerned_relations(oid[]) FROM PUBLIC;

-- Maintains the agent's triggers on a table. They are internal, so \d and pg_dump do not show them. CREATE TRIGGER is
-- not used, because it would fire event triggers, and disabling those makes the session discard its plans.
CREATE OR REPLACE FUNCTION allwrite.settle_triggers(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  before_truncate CONSTANT smallint := 34;
  before_insert_of_row CONSTANT smallint := 7;
  before_delete_of_row CONSTANT smallint := 11;
  before_insert_or_update_of_row CONSTANT smallint := 23;
  before_write CONSTANT smallint := 30;
  before_write_or_truncate CONSTANT smallint := 62;
  drawn record := allwrite.drawn_by(relation);
  row_types record := allwrite.row_type_arguments(relation);
  settings bytea := allwrite.index_trigger_argument(relation);
  folded bytea := CASE WHEN settings IS NOT NULL THEN allwrite.folded_trigger_argument(relation) END;
  is_user_table boolean; has_rows boolean; wanted record; made oid; changed boolean := false;
BEGIN
  SELECT c.relnamespace <> 'allwrite'::regnamespace AND c.relkind <> 'f', c.relnamespace <> 'allwrite'::regnamespace AND c.relkind = 'r' INTO is_user_table, has_rows
    FROM pg_class c WHERE c.oid = relation;
  FOR wanted IN
    SELECT w.*, g.oid AS present
      -- Triggers fire in name order, and a user's trigger may skip the row.
      FROM (VALUES ('allwrite_truncate'::name, 'allwrite.before_truncate()'::regprocedure, before_truncate, 'A'::"char", 0, ''::bytea, has_rows),
                   ('!allwrite_draws', 'allwrite.row_draws()', before_insert_of_row, 'O', drawn.count, drawn.arguments, has_rows AND drawn.count > 0),
                   ('!allwrite_write', 'allwrite.before_write()', before_write_or_truncate, 'A', 0, '', true),
                   ('~allwrite_settings', 'allwrite.before_indexed_row()', before_insert_or_update_of_row, 'A', 1,
                    settings, has_rows AND settings IS NOT NULL),
                   ('~allwrite_settings_delete', 'allwrite.before_indexed_row()', before_delete_of_row, 'A', 1,
                    folded, has_rows AND folded IS NOT NULL),
                   ('~allwrite_settings_truncate', 'allwrite.before_indexed_row()', before_truncate, 'A', 1,
                    folded, has_rows AND folded IS NOT NULL),
                   ('~allwrite_row_types', 'allwrite.before_row_values()', before_write, 'A', row_types.count, row_types.arguments, is_user_table AND row_types.count > 0)) AS w (name, code, type, enabled, count, arguments, needed)
      LEFT JOIN pg_trigger g ON g.tgrelid = relation AND g.tgname = w.name
     WHERE CASE WHEN g.oid IS NULL THEN w.needed ELSE (g.tgenabled, g.tgisinternal, g.tgargs, true) <> (w.enabled, true, w.arguments, w.needed) END LOOP
    changed := true;
    IF wanted.present IS NULL THEN
      made := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
      INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid, tgconstrindid, tgconstraint, tgdeferrable,
                              tginitdeferred, tgnargs, tgattr, tgargs, tgqual)
      VALUES (made, relation, 0, wanted.name, wanted.code, wanted.type, wanted.enabled, true, 0, 0, 0, false, false, wanted.count, '', wanted.arguments,
              (SELECT m.tgqual FROM pg_trigger m WHERE m.tgrelid = 'allwrite.quiet_until'::regclass AND m.tgname = 'model' AND m.tgfoid = wanted.code));
      INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
      VALUES ('pg_trigger'::regclass, made, 0, 'pg_proc'::regclass, wanted.code, 0, 'n'), ('pg_trigger'::regclass, made, 0, 'pg_class'::regclass, relation, 0, 'a');
    ELSIF wanted.needed THEN
      UPDATE pg_trigger SET tgisinternal = true, tgenabled = wanted.enabled, tgnargs = wanted.count, tgargs = wanted.arguments WHERE oid = wanted.present;
    ELSE
      DELETE FROM pg_trigger WHERE oid = wanted.present;
      DELETE FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = wanted.present;
    END IF;
  END LOOP;
  -- Update the row even if the flag is already true. Other sessions would not notice a change to pg_trigger alone.
  IF changed THEN UPDATE pg_class SET relhastriggers = true WHERE oid = relation; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_triggers(oid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.settle_tables(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  target record; role text := current_setting('session_replication_role'); subscription oid;
BEGIN
  -- UNLOGGED tables would differ between nodes. Convert them one at a time, because a logged table must not reference
  -- an unlogged one.
  WHILE EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                 WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'S') AND c.relpersistence = 'u' AND n.nspname <> 'allwrite') LOOP
    PERFORM set_config('session_replication_role', 'replica', true);
    SELECT c.oid::regclass AS name, c.relkind INTO STRICT target
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'S') AND c.relpersistence = 'u' AND n.nspname <> 'allwrite'
       AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype IN ('i', 'a') AND d.refclassid = 'pg_class'::regclass
                          AND (SELECT relpersistence FROM pg_class WHERE oid = d.refobjid) = 'u' AND c.relkind = 'S')
       AND NOT EXISTS (SELECT FROM pg_constraint f JOIN pg_class p ON p.oid = f.confrelid
                        WHERE f.contype = 'f' AND f.conrelid = c.oid AND p.relpersistence = 'u' AND p.oid <> c.oid)
     ORDER BY c.oid LIMIT 1;
    EXECUTE format('ALTER %s %s SET LOGGED', CASE target.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, target.name);
    PERFORM set_config('session_replication_role', role, true);
    RAISE NOTICE '"%" is LOGGED: unlogged data is not replicated', target.name;
  END LOOP;

  PERFORM allwrite.settle_identities(relations);

  FOR target IN
    SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p', 'f') AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema', 'allwrite') LOOP
    PERFORM allwrite.settle_triggers(target.oid);
  END LOOP;

  PERFORM allwrite.replace_lo_manage(), allwrite.round_seg_input(), allwrite.replace_extension_functions();

  -- The apply worker silently skips a table that has no such row.
  SELECT s.oid INTO subscription FROM pg_subscription s
   WHERE s.subname = 'allwrite' AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database());
  IF subscription IS NOT NULL THEN
    INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn)
    SELECT subscription, c.oid, 'r', NULL
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema')
       AND (n.nspname <> 'allwrite' OR c.relname IN ('sequence', 'heartbeat', 'notification', 'message', 'pinned', 'write_nodes', 'connection', 'access_key', 'lambda_event',
                                                      'subscription', 'subscription_progress', 'subscription_table',
                                                      'slot',
                                                      'cron_state', 'cron_heartbeat',
                                                      'advisory_lock', 'lock_beat', 'numbering', 'living_session', 'transaction_term', 'transaction_floor',
                                                      'transaction_open', 'transaction_commit', 'large_object', 'large_object_pages'))
       AND c.oid NOT IN (SELECT r.srrelid FROM pg_subscription_rel r WHERE r.srsubid = subscription AND r.srrelid = ANY (relations));
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_tables(oid[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.settle_tables() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT allwrite.settle_tables(allwrite.changed_relations())';
REVOKE ALL ON FUNCTION allwrite.settle_tables() FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.settle() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.settle_tables(ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind IN ('r', 'p', 'f', 'S') AND c.oid >= 16384));
  PERFORM allwrite.settle_sequences(false, NULL, allwrite.every_sequence());
  DELETE FROM allwrite.index_setting;
  DELETE FROM allwrite.indexed_code;
  PERFORM allwrite.settle_index_settings();
END $$;
REVOKE ALL ON FUNCTION allwrite.settle() FROM PUBLIC;
