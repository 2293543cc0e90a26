/** Detects maintenance on the origin node, and copies planner statistics to the other nodes. */

-- Returns counters that VACUUM and ANALYZE advance, for the tables with these names in any schema and for their descendants. NULL: all tables.
-- VACUUM FULL advances no counter, but gives the table a new file.
CREATE OR REPLACE FUNCTION allwrite.maintenance_counters(names name[]) RETURNS TABLE (relation oid, vacuums text, analyses bigint)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  WITH RECURSIVE family (oid) AS (
    (SELECT c.oid FROM pg_class c WHERE c.relname = ANY (names) UNION ALL SELECT c.oid FROM pg_class c WHERE names IS NULL)
    UNION SELECT i.inhrelid FROM family f JOIN pg_inherits i ON i.inhparent = f.oid)
  SELECT c.oid, concat_ws(' ', pg_stat_get_vacuum_count(c.oid), pg_stat_get_vacuum_count(c.reltoastrelid), pg_relation_filenode(c.oid)), pg_stat_get_analyze_count(c.oid)
    FROM family f, LATERAL (SELECT * FROM pg_class WHERE oid = f.oid OFFSET 0) c WHERE c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence <> 't'
$$;
REVOKE ALL ON FUNCTION allwrite.maintenance_counters(name[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.with_indexes(relation oid) RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT relation || ARRAY(SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = relation)
$$;

-- Tells the agent whose statistics the transaction has changed. allwrite.unseen_writes() calls it before the commit.
-- locked: the relations with a ShareUpdateExclusiveLock, which ANALYZE and the functions that restore or clear statistics keep.
-- ddl: the transaction has run DDL, which takes that lock and writes the same catalogs for other reasons.
CREATE OR REPLACE FUNCTION allwrite.report_statistics(locked oid[], ddl boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET stats_fetch_consistency = none AS $$
DECLARE changed text;
BEGIN
  IF session_user = 'allwrite' THEN RETURN; END IF;
  SELECT string_agg(k.kind || ':' || c.oid, ' ') INTO changed FROM pg_class c, LATERAL (SELECT CASE
      WHEN pg_stat_get_last_analyze_time(c.oid) >= now() THEN 'analyze'
      WHEN EXISTS (SELECT FROM pg_statistic s WHERE s.starelid = ANY (allwrite.with_indexes(c.oid)) AND allwrite.written_after(s.xmin, s.cmin, -1)) THEN 'import'
      WHEN ddl THEN NULL
      WHEN EXISTS (SELECT FROM pg_class r WHERE r.oid = ANY (allwrite.with_indexes(c.oid)) AND allwrite.written_after(r.xmin, r.cmin, -1))
        OR pg_stat_get_xact_tuples_deleted('pg_statistic'::regclass) > 0 THEN 'import' END AS kind) k
   WHERE c.oid = ANY (locked) AND c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence <> 't';
  IF changed IS NOT NULL THEN
    PERFORM allwrite.ask_agent(concat_ws(' ', '@statisticsUpcall@', current_setting('default_statistics_target'), changed));
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.report_statistics(oid[], boolean) FROM PUBLIC;

-- Returns the statistics of a table and its indexes, by relation name.
CREATE OR REPLACE FUNCTION allwrite.export_statistics(relation oid) RETURNS json
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT json_object_agg(c.relname, json_build_object(
      'relpages', c.relpages, 'reltuples', c.reltuples, 'relallvisible', c.relallvisible, 'relallfrozen', c.relallfrozen,
      'columns', (SELECT coalesce(json_agg(a), '[]') FROM (
        SELECT s.attname, s.inherited, s.null_frac, s.avg_width, s.n_distinct, s.most_common_vals::text, s.most_common_freqs, s.histogram_bounds::text, s.correlation,
               s.most_common_elems::text, s.most_common_elem_freqs, s.elem_count_histogram, s.range_length_histogram::text, s.range_empty_frac, s.range_bounds_histogram::text
          FROM pg_stats s WHERE s.schemaname = n.nspname AND s.tablename = c.relname) a)))
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY (allwrite.with_indexes(relation))
$$;
REVOKE ALL ON FUNCTION allwrite.export_statistics(oid) FROM PUBLIC;

-- Replaces the statistics of a table and its indexes with the exported ones. Parsing a value of a domain would run the owner's CHECK as the agent, so this
-- returns false if any value may involve one. The caller then analyzes the table instead.
CREATE OR REPLACE FUNCTION allwrite.import_statistics(relation regclass, exported jsonb) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target record;
BEGIN
  -- Locks the table against changes to its columns and indexes. LOCK TABLE does not accept every kind of relation.
  PERFORM pg_restore_relation_stats('schemaname', n.nspname::text, 'relname', c.relname::text)
     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = relation;
  IF EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = relation AND a.atttypid >= 16384 AND allwrite.plain_type(a.atttypid) IS DISTINCT FROM a.atttypid)
     OR EXISTS (SELECT FROM pg_index i JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid
                 WHERE i.indrelid = relation AND i.indexprs IS NOT NULL AND d.refclassid = ANY ('{pg_type, pg_proc, pg_operator}'::regclass[])) THEN
    RETURN false;
  END IF;
  FOR target IN SELECT n.nspname::text AS schema, c.relname::text AS name, exported -> c.relname::text AS given
                  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY (allwrite.with_indexes(relation)) AND exported ? c.relname LOOP
    PERFORM pg_restore_relation_stats('schemaname', target.schema, 'relname', target.name,
              'relpages', r.relpages, 'reltuples', r.reltuples, 'relallvisible', r.relallvisible, 'relallfrozen', r.relallfrozen)
       FROM jsonb_to_record(target.given) r (relpages integer, reltuples real, relallvisible integer, relallfrozen integer);
    PERFORM pg_clear_attribute_stats(target.schema, target.name, s.attname, s.inherited) FROM pg_stats s WHERE s.schemaname = target.schema AND s.tablename = target.name;
    PERFORM pg_restore_attribute_stats('schemaname', target.schema, 'relname', target.name, 'attname', a.attname, 'inherited', a.inherited,
              'null_frac', a.null_frac, 'avg_width', a.avg_width, 'n_distinct', a.n_distinct, 'most_common_vals', a.most_common_vals,
              'most_common_freqs', a.most_common_freqs, 'histogram_bounds', a.histogram_bounds, 'correlation', a.correlation,
              'most_common_elems', a.most_common_elems, 'most_common_elem_freqs', a.most_common_elem_freqs, 'elem_count_histogram', a.elem_count_histogram,
              'range_length_histogram', a.range_length_histogram, 'range_empty_frac', a.range_empty_frac, 'range_bounds_histogram', a.range_bounds_histogram)
       FROM jsonb_to_recordset(target.given -> 'columns') a (
              attname text, inherited boolean, null_frac real, avg_width integer, n_distinct real, most_common_vals text, most_common_freqs real[],
              histogram_bounds text, correlation real, most_common_elems text, most_common_elem_freqs real[], elem_count_histogram real[],
              range_length_histogram text, range_empty_frac real, range_bounds_histogram text);
  END LOOP;
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.import_statistics(regclass, jsonb) FROM PUBLIC;
