/**
 * Opens a target as a source of rows, which can be queried in chunks under a round's snapshot.
 *
 * A table is read as the agent, whom row security does not restrict. Output functions are written in C, and virtual columns
 * are omitted, so executing the query runs no user code. Planning it can (ADR 47). Such a table is read as its owner.
 *
 * @module
 */
import { AllwriteError } from '../../../../core/errors.ts'
import { quoteIdentifier } from '../../../../core/quote.ts'
import type { Query } from '../../../feature-api.ts'
import type { CommitOrder } from '../commit-order.ts'
import type { Target } from '../messages.ts'
import { catalogQueries } from './catalogs.ts'
import type { Snapshot } from './snapshot.ts'

/** The number of pages in a chunk adapts, so that a chunk takes about this long, in ms. */
const chunkMs = 25
const chunkPages = { first: 32, max: 4_096 }

export interface Source {
  /** The stored columns, and those of the primary key. Without a primary key, the key is the whole row. */
  readonly columns: readonly string[]
  readonly key: readonly string[]
  /** True if the text of a row depends on the current catalogs, as that of an enum label or a regclass does. */
  readonly readsCatalogs: boolean
  /**
   * Runs a query for each chunk, and yields its single value.
   * @param queryOf returns the query, given a FROM item `t` that has the columns and `ctid`
   */
  chunks(queryOf: (from: string) => string): AsyncIterable<string | null>
}

export interface ScanContext {
  readonly snapshot: Snapshot
  readonly order: CommitOrder
  readonly signal: AbortSignal
  /** Monotonic, ms. */
  readonly now: () => number
  /** Reports progress, and sleeps as the throttle requires. @param fraction how much of the source has been read */
  readonly onChunk: (workedMs: number, fraction: number) => Promise<void>
}

export interface Table {
  readonly oid: string
  readonly kind: string
  readonly isPopulated: boolean
  readonly columns: readonly string[]
  readonly key: readonly string[]
  readonly readsCatalogs: boolean
  readonly lastColumn: number
  readonly fingerprint: string
}

/** Finds the table by a query, because a cast to regclass would ignore the snapshot. */
const tableSql = `SELECT json_build_object(
    'oid', c.oid::text, 'kind', c.relkind, 'isPopulated', c.relispopulated, 'lastColumn', c.relnatts,
    'fingerprint', allwrite.verify_fingerprint(c.oid, c.relnatts),
    'columns', coalesce(s.columns, '{}'), 'key', coalesce(s.key, s.columns, '{}'),
    'readsCatalogs', EXISTS (SELECT FROM pg_type t WHERE t.oid = ANY (allwrite.contained_types(s.types))
                                AND (t.typtype IN ('e', 'c') OR t.typname ~ '^(reg[a-z]+|aclitem)$'))) AS table
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
    SELECT array_agg(a.attname ORDER BY a.attnum) AS columns, array_agg(a.atttypid) AS types,
           array_agg(a.attname ORDER BY array_position(k.conkey, a.attnum)) FILTER (WHERE a.attnum = ANY (k.conkey)) AS key
      FROM pg_attribute a LEFT JOIN pg_constraint k ON k.conrelid = a.attrelid AND k.contype = 'p'
     WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v') s
  WHERE n.nspname = (parse_ident($1))[1]::name AND c.relname = (parse_ident($1))[2]::name AND c.relkind IN ('r', 'm')`

const checkSql = `SELECT allwrite.verify_fingerprint($1, $2) AS fingerprint, allwrite.verify_needs_owner($1) AS needs_owner`
const pagesSql = `SELECT pg_relation_size($1::oid) / current_setting('block_size')::int8 AS pages`

/** Returns the table or materialized view with this quoted and qualified name, or null if there is none. */
export const findTable = async (query: Query, name: string): Promise<Table | null> =>
  JSON.parse((await query(tableSql, [name]))[0]?.['table'] ?? 'null') as Table | null

export const columnOf = (name: string): string => `t.${quoteIdentifier(name)}`

