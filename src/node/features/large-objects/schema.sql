/**
 * The two replicated tables that carry changes to large objects, and the triggers that apply them on other nodes.
 *
 * To capture, certification, the journal and backups, these are ordinary rows. The triggers fire only during apply
 * (ENABLE REPLICA), in the transaction that applies the rest of the record.
 */

-- vacuumlo keeps every object that a column of type oid refers to, in any table. It does not look through domains.
DO $$ BEGIN CREATE DOMAIN allwrite.large_object_id AS oid; EXCEPTION WHEN duplicate_object THEN NULL; END $$;

-- Has one row for each large object. A transaction inserts, updates or deletes the row when it creates, changes or
-- unlinks the object. The row is therefore the object's lock on this node and its certification key in the cluster.
-- creator: the role that created the object. Other nodes create it as that role, so its default privileges apply.
CREATE TABLE IF NOT EXISTS allwrite.large_object (oid allwrite.large_object_id PRIMARY KEY, creator name NOT NULL, version bigint NOT NULL DEFAULT 0);

-- Carries pages. The arrays are parallel, and a NULL page removes all of the object's pages from that number on. Such
-- entries come before the pages. A row exists only briefly within its transaction.
CREATE TABLE IF NOT EXISTS allwrite.large_object_pages (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  objects oid[],
  numbers integer[],
  pages bytea[] STORAGE EXTERNAL
);
REVOKE ALL ON allwrite.large_object, allwrite.large_object_pages FROM PUBLIC;

-- Tests the latest state, regardless of the transaction's snapshot, as PostgreSQL does when it writes an object.
CREATE OR REPLACE FUNCTION allwrite.large_object_exists(object oid) RETURNS boolean
LANGUAGE sql VOLATILE RETURN has_largeobject_privilege(object, 'UPDATE') IS NOT NULL;

CREATE OR REPLACE FUNCTION allwrite.apply_large_object() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- The row comes from a client session that runs with session_replication_role = replica.
  IF session_user <> 'allwrite' THEN RETURN NULL; END IF;
  IF tg_op = 'INSERT' THEN
    PERFORM set_config('role', NEW.creator, true);
    PERFORM allwrite.raw_lo_create(NEW.oid);
    PERFORM set_config('role', 'none', true);
  -- If the record contains DROP OWNED, that command has already removed the object.
  ELSIF allwrite.large_object_exists(OLD.oid) THEN
    PERFORM allwrite.raw_lo_unlink(OLD.oid);
  END IF;
  RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_large_object() FROM PUBLIC;
CREATE OR REPLACE TRIGGER apply AFTER INSERT OR DELETE ON allwrite.large_object FOR EACH ROW EXECUTE FUNCTION allwrite.apply_large_object();
ALTER TABLE allwrite.large_object ENABLE REPLICA TRIGGER apply;

CREATE OR REPLACE FUNCTION allwrite.apply_large_object_pages() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE sent record;
BEGIN
  IF session_user <> 'allwrite' THEN RETURN NEW; END IF;
  -- A join that is planned while the catalog is empty would scan the arrays once for each existing page.
  FOR sent IN SELECT s.object, s.number AS first, CASE WHEN s.page IS NULL THEN 2147483647 ELSE s.number END AS last
                FROM unnest(NEW.objects, NEW.numbers, NEW.pages) AS s (object, number, page) LOOP
    DELETE FROM pg_largeobject p WHERE p.loid = sent.object AND p.pageno BETWEEN sent.first AND sent.last;
  END LOOP;
  INSERT INTO pg_largeobject SELECT * FROM unnest(NEW.objects, NEW.numbers, NEW.pages) AS s (object, number, page) WHERE s.page IS NOT NULL;
  -- The record deletes the row next, so only its key is stored.
  NEW := (NEW.id, NULL::oid[], NULL::integer[], NULL::bytea[]);
  RETURN NEW;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_large_object_pages() FROM PUBLIC;
CREATE OR REPLACE TRIGGER apply BEFORE INSERT ON allwrite.large_object_pages FOR EACH ROW EXECUTE FUNCTION allwrite.apply_large_object_pages();
ALTER TABLE allwrite.large_object_pages ENABLE REPLICA TRIGGER apply;

-- Replicates one row of pages.
CREATE OR REPLACE FUNCTION allwrite.send_large_object_pages(objects oid[], numbers integer[], pages bytea[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE place tid;
BEGIN
  INSERT INTO allwrite.large_object_pages (objects, numbers, pages) VALUES ($1, $2, $3) RETURNING ctid INTO place;
  -- Deleting the row deletes about one TOAST row for each page.
  PERFORM allwrite.before_page_changes(0);
  DELETE FROM allwrite.large_object_pages p WHERE p.ctid = place;
END $$;
REVOKE ALL ON FUNCTION allwrite.send_large_object_pages(oid[], integer[], bytea[]) FROM PUBLIC;
