/**
 * Predicts which tables a statement needs reserved (ADR 18). A wrong prediction never affects correctness: it costs either
 * a conflict or a short wait for the table's writers.
 *
 * @module
 */
import type { QualifiedName, Relation } from '../catalog/relations.ts'
import type { ObjectName } from '../catalog/renames.ts'
import type { RoundTripResult } from '../session/backend/channel.ts'
import type { SessionHandle } from '../session/core/handle.ts'
import type { ChangedTable, CopiedTables, WriteStatement } from '../statement/contract.ts'
import type { Query } from '../util/query.ts'
import { tableArguments } from './statement.ts'

/** A statement that changes this many existing rows is a bulk statement. */
export const bulkRowsMin = 1_000
/** For how many ms a table's size, and a statement's estimate, are trusted if they were small. */
const smallForMs = 1_000
const cachedMax = 10_000

/** What a prediction needs to know about a table. */
export interface IndexedTable extends QualifiedName {
  readonly indexes: readonly Pick<Relation['indexes'][number], 'columns'>[]
}

export interface PredictionOptions {
  readonly tablesNamed: (name: string) => readonly IndexedTable[]
  /** Runs on a connection of the agent. */
  readonly query: Query
  readonly now: () => number
}

interface Size {
  readonly rows: number
  /** Whether the planner has statistics for all columns. */
  readonly analyzed: boolean
}

/** The tables to reserve, or the failed answer of a call in the client's transaction. */
export type Prediction = readonly QualifiedName[] | RoundTripResult

export interface Predictor {
  /**
   * Returns whether the statement is worth a closer look. It makes no query.
   * @param serializable whether the transaction has declared itself SERIALIZABLE
   */
  isCandidate(statement: WriteStatement, session: SessionHandle, serializable: boolean): boolean
  /** Takes no snapshot in a transaction that would keep it, because that must be newer than the reservation. */
  predict(statement: WriteStatement, session: SessionHandle): Promise<Prediction>
}

const sizeSql = 'SELECT rows::text, analyzed::text FROM allwrite.table_size($1, $2)'
/** Matches a function that may create a table. */
const createsTableSql = `SELECT 1 FROM pg_proc WHERE proname = $1 AND prosrc ~* '\\mcreate\\s+table\\M'`

/**
 * Reads the isolation level, and the schemas of the search_path as far as a prediction needs them. The server reports the path by the
 * end of the round trip. SHOW would fail if the client's encoding lacked one of its characters.
 */
export async function readLevelAndPath(
  session: SessionHandle,
): Promise<{ level: RoundTripResult; path: readonly string[] }> {
  const level = await session.show('transaction_isolation')
  const path = Buffer.from(session.settings.reported.get('search_path') ?? '', 'latin1')
    .toString(session.encoding)
    .split(',')
    .map((one) => one.trim().replaceAll('"', ''))
    .map((schema) => (schema === '$user' ? (session.options.user ?? '') : schema))
  return { level, path }
}

const nameOf = ({ schema, name }: QualifiedName): QualifiedName => ({ schema, name })

