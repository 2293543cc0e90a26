/**
 * Finds, previews and undoes transactions for the Time travel page (node/features/backtrack/undo/undo.sql).
 *
 * @module
 */
import type { NodeSession } from '../../../login/node-session.ts'
import type {
  FoundTransactions,
  TransactionInfo,
  TransactionSearch,
  UndoReport,
  UndoRequest,
  UndoSelection,
} from '../../api.ts'
import { explainLoss, shortened, tableSql, timeSql } from './time-travel.ts'

const transactionsMax = 200
const tableNamesMax = 5
const rowsMax = 100
const largestMax = 20
/** Smaller transactions would fill the timeline with ordinary traffic. */
const largeRowsMin = 10

const searchSql = `
  SELECT to_json(ARRAY(SELECT to_json(t) FROM (
    SELECT id, "position", ${timeSql}, node, role, kinds, inserted, updated, deleted, inserted + updated + deleted AS "rowCount", ddl,
           jsonb_path_query_array(tables, '$[0 to ${tableNamesMax - 1}].table_name') AS tables, jsonb_array_length(tables) AS "tableCount"
      FROM allwrite.find_transactions(nullif($2::text, ''), nullif($3::text, ''), ${tableSql}, nullif($4::text, ''), nullif($5::text, ''),
                                      $6::text, ${transactionsMax + 1}) WITH ORDINALITY ORDER BY ordinality) t))`

/** Sums up the result of a call of undo_preview() or undo(), which has one row for each table. */
const reportSql = (call: string): string => `
  WITH tables AS MATERIALIZED (SELECT * FROM ${call})
  SELECT json_build_object(
    'inserted', coalesce(sum(inserted), 0), 'updated', coalesce(sum(updated), 0), 'deleted', coalesce(sum(deleted), 0),
    'rowCount', coalesce(sum(inserted + updated + deleted), 0), 'conflicts', coalesce(sum(conflicts), 0),
    'rows', ARRAY(
      SELECT json_build_object(
               'table', t.table_name, 'action', r->'action', 'key', ${shortened("r->'key'")},
               'expected', ${shortened("nullif(r->'expected', '{}')")}, 'restored', ${shortened("nullif(r->'restored', '{}')")},
               'conflict', r->'conflict', 'current', r->'current')
        FROM tables t, jsonb_array_elements(t."rows") WITH ORDINALITY e (r, number)
       ORDER BY r->>'conflict' IS NULL, t.table_name, number LIMIT ${rowsMax}))
    FROM tables`

const previewSql = reportSql(`allwrite.undo_preview($1::text, NULL, ${rowsMax})`)
const undoSql = reportSql(`allwrite.undo($1::text, NULL, $2::boolean, ${rowsMax})`)

const timeText = (ms: number | undefined): string => (ms === undefined ? '' : new Date(ms).toISOString())

export async function findTransactions(
  connection: NodeSession,
  { table = '', since, until, role = '', kind, sort }: TransactionSearch,
): Promise<FoundTransactions> {
  const search = (order: TransactionSearch['sort']): Promise<readonly TransactionInfo[]> =>
    connection.query(searchSql, [table, timeText(since), timeText(until), role, kind ?? '', order])
  const found = await search(sort)
  const hasMore = found.length > transactionsMax
  const bySize =
    hasMore && sort !== 'largest'
      ? await search('largest')
      : found.toSorted((one, other) => other.rowCount - one.rowCount)
  return {
    transactions: found.slice(0, transactionsMax),
    hasMore,
    largest: bySize.filter(({ rowCount }) => rowCount >= largeRowsMin).slice(0, largestMax),
  }
}

export const previewUndo = (connection: NodeSession, { ids }: UndoSelection): Promise<UndoReport> =>
  connection.query(previewSql, [ids.join()])

export const runUndo = (connection: NodeSession, { ids, skipConflicts = false }: UndoRequest): Promise<UndoReport> =>
  connection
    .query<UndoReport>(undoSql, [ids.join(), String(skipConflicts)])
    .catch((thrown: unknown) => explainLoss(thrown, 'undo'))
