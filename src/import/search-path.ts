/**
 * Finds the objects whose functions work only under the application's search_path. PostgreSQL 17 and later build indexes and
 * materialized views with an empty one. The trial has no rows, so this evaluates each object on some of the source's.
 *
 * @module
 */
import { about, error, type Finding } from './finding.ts'
import { isUserSchema, namesOf, type Move } from './plan.ts'

/** The search_path under which the copy, like a subscription, evaluates constraints and generated columns. */
export const rowSearchPath = 'public'

/** A query that takes longer counts as working. */
const probeMsMax = 2_000
const undefinedObject = /^(?:42P01|42704|42883)$/

/** Only a body that is stored as text looks up its names when it runs. */
const exposedSql = `SELECT 1 FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
 WHERE ${isUserSchema} AND l.lanname NOT IN ('c', 'internal') AND p.prosqlbody IS NULL
   AND NOT EXISTS (SELECT FROM unnest(p.proconfig) setting WHERE starts_with(setting, 'search_path=')) LIMIT 1`

const callsUserCode = (catalog: string, oid: string): string => `EXISTS (SELECT FROM pg_depend d
  WHERE d.classid = '${catalog}'::regclass AND d.objid = ${oid} AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))`

const probesSql = `
SELECT p.title, p.path, p.query FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
  SELECT 'index ' || i.indexrelid::regclass, '',
         format('SELECT %s FROM (SELECT * FROM ONLY %s LIMIT 100) t WHERE %s',
                pg_get_expr(i.indexprs, c.oid), c.oid::regclass, coalesce(pg_get_expr(i.indpred, c.oid), 'true'))
    FROM pg_index i WHERE i.indrelid = c.oid AND ${callsUserCode('pg_class', 'i.indexrelid')}
  UNION ALL SELECT format('constraint %I of %s', k.conname, c.oid::regclass), '${rowSearchPath}',
         format('SELECT %s FROM ONLY %s', pg_get_expr(k.conbin, c.oid), c.oid::regclass)
    FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'c' AND k.convalidated AND ${callsUserCode('pg_constraint', 'k.oid')}
  UNION ALL SELECT format('column %I of %s', a.attname, c.oid::regclass), '${rowSearchPath}',
         format('SELECT %s FROM ONLY %s', pg_get_expr(e.adbin, c.oid), c.oid::regclass)
    FROM pg_attribute a JOIN pg_attrdef e ON e.adrelid = c.oid AND e.adnum = a.attnum WHERE a.attrelid = c.oid AND a.attgenerated <> ''
  UNION ALL SELECT 'materialized view ' || c.oid::regclass, '', rtrim(pg_get_viewdef(c.oid), ';') WHERE c.relkind = 'm' AND c.relispopulated
) p (title, path, query)
 WHERE c.relkind IN ('r', 'm') AND ${isUserSchema} ORDER BY 1`

export async function checkSearchPaths({ source }: Move): Promise<Finding[]> {
  if ((await namesOf(source, exposedSql)).length === 0) return []
  const probes = await source.query<Record<'title' | 'path' | 'query', string>>(probesSql)
  const failing: string[] = []
  for (const { title, path, query } of probes)
    await source.use(async (client) => {
      await client.query(
        `BEGIN READ ONLY; SET LOCAL search_path = '${path}'; SET LOCAL statement_timeout = ${probeMsMax}`,
      )
      const failure = await client
        .query(`SELECT count(probe::text) FROM (SELECT * FROM (${query}) q LIMIT 100) probe`)
        .then(
          () => undefined,
          (thrown: Error & { code?: string }) => thrown,
        )
      // This fails too if the connection is lost.
      await client.query('ROLLBACK')
      if (undefinedObject.test(failure?.code ?? '')) failing.push(`${title} (${failure?.message})`)
    })
  return about(
    failing,
    error(
      'these objects call functions that depend on search_path',
      'Use ALTER FUNCTION … SET search_path on the source, or qualify the names in those functions.',
    ),
  )
}