export const createPredictor = ({ tablesNamed, query: ask, now }: PredictionOptions): Predictor => {
  /** A query that fails, for example on its lock timeout, must not fail the client's statement. */
  const query: Query = (sql, values) => ask(sql, values).catch(() => [])
  /** When a table or a statement was last found to be small. */
  const smallAt = new Map<object, number>()
  const isSmall = (what: object): boolean => now() - (smallAt.get(what) ?? -Infinity) < smallForMs
  const markSmall = (what: object): void => {
    if (smallAt.size > cachedMax) smallAt.clear()
    smallAt.set(what, now())
  }

  /** An unqualified name stands for the tables of that name in the given schemas, or in all. */
  const resolve = ({ schema, name }: ObjectName, path?: readonly string[]): readonly IndexedTable[] => {
    const tables = tablesNamed(name).filter((table) => table.schema === (schema ?? table.schema))
    const first = path?.find((one) => tables.some((table) => table.schema === one))
    return first === undefined ? tables : tables.filter((table) => table.schema === first)
  }

  const findsByKey = ({ equal }: Pick<ChangedTable, 'equal'>, { indexes }: IndexedTable): boolean =>
    indexes.some(({ columns }) => columns?.every((column) => equal.includes(column)) === true)

  /** Returns the tables of which the statement may change many rows, as far as is known without a query. */
  const scanned = (target: ChangedTable, path?: readonly string[]): readonly IndexedTable[] =>
    resolve(target, path).filter((table) => !findsByKey(target, table))

  const isLookup = (copy: CopiedTables): boolean =>
    copy.from.some((name) => resolve(name).some((table) => findsByKey(copy, table)))

  const sizeOf = async (table: IndexedTable): Promise<Size> => {
    const [row] = await query(sizeSql, [table.schema, table.name])
    const size = { rows: Number(row?.['rows'] ?? Infinity), analyzed: row?.['analyzed'] === 'true' }
    if (size.rows < bulkRowsMin) markSmall(table)
    return size
  }

  /** Returns the tables that a SERIALIZABLE transaction reads in order to copy them. */
  const copied = async (statement: WriteStatement, session: SessionHandle): Promise<readonly ObjectName[]> => {
    const { changed = [], copy } = statement.rowAccess ?? {}
    const emptied = changed.filter(({ empties }) => empties)
    // A copy into a temporary table is not certified. Nor should a role that may only read be able to delay writers.
    const isCertified =
      copy?.into === undefined || session.work.ddl || session.work.code || resolve(copy.into).length > 0
    if (copy !== undefined) return isCertified && !isLookup(copy) ? [...emptied, ...copy.from] : emptied
    // The first statement takes the snapshot. Tools begin with a function that creates the copy's table.
    const call = session.work.early === undefined ? tableArguments(statement) : undefined
    if (call === undefined || (await query(createsTableSql, [call.name])).length === 0) return emptied
    return call.tables
  }

  return {
    isCandidate(statement, { work }, serializable) {
      const access = statement.rowAccess
      if (access === undefined)
        return serializable && work.early === undefined && tableArguments(statement) !== undefined
      if (access.copy !== undefined && !isLookup(access.copy)) return true
      return access.changed.some(
        (target) =>
          (serializable && target.empties) || scanned(target).some((table) => !isSmall(table) && !isSmall(access)),
      )
    },
    async predict(statement, session) {
      const { level, path } = await readLevelAndPath(session)
      if (level.error) return level
      const read = level.value === 'serializable' ? await copied(statement, session) : []
      const sources = read.flatMap((name) => resolve(name, path)).map(nameOf)
      const access = statement.rowAccess
      const targets = access?.changed.flatMap((target) => scanned(target, path)) ?? []
      const sizes = await Promise.all(targets.map(sizeOf))
      const large = targets.filter((_, i) => sizes[i]!.rows >= bulkRowsMin).map(nameOf)
      if (access === undefined || large.length === 0 || session.state === 'idle') return sources
      const byEquality = access.changed.every(({ equal }) => equal.length > 0)
      // Asking the planner would take the snapshot. An equality is likely to be selective.
      if (level.value === 'serializable' || level.value === 'repeatable read') {
        if (byEquality && sources.length === 0) markSmall(access)
        return byEquality ? sources : [...sources, ...large]
      }
      const trusted = !session.work.ddl && sizes.every(({ analyzed }) => analyzed)
      const estimate = await session.call('changes_many_rows', [statement.text, String(bulkRowsMin), String(trusted)])
      if (estimate.error) return estimate
      if (estimate.value === 't') return large
      // Statements that differ only in their literals share `access`, and the literals of a range matter.
      if (byEquality || statement.text.includes('$1')) markSmall(access)
      return []
    },
  }
}
