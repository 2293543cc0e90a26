/**
 * Follows rows through journaled changes, and returns the net change of each row as a conditional write (ADR 90). Undo reverses
 * these changes, and the script of `region lost --sql` repeats them.
 *
 * A conditional write names the values that the row must still have. An update names only the columns that changed, so it
 * keeps other transactions' changes to the remaining columns.
 *
 * @module
 */
import type { Relation, Value } from '../../wire/pgoutput/messages.ts'
import type { JournaledChange } from './committed-changes.ts'

/** Values in text form, by column name. */
export type RowValues = Readonly<Record<string, string | null>>

export interface ConditionalWrite {
  readonly schema: string
  readonly table: string
  readonly action: JournaledChange['kind']
  /** Identifies the row. It is empty for an insert into a table without a key. */
  readonly key: RowValues
  /** The values that the row must have. It is empty for an insert. */
  readonly expected: RowValues
  /** The values to write. It is empty for a delete. */
  readonly wanted: RowValues
  /** Writes with the same number may have moved one row between partitions, so they can only be skipped together. */
  readonly unit: number
  /** Set if the write must not be made, whatever the row contains now. */
  readonly conflict: string | undefined
}

export interface TableIdentity {
  /** The columns that identify a row. */
  readonly columns: readonly string[]
  /** False if several rows can have the same values in these columns. */
  readonly isUnique: boolean
  /** Names the root table, if the table is a partition. */
  readonly root?: string | undefined
}

export interface RowTracker {
  /** Adds the next change, in commit order. @param identity the replica identity before the change, if the record has it */
  add(relation: Relation, change: JournaledChange, identity?: readonly Value[]): void
  /** Returns the writes that repeat the changes, or those that reverse them. */
  writes(direction: 'repeat' | 'reverse'): Iterable<ConditionalWrite>
  readonly rows: number
  /** The total length of the retained values. */
  readonly characters: number
}

export const unknownOldValues = 'the journal does not contain the old values of the row'
export const changedInBetween = 'another transaction changed the row between the selected ones'

interface Table extends TableIdentity {
  readonly relation: Relation
  /** The rows that exist after the changes so far, by their current key. */
  readonly live: Map<string, Row[]>
}

interface Row {
  readonly table: Table
  readonly unit: number
  readonly firstKey: RowValues
  lastKey: RowValues
  /** The changed columns before the first change and after the last. Each is undefined if the row did not exist then. */
  before: RowValues | undefined
  after: RowValues | undefined
  conflict: string | undefined
}

const none: RowValues = {}

/** Omits the values that the record does not contain. */
export const rowValuesOf = ({ columns }: Relation, values: readonly Value[], onlyKey = false): RowValues =>
  Object.fromEntries(
    columns.flatMap(({ name, key }, index) => {
      const value = values[index]
      return value === undefined || (onlyKey && !key) ? [] : [[name, value && Buffer.from(value).toString()]]
    }),
  )

const pick = (values: RowValues, names: readonly string[]): RowValues =>
  Object.fromEntries(names.map((name) => [name, values[name] ?? null]))

/** Returns the columns that both have, with different values. */
const differing = (one: RowValues, other: RowValues): readonly string[] =>
  Object.keys(one).filter((name) => Object.hasOwn(other, name) && one[name] !== other[name])

const lengthOf = (values: RowValues): number =>
  Object.values(values).reduce((sum, value) => sum + (value?.length ?? 0), 0)

const keyText = (key: RowValues): string => JSON.stringify(Object.values(key))

function markLive(row: Row): void {
  const { live, isUnique } = row.table
  const name = keyText(row.lastKey)
  const others = live.get(name)
  if (others !== undefined && !isUnique) return void others.push(row)
  // The key was free, so a transaction that is not tracked has removed the earlier row.
  for (const other of others ?? []) other.conflict ??= changedInBetween
  live.set(name, [row])
}

function takeLive({ live }: Table, key: RowValues): Row | undefined {
  const name = keyText(key)
  const rows = live.get(name)
  if (rows?.length === 1) live.delete(name)
  return rows?.pop()
}

