/**
 * allwrite.settle(): brings a server's tables and sequences into the state that replication needs. Runs at the end of
 * DDL, at home in the creating transaction and at the other nodes in the apply transaction, and when an agent starts. Then it
 * looks at all of them; at the end of DDL at those that the transaction may have changed, which PostgreSQL has locked for it.
 * Catalog rows are updated directly: ALTER TABLE ... REPLICA IDENTITY would need a stronger lock than CREATE INDEX has.
 */

-- Tables and sequences that this transaction has made or altered, or an index of which it has made or dropped; and some more.
CREATE OR REPLACE FUNCTION allwrite.changed_relations() RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(array_agg(DISTINCT l.relation), '{}') FROM pg_lock_status() l
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.granted AND l.relation >= 16384
     AND l.mode IN ('ShareUpdateExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
$$;
REVOKE ALL ON FUNCTION allwrite.changed_relations() FROM PUBLIC;

-- The same of one command, which says that it has made or altered these relations: their tables and sequences. A transaction may have changed thousands before.
-- What partitions and children have in common with others is not told.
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

-- The agent's triggers of a table. Internal, so that \d and pg_dump do not show them. Not by CREATE TRIGGER: event triggers would see it, and to turn those off makes the
-- session forget its plans.
CREATE OR REPLACE FUNCTION allwrite.settle_triggers(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  before_truncate CONSTANT smallint := 34;
  before_insert_of_row CONSTANT smallint := 7;
  drawn record := allwrite.drawn_by(relation);
  wanted record; made oid; changed boolean := false;
BEGIN
  FOR wanted IN
    SELECT w.*, g.oid AS present
      -- Triggers fire by their names, and one of the user's may leave the row out.
      FROM (VALUES ('allwrite_truncate'::name, 'allwrite.before_truncate()'::regprocedure, before_truncate, 0, ''::bytea, true),
                   ('!allwrite_draws', 'allwrite.row_draws()', before_insert_of_row, drawn.count, drawn.arguments, drawn.count > 0)) AS w (name, code, type, count, arguments, needed)
      LEFT JOIN pg_trigger g ON g.tgrelid = relation AND g.tgname = w.name
     WHERE CASE WHEN g.oid IS NULL THEN w.needed ELSE (g.tgenabled, g.tgisinternal, g.tgargs) <> ('O', true, w.arguments) END LOOP
    changed := true;
    IF wanted.present IS NULL THEN
      made := pg_nextoid('pg_trigger', 'oid', 'pg_trigger_oid_index');
      INSERT INTO pg_trigger (oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid, tgconstrindid, tgconstraint, tgdeferrable,
                              tginitdeferred, tgnargs, tgattr, tgargs)
      VALUES (made, relation, 0, wanted.name, wanted.code, wanted.type, 'O', true, 0, 0, 0, false, false, wanted.count, '', wanted.arguments);
      INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
      VALUES ('pg_trigger'::regclass, made, 0, 'pg_proc'::regclass, wanted.code, 0, 'n'), ('pg_trigger'::regclass, made, 0, 'pg_class'::regclass, relation, 0, 'a');
    ELSIF wanted.needed THEN
      UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'O', tgnargs = wanted.count, tgargs = wanted.arguments WHERE oid = wanted.present;
    ELSE
      DELETE FROM pg_trigger WHERE oid = wanted.present;
      DELETE FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = wanted.present;
    END IF;
  END LOOP;
  -- Also where it is true: rows of pg_trigger alone would not be noticed by other sessions.
  IF changed THEN UPDATE pg_class SET relhastriggers = true WHERE oid = relation; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_triggers(oid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.settle_tables(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
  target record; role text := current_setting('session_replication_role'); subscription oid;
BEGIN
  -- UNLOGGED tables would differ from node to node. Several rounds: a logged table must not reference an unlogged one.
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

  -- FULL where old values beyond the primary key are needed (RULES 6), or where there is no usable key at all. With a virtual
  -- column PostgreSQL refuses to UPDATE under FULL: then the primary key has to do, and what is not known of old rows costs the table.
  FOR target IN
    SELECT c.oid, c.relreplident,
           NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary AND i.indimmediate AND NOT i.indisexclusion)
           OR NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v' AND NOT a.attisdropped)
           AND (EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indisunique AND NOT i.indisprimary OR i.indisexclusion))
             OR NOT c.relispartition AND EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = c.oid)
             OR allwrite.keeps_past(c.oid)) AS needs_full
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema', 'allwrite') LOOP
    IF target.needs_full AND target.relreplident <> 'f' OR NOT target.needs_full AND target.relreplident IN ('f', 'n') THEN
      UPDATE pg_class SET relreplident = CASE WHEN target.needs_full THEN 'f' ELSE 'd' END::"char" WHERE oid = target.oid;
      UPDATE pg_index SET indisreplident = false WHERE indrelid = target.oid AND indisreplident;
    END IF;
  END LOOP;

  FOR target IN
    SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind = 'r' AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema', 'allwrite') LOOP
    PERFORM allwrite.settle_triggers(target.oid);
  END LOOP;

  -- The apply worker skips a table without such a row silently.
  SELECT s.oid INTO subscription FROM pg_subscription s
   WHERE s.subname = 'allwrite' AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database());
  IF subscription IS NOT NULL THEN
    INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn)
    SELECT subscription, c.oid, 'r', NULL
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema')
       AND (n.nspname <> 'allwrite' OR c.relname IN ('sequence', 'heartbeat', 'notification', 'pinned', 'connection',
                                                      'subscription', 'subscription_progress', 'subscription_table',
                                                      'advisory_lock', 'lock_beat', 'numbering', 'living_session', 'transaction_term', 'transaction_floor'))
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
  PERFORM allwrite.settle_tables(ARRAY(SELECT c.oid FROM pg_class c WHERE c.relkind IN ('r', 'p', 'S') AND c.oid >= 16384));
  PERFORM allwrite.settle_sequences(false, NULL, allwrite.every_sequence());
END $$;
REVOKE ALL ON FUNCTION allwrite.settle() FROM PUBLIC;
