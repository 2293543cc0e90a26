/**
 * Changes the OIDs of objects that the running transaction has just created, in all catalog rows that contain them
 * (ddl/oid-lists.sql). No other transaction has seen these objects. Only an extension's script can have stored their
 * OIDs in a table, and the origin's rows replace those (ddl/extensions.sql).
 *
 * The argument `moves` maps the OID of a catalog to an object that maps the old OIDs of its rows to the new ones.
 */

CREATE OR REPLACE FUNCTION allwrite.oid_moves(moves jsonb) RETURNS TABLE (catalog oid, old oid, new oid)
LANGUAGE sql IMMUTABLE BEGIN ATOMIC
  SELECT c.key::oid, o.key::oid, o.value::oid FROM jsonb_each(moves) c, jsonb_each_text(c.value) o;
END;

CREATE OR REPLACE FUNCTION allwrite.moved_oid(moves jsonb, catalog oid, object oid) RETURNS oid
LANGUAGE sql IMMUTABLE RETURN coalesce((moves -> catalog::text ->> object::text)::oid, object);

CREATE OR REPLACE FUNCTION allwrite.moved_oids(moves jsonb, catalog oid, objects oid[]) RETURNS oid[]
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  FOR i IN coalesce(array_lower(objects, 1), 1) .. coalesce(array_upper(objects, 1), 0) LOOP
    objects[i] := allwrite.moved_oid(moves, catalog, objects[i]);
  END LOOP;
  RETURN objects;
END $$;