function writeOf(row: Row, isReverse: boolean): ConditionalWrite | undefined {
  const { table, unit, conflict } = row
  const [from, to] = isReverse ? [row.after, row.before] : [row.before, row.after]
  const [fromKey, toKey] = isReverse ? [row.lastKey, row.firstKey] : [row.firstKey, row.lastKey]
  const common = { schema: table.relation.schema, table: table.relation.name, unit, conflict }
  if (from === undefined) {
    if (to === undefined && conflict === undefined) return undefined
    return { ...common, action: 'insert', key: table.isUnique ? toKey : none, expected: none, wanted: to ?? none }
  }
  if (to === undefined) return { ...common, action: 'delete', key: fromKey, expected: from, wanted: none }
  const changed = differing(from, to)
  if (changed.length === 0 && conflict === undefined) return undefined
  return { ...common, action: 'update', key: fromKey, expected: pick(from, changed), wanted: pick(to, changed) }
}

/** @param identityOf is called once for each table. The table's columns must not change between the added changes. */
export function createRowTracker(identityOf: (relation: Relation) => TableIdentity): RowTracker {
  const tables = new Map<string, Table>()
  const rows: Row[] = []
  /** For each partitioned table whose last change was a delete, the deleted row. */
  const lastDeleted = new Map<string | undefined, Row>()
  let characters = 0

  const tableOf = (relation: Relation): Table => {
    const name = `${relation.schema}\0${relation.name}`
    const table = tables.get(name) ?? { ...identityOf(relation), relation, live: new Map<string, Row[]>() }
    tables.set(name, table)
    return table
  }

  const track = (table: Table, key: RowValues, before: RowValues | undefined, after: RowValues, unit?: number): Row => {
    const row = { table, unit: unit ?? rows.length, firstKey: key, lastKey: key, before, after, conflict: undefined }
    rows.push(row)
    characters += lengthOf(key) + lengthOf(after)
    return row
  }

  /** Handles an update, or a delete if `fresh` is undefined. `old` is undefined if the record lacks it. */
  const replace = (table: Table, key: RowValues, old: RowValues | undefined, fresh: RowValues | undefined): Row => {
    const row = takeLive(table, key) ?? track(table, key, none, none)
    const changed = old === undefined ? [] : fresh === undefined ? Object.keys(old) : differing(old, fresh)
    const [replaced, written] = [pick(old ?? none, changed), pick(fresh ?? none, changed)]
    if (old === undefined) row.conflict ??= unknownOldValues
    if (differing(replaced, row.after ?? none).length > 0) row.conflict ??= changedInBetween
    characters += lengthOf(replaced) + lengthOf(written)
    row.before &&= { ...replaced, ...row.before }
    row.after = fresh && { ...row.after, ...written }
    if (fresh === undefined) return row
    if (differing(key, fresh).length > 0) row.lastKey = pick({ ...key, ...fresh }, table.columns)
    markLive(row)
    return row
  }

  return {
    add(relation, change, identity) {
      const table = tableOf(relation)
      const deleted = lastDeleted.get(table.root)
      lastDeleted.delete(table.root)
      if (change.kind === 'insert') {
        const values = rowValuesOf(relation, change.new)
        // The journal has a move between partitions as a delete and an insert.
        const unit = deleted?.table === table ? undefined : deleted?.unit
        return markLive(track(table, pick(values, table.columns), undefined, values, unit))
      }
      const fresh = change.kind === 'update' ? rowValuesOf(relation, change.new) : undefined
      const old = change.old === null ? undefined : rowValuesOf(relation, change.old)
      const key = pick({ ...fresh, ...(old ?? rowValuesOf(relation, identity ?? [], true)) }, table.columns)
      const row = replace(table, key, old, fresh)
      if (fresh === undefined && table.root !== undefined) lastDeleted.set(table.root, row)
    },
    *writes(direction) {
      for (const row of rows) {
        const write = writeOf(row, direction === 'reverse')
        if (write !== undefined) yield write
      }
    },
    get rows() {
      return rows.length
    },
    get characters() {
      return characters
    },
  }
}
