/**
 * Finds the writes of an undo whose rows later transactions have changed. Comparing values does not show that if a column has
 * returned to the same value, if a new row has taken the key, or if a table without a key has equal rows.
 *
 * @module
 */
import { rowValuesOf, tableName, type ChangeVisitor, type RowValues, type TableIdentity } from '../../../feature-api.ts'
import type { Reversal } from './reversal.ts'

export interface LaterChanges {
  /** Receives every change to the undo's tables, in commit order. */
  readonly observe: ChangeVisitor['change']
  /** Returns the numbers of the writes that have a conflict, by the position of the later transaction. */
  conflicts(): Readonly<Record<number, readonly number[]>>
}

/** The writes to one row, or to the equal rows of a table without a key. */
interface WatchedRow {
  readonly numbers: number[]
  readonly expected: RowValues
  /** The columns that the selected transactions have changed so far. Earlier changes by others are no conflict. */
  written: readonly string[] | 'all'
  /** The positions of later changes. Each conflicts with one write. */
  readonly positions: number[]
}

/** @param isPastSelection true if all observed changes follow the selected transactions */
export function watchLaterChanges(
  { writes, identities, isSelected }: Reversal,
  isPastSelection: boolean,
): LaterChanges {
  /** The rows that the undo updates or deletes, and those that it inserts. */
  const [present, absent] = [new Map<string, WatchedRow>(), new Map<string, WatchedRow>()]
  const nameOf = (table: string, { columns }: TableIdentity, values: RowValues): string =>
    JSON.stringify([table, ...columns.map((name) => values[name] ?? null)])

  let number = 0
  for (const write of writes) {
    number += 1
    const table = tableName(write.schema, write.table)
    const [identity, isInsert] = [identities.get(table), write.action === 'insert']
    if (identity === undefined) continue
    const [rows, name] = [isInsert ? absent : present, nameOf(table, identity, isInsert ? write.wanted : write.key)]
    const row: WatchedRow = rows.get(name) ?? {
      numbers: [],
      expected: write.expected,
      written: isPastSelection ? 'all' : [],
      positions: [],
    }
    row.numbers.push(number)
    rows.set(name, row)
  }

  const observe: LaterChanges['observe'] = (transaction, relation, change, oldKey = []) => {
    const table = tableName(relation.schema, relation.name)
    const identity = identities.get(table)
    if (identity === undefined) return
    const after = change.kind === 'delete' ? undefined : rowValuesOf(relation, change.new)
    const before =
      change.kind === 'insert'
        ? undefined
        : { ...after, ...rowValuesOf(relation, change.old ?? oldKey, change.old === null) }
    const [from, to] = [
      before && nameOf(table, identity, before),
      after && nameOf(table, identity, { ...before, ...after }),
    ]
    const changedOf = ({ expected }: WatchedRow): readonly string[] =>
      Object.keys(expected).filter(
        (name) => !identity.generated.has(name) && after?.[name] !== undefined && after[name] !== before?.[name],
      )
    if (isSelected(transaction)) {
      for (const row of [present.get(to ?? ''), absent.get(from ?? '')]) {
        if (row === undefined || row.written === 'all') continue
        row.written = from === to ? [...new Set([...row.written, ...changedOf(row)])] : 'all'
      }
      return
    }
    const row = from === undefined ? absent.get(to ?? '') : present.get(from)
    if (row === undefined || row.positions.length === row.numbers.length) return
    const { written } = row
    const isConflict =
      from === to
        ? changedOf(row).some((name) => written === 'all' || written.includes(name))
        : written === 'all' || written.length > 0
    if (isConflict) row.positions.push(transaction.position)
  }

  return {
    observe,
    conflicts() {
      const found: Record<number, number[]> = {}
      for (const { numbers, positions } of [...present.values(), ...absent.values()])
        for (const [at, position] of positions.entries()) (found[position] ??= []).push(numbers[at]!)
      return found
    },
  }
}