-- Returns a constant of a node tree with the new OIDs in its value. PostgreSQL prints the value's bytes as signed or
-- unsigned numbers, and reads both.
-- oids: maps old OIDs to new ones, for all catalogs.
CREATE OR REPLACE FUNCTION allwrite.moved_constant(oids jsonb, constant text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  parts text[] := regexp_match(constant, '^(:consttype (\d+) .* \[ )([-\d ]*) \]$');
  bytes bigint[] := string_to_array(parts[3], ' ');
  word bigint;
BEGIN
  -- Arrays, rows and ranges contain the OID of their type. All of these OIDs are aligned.
  IF parts IS NULL OR NOT EXISTS (
       SELECT FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem AND t.typlen = -1 WHERE t.oid = pg_basetype(parts[2]::oid)
          AND (coalesce(e.oid, t.oid) = ANY ('{@identifierTypes@}') OR t.typtype IN ('c', 'e', 'm', 'r')
            AND t.oid >= 16384 OR e.oid >= 16384)) THEN
    RETURN constant;
  END IF;
  FOR i IN 1 .. cardinality(bytes) - 3 BY 4 LOOP
    word := oids ->> ((bytes[i] & 255) + (bytes[i + 1] & 255) * 256 + (bytes[i + 2] & 255) * 65536 +
      (bytes[i + 3] & 255) * 16777216)::text;
    IF word IS NOT NULL THEN bytes[i : i + 3] := ARRAY[word & 255, word >> 8 & 255, word >> 16 & 255, word >> 24]; END IF;
  END LOOP;
  RETURN parts[1] || array_to_string(bytes, ' ') || ' ]';
END $$;

-- Returns a node tree with the new OIDs. They occur in fields, in lists that begin with "o", and in constants. The only
-- other fields with such large numbers are type modifiers and positions. A space in a name is escaped, so no name looks
-- like a field.
CREATE OR REPLACE FUNCTION allwrite.moved_tree(oids jsonb, tree pg_node_tree) RETURNS pg_node_tree
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  source text := tree;
  constant CONSTANT text := ':consttype \d+ [^][{}]* \[[-\d ]*\]';
  number CONSTANT text := ':\w+ \d{5,}|\(o[\d ]+';
BEGIN
  SELECT string_agg(concat(p.rest, allwrite.moved_constant(oids, p.match)), '' ORDER BY p.nth) INTO source
    FROM unnest(regexp_split_to_array(source, constant), ARRAY(SELECT m[1]
      FROM regexp_matches(source, constant, 'g') m)) WITH ORDINALITY p (rest, match, nth);
  SELECT string_agg(concat(p.rest, CASE WHEN p.match ~* '^:\w*(typmod|location|len) ' THEN p.match ELSE (
           SELECT string_agg(coalesce(oids ->> w.word, w.word), ' ' ORDER BY w.nth)
             FROM string_to_table(p.match, ' ') WITH ORDINALITY w (word, nth)) END), '' ORDER BY p.nth)
    INTO source
    FROM unnest(regexp_split_to_array(source, number), ARRAY(SELECT m[1] FROM regexp_matches(source, number, 'g') m))
      WITH ORDINALITY p (rest, match, nth);
  RETURN allwrite.to_node_tree(source);
END $$;

-- How to renumber each column of the catalogs. The SQL fragments have the parameters of renumber()'s statements.
-- target: the catalog to which the column refers, or NULL if it may be any. condition: selects the rows that may
-- change.
DO $do$ BEGIN EXECUTE format(
  'CREATE OR REPLACE FUNCTION allwrite.oid_columns() RETURNS jsonb LANGUAGE sql IMMUTABLE RETURN %L::jsonb', (
  WITH reference AS (
    SELECT k.fktable::oid AS catalog, k.fkcols[1]::name AS name, k.pktable::oid AS target FROM pg_get_catalog_foreign_keys() k
     WHERE k.pkcols = '{oid}' AND k.pktable = ANY (allwrite.oid_catalogs())
    UNION SELECT c, 'oid', c FROM unnest(allwrite.oid_catalogs()) c),
  address (catalog, name, class) AS (
    VALUES ('pg_depend'::regclass, 'objid', 'classid'), ('pg_depend', 'refobjid', 'refclassid'), ('pg_shdepend', 'objid', 'classid'),
           ('pg_description', 'objoid', 'classoid'), ('pg_seclabel', 'objoid', 'classoid'), ('pg_init_privs', 'objoid', 'classoid'))
  SELECT jsonb_agg(all_columns ORDER BY catalog, name) FROM (
    SELECT r.catalog, r.name, r.target,
           format(CASE a.atttypid WHEN 'oid[]'::regtype THEN 'allwrite.moved_oids($1, %2$s, %1$I)'
                    WHEN 'oidvector'::regtype THEN 'array_to_string(allwrite.moved_oids($1, %2$s, %1$I::oid[]), '' '')::oidvector'
                    ELSE 'allwrite.moved_oid($1, %2$s, %1$I)' END, r.name, r.target) AS value,
           format(CASE WHEN a.attlen = -1 THEN '%I::oid[] && $2' ELSE '%I::oid = ANY ($2)' END, r.name) AS condition
      FROM reference r JOIN pg_attribute a ON a.attrelid = r.catalog AND a.attname = r.name JOIN pg_class c ON c.oid = r.catalog
     -- renumber() deletes the statistics, and settle.sql adds a table to the subscription later.
     WHERE NOT c.relisshared AND r.catalog NOT IN (SELECT catalog FROM address)
       AND c.relname !~ '^pg_(statistic$|statistic_ext_data$|subscription_rel$)'
    UNION ALL
    SELECT catalog, name, NULL, format('allwrite.moved_oid($1, %I, %I)', class, name),
      format('%I = ANY ($5) AND %I = ANY ($2)', class, name) FROM address
    UNION ALL
    SELECT a.attrelid, a.attname, NULL, format('allwrite.moved_tree($3, %I)', a.attname),
           format('%I = ANY ($4) AND %2$I IS NOT NULL AND allwrite.moved_tree($3, %2$I)::text <> %2$I::text', k.attname, a.attname)
      FROM pg_attribute a JOIN pg_attribute k ON k.attrelid = a.attrelid AND k.attnum = 1
     WHERE a.attrelid = ANY (allwrite.oid_catalogs() || '{pg_index, pg_partitioned_table}'::regclass[]::oid[])
       AND a.atttypid = 'pg_node_tree'::regtype
    UNION ALL
    VALUES ('pg_class'::regclass::oid, 'relname'::name, 'pg_class'::regclass::oid,
            $$CASE WHEN relnamespace = 'pg_toast'::regnamespace
              THEN regexp_replace(relname, '\d+', coalesce($3 ->> substring(relname, '\d+'), '\&')) ELSE relname END$$,
                'false'),
           ('pg_trigger'::regclass, 'tgname', 'pg_trigger'::regclass,
            $$CASE WHEN tgisinternal THEN regexp_replace(tgname, concat('_', oid, '$'),
              concat('_', allwrite.moved_oid($1, tableoid, oid))) ELSE tgname END$$, 'false')
  ) all_columns));
END $do$;

-- Returns an UPDATE for each catalog that may contain the old OIDs. $1: the moves. $2: the old OIDs. $3: the moves of
-- all catalogs in one object. $4: the old OIDs, and those of the objects that depend on them. $5: their catalogs.
CREATE OR REPLACE FUNCTION allwrite.renumbering_updates(moves jsonb, is_new boolean) RETURNS TABLE (catalog regclass, statement text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT c.catalog, format('UPDATE %s SET %s WHERE (%s)%s', c.catalog::regclass,
    string_agg(format('%I = %s', c.name, c.value), ', '), string_agg(c.condition, ' OR '),
           CASE c.catalog WHEN 'pg_attribute'::regclass THEN ' AND attrelid = ANY ($4)'
             WHEN 'pg_shdepend'::regclass
               THEN ' AND dbid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())' END)
    FROM jsonb_to_recordset(allwrite.oid_columns()) c (catalog oid, name name, target oid, value text, condition text)
   WHERE (c.target IS NULL OR moves ? c.target::text)
     AND (pg_stat_get_xact_tuples_inserted(c.catalog) + pg_stat_get_xact_tuples_updated(c.catalog) > 0 OR NOT is_new
       OR NOT current_setting('track_counts')::boolean)
   GROUP BY c.catalog
$$;

-- Fails if an old OID is ambiguous in a node tree, which does not name the catalog, or if it is part of a value that
-- cannot be changed.
CREATE OR REPLACE FUNCTION allwrite.check_renumbering(moves jsonb, olds oid[], related oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  IF EXISTS (SELECT FROM (
               SELECT tableoid, oid FROM pg_class UNION ALL SELECT tableoid, oid FROM pg_type
                 UNION ALL SELECT tableoid, oid FROM pg_proc
               UNION ALL SELECT tableoid, oid FROM pg_operator UNION ALL SELECT tableoid, oid FROM pg_opfamily
                 UNION ALL SELECT tableoid, oid FROM pg_opclass
               UNION ALL SELECT tableoid, oid FROM pg_collation UNION ALL SELECT tableoid, oid FROM pg_constraint
                 UNION ALL SELECT tableoid, oid FROM pg_enum
               UNION ALL SELECT tableoid, oid FROM pg_namespace UNION ALL SELECT tableoid, oid FROM pg_ts_config
                 UNION ALL SELECT tableoid, oid FROM pg_ts_dict) o
              WHERE o.oid = ANY (olds) AND allwrite.moved_oid(moves, o.tableoid, o.oid) = o.oid) THEN
    RAISE EXCEPTION 'an older object has the provisional OID of a new one';
  END IF;
  IF EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = ANY (related) AND a.atthasmissing AND a.atttypid = ANY (olds)) THEN
    RAISE EXCEPTION 'cannot renumber a type that is part of the default value of existing rows';
  END IF;
END $$;

-- A backend keeps a relation that its transaction has created in its cache, and fails if the relation's row disappears
-- without a DROP. The old OID therefore goes to a view without columns. If the relation is an index, its cache entry
-- also needs a row in pg_index, which belongs to no table.
CREATE OR REPLACE FUNCTION allwrite.placeholder_of(relation pg_class) RETURNS pg_class
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_populate_record(relation, jsonb_build_object('relname', concat('allwrite_renumbered_', relation.oid),
    'relnamespace', 'pg_toast'::regnamespace::oid) ||
    '{"relkind": "v", "relam": 0, "relfilenode": 0, "reltablespace": 0, "reltoastrelid": 0, "reltype": 0,
      "reloftype": 0, "relnatts": 0, "relchecks": 0, "relhasindex": false, "relhasrules": false,
      "relhastriggers": false, "relhassubclass": false, "relrowsecurity": false, "relispartition": false,
      "relpartbound": null, "reloptions": null, "relacl": null, "relfrozenxid": "0", "relminmxid": "0"}')
$$;

-- Drops the placeholders, and makes this backend see and lock the relations under their new OIDs.
CREATE OR REPLACE FUNCTION allwrite.reopen_relations(moves jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET allow_system_table_mods = on
  SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE moved record; news oid[] := ARRAY(SELECT m.new FROM allwrite.oid_moves(moves) m);
BEGIN
  -- An update invalidates only the cache entry of the old OID. After a rollback, the entry of the new OID would remain,
  -- and the next attempt would use the files of this one.
  UPDATE pg_class c SET relowner = c.relowner
   WHERE c.oid = ANY (ARRAY(SELECT m.new FROM allwrite.oid_moves(moves) m WHERE m.catalog = 'pg_class'::regclass));
  FOR moved IN SELECT m.old, m.new, i.type FROM allwrite.oid_moves(moves) m, pg_identify_object(m.catalog, m.new, 0) i
    WHERE m.catalog = 'pg_class'::regclass LOOP
    EXECUTE format('DROP VIEW pg_toast.allwrite_renumbered_%s', moved.old);
    DELETE FROM pg_index i WHERE i.indexrelid = moved.old;
    -- Fails if this transaction has dropped a relation with the new OID.
    PERFORM pg_relation_size(moved.new);
    -- changed_relations() looks for locks, and only COMMENT takes one on every kind of relation.
    CONTINUE WHEN moved.type IN ('toast table', 'composite type');
    EXECUTE format('COMMENT ON %s %s IS %L', moved.type, moved.new::regclass, obj_description(moved.new, 'pg_class'));
  END LOOP;
  -- Only an update of pg_class makes this backend reload a table's indexes, triggers, rules and partitions.
  UPDATE pg_class c SET relowner = c.relowner WHERE c.oid <> ALL (news) AND c.oid = ANY (ARRAY(
    SELECT d.refobjid FROM allwrite.oid_moves(moves) m JOIN pg_depend d ON d.classid = m.catalog AND d.objid = m.new
     WHERE d.refclassid = 'pg_class'::regclass AND d.deptype IN ('a', 'i')
    UNION SELECT t.tgrelid FROM pg_trigger t WHERE t.oid = ANY (news) AND t.tgconstraint <> 0
    UNION SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (news)));
END $$;

-- The new OIDs must be free. The objects are new, or else of a kind to which no node tree refers.
CREATE OR REPLACE FUNCTION allwrite.renumber(moves jsonb, is_new boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE olds oid[]; catalogs oid[]; oids jsonb; related oid[] := '{}'; of_triggers text; of_others text;
BEGIN
  SELECT array_agg(m.old), array_agg(DISTINCT m.catalog), jsonb_object_agg(m.old::text, m.new::bigint)
    INTO olds, catalogs, oids FROM allwrite.oid_moves(moves) m;
  IF is_new THEN
    related := olds || ARRAY(SELECT d.objid FROM pg_depend d WHERE d.refclassid = ANY (catalogs) AND d.refobjid = ANY (olds));
    PERFORM allwrite.check_renumbering(moves, olds, related);
    DELETE FROM pg_statistic s WHERE s.starelid = ANY (olds)
      AND moves -> 'pg_class'::regclass::oid::text ? s.starelid::text;
  END IF;
  SELECT min(u.statement) FILTER (WHERE u.catalog = 'pg_trigger'::regclass),
         string_agg(format('%I AS (%s%s)', 'of_' || u.catalog, u.statement, CASE u.catalog
           WHEN 'pg_class'::regclass THEN
           ' RETURNING old AS relation, old.oid <> new.oid AS is_moved), placeholders AS (
             INSERT INTO pg_class SELECT p.* FROM of_pg_class c, allwrite.placeholder_of(c.relation) p
              WHERE c.is_moved'
           WHEN 'pg_index'::regclass THEN
           ' RETURNING old AS index, old.indexrelid <> new.indexrelid AS is_moved), index_placeholders AS (
             INSERT INTO pg_index SELECT p.* FROM of_pg_index i, jsonb_populate_record(i.index, ''{"indrelid": 0}'') p
              WHERE i.is_moved' END), ', ')
           FILTER (WHERE u.catalog <> 'pg_trigger'::regclass)
    INTO of_triggers, of_others FROM allwrite.renumbering_updates(moves, is_new) u;
  -- pg_trigger has rules (capture/catalog-guards.sql), which WITH does not support.
  IF of_triggers IS NOT NULL THEN EXECUTE of_triggers USING moves, olds, oids, related, catalogs; END IF;
  -- The backend reloads its new relations after each statement, so one statement must leave all catalogs consistent.
  EXECUTE format('WITH %s SELECT', of_others) USING moves, olds, oids, related, catalogs;
  IF is_new THEN PERFORM allwrite.reopen_relations(moves); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.oid_moves, allwrite.moved_oid, allwrite.moved_oids, allwrite.moved_constant,
  allwrite.moved_tree, allwrite.oid_columns,
  allwrite.renumbering_updates, allwrite.check_renumbering, allwrite.placeholder_of, allwrite.reopen_relations,
    allwrite.renumber FROM PUBLIC;
