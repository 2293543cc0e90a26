/**
 * Lets the walsender decode values of a row type that the writing transaction has created, altered or locked (ADR 2).
 *
 * To print such a value, the walsender opens the relation that pg_type.typrelid names. The transaction holds an ACCESS
 * EXCLUSIVE lock on that relation and waits for the walsender, which is a deadlock. Before the transaction writes such
 * values, it therefore points typrelid to a shadow relation. This is a copy of the relation's catalog rows, on which no
 * lock is held. The walsender decodes each row with the catalogs as they were when it was written, and so opens the copy.
 *
 * The types are restored before the next DDL command and before the commit, so no other transaction sees a shadow.
 */

CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.shadowed_type (type oid NOT NULL, relation oid NOT NULL, shadow oid PRIMARY KEY);
REVOKE ALL ON allwrite.shadowed_type FROM PUBLIC;

-- The relations that define the row types in a table's columns, at any depth.
CREATE OR REPLACE FUNCTION allwrite.stored_row_types(target oid) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE types oid[] := ARRAY(SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND a.atttypid >= 16384);
BEGIN
  IF types = '{}' THEN RETURN '{}'; END IF;
  types := allwrite.contained_types(types);
  RETURN ARRAY(SELECT t.typrelid FROM pg_type t WHERE t.oid = ANY (types) AND t.typrelid >= 16384);
END $$;

