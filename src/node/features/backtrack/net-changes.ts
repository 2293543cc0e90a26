/**
 * Computes the net effect of many changes to one table, and from it the compensating changes. For each modified row, it
 * keeps the state before the first change.
 *
 * Rows are identified by primary key. If the table has none, they are identified by all of their values, and duplicates
 * are counted. Values are stored as Latin-1 strings of their bytes, which halves the memory use and preserves every
 * byte.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Relation, Value } from '../../../wire/pgoutput/messages.ts'
import type { JournaledChange } from '../../feature-api.ts'

/** A column's old value, or undefined if the column did not change. */
export type OldValue = string | null | undefined

/** A compensating change. */
export type CompensatingChange =
  /** Deletes a row that did not exist at the start. */
  | { readonly kind: 'delete'; readonly key: readonly OldValue[] }
  /** Restores the changed values of a row that still exists. */
  | { readonly kind: 'update'; readonly key: readonly OldValue[]; readonly old: readonly OldValue[] }
  /** Inserts a row that was deleted. */
  | { readonly kind: 'insert'; readonly old: readonly OldValue[] }

export interface NetChanges {
  /** @throws AllwriteError position_trimmed if the record does not contain the old row */
  add(change: JournaledChange): void
  undo(): Iterable<CompensatingChange>
  readonly rows: number
}

interface Row {
  readonly key: readonly OldValue[]
  /** The values before the first change, or undefined if the row did not exist. */
  readonly old: OldValue[] | undefined
  /** True if `old` is complete, because the row has been deleted since. */
  isWhole: boolean
  /** True if the row exists after the changes so far. */
  isThere: boolean
}

const textOf = (value: Value): OldValue =>
  value == null ? value : (Buffer.isBuffer(value) ? value : Buffer.from(value)).toString('latin1')

const nameOf = (values: readonly OldValue[]): string =>
  values.length === 1
    ? String(values[0])
    : values.map((value) => (value == null ? '-' : `${value.length}:${value}`)).join('')

const notKept = ({ schema, name }: Relation): AllwriteError =>
  new AllwriteError('position_trimmed', `old rows of table "${schema}.${name}" were not retained`, {
    hint: 'Old rows are retained only if all nodes run with --backtrack-window and the table has no virtual generated column.',
  })

const keyed = (relation: Relation, at: readonly number[]): NetChanges => {
  const rows = new Map<string, Row>()
  const keyOf = (values: readonly Value[], stayed?: readonly Value[]): OldValue[] =>
    at.map((i) => textOf(values[i] === undefined ? stayed?.[i] : values[i]))
  const stays = (old: readonly Value[], fresh: readonly Value[]): boolean => at.every((i) => isSame(old[i], fresh[i]))

  const gone = (key: OldValue[], old: readonly Value[]): void => {
    const name = nameOf(key)
    const row = rows.get(name)
    if (row === undefined) {
      rows.set(name, { key, old: old.map(textOf), isWhole: true, isThere: false })
      return
    }
    if (row.old !== undefined && !row.isWhole) fill(row.old, old.map(textOf))
    row.isWhole = true
    row.isThere = false
  }

  const come = (key: OldValue[]): void => {
    const name = nameOf(key)
    const row = rows.get(name)
    if (row === undefined) rows.set(name, { key, old: undefined, isWhole: true, isThere: true })
    else row.isThere = true
  }

  const changed = (key: OldValue[], old: readonly Value[], fresh: readonly Value[]): void => {
    const name = nameOf(key)
    const before = old.map((value, i) => (isSame(value, fresh[i]) ? undefined : textOf(value)))
    const row = rows.get(name)
    if (row === undefined) rows.set(name, { key, old: before, isWhole: false, isThere: true })
    else if (row.old !== undefined && !row.isWhole) fill(row.old, before)
  }

  return {
    add(change) {
      if (change.kind === 'insert') return come(keyOf(change.new))
      if (change.old === null) throw notKept(relation)
      if (change.kind === 'delete') return gone(keyOf(change.old), change.old)
      if (stays(change.old, change.new)) return changed(keyOf(change.new, change.old), change.old, change.new)
      gone(keyOf(change.old, change.new), change.old)
      return come(keyOf(change.new, change.old))
    },
    *undo() {
      for (const { key, old, isWhole, isThere } of rows.values()) {
        if (old === undefined) {
          if (isThere) yield { kind: 'delete', key }
        } else if (!isThere) yield { kind: 'insert', old }
        else if (isWhole || old.some((value) => value !== undefined)) yield { kind: 'update', key, old }
      }
    },
    get rows() {
      return rows.size
    },
  }
}

/** Fills the gaps in `known` from `values`. Values that are already known are older, so they take precedence. */
const fill = (known: OldValue[], values: readonly OldValue[]): void => {
  for (const [i, value] of values.entries()) if (known[i] === undefined) known[i] = value
}

/** Returns true if an update left the value unchanged. The stream omits an unchanged TOASTed value. */
const isSame = (old: Value, fresh: Value): boolean =>
  old === undefined ||
  fresh === undefined ||
  old === fresh ||
  (old !== null && fresh !== null && old.length === fresh.length && Buffer.compare(old, fresh) === 0)

const counted = (relation: Relation): NetChanges => {
  /** For each distinct row, `more` is the net number of copies added. It is negative if copies were removed. */
  const rows = new Map<string, { readonly values: readonly OldValue[]; more: number }>()
  const count = (values: readonly OldValue[], by: number): void => {
    const name = nameOf(values)
    const row = rows.get(name)
    if (row === undefined) rows.set(name, { values, more: by })
    else if (row.more + by === 0) rows.delete(name)
    else row.more += by
  }
  return {
    add(change) {
      if (change.kind === 'insert') return count(change.new.map(textOf), 1)
      const { old } = change
      if (old === null) throw notKept(relation)
      count(old.map(textOf), -1)
      if (change.kind === 'update')
        count(
          change.new.map((value, i) => textOf(value === undefined ? old[i] : value)),
          1,
        )
    },
    *undo() {
      for (const { values, more } of rows.values()) {
        for (let i = 0; i < more; i++) yield { kind: 'delete', key: values }
        for (let i = 0; i > more; i--) yield { kind: 'insert', old: values }
      }
    },
    get rows() {
      return rows.size
    },
  }
}

/** @param keys the columns of the table's primary key, or undefined if it has none */
export const createNetChanges = (relation: Relation, keys: ReadonlySet<string> | undefined): NetChanges => {
  const at = relation.columns.flatMap(({ name }, i) => (keys?.has(name) === true ? [i] : []))
  return at.length === 0 ? counted(relation) : keyed(relation, at)
}
