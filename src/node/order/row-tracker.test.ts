import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createRandom, testSeeds } from '../../core/testing/random.ts'
import type { Relation, Value } from '../../wire/pgoutput/messages.ts'
import {
  changedInBetween,
  createRowTracker,
  unknownOldValues,
  type ConditionalWrite,
  type RowValues,
} from './row-tracker.ts'

const names = ['id', 'a', 'b']
const relation: Relation = {
  schema: 'public',
  name: 't',
  identity: 'd',
  columns: names.map((name) => ({ name, key: name === 'id', typeOid: 25, typeModifier: -1 })),
}
const keyed = { columns: ['id'], isUnique: true }
const keyless = { columns: names, isUnique: false }

const sent = (...values: readonly (string | null | undefined)[]): Value[] =>
  values.map((value) => (value == null ? value : Buffer.from(value)))
const tuple = (row: RowValues): Value[] => sent(...names.map((name) => row[name]))
const sorted = (rows: readonly RowValues[]): string[] => rows.map((row) => JSON.stringify(row, names)).toSorted()

/** Finds all rows before it writes any, as the server does. */
function written(rows: readonly RowValues[], writes: Iterable<ConditionalWrite>): RowValues[] {
  const untouched = [...rows]
  const results = [...writes].flatMap(({ action, key, expected, wanted, conflict }): RowValues[] => {
    assert.equal(conflict, undefined)
    if (action === 'insert') return [wanted]
    const at = untouched.findIndex((row) =>
      Object.entries({ ...key, ...expected }).every(([name, value]) => row[name] === value),
    )
    assert(at >= 0, 'the row has the expected values')
    const [row] = untouched.splice(at, 1)
    return action === 'delete' ? [] : [{ ...row, ...wanted }]
  })
  return [...untouched, ...results]
}

for (const identity of [keyed, keyless]) {
  test(`the writes repeat and reverse a random sequence of changes, ${identity.isUnique ? 'with' : 'without'} a key`, () => {
    for (const seed of testSeeds(300)) {
      const random = createRandom(seed)
      const some = (): string | null => random.pick(['x', 'y', '', null])
      const start: RowValues[] = ['0', '1', '2'].map((id) => ({ id, a: some(), b: some() }))
      const rows = [...start]
      const tracker = createRowTracker(() => identity)
      for (let step = 0; step < 12; step++) {
        const [id, at] = [String(random.int(5)), random.int(rows.length + 1)]
        const isFree = !identity.isUnique || rows.every((row) => row['id'] !== id)
        const old = rows[at]
        if (old === undefined) {
          if (!isFree) continue
          rows.push({ id, a: some(), b: some() })
          tracker.add(relation, { kind: 'insert', new: tuple(rows[at]!) })
        } else if (random.int(4) === 0) {
          rows.splice(at, 1)
          tracker.add(relation, { kind: 'delete', old: tuple(old) })
        } else {
          const fresh = (rows[at] = {
            ...old,
            ...random.pick<RowValues>([{ a: some() }, { b: some() }, isFree ? { id } : {}]),
          })
          // The stream omits an unchanged TOASTed value.
          const inStream = fresh['b'] === old['b'] ? tuple(fresh).with(2, undefined) : tuple(fresh)
          tracker.add(relation, { kind: 'update', old: tuple(old), new: inStream })
        }
      }
      assert.deepEqual(sorted(written(start, tracker.writes('repeat'))), sorted(rows), `seed ${seed}`)
      assert.deepEqual(sorted(written(rows, tracker.writes('reverse'))), sorted(start), `seed ${seed}`)
    }
  })
}

test('an update names only the columns that changed', () => {
  const tracker = createRowTracker(() => keyed)
  tracker.add(relation, { kind: 'update', old: sent(undefined, '1', undefined), new: sent('7', '2', 'kept') })
  const [write] = tracker.writes('reverse')
  assert.deepEqual([write?.key, write?.expected, write?.wanted], [{ id: '7' }, { a: '2' }, { a: '1' }])
})

test('a change of another transaction between two tracked ones is a conflict', () => {
  const tracker = createRowTracker(() => keyed)
  tracker.add(relation, { kind: 'update', old: sent('7', '1', null), new: sent('7', '2', null) })
  tracker.add(relation, { kind: 'update', old: sent('7', '3', null), new: sent('7', '1', null) })
  assert.deepEqual(
    [...tracker.writes('reverse')].map(({ conflict }) => conflict),
    [changedInBetween],
  )
})

test('a change without old values is a conflict that names its row', () => {
  const tracker = createRowTracker(() => keyed)
  tracker.add(relation, { kind: 'update', old: null, new: sent('7', '2', null) })
  tracker.add(relation, { kind: 'delete', old: null }, sent('8', null, null))
  assert.deepEqual(
    [...tracker.writes('repeat')].map(({ key, conflict }) => [key['id'], conflict]),
    [
      ['7', unknownOldValues],
      ['8', unknownOldValues],
    ],
  )
})
