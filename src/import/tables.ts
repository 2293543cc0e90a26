/**
 * Lists the tables whose rows an import moves, and compares their contents.
 *
 * @module
 */
import { connectionTo, inParallel, type Connection } from './connection.ts'
import { awsExtensions } from './dump.ts'
import { about, formatFinding, warning } from './finding.ts'
import { isUserSchema, namesOf, type Move } from './plan.ts'

export interface Table {
  /** Qualified and quoted. */
  readonly name: string
  /** The quoted names of the columns that are not generated. */
  readonly columns: readonly string[]
  readonly hasGenerated: boolean
  readonly hasUniqueIndex: boolean
  /** For an extension's configuration table, the WHERE clause that selects the user's rows. Otherwise null. */
  readonly filter: string | null
  readonly isUnlogged: boolean
  /**
   * The changes that can be published. If a publication has the updates of a table without a usable replica identity,
   * PostgreSQL rejects them. Inserts alone could violate a unique index, because the earlier deletes would be missing.
   */
  readonly publishable: 'all' | 'inserts' | 'none'
  /** True if the import's publication has all of its changes. */
  readonly isFollowed: boolean
  readonly bytes: number
  readonly estimatedRows: number
}

/**
 * Returns a join and a condition that select those relations `c` whose contents pg_dump would dump. The extension is `x`.
 * $1 lists the excluded extensions.
 */
export const dumpedRelations = `
  JOIN pg_namespace n ON n.oid = c.relnamespace
  LEFT JOIN pg_depend e ON e.classid = 'pg_class'::regclass AND e.objid = c.oid AND e.deptype = 'e'
  LEFT JOIN pg_extension x ON x.oid = e.refobjid
 WHERE ${isUserSchema}
   AND (x.oid IS NULL OR c.oid = ANY (x.extconfig) AND x.extname <> ALL ($1::name[]) AND x.extname !~ '^${awsExtensions}$')`

/** A generated column is not published, so it cannot be part of the identity. Before PostgreSQL 18, FULL ignores it. */
const tablesSql = `
WITH listed AS (
  SELECT c.*, n.nspname, x.extcondition[array_position(x.extconfig, c.oid)] AS filter,
         ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated <> '' AND NOT a.attisdropped) AS generated,
         EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indisunique OR i.indisexclusion)) AS has_unique_index
    FROM pg_class c ${dumpedRelations} AND c.relkind = 'r')
SELECT format('%I.%I', c.nspname, c.relname) AS name, c.filter, c.generated <> '{}' AS "hasGenerated", c.relpersistence = 'u' AS "isUnlogged",
       c.has_unique_index AS "hasUniqueIndex",
       ARRAY(SELECT quote_ident(a.attname) FROM pg_attribute a
              WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' ORDER BY a.attnum) AS columns,
       CASE WHEN c.relpersistence = 'u' OR c.filter IS NOT NULL THEN 'none'
            WHEN c.relreplident = 'f' AND (c.generated = '{}' OR current_setting('server_version_num')::int < 180000) THEN 'all'
            WHEN EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate AND NOT i.indkey::int2[] && c.generated
                            AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END) THEN 'all'
            WHEN c.has_unique_index THEN 'none'
            ELSE 'inserts' END AS publishable,
       EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = c.oid AND p.pubname = $2) AS "isFollowed",
       pg_table_size(c.oid)::float8 AS bytes, c.reltuples::float8 AS "estimatedRows"
  FROM listed c ORDER BY bytes DESC, name`

/** Returns the query that lists the tables of either side. */
export const tablesQuery = ({ plan, database }: Move): { text: string; values: unknown[] } => ({
  text: tablesSql,
  values: [plan.selection.excludedExtensions, database.feed],
})

/** Returns the source's tables and partitions, largest first. */
export const listTables = (move: Move): Promise<Table[]> =>
  move.source.use(async (client) => (await client.query<Table>(tablesQuery(move))).rows)

/** Returns the FROM clause, without that word, that selects the rows of a table. */
export const rowsOf = ({ name, filter }: Table): string => `ONLY ${name} ${filter ?? ''}`

interface Checksums {
  readonly written: string
  /** Includes the generated columns. */
  readonly whole: string
}

/**
 * Returns the tables whose row counts or sums of row hashes differ. A difference in generated columns only causes a warning, because
 * the cluster must compute those itself.
 */
export async function findDifferingTables(move: Move, tables: readonly Table[]): Promise<Table[]> {
  const { context, database } = move
  const [encoding] = await namesOf(move.source, 'SHOW server_encoding')
  // The hash depends on the bytes, and thus on the encoding.
  const sumOf = (columns: string): string => {
    const row = `ROW(${columns})::text COLLATE "C"`
    const text = encoding === 'UTF8' ? row : `encode(convert_to(${row}, 'UTF8'), 'hex')`
    return `concat(count(*), ' ', sum(hashtextextended(${text}, 0)))`
  }
  const checksums = (from: Connection, table: Table): Promise<Checksums | undefined> =>
    from.use(async (client) => {
      await client.query(`SET timezone = 'UTC'`)
      const whole = table.hasGenerated ? sumOf(`${table.name}.*`) : `''`
      const sql = `SELECT ${sumOf(table.columns.join(', '))} AS written, ${whole} AS whole FROM ${rowsOf(table)}`
      return (await client.query<Checksums>(sql)).rows[0]
    })
  const [differing, recomputed] = [new Set<Table>(), [] as string[]]
  await inParallel(context.jobs, tables, async (taken) => {
    await using source = connectionTo(context.source, database.source)
    await using target = connectionTo(context.cluster, database.target)
    for (const table of taken) {
      const [theirs, ours] = await Promise.all([checksums(source, table), checksums(target, table)])
      if (theirs?.written !== ours?.written) differing.add(table)
      else if (theirs?.whole !== ours?.whole) recomputed.push(table.name)
    }
  })
  const finding = warning(
    'the generated columns of these tables have other values than on the source',
    'Their expressions depend on a setting such as TimeZone, or on the version of PostgreSQL. Check the values before you use the cluster.',
  )
  for (const one of about(recomputed, finding)) move.report(formatFinding(one))
  return tables.filter((table) => differing.has(table))
}
