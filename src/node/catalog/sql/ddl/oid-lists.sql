/**
 * The origin node lists the objects that a command has created, with their OIDs. After the replay, another node
 * compares its own new objects with that list, and renumbers those that differ (apply/renumber.sql). If it cannot, the
 * replay fails, and the applier looks for a remedy (apply/sql-applier/remedies.ts). The OIDs are certified, so no two
 * committed commands assign the same one (capture/schema-names.ts).
 *
 * A TOAST table that has rows keeps its OID, because each pointer to one of its values contains it.
 */

-- The catalogs of this database whose rows have OIDs. Large objects are replicated with theirs.
DO $do$ BEGIN EXECUTE format(
  'CREATE OR REPLACE FUNCTION allwrite.oid_catalogs() RETURNS oid[] LANGUAGE sql IMMUTABLE RETURN %L::oid[]',
  ARRAY(SELECT c.oid FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = 'oid'
         WHERE c.oid < 10000 AND c.relkind = 'r' AND NOT c.relisshared AND c.relname <> 'pg_largeobject_metadata'
           ORDER BY c.oid));
END $do$;

-- Identifies an object without its OID, which some names contain. Returns NULL for the agent's triggers, which are
-- local to a node.
-- start, stop: the range of the command's OIDs.
CREATE OR REPLACE FUNCTION allwrite.object_key(catalog oid, object oid, start bigint, stop bigint) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off
  SET plan_cache_mode = force_generic_plan AS $$
DECLARE described record; fired record;
BEGIN
  IF catalog = 'pg_enum'::regclass THEN
    -- PostgreSQL sorts even OIDs by their value. If the older labels differ between the nodes, the new ones must not
    -- match either.
    RETURN (SELECT concat_ws(' ', e.enumtypid::regtype, e.enumlabel, (
              SELECT sum(o.oid::bigint) FROM pg_enum o
               WHERE o.enumtypid = e.enumtypid AND NOT EXISTS (SELECT FROM allwrite.oid_ranges(start, stop) r
                 WHERE o.oid BETWEEN r.low AND r.high)))
              FROM pg_enum e WHERE e.oid = object);
  ELSIF catalog = 'pg_trigger'::regclass THEN
    SELECT * INTO fired FROM pg_trigger t WHERE t.oid = object AND t.tgisinternal;
    IF FOUND THEN
      RETURN (pg_identify_object('pg_constraint'::regclass, nullif(fired.tgconstraint, 0), 0)).identity
        || concat(' ', fired.tgrelid::regclass, ' ', fired.tgfoid::regproc, ' ', fired.tgtype);
    END IF;
  END IF;
  described := pg_identify_object(catalog, object, 0);
  IF catalog <> 'pg_class'::regclass OR described.schema <> 'pg_toast' THEN RETURN described.identity; END IF;
  RETURN (SELECT concat(described.type, ' of ', d.refobjid::regclass) FROM pg_depend d
           WHERE d.classid = 'pg_class'::regclass AND d.deptype = 'i'
             AND d.objid = coalesce((SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = object), object) LIMIT 1);
END $$;
REVOKE ALL ON FUNCTION allwrite.object_key(oid, oid, bigint, bigint) FROM PUBLIC;

