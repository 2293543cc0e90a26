/**
 * Keeps the cost of decoding linear in the size of a large object.
 *
 * Each page is a catalog row. Whenever the decoder streams a running transaction, it goes through all of that
 * transaction's catalog changes so far, and the capture stream does this at every change (ADR 53). Writing 100 MB would
 * delay all commits on the node for minutes.
 *
 * Streaming is therefore paused before many pages change (catalog/sql/capture/streaming.sql). An update of a catalog
 * row would end the pause, so pages are replaced by a delete and an insert (functions.sql).
 */

-- Pauses streaming, unless the transaction is still small after it has changed that many more pages.
CREATE OR REPLACE FUNCTION allwrite.before_page_changes(pages bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Streaming this many page changes one by one takes about a millisecond.
  streamed_pages_max CONSTANT integer := 128;
BEGIN
  IF pages + pg_stat_get_xact_tuples_inserted('pg_largeobject'::regclass) + pg_stat_get_xact_tuples_deleted('pg_largeobject'::regclass) > streamed_pages_max THEN
    PERFORM allwrite.pause_streaming();
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.before_page_changes(bigint) FROM PUBLIC;

-- Called before DROP OWNED, which updates catalogs and so would end a pause before it deletes the pages. This deletes
-- them first. If the command fails, that is rolled back with it. A role list in another form only takes longer.
CREATE OR REPLACE FUNCTION allwrite.empty_owned_large_objects(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  role_name CONSTANT text := '(?:"(?:[^"]|"")+"|\w+)';
  list text := substring(statement FROM format('(?i)^\s*drop\s+owned\s+by\s+(%1$s(?:\s*,\s*%1$s)*)(?:\s+(?:cascade|restrict))?[\s;]*$', role_name));
  roles oid[] := ARRAY(SELECT to_regrole(CASE WHEN lower(m[1]) IN ('current_user', 'current_role', 'session_user') THEN NULL ELSE m[1] END)::oid
                         FROM regexp_matches(list, role_name, 'g') m);
  object oid;
BEGIN
  FOR object IN SELECT m.oid FROM pg_largeobject_metadata m WHERE m.lomowner = ANY (roles) LOOP
    PERFORM allwrite.claim_large_object(object);
    PERFORM allwrite.before_page_changes(allwrite.large_object_page_count(object));
    -- The owner may have changed before the object was locked.
    DELETE FROM pg_largeobject p WHERE p.loid = object AND EXISTS (SELECT FROM pg_largeobject_metadata m WHERE m.oid = object AND m.lomowner = ANY (roles));
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.empty_owned_large_objects(text) FROM PUBLIC;

-- An upper bound, because an object may be sparse.
CREATE OR REPLACE FUNCTION allwrite.large_object_page_count(object oid) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  RETURN coalesce((SELECT max(p.pageno)::bigint + 1 FROM pg_largeobject p WHERE p.loid = object), 0);
END $$;
REVOKE ALL ON FUNCTION allwrite.large_object_page_count(oid) FROM PUBLIC;
