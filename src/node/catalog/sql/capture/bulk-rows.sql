/**
 * Exports the stored rows of a table for a bulk load (ADR 73). The server writes them to a file with COPY, and the agent
 * copies that file into the writeset (catalog/bulk-loads.ts). The agent removes the file when the transaction has ended.
 *
 * DDL calls journal_rows(), which places the load among the transaction's statements. features/bulk-loads does the same
 * for a client's COPY.
 */

DROP FUNCTION IF EXISTS allwrite.open_scan(oid, text), allwrite.journal_rows(oid, name, name, text), allwrite.journal_rows(oid, name, name, text, text);

-- Returns whether storing rows in the table, or planning a query on it, may run code that an ordinary user chose or that has side effects.
-- Triggers and defaults are not examined.
-- trees: further expressions to examine. They may also call the built-in functions that generate values.
-- domains: a domain counts as code, because it can get a CHECK while the table is locked.
CREATE OR REPLACE FUNCTION allwrite.may_run_code(target oid, trees text[] DEFAULT '{}', domains boolean DEFAULT false) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
  family oid[] := target || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(target) a);
  keys text := concat((SELECT string_agg(concat(i.indexprs, i.indpred), '') FROM pg_index i WHERE i.indrelid = target),
                      (SELECT string_agg(p.partexprs::text, '') FROM pg_partitioned_table p WHERE p.partrelid = ANY (family)));
  stored text := concat(keys,
    (SELECT string_agg(k.conbin::text, '') FROM pg_constraint k WHERE k.conrelid = target AND k.contype = 'c' AND k.conenforced),
    (SELECT string_agg(s.stxexprs::text, '') FROM pg_statistic_ext s WHERE s.stxrelid = target),
    (SELECT string_agg(d.adbin::text, '') FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
      WHERE d.adrelid = target AND a.attgenerated <> ''));
  given text := array_to_string(trees, '');
  types oid[] := allwrite.contained_types(ARRAY(
    SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND a.atttypid >= 16384
    UNION SELECT m[1]::oid FROM regexp_matches(stored || given, ':\w*type(?:id)? (\d{5,})', 'g') m));
  of_domains text := coalesce((SELECT string_agg(k.conbin::text, '') FROM pg_constraint k WHERE k.contypid = ANY (types) AND k.contype = 'c'), '');
BEGIN
  -- The text of a value can depend on settings. A JSON constructor can call a user's cast.
  RETURN keys ~ '\{COERCEVIAIO ' OR concat(stored, given, of_domains) ~ '\{JSON'
    OR EXISTS (SELECT FROM regexp_matches(of_domains, ':\w*type(?:id)? (\d{5,})', 'g') m WHERE m[1]::oid <> ALL (types))
    OR domains AND EXISTS (SELECT FROM pg_type t WHERE t.oid = ANY (types) AND t.typtype = 'd')
    OR EXISTS (
      SELECT FROM (SELECT m[1]::oid, false FROM regexp_matches(stored || of_domains, ':(?:op)?funcid (\d+)', 'g') m
                   UNION SELECT m[1]::oid, true FROM regexp_matches(given, ':(?:op)?funcid (\d+)', 'g') m
                   UNION SELECT r.rngsubdiff::oid, false FROM pg_range r WHERE r.rngsubdiff <> 0 AND (r.rngtypid = ANY (types) OR r.rngmultitypid = ANY (types))
                  ) AS called (oid, generates)
       WHERE NOT EXISTS (
         SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
          WHERE p.oid = called.oid AND (p.oid < 16384 OR l.lanname = 'c')
            AND (p.provolatile = 'i'
                 OR p.provolatile = 's' AND p.oid < 16384 AND p.proname ~ '^(now$|time|date|interval|extract$|to_(char|date|timestamp)$|(statement|transaction)_timestamp$)'
                 OR called.generates AND p.proname ~ '^(nextval|random|clock_timestamp|gen_random_uuid|uuidv\d|uuid_generate_v\w+)$')));
END $$;
REVOKE ALL ON FUNCTION allwrite.may_run_code(oid, text[], boolean) FROM PUBLIC;

-- Runs a query, or a COPY of a query, that reads a user's table. Returns the query's single value, or the number of rows copied.
-- The planner calls the IMMUTABLE functions in a table's indexes, statistics and CHECKs with the current role's privileges, which are the
-- agent's here. If there are such functions, these objects are hidden from it. The transaction must then have locked the table against writers.
CREATE OR REPLACE FUNCTION allwrite.run_scan(target oid, statement text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = off SET max_parallel_workers_per_gather = 0 SET jit = off
SET synchronize_seqscans = off AS $$
DECLARE
  result text; copied bigint; indexed boolean;
  statistics oid[] := ARRAY(SELECT s.oid FROM pg_statistic_ext s WHERE s.stxrelid = target AND s.stxexprs IS NOT NULL);
  hides boolean := (statistics <> '{}' OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND num_nonnulls(i.indexprs, i.indpred) > 0))
                   AND allwrite.may_run_code(target);