/** The SQL for a row's 64-bit hash. concat() calls the output functions, whereas a cast to text could be user-defined. */
export const hashOf = (columns: readonly string[]): string =>
  `hashtextextended(concat(ROW(${columns.map(columnOf).join(', ')})) COLLATE "C", 0)`

/** Runs a query on a table that must be as it was at the snapshot. Returns undefined if it has to be repeated. */
const queryTable = async (
  { snapshot, order }: ScanContext,
  query: Query,
  { name, table, sql }: { readonly name: string; readonly table: Table; readonly sql: string },
): Promise<{ readonly value: string | null } | undefined> => {
  // Parsing locks the relation without planning. LOCK TABLE would reject a materialized view.
  await query(`DEALLOCATE ALL; PREPARE lock AS SELECT FROM ONLY ${name}`)
  const reader = await order.withoutDdl(async () => {
    const [now] = await snapshot.current(checkSql, [table.oid, table.lastColumn], 'check')
    if (now?.['fingerprint'] !== table.fingerprint) throw new AllwriteError('conflict', 'the table kept changing')
    if (now['needs_owner'] !== 'f') return 'owner'
    // Otherwise the planner may read the whole table for each chunk.
    await query(`SET LOCAL enable_seqscan = off; DECLARE chunk NO SCROLL CURSOR FOR ${sql}`)
    return 'agent'
  })
  if (reader === undefined) return undefined
  if (reader === 'owner') await query('SET LOCAL enable_seqscan = off')
  const [row] = await (reader === 'agent'
    ? query('FETCH chunk')
    : query('SELECT allwrite.verify_as_owner($1::oid, $2)', [table.oid, sql]))
  return { value: Object.values(row ?? {})[0] ?? null }
}

const tableSource = (context: ScanContext, name: string, table: Table): Source => ({
  ...table,
  async *chunks(queryOf) {
    const { snapshot, order, signal, now } = context
    if (!table.isPopulated) return
    // Pages that are added after the snapshot have no visible rows.
    const pages = await snapshot.read(async (query) => Number((await query(pagesSql, [table.oid]))[0]?.['pages']))
    // Even an empty table is queried, because it may be empty only since a TRUNCATE.
    let [first, count] = [0, chunkPages.first]
    do {
      const range = `t.ctid >= '(${first},0)' AND t.ctid < '(${first + count},0)'`
      const sql = queryOf(
        `(SELECT ${['t.ctid', ...table.columns.map(columnOf)].join(', ')} FROM ONLY ${name} t WHERE ${range}) t`,
      )
      let begunMs = now()
      const { value } = await snapshot.read(async (query) => {
        await order.whenDdlApplied(signal)
        begunMs = now()
        return queryTable(context, query, { name, table, sql })
      })
      const workedMs = now() - begunMs
      yield value
      first += count
      count = Math.min(chunkPages.max, 2 * count, Math.max(chunkPages.first, Math.floor((count * chunkMs) / workedMs)))
      await context.onChunk(workedMs, Math.min(1, first / Math.max(1, pages)))
    } while (first < pages)
  },
})

const catalogSource = ({ snapshot, now, onChunk }: ScanContext, sql: string): Source => ({
  columns: ['name', 'definition'],
  key: ['name'],
  readsCatalogs: true,
  async *chunks(queryOf) {
    const begunMs = now()
    const [row] = await snapshot.read((query) =>
      query(queryOf(`(SELECT NULL::tid AS ctid, * FROM (${sql}) o OFFSET 0) t`)),
    )
    const workedMs = now() - begunMs
    yield Object.values(row ?? {})[0] ?? null
    await onChunk(workedMs, 1)
  },
})

/** Returns undefined if the snapshot has no such table. */
export const openSource = async (context: ScanContext, { kind, name }: Target): Promise<Source | undefined> => {
  if (kind === 'schema') {
    const sql = catalogQueries.get(name)
    if (sql === undefined) throw new AllwriteError('protocol', 'the kind of object is unknown')
    return catalogSource(context, sql)
  }
  const table = await context.snapshot.read((query) => findTable(query, name))
  return table === null ? undefined : tableSource(context, name, table)
}