-- Creates shadows for those of the relations that this transaction has locked exclusively.
CREATE OR REPLACE FUNCTION allwrite.shadow_row_types(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE original pg_class; copy pg_class; attribute pg_attribute;
BEGIN
  relations := ARRAY(SELECT unnest(relations) EXCEPT SELECT s.shadow FROM allwrite.shadowed_type s EXCEPT SELECT s.relation FROM allwrite.shadowed_type s);
  IF relations = '{}' THEN RETURN; END IF;
  relations := ARRAY(SELECT unnest(relations) INTERSECT SELECT unnest(allwrite.locked_relations('AccessExclusiveLock')));
  IF relations = '{}' THEN RETURN; END IF;
  PERFORM allwrite.await_decoding();
  PERFORM allwrite.enter_command(NULL);
  PERFORM set_config('allwrite.shadowed', 'on', true);
  SET CONSTRAINTS allwrite.restore_row_types DEFERRED;
  -- The update makes this backend discard its cached description of the type.
  FOR original IN UPDATE pg_class c SET relowner = c.relowner WHERE c.oid = ANY (relations) RETURNING c.* LOOP
    copy := original;
    copy.oid := pg_nextoid('pg_class', 'oid', 'pg_class_oid_index');
    SELECT 'shadow_' || copy.oid, 'allwrite'::regnamespace, 'c', 0, 0, 0, 0, 0, false, false, false, false, false, false, NULL, NULL, NULL, '0', '0'
      INTO copy.relname, copy.relnamespace, copy.relkind, copy.relam, copy.relfilenode, copy.reltablespace, copy.reltoastrelid, copy.relchecks,
           copy.relhasindex, copy.relhasrules, copy.relhastriggers, copy.relhassubclass, copy.relrowsecurity, copy.relispartition,
           copy.relpartbound, copy.reloptions, copy.relacl, copy.relfrozenxid, copy.relminmxid;
    INSERT INTO pg_class SELECT copy.*;
    -- Copy whole rows. Since 18.7, attoptions holds a version that each stored value must match.
    FOR attribute IN SELECT * FROM pg_attribute a WHERE a.attrelid = original.oid AND a.attnum > 0 LOOP
      attribute.attrelid := copy.oid;
      -- These refer to rows of other catalogs, which the shadow lacks.
      attribute.attnotnull := false; attribute.atthasdef := false;
      attribute.attidentity := ''; attribute.attgenerated := '';
      attribute.attislocal := true; attribute.attinhcount := 0;
      INSERT INTO pg_attribute SELECT attribute.*;
    END LOOP;
    UPDATE pg_type SET typrelid = copy.oid WHERE oid = original.reltype;
    INSERT INTO allwrite.shadowed_type VALUES (original.reltype, original.oid, copy.oid);
  END LOOP;
  PERFORM allwrite.leave_command();
END $$;
REVOKE ALL ON FUNCTION allwrite.shadow_row_types(oid[]) FROM PUBLIC;

-- Undoes shadow_row_types(). statement: the DDL command that follows, if any.
CREATE OR REPLACE FUNCTION allwrite.restore_row_types(statement text DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE shadowed record;
BEGIN
  IF NOT EXISTS (SELECT FROM allwrite.shadowed_type) THEN RETURN; END IF;
  PERFORM allwrite.await_decoding();
  PERFORM allwrite.enter_command(statement);
  FOR shadowed IN DELETE FROM allwrite.shadowed_type RETURNING * LOOP
    -- REASSIGN OWNED fires no event trigger, and may have changed the shadow's owner instead of the relation's.
    WITH restored AS (UPDATE pg_type SET typrelid = shadowed.relation WHERE oid = shadowed.type RETURNING typowner)
    UPDATE pg_class SET relowner = restored.typowner FROM restored WHERE oid = shadowed.relation;
    DELETE FROM pg_class WHERE oid = shadowed.shadow;
    DELETE FROM pg_attribute WHERE attrelid = shadowed.shadow;
  END LOOP;
  PERFORM allwrite.leave_command();
END $$;
REVOKE ALL ON FUNCTION allwrite.restore_row_types(text) FROM PUBLIC;

-- unseen_writes() restores the types before the capture. A transaction whose locks come from LOCK TABLE or TRUNCATE
-- does not call it, and relies on this trigger.
CREATE OR REPLACE FUNCTION allwrite.restore_row_types_at_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.restore_row_types();
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.restore_row_types_at_commit() FROM PUBLIC;
DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'allwrite.shadowed_type'::regclass) THEN
    CREATE CONSTRAINT TRIGGER restore_row_types AFTER INSERT ON allwrite.shadowed_type DEFERRABLE INITIALLY DEFERRED
      FOR EACH ROW EXECUTE FUNCTION allwrite.restore_row_types_at_commit();
    ALTER TABLE allwrite.shadowed_type ENABLE ALWAYS TRIGGER restore_row_types;
  END IF;
END $$;

-- Returns the arguments for a table's trigger in the format of pg_trigger, or none if it stores no row type. The first
-- is 'table' if one of the types is that of a table, which can be locked without DDL. The types' relations follow.
CREATE OR REPLACE FUNCTION allwrite.row_type_arguments(target oid, OUT count smallint, OUT arguments bytea)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE relations oid[] := allwrite.stored_row_types(target);
BEGIN
  SELECT count(*) + sign(count(*)), coalesce(textsend(CASE WHEN bool_or(c.relkind <> 'c') THEN 'table' ELSE 'type' END) || '\x00'
                                             || string_agg(textsend(c.oid::text) || '\x00', '' ORDER BY c.oid), '')
    INTO count, arguments FROM pg_class c WHERE c.oid = ANY (relations);
END $$;
REVOKE ALL ON FUNCTION allwrite.row_type_arguments(oid) FROM PUBLIC;

-- Runs before each statement that writes a table with a row type in a column (settle_triggers).
CREATE OR REPLACE FUNCTION allwrite.before_row_values() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  -- Changes under a replication origin are not decoded.
  IF pg_replication_origin_session_is_setup() THEN RETURN NULL; END IF;
  -- pg_relation_size() waits for another transaction's lock on a type, as PostgreSQL does if this backend has not cached
  -- the type. The walsender would otherwise wait for it, and the lock's holder would be aborted (index.ts).
  -- has_column_privilege() then finds an attribute that was added meanwhile, which the statement's plan does not expect.
  IF EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (tg_argv[1:]::oid[])
                AND CASE WHEN pg_relation_size(c.oid) >= 0 THEN has_column_privilege(c.oid, (c.relnatts + 1)::smallint, 'SELECT') IS NOT NULL END) THEN
    RAISE EXCEPTION 'could not serialize access due to a concurrent change to a row type of table %', tg_relid::regclass USING ERRCODE = '40001',
      HINT = 'Retry the transaction.';
  END IF;
  PERFORM set_config('allwrite.row_values', 'written', true);
  -- An exclusive lock assigns a transaction ID.
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL AND (tg_argv[0] = 'table' OR current_setting('allwrite.ddl_depth', true) <> '') THEN
    PERFORM allwrite.shadow_row_types(allwrite.stored_row_types(tg_relid));
  END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.before_row_values() FROM PUBLIC;