BEGIN
  IF hides THEN
    IF statistics <> '{}' THEN UPDATE pg_statistic_ext SET stxrelid = 0 WHERE oid = ANY (statistics); END IF;
    UPDATE pg_class SET relhasindex = false WHERE oid = target RETURNING old.relhasindex INTO indexed;
  END IF;
  IF starts_with(statement, 'COPY') THEN
    EXECUTE statement;
    GET DIAGNOSTICS copied = ROW_COUNT;
  ELSE
    EXECUTE statement INTO result;
  END IF;
  IF hides THEN
    IF statistics <> '{}' THEN UPDATE pg_statistic_ext SET stxrelid = target WHERE oid = ANY (statistics); END IF;
    UPDATE pg_class SET relhasindex = indexed WHERE oid = target;
  END IF;
  RETURN coalesce(copied::text, result);
END $$;
REVOKE ALL ON FUNCTION allwrite.run_scan(oid, text) FROM PUBLIC;

-- Builds an expression for a column of row t whose text every node can parse. An object identifier is sent as a number
-- unless it has the unambiguous name of a user's permanent object.
CREATE OR REPLACE FUNCTION allwrite.column_text(name name, type oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format(CASE WHEN pg_basetype(type) = 'regoper'::regtype THEN 't.%1$I::oid'
                     WHEN pg_basetype(type) = 'regproc'::regtype
                       THEN $f$CASE WHEN concat(t.%1$I) !~ '^"?pg_|^[^.]*$' AND to_regproc(concat(t.%1$I))::oid = t.%1$I::oid THEN concat(t.%1$I) ELSE t.%1$I::oid::text END$f$
                     WHEN pg_basetype(type) IN ('regclass', 'regtype', 'regprocedure')
                       THEN $f$CASE WHEN concat(t.%1$I) ~ '^"?pg_|^[^.]*$' THEN t.%1$I::oid::text ELSE concat(t.%1$I) END$f$
                     WHEN pg_basetype(type) = 'regnamespace'::regtype
                       THEN $f$CASE WHEN concat(t.%1$I) ~ '^"?pg_|^$' THEN t.%1$I::oid::text ELSE concat(t.%1$I) END$f$
                     ELSE 't.%1$I' END, name)
$$;

-- Writes the rows of a table or materialized view to a file, and returns an ExportedRows (catalog/bulk-loads.ts).
-- condition: selects the rows of t. load: the fields of the Load that differ from the defaults.
-- path: the search_path for functions in the table's indexes.
CREATE OR REPLACE FUNCTION allwrite.export_rows(target oid, condition text, path text, load jsonb) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
DECLARE
  -- The other nodes put the rows of a table with user code into SQL statements, which are copied several times.
  row_bytes_max CONSTANT integer := 67108864;
  file text := format('%s/@exportDirectory@/@exportPrefix@%s.%s', current_setting('data_directory'), allwrite.raw_pg_current_xact_id()::xid, gen_random_uuid());
  source record; rows bigint; bytes bigint; longest bigint;
BEGIN
  -- Stored generated values are replicated too. Other nodes temporarily treat those columns as ordinary ones (apply/sql-applier/check-bypass.ts).
  SELECT n.nspname, c.relname, format('FROM ONLY %I.%I t WHERE %s', n.nspname, c.relname, condition) AS clause, a.* INTO STRICT source
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace,
         LATERAL (SELECT coalesce(jsonb_agg(attname ORDER BY attnum), '[]') AS names, coalesce(bool_or(attgenerated = 's'), false) AS generated,
                         string_agg(allwrite.column_text(attname, atttypid), ', ' ORDER BY attnum) AS texts
                    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v') a
   WHERE c.oid = target;
  rows := allwrite.run_scan(target, format('COPY (SELECT %s %s) TO %L (ENCODING ''UTF8'')', source.texts, source.clause, file));
  bytes := (pg_stat_file(file)).size;
  IF bytes > row_bytes_max AND allwrite.may_run_code(target) THEN
    longest := allwrite.run_scan(target, format('SELECT max(octet_length(ROW(%s)::text)) %s', source.texts, source.clause));
    IF longest > row_bytes_max THEN
      RAISE EXCEPTION 'a row of table %.% is too large for this command in a cluster', source.nspname, source.relname USING ERRCODE = '54000',
        DETAIL = format('Its text representation has %s bytes; the limit is %s if a constraint or index calls a user-defined function.', longest, row_bytes_max),
        HINT = 'Write the rows with INSERT or UPDATE instead.';
    END IF;
  END IF;
  RETURN jsonb_build_object('file', file, 'bytes', bytes, 'rows', rows, 'load', jsonb_build_object(
    'schema', source.nspname, 'name', source.relname, 'columns', source.names, 'generated', source.generated, 'existing', false, 'freeze', false,
    'settings', '@exact@'::jsonb || jsonb_build_object('search_path', path, 'lc_monetary', current_setting('lc_monetary'))) || load);
END $$;
REVOKE ALL ON FUNCTION allwrite.export_rows(oid, text, text, jsonb) FROM PUBLIC;

-- Journals all rows of a table or materialized view that the running command has locked. path, load: as for export_rows().
CREATE OR REPLACE FUNCTION allwrite.journal_rows(target oid, path text, load jsonb DEFAULT '{"existing": true}') RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.journal('', 'allwrite', '{}', ARRAY[concat(n.nspname, '.', c.relname)], 'rows', '{}',
                          jsonb_build_object('exported', exported, 'storesNames', allwrite.stores_names(ARRAY[target])))
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, allwrite.export_rows(target, 'true', path, load) AS exported
   WHERE c.oid = target AND (exported -> 'rows')::bigint > 0
$$;
REVOKE ALL ON FUNCTION allwrite.journal_rows(oid, text, jsonb) FROM PUBLIC;
