/**
 * Tracks a transaction's changes to large objects, replicates them when it ends, and detects changes that were not
 * tracked (RULES 5).
 *
 * Creating and unlinking an object write its row in allwrite.large_object immediately, because DDL may depend on their
 * order. Pages are sent at the end, each once and in its final state.
 *
 * The tracking tables are unlogged, and a transaction deletes its rows before it commits. Rows are rolled back with
 * their savepoint, like the changes that they describe.
 */

-- The objects whose row in allwrite.large_object the transaction has written.
-- created: the ctid of the row in pg_largeobject_metadata, if the transaction created the object.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.claimed_large_object (xid xid8, oid oid, created tid, PRIMARY KEY (xid, oid));

-- Has one row for each write of a page, so its insert counter accounts for the counters of pg_largeobject.
-- truncated: the write also removed all later pages.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.dirty_page (xid xid8 NOT NULL, oid oid NOT NULL, number bigint NOT NULL, truncated boolean NOT NULL);
CREATE INDEX IF NOT EXISTS dirty_page_xid ON allwrite.dirty_page (xid);
REVOKE ALL ON allwrite.claimed_large_object, allwrite.dirty_page FROM PUBLIC;

-- Commands may update pg_largeobject_metadata. Between two commands, this counter must not move (catalog-writes.sql).
ALTER TABLE allwrite.catalog_checkpoint
  ADD COLUMN IF NOT EXISTS large_object_updates bigint DEFAULT pg_stat_get_xact_tuples_updated('pg_largeobject_metadata'::regclass);