-- Called before each DDL command, which must see the real relations. CREATE TABLE AS is the exception: it stores no
-- expression, and fills a table that has no trigger yet. Its columns may have any row type that is composite, that
-- another object uses, or whose table it names. PostgreSQL cannot cast the row of a child table to the type of a shadowed
-- parent, so merely naming a parent is not enough.
CREATE OR REPLACE FUNCTION allwrite.prepare_row_types(tag text, statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE names name[]; locked oid[];
BEGIN
  IF allwrite.raw_pg_current_xact_id_if_assigned() IS NULL THEN RETURN; END IF;
  IF tag NOT IN ('CREATE TABLE AS', 'SELECT INTO') THEN
    PERFORM allwrite.restore_row_types(statement);
    RETURN;
  END IF;
  names := allwrite.names_in(statement);
  locked := allwrite.locked_relations('AccessExclusiveLock');
  PERFORM allwrite.shadow_row_types(ARRAY(
    SELECT c.oid FROM pg_class c JOIN pg_type t ON t.oid = c.reltype
     WHERE c.oid = ANY (locked) AND c.oid >= 16384 AND c.relpersistence <> 't'
       AND (c.relkind = 'c' OR c.relname = ANY (names) AND NOT c.relhassubclass
            OR EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid IN (t.oid, t.typarray) AND d.deptype = 'n'))));
END $$;
REVOKE ALL ON FUNCTION allwrite.prepare_row_types(text, text) FROM PUBLIC;

-- Called after a command that may have added or dropped columns. If another table stores the row type of such a
-- relation, the values that concurrent transactions have written no longer parse. The journaled statement is a
-- marker that makes the record conflict with all writers, like that of ALTER TYPE (catalog/ddl-scopes.ts).
CREATE OR REPLACE FUNCTION allwrite.journal_row_type_change(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE used oid[]; since bigint;
BEGIN
  used := ARRAY(SELECT c.oid FROM pg_class c, LATERAL (SELECT * FROM pg_type WHERE oid = c.reltype OFFSET 0) t
                 WHERE c.oid = ANY (relations) AND EXISTS (
                   SELECT FROM pg_depend d WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid IN (t.oid, t.typarray) AND d.deptype = 'n'
                      AND d.classid IN ('pg_class'::regclass, 'pg_type'::regclass) OFFSET 0));
  IF used = '{}' THEN RETURN; END IF;
  since := allwrite.last_checkpoint();
  IF EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = ANY (used) AND a.attnum > 0 AND allwrite.written_after(a.xmin, a.cmin, since)
                AND NOT EXISTS (SELECT FROM pg_attribute s WHERE s.attrelid = a.attrelid AND s.attname = 'tableoid' AND allwrite.own_write(s.xmin))) THEN
    PERFORM allwrite.journal('SELECT ''change of a stored row type''', 'allwrite', '{"search_path": "pg_catalog"}', '{}', 'value');
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_row_type_change(oid[]) FROM PUBLIC;

-- The backends whose lock on a row type blocks this database's capture stream, and the type's name (index.ts).
CREATE OR REPLACE FUNCTION allwrite.row_type_blockers() RETURNS TABLE (pid integer, name text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT unnest(allwrite.raw_pg_blocking_pids(l.pid)), l.relation::regclass::text
    FROM pg_get_replication_slots() s JOIN pg_lock_status() l ON l.pid = s.active_pid
   WHERE s.slot_name ~ '^allwrite(_\d+)?$' AND s.datoid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
     AND l.locktype = 'relation' AND NOT l.granted AND l.relation >= 16384
$$;
REVOKE ALL ON FUNCTION allwrite.row_type_blockers() FROM PUBLIC;
