/**
 * The Time travel page: the timeline, and the SQL functions for backtrack and row history
 * (node/features/backtrack/schema.sql).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type {
  BacktrackPreview,
  BacktrackRequest,
  BacktrackResult,
  PreviewRequest,
  Queries,
  RowCounts,
  RowDifference,
  RowHistory,
  RowHistoryRequest,
  RowValues,
  Timeline,
} from '../../api.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { Cluster } from '../cluster.ts'
import type { Connections } from './connections.ts'

const tablesMax = 100
const transactionsMax = 200
const differencesMax = 100
const versionsMax = 200
const valueLengthMax = 1_000
const backtracksMax = 20

/** The table in parameter $1, or NULL if that is empty. The search path has no user schema, so `public` is added here. */
export const tableSql = `(SELECT CASE WHEN cardinality(parse_ident(name)) = 1 THEN 'public.' || name ELSE name END::regclass FROM nullif($1::text, '') name)`
export const timeSql = 'round(extract(epoch FROM "time") * 1000) AS "time"'
/** Truncates the values of a JSON object on the server, because a value can have a gigabyte. */
export const shortened = (object: string): string => `
  CASE WHEN jsonb_typeof(${object}) = 'object' THEN (
    SELECT coalesce(jsonb_object_agg(v.key, CASE WHEN length(v.value) > ${valueLengthMax} THEN left(v.value, ${valueLengthMax}) || '…' ELSE v.value END), '{}')
      FROM jsonb_each_text(${object}) v) END`

// The key's columns are in the table's order, as allwrite.history() expects them.
const tablesSql = `
  WITH found AS (
    SELECT c.oid, format('%I.%I', n.nspname, c.relname) AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'allwrite')
       AND strpos(lower(format('%I.%I', n.nspname, c.relname)), lower($1::text)) > 0)
  SELECT json_build_object('total', (SELECT count(*) FROM found), 'tables', coalesce(json_agg(t), '[]'))
    FROM (SELECT f.name, ARRAY(SELECT a.attname FROM pg_constraint k JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)
                                WHERE k.conrelid = f.oid AND k.contype = 'p' ORDER BY a.attnum) AS key
            FROM found f ORDER BY f.name LIMIT ${tablesMax}) t`

const differencesSql = `
  SELECT json_build_object('position', d."position", 'rowCount', d.total, 'rows', ARRAY(
           SELECT json_build_object('table', r->'table', 'action', r->'action', 'key', ${shortened("r->'key'")},
                                    'current', ${shortened("r->'current'")}, 'restored', ${shortened("r->'restored'")})
             FROM jsonb_array_elements(d.differences) r))
    FROM allwrite.backtrack_rows($2::text, ${tableSql}, ${differencesMax}) d`

const transactionsSql = `
  WITH lines AS MATERIALIZED (SELECT * FROM allwrite.backtrack_preview($2::text, ${tableSql}) WITH ORDINALITY)
  SELECT json_build_object(
    'transactionCount', (SELECT count(*) FROM lines),
    'transactions', ARRAY(SELECT to_json(l) FROM (
      SELECT "position", ${timeSql}, node, role, table_name AS "table", inserted, updated, deleted FROM lines ORDER BY ordinality LIMIT ${transactionsMax}) l),
    'tables', ARRAY(SELECT to_json(t) FROM (
      SELECT table_name AS "table", sum(inserted) AS inserted, sum(updated) AS updated, sum(deleted) AS deleted FROM lines GROUP BY 1 ORDER BY 1) t))`

const backtrackSql = `
  SELECT coalesce(json_agg(b), '[]')
    FROM (SELECT table_name AS "table", inserted, updated, deleted FROM allwrite.backtrack($2::text, ${tableSql})) b`

const historySql = `
  WITH versions AS MATERIALIZED (SELECT * FROM allwrite.history(${tableSql}, VARIADIC ARRAY(SELECT json_array_elements_text($2::json))) WITH ORDINALITY)
  SELECT json_build_object('total', (SELECT count(*) FROM versions), 'versions', ARRAY(SELECT to_json(h) FROM (
    SELECT "position", ${timeSql}, node, role, what AS change, ${shortened('before')} AS before, ${shortened('after')} AS after
      FROM versions ORDER BY ordinality DESC LIMIT ${versionsMax}) h))`

export class TimeTravel {
  readonly #cluster: Cluster
  readonly #connections: Connections
  /** Newest first. */
  #backtracks: readonly BacktrackResult[] = []

