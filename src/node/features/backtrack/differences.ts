/**
 * Lists the first rows that a backtrack would change, for `allwrite.backtrack_rows()`.
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { CompensatingChange, OldValue } from './net-changes.ts'
import type { TableUndo } from './staging.ts'

type Values = Readonly<Record<string, string | null>>

export interface Difference {
  readonly schema: string
  readonly table: string
  readonly action: CompensatingChange['kind']
  /** The primary key. Empty if the table has none. */
  readonly key: Values
  /** Set only for a row that would be deleted from a table without a primary key. The session reads the other rows. */
  readonly current: Values | undefined
  readonly restored: Values | undefined
}

/** Counting millions of rows must not stall the agent's other sessions. */
const rowsPerTurn = 20_000

const valuesOf = (names: readonly string[], values: readonly OldValue[], isShown: (name: string) => boolean): Values =>
  Object.fromEntries(
    names.flatMap((name, i) => {
      const value = values[i]
      if (value === undefined || !isShown(name)) return []
      return [[name, value === null ? null : Buffer.from(value, 'latin1').toString()]]
    }),
  )

function differenceOf({ relation, keys, generated }: TableUndo, change: CompensatingChange): Difference {
  const names = relation.columns.map(({ name }) => name)
  const isKey = (name: string): boolean => keys?.has(name) === true
  const isAssigned = (name: string): boolean => !generated.has(name)
  const keyNames = names.filter(isKey)
  return {
    schema: relation.schema,
    table: relation.name,
    action: change.kind,
    key: change.kind === 'insert' ? valuesOf(names, change.old, isKey) : valuesOf(keyNames, change.key, isKey),
    current: change.kind === 'delete' && keyNames.length === 0 ? valuesOf(names, change.key, isAssigned) : undefined,
    restored: change.kind === 'delete' ? undefined : valuesOf(names, change.old, isAssigned),
  }
}

/** Returns at most `rowsMax` differences, and the number of all of them. */
export async function listDifferences(
  tables: readonly TableUndo[],
  rowsMax: number,
): Promise<{ readonly rows: readonly Difference[]; readonly total: number }> {
  const rows: Difference[] = []
  let total = 0
  for (const table of tables) {
    for (const change of table.net.undo()) {
      if (rows.length < rowsMax) rows.push(differenceOf(table, change))
      if (++total % rowsPerTurn === 0) await nextTurn()
    }
  }
  return { rows, total }
}