-- The objects that this transaction created with an OID after `start`, up to `stop`, and the hashes of their keys.
CREATE OR REPLACE FUNCTION allwrite.created_objects(start bigint, stop bigint)
  RETURNS TABLE (catalog oid, object oid, key text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE range record; query text;
BEGIN
  SELECT string_agg(format('SELECT tableoid, oid, xmin FROM %s WHERE oid BETWEEN $1 AND $2', c::regclass),
    ' UNION ALL ') INTO query
    FROM unnest(allwrite.oid_catalogs()) c WHERE pg_stat_get_xact_tuples_inserted(c) > 0
      OR NOT current_setting('track_counts')::boolean;
  FOR range IN SELECT * FROM allwrite.oid_ranges(start, stop) WHERE query IS NOT NULL LOOP
    FOR catalog, object IN EXECUTE format('SELECT tableoid, oid FROM (%s OFFSET 0) made WHERE allwrite.own_write(xmin)',
      query) USING range.low, range.high LOOP
      key := to_hex(hashtextextended(allwrite.object_key(catalog, object, start, stop), catalog::bigint));
      IF key IS NOT NULL THEN RETURN NEXT; END IF;
    END LOOP;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.created_objects(bigint, bigint) FROM PUBLIC;

-- On the origin. Returns those objects as a setting for the replay.
CREATE OR REPLACE FUNCTION allwrite.oid_list(start bigint, stop bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.own_oid_slot() IS NULL THEN RETURN '{}'; END IF;
  RETURN (SELECT jsonb_strip_nulls(jsonb_build_object('allwrite.objects',
    jsonb_agg(jsonb_build_array(o.catalog::bigint, o.object::bigint, o.key))::text))
            FROM allwrite.created_objects(start, stop) o);
END $$;
REVOKE ALL ON FUNCTION allwrite.oid_list(bigint, bigint) FROM PUBLIC;

-- Called before the replay. If the counter cannot stop at the origin's first OID, the command takes provisional OIDs.
-- So do all later commands of the transaction: PostgreSQL lets a new enum be used at once only under the OID with which
-- it was created.
CREATE OR REPLACE FUNCTION allwrite.prepare_oids(settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE first bigint := settings ->> 'allwrite.first_oid'; moved bigint;
BEGIN
  PERFORM allwrite.reach_oid(first);
  IF NOT settings ? 'allwrite.objects' OR allwrite.oid_distance(allwrite.reached_oid(first::oid), first) = 1
     AND NOT settings ? 'allwrite.renumber' AND current_setting('allwrite.renumbered', true) IS DISTINCT FROM 'on' THEN
    RETURN;
  END IF;
  -- While temporary objects are created, the counter stays where it is, unless the origin's OIDs are next.
  IF allwrite.has_temporary_ddl() AND NOT settings ? 'allwrite.renumber'
     AND allwrite.oid_distance(allwrite.reached_oid(first::oid), first) > 128 THEN
    RETURN;
  END IF;
  -- If the command could take the origin's OIDs, the counter must move, even during a local command.
  moved := CASE WHEN settings ? 'allwrite.renumber'
      OR allwrite.oid_distance(allwrite.reached_oid(first::oid), first) <= 16
    THEN allwrite.enter_local_oids() ELSE allwrite.try_to_move_oids(NULL) END;
  IF moved IS NOT NULL THEN PERFORM set_config('allwrite.reached_oid', moved::text, true); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.prepare_oids(jsonb) FROM PUBLIC;

-- Frees an OID that an object of this node has, if nothing depends on that object's OID. Otherwise fails, and names the
-- object.
CREATE OR REPLACE FUNCTION allwrite.vacate_oid(catalog regclass, object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE is_own boolean; holder text; spare oid;
BEGIN
  EXECUTE format('SELECT allwrite.own_write(xmin) FROM %s WHERE oid = $1', catalog) INTO is_own USING object;
  IF is_own IS NULL THEN RETURN; END IF;
  holder := CASE WHEN catalog = 'pg_enum'::regclass THEN (SELECT e.enumtypid::regtype::text FROM pg_enum e
    WHERE e.oid = object)
                 ELSE (pg_identify_object(catalog, object, 0)).identity END;
  IF catalog = 'pg_namespace'::regclass AND holder ~ '^"?pg_(toast_)?temp_\d' THEN
    -- A backend remembers the OID of its temporary schema. The schema's number is the backend's slot.
    PERFORM allwrite.raw_pg_terminate_backend(a.pid, 5000) FROM pg_stat_get_activity(NULL) a
     WHERE a.pid = pg_stat_get_backend_pid(substring(holder, '\d+')::integer) AND a.backend_type = 'client backend'
       AND a.usesysid <> 'allwrite'::regrole;
  ELSIF is_own OR NOT (catalog = 'pg_attrdef'::regclass OR catalog = 'pg_trigger'::regclass
    AND allwrite.object_key(catalog, object, 0, 0) IS NULL
                       OR catalog IN ('pg_namespace'::regclass, 'pg_proc'::regclass)
                         AND holder ~ '^"?@copySchemaPrefix@\d') THEN
    RAISE EXCEPTION 'cannot assign OID % of the origin node, because % has it on this node', object, holder
      USING ERRCODE = '42710';
  END IF;
  PERFORM allwrite.enter_local_oids();
  spare := pg_nextoid(catalog, 'oid', (SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = catalog
    AND i.indisprimary));
  PERFORM allwrite.renumber(jsonb_build_object(catalog::oid::text, jsonb_build_object(object::text, spare::bigint)),
    false);
END $$;
REVOKE ALL ON FUNCTION allwrite.vacate_oid(regclass, oid) FROM PUBLIC;

-- Returns true for a TOAST table that has rows, and for its index.
CREATE OR REPLACE FUNCTION allwrite.is_filled_toast(relation oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_class c
    WHERE c.oid = coalesce((SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = relation), relation)
                    AND c.relkind = 't' AND pg_relation_size(c.oid) > 0)
$$;
REVOKE ALL ON FUNCTION allwrite.is_filled_toast(oid) FROM PUBLIC;

-- Called after the replay, once the new relations have the origin's names.
CREATE OR REPLACE FUNCTION allwrite.adopt_oids(settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE start bigint := allwrite.reached_oid((settings ->> 'allwrite.first_oid')::oid);
  stop bigint := allwrite.replayed_oid(); moves jsonb;
BEGIN
  -- The origin also lists the objects of nested commands, which have their own statements.
  -- Two objects rarely have the same key, as collations for different encodings do.
  WITH wanted AS MATERIALIZED (
    SELECT (o ->> 1)::oid AS object, o ->> 2 AS key, row_number() OVER (PARTITION BY o ->> 2
      ORDER BY (o ->> 1)::oid) AS nth
      FROM jsonb_array_elements((settings ->> 'allwrite.objects')::jsonb) o),
  here AS MATERIALIZED (SELECT o.*, row_number() OVER (PARTITION BY o.key ORDER BY o.object) AS nth
    FROM allwrite.created_objects(start, stop) o)
  SELECT jsonb_object_agg(m.catalog, m.oids) INTO moves FROM (
    SELECT h.catalog::text, jsonb_object_agg(h.object::text, w.object::bigint) AS oids
      FROM here h JOIN wanted w USING (key, nth)
     WHERE CASE WHEN h.object = w.object THEN false WHEN h.catalog = 'pg_class'::regclass
       THEN NOT allwrite.is_filled_toast(h.object) ELSE true END
     GROUP BY h.catalog) m;
  IF moves IS NULL THEN RETURN; END IF;
  PERFORM set_config('allwrite.renumbered', 'on', true);
  PERFORM allwrite.vacate_oid(m.catalog, m.new) FROM allwrite.oid_moves(moves) m;
  PERFORM allwrite.renumber(moves, true);
END $$;
REVOKE ALL ON FUNCTION allwrite.adopt_oids(jsonb) FROM PUBLIC;
