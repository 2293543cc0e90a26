/**
 * Reserves the tables of a bulk transaction that was not predicted (prediction.ts): when the capture stream shows that it has changed
 * many rows, or at COMMIT if its record conflicts with all writers of a table.
 *
 * @module
 */
import type { StreamedTransaction } from '../capture/decoder.ts'
import type { Writeset } from '../capture/writeset.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import type { LocalSession } from '../feature.ts'
import { locksWholeTable } from '../order/table-keys.ts'
import type { SchemaCache } from '../schema/schema-cache.ts'
import { bulkRowsMin } from './prediction.ts'
import { qualifiedText } from './session.ts'

/** Returns the tables of which the transaction has written at least {@link bulkRowsMin} rows, by the given counts. */
const largeTables = ({ announced }: StreamedTransaction, counts: readonly number[]): QualifiedName[] =>
  announced.flatMap(({ schema, name }, local) => ((counts[local] ?? 0) >= bulkRowsMin ? { schema, name } : []))

/** The number of large tables that each running transaction had at its last check. */
const checked = new WeakMap<StreamedTransaction, number>()

/** Called when many more rows of a running transaction were decoded. */
export const reserveWhileRunning = async (
  transaction: StreamedTransaction,
  findSession: () => Promise<LocalSession | undefined>,
): Promise<void> => {
  const tables = largeTables(transaction, transaction.changedRows)
  if (tables.length <= (checked.get(transaction) ?? 0)) return
  checked.set(transaction, tables.length)
  const local = await findSession()
  // The transaction holds row locks already, so every further write of another transaction may abort it.
  if (local?.status.isInBlock) await local.reserve(tables.map(qualifiedText), { drain: false })
}

/**
 * With too many rows for row keys, a record loses to any write to the table that is appended just before it. Returns undefined if the
 * record need not wait for a reservation.
 */
export const reserveAtCommit = (
  { status, reserve }: LocalSession,
  { keys, loads = [] }: Writeset,
  transaction: StreamedTransaction,
  schema: Pick<SchemaCache, 'familyOf'>,
): Promise<void> | undefined => {
  // The node cannot retry a COPY, so a bulk load gets a reservation in autocommit mode too.
  if (loads.length === 0 && !(status.isInBlock && transaction.rows >= bulkRowsMin)) return undefined
  const tables = [...largeTables(transaction, transaction.writtenRows), ...loads].filter((table) => {
    const family = schema.familyOf(table)
    return family !== undefined && locksWholeTable(keys, family.hash)
  })
  return reserve(tables.map(qualifiedText), { drain: false })
}
