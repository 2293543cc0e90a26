/**
 * The replacements for the built-in functions that write large objects. Each lets the built-in do the work, and records
 * it (capture.sql).
 *
 * PostgreSQL checks privileges when an object is created, opened or unlinked, so those built-ins run as the caller and
 * all roles may execute them. Writing needs only a descriptor, so those built-ins run as the agent.
 */

GRANT EXECUTE ON FUNCTION allwrite.raw_lo_create(oid), allwrite.raw_lo_open(oid, integer), allwrite.raw_lo_unlink(oid) TO PUBLIC;

-- Raises the error of the built-in with this name.
CREATE OR REPLACE FUNCTION allwrite.require_read_write(name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF current_setting('transaction_read_only')::boolean THEN
    RAISE EXCEPTION 'cannot execute %() in a read-only transaction', name USING ERRCODE = '25006';
  END IF;
END $$;

-- Returns the OID for a new object. The servers' OID counters would collide, so it is drawn at random. If two nodes
-- draw the same one at the same time, certification aborts one of the transactions. The range leaves out the OIDs that
-- dumps usually contain, and those that do not fit in a signed integer.
CREATE OR REPLACE FUNCTION allwrite.before_lo_create(wanted oid) RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE drawn bigint;
BEGIN
  PERFORM allwrite.begin_large_object_change();
  IF wanted <> 0 THEN
    -- DROP OWNED may have removed an object with this OID.
    IF EXISTS (SELECT FROM allwrite.large_object o WHERE o.oid = wanted) THEN PERFORM allwrite.record_locked_large_objects(); END IF;
    RETURN wanted;
  END IF;
  LOOP
    -- random() would depend on the session's seed.
    drawn := hashtext(gen_random_uuid()::text) & 2147483647;
    IF drawn >= 16777216 AND NOT allwrite.large_object_exists(drawn::oid) THEN RETURN drawn; END IF;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_create(oid) RETURNS oid
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.require_read_write('lo_create');
  RETURN allwrite.record_lo_create(allwrite.raw_lo_create(allwrite.before_lo_create($1)));
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_creat(integer) RETURNS oid
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.require_read_write('lo_creat');
  RETURN lo_create(0);
END $$;

-- Waits for the object's other writers, which the built-in would report as "tuple concurrently updated". A session
-- that cannot become the owner may not lock the object.
CREATE OR REPLACE FUNCTION allwrite.before_lo_unlink(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
  PERFORM allwrite.begin_large_object_change();
  PERFORM FROM allwrite.large_object o
   WHERE o.oid = object AND (SELECT pg_has_role(session_user, m.lomowner, 'MEMBER') FROM pg_largeobject_metadata m WHERE m.oid = object) FOR UPDATE;
  PERFORM allwrite.before_page_changes(allwrite.large_object_page_count(object));
END $$;

-- Unlinking an object deletes its comment. After a COMMENT in the same transaction, that looks like DML on
-- pg_description (catalog-writes.sql), so this accepts it.
CREATE OR REPLACE FUNCTION allwrite.after_lo_unlink(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.record_lo_unlink(object);
  IF pg_stat_get_xact_tuples_deleted('pg_description'::regclass) = 0 OR allwrite.last_checkpoint() < 0 THEN RETURN; END IF;
  IF allwrite.directly_written_catalogs() = '{pg_description}' THEN
    PERFORM allwrite.check_large_objects();
    PERFORM allwrite.take_catalog_checkpoint();
  END IF;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_unlink(oid) RETURNS integer
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.require_read_write('lo_unlink');
  PERFORM allwrite.before_lo_unlink($1);
  PERFORM allwrite.raw_lo_unlink($1);
  PERFORM allwrite.after_lo_unlink($1);
  RETURN 1;
END $$;

-- PostgreSQL cannot tell which object a descriptor refers to. A setting therefore holds the OID of each descriptor that
-- was opened for writing, in ten digits. Any role can change it, so each write verifies that it reached that object.
CREATE OR REPLACE FUNCTION allwrite.open_for_writing(object oid, mode integer) RETURNS integer
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  descriptor integer := allwrite.raw_lo_open(object, mode);
  known text := coalesce(current_setting('allwrite.descriptors', true), '');
BEGIN
  PERFORM set_config('allwrite.descriptors', concat(rpad(known, descriptor * 10), lpad(object::text, 10), substr(known, descriptor * 10 + 11)), true);
  RETURN descriptor;
END $$;

-- The planner inlines this, so a descriptor for reading gets the snapshot of the calling statement.
CREATE OR REPLACE FUNCTION pg_catalog.lo_open(oid, integer) RETURNS integer
LANGUAGE sql VOLATILE RETURN CASE WHEN $2 & @writeMode@ = 0 THEN allwrite.raw_lo_open($1, $2) ELSE allwrite.open_for_writing($1, $2) END;

CREATE OR REPLACE FUNCTION allwrite.raise_unknown_descriptor(descriptor integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'cannot determine the large object of descriptor %', descriptor USING ERRCODE = '0A000',
    HINT = 'Open it with lo_open(), and do not run RESET ALL while it is open.';
END $$;
REVOKE ALL ON FUNCTION allwrite.raise_unknown_descriptor(integer) FROM PUBLIC;

-- Claims and returns the object that lo_open() noted for the descriptor.
CREATE OR REPLACE FUNCTION allwrite.claim_descriptor(descriptor integer) RETURNS oid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE object oid;
BEGIN
  -- Fails unless the descriptor is open for writing.
  PERFORM allwrite.raw_lowrite(descriptor, '');
  object := nullif(btrim(substr(current_setting('allwrite.descriptors', true), descriptor * 10 + 1, 10)), '');
  IF object IS NULL THEN PERFORM allwrite.raise_unknown_descriptor(descriptor); END IF;
  PERFORM allwrite.claim_large_object(object);
  RETURN object;
END $$;
REVOKE ALL ON FUNCTION allwrite.claim_descriptor(integer) FROM PUBLIC;

-- Deletes the affected pages and writes them again as a whole, because an update would end the pause in streaming
-- (streaming.sql). As in PostgreSQL, a gap before the data is filled with zeros.
CREATE OR REPLACE FUNCTION pg_catalog.lowrite(integer, bytea) RETURNS integer
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  object_bytes_max CONSTANT bigint := 2147483647::bigint * @pageBytes@;
  object oid; start bigint; stop bigint; first integer; last integer; head bytea; tail bytea;
BEGIN
  PERFORM allwrite.require_read_write('lowrite');
  start := lo_tell64($1);
  stop := start + length($2);
  -- The built-in writes nothing in these cases.
  IF stop = start OR stop > object_bytes_max THEN RETURN allwrite.raw_lowrite($1, $2); END IF;
  object := allwrite.claim_descriptor($1);
  first := start / @pageBytes@;
  last := (stop - 1) / @pageBytes@;
  INSERT INTO allwrite.dirty_page SELECT allwrite.raw_pg_current_xact_id(), object, n, false FROM generate_series(first, last) n;
  PERFORM allwrite.before_page_changes(last - first + 1);
  WITH replaced AS (DELETE FROM pg_largeobject p WHERE p.loid = object AND p.pageno BETWEEN first AND last
                    RETURNING p.pageno, CASE WHEN p.pageno IN (first, last) THEN p.data END AS data)
  SELECT coalesce((SELECT r.data FROM replaced r WHERE r.pageno = first), ''), coalesce((SELECT r.data FROM replaced r WHERE r.pageno = last), '') INTO head, tail;
  head := substr(head || decode(repeat('00', (start % @pageBytes@)::integer), 'hex'), 1, (start % @pageBytes@)::integer);
  tail := substr(tail, ((stop - 1) % @pageBytes@)::integer + 2);
  PERFORM lo_lseek64($1, start - length(head), 0);
  PERFORM allwrite.raw_lowrite($1, head || $2 || tail);
  PERFORM lo_lseek64($1, stop, 0);
  IF NOT EXISTS (SELECT FROM pg_largeobject p WHERE p.loid = object AND p.pageno = first) THEN PERFORM allwrite.raise_unknown_descriptor($1); END IF;
  RETURN length($2);
END $$;

-- The built-in writes the page that contains the new end. The later pages are deleted first, while streaming is paused.
CREATE OR REPLACE FUNCTION pg_catalog.lo_truncate64(integer, bigint) RETURNS integer
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  last CONSTANT bigint := $2 / @pageBytes@;
  object oid; previous tid;
BEGIN
  PERFORM allwrite.require_read_write('lo_truncate64');
  object := allwrite.claim_descriptor($1);
  INSERT INTO allwrite.dirty_page VALUES (allwrite.raw_pg_current_xact_id(), object, last, true);
  PERFORM allwrite.before_page_changes(allwrite.large_object_page_count(object) - last);
  DELETE FROM pg_largeobject p WHERE p.loid = object AND p.pageno > last;
  SELECT p.ctid INTO previous FROM pg_largeobject p WHERE p.loid = object AND p.pageno = last;
  PERFORM allwrite.raw_lo_truncate64($1, $2);
  IF NOT EXISTS (SELECT FROM pg_largeobject p WHERE p.loid = object AND p.pageno = last AND p.ctid IS DISTINCT FROM previous) THEN
    PERFORM allwrite.raise_unknown_descriptor($1);
  END IF;
  RETURN 0;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_truncate(integer, integer) RETURNS integer
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.require_read_write('lo_truncate');
  RETURN lo_truncate64($1, $2);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_put(oid, bigint, bytea) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE descriptor integer;
BEGIN
  PERFORM allwrite.require_read_write('lo_put');
  descriptor := allwrite.open_for_writing($1, @writeMode@);
  PERFORM lo_lseek64(descriptor, $2, 0);
  PERFORM lowrite(descriptor, $3);
  PERFORM lo_close(descriptor);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_from_bytea(oid, bytea) RETURNS oid
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE object oid;
BEGIN
  PERFORM allwrite.require_read_write('lo_from_bytea');
  object := lo_create($1);
  PERFORM lo_put(object, 0, $2);
  RETURN object;
END $$;

-- Reads a file for a role that is not a superuser, but has been granted lo_import().
CREATE OR REPLACE FUNCTION allwrite.read_imported_file(path text, start bigint, bytes bigint) RETURNS bytea
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT (has_function_privilege(allwrite.session_role(), 'lo_import(text)', 'EXECUTE')
          OR has_function_privilege(allwrite.session_role(), 'lo_import(text, oid)', 'EXECUTE')) THEN
    RAISE EXCEPTION 'permission denied for function lo_import' USING ERRCODE = '42501';
  END IF;
  RETURN pg_read_binary_file(path, start, bytes);
END $$;

-- The body of both forms of lo_import(), which are granted separately.
CREATE OR REPLACE FUNCTION allwrite.import_large_object(path text, wanted oid) RETURNS oid
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  piece_bytes CONSTANT bigint := 1024 * 1024;
  is_superuser CONSTANT boolean := (SELECT r.rolsuper FROM pg_roles r WHERE r.rolname = current_user);
  object oid; piece bytea; start bigint := 0;
BEGIN
  PERFORM allwrite.require_read_write('lo_import');
  object := lo_create(wanted);
  LOOP
    IF is_superuser THEN piece := pg_read_binary_file(path, start, piece_bytes); ELSE piece := allwrite.read_imported_file(path, start, piece_bytes); END IF;
    PERFORM lo_put(object, start, piece);
    start := start + length(piece);
    IF length(piece) < piece_bytes THEN RETURN object; END IF;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.lo_import(text) RETURNS oid
LANGUAGE sql STRICT AS 'SELECT allwrite.import_large_object($1, 0::pg_catalog.oid)';
CREATE OR REPLACE FUNCTION pg_catalog.lo_import(text, oid) RETURNS oid
LANGUAGE sql STRICT AS 'SELECT allwrite.import_large_object($1, $2)';

DO $$
DECLARE replacement record;
BEGIN
  FOR replacement IN
    SELECT p.oid, p.proname, p.proacl, (@fixedOidBase@ + b.oid::bigint)::oid AS fixed
      FROM pg_proc b JOIN pg_proc p ON p.proname = substr(b.proname, 5) AND p.proargtypes = b.proargtypes AND p.pronamespace = 'pg_catalog'::regnamespace
     WHERE b.pronamespace = 'allwrite'::regnamespace AND b.proname ~ '^raw_lo(_|write)' LOOP
    -- Like the built-in, lo_import() must be granted. pg_dump omits initial privileges.
    IF replacement.proname = 'lo_import' AND replacement.proacl IS NULL THEN
      EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', replacement.oid::regprocedure);
      INSERT INTO pg_init_privs SELECT p.oid, 'pg_proc'::regclass, 0, 'i', p.proacl FROM pg_proc p WHERE p.oid = replacement.oid;
    END IF;
    -- Drivers look up these OIDs once for the fast-path protocol, and a pooled session can move to another node. The
    -- OIDs must therefore be the same on all nodes, also if each node has installed the functions itself.
    CONTINUE WHEN replacement.oid = replacement.fixed OR EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = replacement.oid);
    UPDATE pg_proc SET oid = replacement.fixed WHERE oid = replacement.oid;
    UPDATE pg_depend SET objid = replacement.fixed WHERE classid = 'pg_proc'::regclass AND objid = replacement.oid;
    UPDATE pg_init_privs SET objoid = replacement.fixed WHERE classoid = 'pg_proc'::regclass AND objoid = replacement.oid;
  END LOOP;
END $$;

-- The trigger function of the extension "lo" calls the built-in lo_unlink() from C, which cannot pause streaming. Each
-- node therefore gives it this body, after DDL and when the agent starts (settle.sql).
CREATE OR REPLACE FUNCTION allwrite.replace_lo_manage() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT EXISTS (SELECT FROM pg_proc p WHERE p.proname = 'lo_manage' AND p.probin = '$libdir/lo') THEN RETURN; END IF;
  UPDATE pg_proc SET prolang = (SELECT l.oid FROM pg_language l WHERE l.lanname = 'plpgsql'), probin = NULL, prosrc = $body$
DECLARE previous pg_catalog.text; replacement pg_catalog.text;
BEGIN
  IF tg_level OPERATOR(pg_catalog.<>) 'ROW' THEN RAISE EXCEPTION '%: must be fired for row', tg_name; END IF;
  IF tg_nargs OPERATOR(pg_catalog.=) 0 THEN RAISE EXCEPTION '%: no column name provided in the trigger definition', tg_name; END IF;
  EXECUTE pg_catalog.format('SELECT ($1).%1$I::pg_catalog.text, ($2).%1$I::pg_catalog.text', tg_argv[0]) INTO previous, replacement USING OLD, NEW;
  IF previous IS NOT NULL AND (previous OPERATOR(pg_catalog.=) replacement) IS NOT TRUE THEN PERFORM pg_catalog.lo_unlink(previous::pg_catalog.oid); END IF;
  IF tg_op OPERATOR(pg_catalog.=) 'DELETE' THEN RETURN OLD; END IF;
  RETURN NEW;
END $body$
   WHERE proname = 'lo_manage' AND probin = '$libdir/lo';
END $$;
REVOKE ALL ON FUNCTION allwrite.replace_lo_manage() FROM PUBLIC;
