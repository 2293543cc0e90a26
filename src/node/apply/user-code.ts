/**
 * Finds the tables whose rows depend on user functions: in a generated column, a partition key or an index. PostgreSQL
 * requires IMMUTABLE functions there, but does not verify the declaration. A common mistake is `SELECT $1::date` on a
 * timestamptz, which depends on the time zone. A single server computes each row once, in the writing session. In a
 * cluster, every node would compute it again in one of the agent's sessions.
 *
 * - A record that carries settings from its session is applied by SQL under those settings, so that indexes and
 *   partitions match the origin's.
 * - Rows with such a generated column are always applied by SQL, and the computed value is compared with the origin's.
 *   If it differs, the origin's value is stored (check-bypass.ts).
 * - So are the rows of a table whose index or partition key has a constant call that reads a table. The apply worker would never evaluate
 *   that call again (sql-applier/constant-calls.ts).
 *
 * Functions that belong to an extension or are written in C count only if they may read settings (index-writes.sql). Some
 * built-in conversions are not truly immutable either: the text of a float depends on extra_float_digits, and that of
 * bytea on bytea_output.
 *
 * @module
 */
import { dependencies, dependents } from '../catalog/lookups.ts'
import type { RelationFilter } from '../catalog/table-query-cache.ts'

/** The OIDs of bytea, float4, float8 and the float-based types point, lseg, path, box, polygon, line and circle. */
const textBySettings = '17|700|701|600|601|602|603|604|628|718'

/**
 * In the result, `computed` is true if the rows are always applied by SQL, and `folds` if a constant call reads a setting,
 * the role or a table. The functions are searched only if a table may call one.
 */
export const userCodeSql = (which: RelationFilter): string => `WITH
  expressions AS MATERIALIZED (
    SELECT EXISTS (SELECT FROM pg_catalog.pg_index WHERE ${which('indrelid')} AND (indexprs IS NOT NULL OR indpred IS NOT NULL))
        OR EXISTS (SELECT FROM pg_catalog.pg_class WHERE ${which('oid')} AND (relispartition OR relkind = 'p'))
        OR EXISTS (SELECT FROM pg_catalog.pg_attribute WHERE ${which('attrelid')} AND attgenerated = 's') AS present),
  code AS MATERIALIZED (
    SELECT p.oid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
     WHERE p.oid >= 16384 AND p.provolatile = 'i' AND l.lanname NOT IN ('internal', 'c') AND p.pronamespace <> 'allwrite'::pg_catalog.regnamespace
       AND NOT EXISTS (SELECT FROM ${dependencies("'pg_catalog.pg_proc'::pg_catalog.regclass", 'p.oid')} e WHERE e.deptype = 'e')),
  called AS MATERIALIZED (
    SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass AS class, oid FROM code
    UNION ALL SELECT 'pg_catalog.pg_operator'::pg_catalog.regclass, o.oid FROM pg_catalog.pg_operator o JOIN code ON code.oid = o.oprcode),
  calling AS MATERIALIZED (
    SELECT e.classid, e.objid
      FROM (SELECT 'pg_catalog.pg_attrdef'::pg_catalog.regclass, d.oid, d.adbin::pg_catalog.text
              FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
             WHERE ${which('a.attrelid')} AND a.attgenerated = 's'
            UNION ALL SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, indexrelid, pg_catalog.concat(indexprs, indpred) FROM pg_catalog.pg_index
             WHERE ${which('indrelid')} AND (indexprs IS NOT NULL OR indpred IS NOT NULL)
            UNION ALL SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, partrelid, partexprs::pg_catalog.text FROM pg_catalog.pg_partitioned_table
             WHERE ${which('partrelid')} AND partexprs IS NOT NULL)
        AS e (classid, objid, tree)
     WHERE e.tree LIKE '%{COERCEVIAIO %' AND e.tree ~ ':(vartype|funcresulttype|opresulttype|resulttype|consttype) (${textBySettings})\\M'
    UNION
    SELECT d.classid, d.objid FROM called, ${dependents('called.class', 'called.oid')} d
     WHERE d.classid IN ('pg_catalog.pg_class'::pg_catalog.regclass, 'pg_catalog.pg_attrdef'::pg_catalog.regclass)),
  indexed AS MATERIALIZED (
    SELECT i.indrelid AS oid FROM calling JOIN pg_catalog.pg_index i ON calling.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND i.indexrelid = calling.objid
     WHERE ${which('i.indrelid')}
    UNION SELECT t.relid FROM calling JOIN pg_catalog.pg_partitioned_table p ON calling.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND p.partrelid = calling.objid
      CROSS JOIN pg_catalog.pg_partition_tree(p.partrelid) t WHERE ${which('t.relid')}
    UNION SELECT g.tgrelid FROM pg_catalog.pg_trigger g WHERE ${which('g.tgrelid')} AND g.tgname = '~allwrite_settings'),
  found AS (
    SELECT a.attrelid AS oid, true AS computed, false AS folds
      FROM calling JOIN pg_catalog.pg_attrdef d ON calling.classid = 'pg_catalog.pg_attrdef'::pg_catalog.regclass AND d.oid = calling.objid
      JOIN pg_catalog.pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum AND a.attgenerated = 's'
    UNION ALL
    SELECT oid, false, false FROM indexed
    UNION ALL
    SELECT f.relation, f.reads_table, true FROM allwrite.folding_tables(ARRAY(TABLE indexed)) f WHERE EXISTS (TABLE indexed))
  SELECT c.oid, n.nspname AS schema, c.relname AS name, pg_catalog.bool_or(found.computed)::text AS computed,
      pg_catalog.bool_or(found.folds)::text AS folds
    FROM found JOIN pg_catalog.pg_class c ON c.oid = found.oid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
   WHERE (SELECT present FROM expressions) AND ${which('c.oid')} AND c.relpersistence <> 't'
     AND (c.relkind IN ('r', 'p') OR found.folds)
   GROUP BY 1, 2, 3`

export const foldingDomainSql = 'SELECT WHERE allwrite.has_folding_domain()'