  constructor(cluster: Cluster, connections: Connections) {
    this.#cluster = cluster
    this.#connections = connections
  }

  timeline(): Timeline {
    const { machines, journal, earliestBacktrackPoint: earliest = null } = this.#cluster.snapshot()
    const { backtrackWindowMs: windowMs } = this.#cluster
    const backups = machines.flatMap(
      ({ info, files }) => files?.backups.map((one) => ({ ...one, machine: info.id })) ?? [],
    )
    return {
      now: { time: Date.now(), position: journal.position },
      backups: backups.toSorted((one, other) => one.time - other.time),
      restorable: mergeRanges(machines.flatMap(({ files }) => files?.restorable ?? [])),
      backtrack: windowMs === undefined ? null : { windowMs, earliest },
      backtracks: this.#backtracks,
    }
  }

  tables(identity: SqlIdentity, database: string, search: string): Promise<Queries['tables']['response']> {
    return this.#connections.use(identity, database, (connection) => connection.query(tablesSql, [search]))
  }

  preview(identity: SqlIdentity, { database, table = '', target }: PreviewRequest): Promise<BacktrackPreview> {
    type Differences = Pick<BacktrackPreview, 'position' | 'rowCount' | 'rows'>
    return this.#connections.use(identity, database, async (connection) => {
      const moment = 'position' in target ? String(target.position) : new Date(target.time).toISOString()
      const differences = await connection.query<Differences>(differencesSql, [table, moment])
      const values = [table, String(differences.position)]
      const transactions = await connection.query<Omit<BacktrackPreview, keyof Differences>>(transactionsSql, values)
      return { ...differences, ...transactions, rows: differences.rows.map(withChangedColumns) }
    })
  }

  async backtrack(identity: SqlIdentity, request: BacktrackRequest): Promise<BacktrackResult> {
    const { database, table = '', position } = request
    const result = await this.#connections.use(identity, database, async (connection): Promise<BacktrackResult> => {
      const tables = await connection
        .query<readonly RowCounts[]>(backtrackSql, [table, String(position)])
        .catch((thrown: unknown) => explainLoss(thrown, 'backtrack'))
      // Each attempt sends a notice, and the last attempt is the one that committed.
      const undo = connection.notices.flatMap((notice) => /position (\d+) undoes it/.exec(notice)?.[1] ?? []).at(-1)
      return { ...request, time: Date.now(), tables, undoPosition: tables.length > 0 && undo ? Number(undo) : null }
    })
    if (result.undoPosition !== null) this.#backtracks = [result, ...this.#backtracks].slice(0, backtracksMax)
    return result
  }

  rowHistory(identity: SqlIdentity, { database, table, key }: RowHistoryRequest): Promise<RowHistory> {
    return this.#connections.use(identity, database, (connection) =>
      connection.query(historySql, [table, JSON.stringify(key)]),
    )
  }
}

/** Rethrows an error. If the connection was lost, the new error says that the outcome is unknown. */
export function explainLoss(thrown: unknown, operation: 'backtrack' | 'undo'): never {
  if (!/^(?:08|57P)/.test(AllwriteError.from(thrown).sqlState)) throw thrown
  throw new AllwriteError('unavailable', `lost the connection to the node during the ${operation}`, {
    detail: `The ${operation} may have committed.`,
    hint: `Search the newest transactions before you repeat it. If the ${operation} has committed, it is among them.`,
    cause: thrown,
  })
}

/** Reduces an update to the columns that differ. If later changes have restored all values, it keeps those columns. */
function withChangedColumns(row: RowDifference): RowDifference {
  const { action, current, restored } = row
  if (action !== 'update' || current === null || restored === null) return row
  const changed = Object.keys(restored).filter(
    (name) => restored[name] !== current[name] || restored[name]?.endsWith('…'),
  )
  const names = changed.length > 0 ? changed : Object.keys(restored)
  const pick = (values: RowValues): RowValues => Object.fromEntries(names.map((name) => [name, values[name] ?? null]))
  return { ...row, current: pick(current), restored: pick(restored) }
}

/** Sorts the ranges and joins those that overlap. */
export function mergeRanges(ranges: Timeline['restorable']): Timeline['restorable'] {
  const merged: Timeline['restorable'][number][] = []
  for (const range of ranges.toSorted((one, other) => one.from.time - other.from.time)) {
    const last = merged.at(-1)
    if (last === undefined || last.to.time < range.from.time) merged.push(range)
    else if (last.to.time < range.to.time) merged[merged.length - 1] = { from: last.from, to: range.to }
  }
  return merged
}
