/**
 * Finds the tables in which the apply worker could change the wrong row. In a table without a key, the worker finds a
 * row by comparing all columns for equality, but equal values need not be identical: numeric 1.0 and 1.00, or interval
 * 1 day and 24:00:00. If a table holds both, the worker takes the first that it finds, and nodes can diverge. The SQL
 * applier finds rows by their text instead (row-search.ts).
 *
 * If a table has no primary key, the worker also searches any index that begins with a column, even an invalid one. An
 * index on user functions may lack rows on this node (check-bypass.ts), so the worker would not find them.
 *
 * Inserts need no row lookup, so append-only tables and bulk loads still use the worker.
 *
 * @module
 */
import type { RelationFilter } from '../catalog/table-query-cache.ts'

/**
 * Selects the tables without a key that have a column whose values can be equal but not identical. char(n) is safe,
 * because all its values are padded alike. Also selects the tables without a primary key that have an index on user
 * functions. `root` is the topmost partitioned table.
 */
export const equalRowsSql = (which: RelationFilter): string => `WITH
  tables AS MATERIALIZED (
    SELECT c.oid, c.relname, c.relnamespace FROM pg_catalog.pg_class c
     WHERE ${which('c.oid')} AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
       AND c.relnamespace NOT IN (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN ('pg_catalog', 'information_schema', 'pg_toast', 'allwrite'))),
  columns AS MATERIALIZED (
    SELECT a.attrelid, a.atttypid, a.atttypid = 'pg_catalog.bpchar'::pg_catalog.regtype AND a.atttypmod > 0 AS padded, coalesce(l.collisdeterministic, true) AS exact
      FROM tables t JOIN pg_catalog.pg_attribute a ON a.attrelid = t.oid LEFT JOIN pg_catalog.pg_collation l ON l.oid = a.attcollation
     WHERE a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
       AND NOT EXISTS (
         SELECT FROM pg_catalog.pg_index i
          WHERE i.indrelid = t.oid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute k
                             WHERE k.attrelid = t.oid AND NOT k.attnotnull AND k.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])))),
  types AS MATERIALIZED (
    SELECT t.atttypid AS oid, allwrite.equal_is_same(pg_catalog.pg_basetype(t.atttypid)::oid) AS same FROM (SELECT DISTINCT atttypid FROM columns) t),
  found AS (
    SELECT c.attrelid AS oid FROM columns c JOIN types t ON t.oid = c.atttypid WHERE NOT (c.exact AND (c.padded OR t.same))
    UNION SELECT i.indrelid FROM pg_catalog.pg_index i
     WHERE ${which('i.indrelid')} AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL) AND allwrite.by_functions(i.indexrelid)
       AND NOT EXISTS (SELECT FROM pg_catalog.pg_index k WHERE k.indrelid = i.indrelid AND k.indisprimary))
  SELECT t.oid, n.nspname AS schema, t.relname AS name
    FROM tables t JOIN found ON found.oid = t.oid JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace`