-- Raises an error if a change to a large object could not be replicated from here.
CREATE OR REPLACE FUNCTION allwrite.begin_large_object_change() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text;
BEGIN
  -- The counters include earlier transactions until the backend flushes them.
  PERFORM pg_stat_force_next_flush();
  IF NOT current_setting('track_counts')::boolean THEN
    RAISE EXCEPTION 'large objects cannot be changed while track_counts is off' USING ERRCODE = '0A000',
      DETAIL = 'Allwrite uses the counters to detect direct writes to system catalogs.', HINT = 'Set track_counts to on.';
  END IF;
  IF current_setting('allwrite.ddl_depth', true) NOT IN ('', '0') THEN GET DIAGNOSTICS context = PG_CONTEXT; END IF;
  IF context IS NOT NULL AND allwrite.in_extension_script(context) OR session_user = 'allwrite' AND current_setting('session_replication_role') = 'replica' THEN
    RAISE EXCEPTION 'changing a large object in code that every node runs is not supported in a cluster' USING ERRCODE = '0A000',
      DETAIL = 'Every node runs extension scripts and functions that are declared IMMUTABLE.', HINT = 'Change the large object in a separate statement.';
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.begin_large_object_change() FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.is_large_object_claimed(object oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  RETURN EXISTS (SELECT FROM allwrite.claimed_large_object c WHERE c.xid = allwrite.raw_pg_current_xact_id_if_assigned() AND c.oid = object);
END $$;
REVOKE ALL ON FUNCTION allwrite.is_large_object_claimed(oid) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.raise_large_object_conflict(object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'could not serialize access due to concurrent update' USING ERRCODE = '40001',
    DETAIL = format('Another transaction changed large object %s.', object), HINT = 'Retry the transaction.';
END $$;
REVOKE ALL ON FUNCTION allwrite.raise_large_object_conflict(oid) FROM PUBLIC;

-- Locks an object and gives the transaction its certification key. Waits for the object's other writers on this node.
-- Afterwards, a new statement sees the object's latest pages at any isolation level.
CREATE OR REPLACE FUNCTION allwrite.claim_large_object(object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  PERFORM allwrite.begin_large_object_change();
  IF allwrite.is_large_object_claimed(object) THEN RETURN; END IF;
  UPDATE allwrite.large_object o SET version = o.version + 1 WHERE o.oid = object;
  -- The object has been unlinked, or it is newer than the snapshot.
  IF NOT FOUND THEN PERFORM allwrite.raise_large_object_conflict(object); END IF;
  INSERT INTO allwrite.claimed_large_object VALUES (allwrite.raw_pg_current_xact_id(), object);
END $$;
REVOKE ALL ON FUNCTION allwrite.claim_large_object(oid) FROM PUBLIC;

-- Replicates the creation of an object. Any role may call this: it fails unless the transaction has created the object
-- since its last DDL command, and has not recorded it yet.
CREATE OR REPLACE FUNCTION allwrite.record_lo_create(object oid) RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE created record;
BEGIN
  SELECT m.ctid AS place, pg_get_userbyid(m.lomowner) AS creator INTO STRICT created
    FROM pg_largeobject_metadata m WHERE m.oid = object AND allwrite.written_after(m.xmin, m.cmin, allwrite.last_checkpoint());
  INSERT INTO allwrite.large_object (oid, creator) VALUES (object, created.creator);
  INSERT INTO allwrite.claimed_large_object VALUES (allwrite.raw_pg_current_xact_id(), object, created.place)
  ON CONFLICT (xid, oid) DO UPDATE SET created = excluded.created;
  RETURN object;
END $$;

-- Replicates the removal of an object. Any role may call this: it fails unless the object is gone. Idempotent.
CREATE OR REPLACE FUNCTION allwrite.record_lo_unlink(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  DELETE FROM allwrite.large_object o WHERE o.oid = object;
  IF NOT FOUND AND allwrite.is_large_object_claimed(object) THEN RETURN; END IF;
  -- If the object was not locked when it was removed, another transaction may have added pages since.
  IF NOT FOUND OR allwrite.large_object_exists(object) OR allwrite.large_object_page_count(object) > 0 THEN
    PERFORM allwrite.raise_large_object_conflict(object);
  END IF;
  INSERT INTO allwrite.claimed_large_object VALUES (allwrite.raw_pg_current_xact_id(), object) ON CONFLICT DO NOTHING;
END $$;

-- Records the objects that commands have changed or removed, such as GRANT and DROP OWNED. PostgreSQL keeps a lock on
-- each of them. With its key, such a command cannot reach a node after another transaction has unlinked the object.
CREATE OR REPLACE FUNCTION allwrite.record_locked_large_objects() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE object oid;
BEGIN
  FOR object IN SELECT DISTINCT l.objid FROM pg_lock_status() l
                 WHERE l.locktype = 'object' AND l.classid = 'pg_largeobject'::regclass AND l.pid = allwrite.raw_pg_backend_pid() LOOP
    IF allwrite.large_object_exists(object) THEN PERFORM allwrite.claim_large_object(object); ELSE PERFORM allwrite.record_lo_unlink(object); END IF;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.record_locked_large_objects() FROM PUBLIC;

-- Returns 'a large object' if the transaction has changed one outside of the replaced functions and of DDL, for example
-- in C code. Otherwise returns NULL. The backend's counters rule this out for most transactions. They also count work
-- that was rolled back, so the catalog has the last word.
-- creations: the number of objects whose creation is recorded.
CREATE OR REPLACE FUNCTION allwrite.untracked_large_object(creations bigint) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  own CONSTANT xid8 := allwrite.raw_pg_current_xact_id_if_assigned();
  counting CONSTANT boolean := current_setting('track_counts')::boolean;
  written CONSTANT bigint := pg_stat_get_xact_tuples_inserted('pg_largeobject'::regclass) + pg_stat_get_xact_tuples_updated('pg_largeobject'::regclass);
  inserted CONSTANT bigint := pg_stat_get_xact_tuples_inserted('pg_largeobject_metadata'::regclass);
  updated CONSTANT bigint := pg_stat_get_xact_tuples_updated('pg_largeobject_metadata'::regclass);
  since bigint;
BEGIN
  IF counting AND written + inserted + updated = 0 THEN RETURN NULL; END IF;
  PERFORM pg_stat_force_next_flush();
  -- PostgreSQL takes this lock for reading too.
  IF NOT counting OR written > pg_stat_get_xact_tuples_inserted('allwrite.dirty_page'::regclass) THEN
    IF 'pg_largeobject'::regclass = ANY (allwrite.locked_relations('RowExclusiveLock')) THEN RETURN 'a large object'; END IF;
  END IF;
  IF counting AND inserted <= creations
     AND updated = coalesce((SELECT k.large_object_updates FROM allwrite.catalog_checkpoint k WHERE k.xid = own ORDER BY k.attempts DESC LIMIT 1), 0) THEN
    RETURN NULL;
  END IF;
  since := allwrite.last_checkpoint();
  -- A row that a rolled-back command has changed is visible again, with a combo command id.
  RETURN (SELECT 'a large object'
            FROM (SELECT oid, ctid, xmin, xmax, cmin FROM pg_largeobject_metadata WHERE allwrite.written_after(xmin, cmin, -1) OFFSET 0) m
           WHERE NOT EXISTS (SELECT FROM allwrite.large_object o WHERE o.oid = m.oid)
              OR m.cmin::text::bigint > since AND (m.xmax = 0 OR since < 0)
                 AND NOT EXISTS (SELECT FROM allwrite.claimed_large_object c WHERE c.xid = own AND c.oid = m.oid AND c.created = m.ctid)
           LIMIT 1);
END $$;
REVOKE ALL ON FUNCTION allwrite.untracked_large_object(bigint) FROM PUBLIC;

-- Sends the truncations first, and then the current contents of each written page that still exists.
CREATE OR REPLACE FUNCTION allwrite.send_dirty_pages() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
  -- 8 MB. This bounds the memory of the backend and of all agents. Smaller rows would be streamed more often.
  row_pages_max CONSTANT integer := 4096;
  own CONSTANT xid8 := allwrite.raw_pg_current_xact_id_if_assigned();
  dirty record; page bytea; objects oid[] := '{}'; numbers integer[] := '{}'; pages bytea[] := '{}';
BEGIN
  FOR dirty IN SELECT d.oid, min(d.number)::integer AS number, true AS truncated FROM allwrite.dirty_page d WHERE d.xid = own AND d.truncated GROUP BY d.oid
               UNION SELECT d.oid, d.number::integer, false FROM allwrite.dirty_page d WHERE d.xid = own
               ORDER BY truncated DESC, oid, number LOOP
    -- The concatenation decompresses the page.
    page := CASE WHEN NOT dirty.truncated THEN (SELECT p.data || '' FROM pg_largeobject p WHERE p.loid = dirty.oid AND p.pageno = dirty.number) END;
    CONTINUE WHEN page IS NULL AND NOT dirty.truncated;
    objects := array_append(objects, dirty.oid);
    numbers := array_append(numbers, dirty.number);
    pages := array_append(pages, page);
    CONTINUE WHEN cardinality(objects) < row_pages_max;
    PERFORM allwrite.send_large_object_pages(objects, numbers, pages);
    objects := '{}'; numbers := '{}'; pages := '{}';
  END LOOP;
  IF cardinality(objects) > 0 THEN PERFORM allwrite.send_large_object_pages(objects, numbers, pages); END IF;
  DELETE FROM allwrite.dirty_page d WHERE d.xid = own;
END $$;
REVOKE ALL ON FUNCTION allwrite.send_dirty_pages() FROM PUBLIC;

-- Called once at the end of a transaction, by unseen_writes(). Returns the result of untracked_large_object().
-- ddl: the transaction has journaled a command.
CREATE OR REPLACE FUNCTION allwrite.capture_large_objects(ddl boolean) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  own CONSTANT xid8 := allwrite.raw_pg_current_xact_id_if_assigned();
  counting CONSTANT boolean := current_setting('track_counts')::boolean;
  creations bigint := 0; untracked text;
BEGIN
  IF ddl OR NOT counting OR pg_stat_get_xact_tuples_deleted('pg_largeobject_metadata'::regclass) > 0 THEN PERFORM allwrite.record_locked_large_objects(); END IF;
  IF counting AND pg_stat_get_xact_tuples_inserted('allwrite.claimed_large_object'::regclass) = 0 THEN
    RETURN allwrite.untracked_large_object(0);
  END IF;
  SELECT count(c.created) INTO creations FROM allwrite.claimed_large_object c WHERE c.xid = own;
  untracked := allwrite.untracked_large_object(creations);
  IF untracked IS NOT NULL THEN RETURN untracked; END IF;
  -- The counter includes rolled-back claims, and the transaction may be read-only by now.
  IF EXISTS (SELECT FROM allwrite.dirty_page d WHERE d.xid = own) THEN PERFORM allwrite.send_dirty_pages(); END IF;
  IF EXISTS (SELECT FROM allwrite.claimed_large_object c WHERE c.xid = own) THEN DELETE FROM allwrite.claimed_large_object c WHERE c.xid = own; END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.capture_large_objects(boolean) FROM PUBLIC;

-- Called before each DDL command.
CREATE OR REPLACE FUNCTION allwrite.check_large_objects() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.reject_catalog_write(allwrite.untracked_large_object(pg_stat_get_xact_tuples_inserted('allwrite.large_object'::regclass)))
$$;
REVOKE ALL ON FUNCTION allwrite.check_large_objects() FROM PUBLIC;
