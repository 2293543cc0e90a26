import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createRandom, testSeeds } from '../../../core/testing/random.ts'
import type { Relation, Value } from '../../../wire/pgoutput/messages.ts'
import { createNetChanges, type OldValue } from './net-changes.ts'
import type { JournaledChange } from '../../order/committed-changes.ts'

const relation: Relation = {
  schema: 'public',
  name: 't',
  identity: 'd',
  columns: ['id', 'a', 'b'].map((name) => ({ name, key: name === 'id', typeOid: 25, typeModifier: -1 })),
}

type Row = readonly (string | null)[]
const sent = (row: Row): Value[] => row.map((value) => (value === null ? null : Buffer.from(value)))

/** Returns `rows` after applying the compensating changes that `undo` computes for `changes`. */
const undone = (
  rows: readonly Row[],
  keys: ReadonlySet<string> | undefined,
  changes: readonly JournaledChange[],
): Row[] => {
  const net = createNetChanges(relation, keys)
  for (const change of changes) net.add(change)
  const left: OldValue[][] = rows.map((row) => [...row])
  const take = (key: readonly OldValue[]): OldValue[] => {
    const at = left.findIndex((row) => key.every((value, i) => row[i] === value))
    assert(at >= 0, 'the row to change exists')
    return left.splice(at, 1)[0]!
  }
  for (const undo of net.undo()) {
    if (undo.kind === 'insert') left.push([...undo.old])
    else if (undo.kind === 'delete') take(undo.key)
    else {
      const row = take(undo.key)
      left.push(row.map((value, i) => (undo.old[i] === undefined ? value : undo.old[i])))
    }
  }
  return left as Row[]
}

const sorted = (rows: readonly Row[]): string[] => rows.map((row) => JSON.stringify(row)).sort()

for (const [what, keys] of [
  ['a primary key', new Set(['id'])],
  ['no key', undefined],
] as const) {
  test(`compensating changes undo a random sequence of changes, with ${what}`, () => {
    for (const seed of testSeeds(300)) {
      const random = createRandom(seed).int
      const value = (): string | null => ['x', 'y', null][random(3)] ?? null
      const first: Row[] = [0, 1, 2, 3].map((id) => [String(id), value(), value()])
      const rows: Row[] = [...first]
      const changes: JournaledChange[] = []
      for (let i = 0; i < 12; i++) {
        const at = random(rows.length + 1)
        const old = rows[at]
        const id = String(random(8))
        const isFree = keys === undefined || rows.every((row) => row === old || row[0] !== id)
        if (old === undefined) {
          if (!isFree) continue
          const fresh: Row = [id, value(), value()]
          rows.push(fresh)
          changes.push({ kind: 'insert', new: sent(fresh) })
        } else if (random(3) === 0) {
          rows.splice(at, 1)
          changes.push({ kind: 'delete', old: sent(old) })
        } else {
          const fresh: Row = [isFree && random(3) === 0 ? id : old[0]!, value(), old[2]!]
          rows[at] = fresh
          const moved = fresh[0] !== old[0]
          // As in the replication stream, omit unchanged old values and unchanged TOASTed new values.
          const before = sent(old).map((one, n) =>
            !moved && keys !== undefined && old[n] === fresh[n] ? undefined : one,
          )
          const behind = sent(fresh).map((one, n) => (n === 2 && random(2) === 0 ? undefined : one))
          changes.push({ kind: 'update', old: before, new: behind })
        }
      }
      assert.deepEqual(sorted(undone(rows, keys, changes)), sorted(first), `seed ${seed}`)
    }
  })
}

test('an update that omits an unchanged TOASTed key is matched to the same row', () => {
  const key = 'k'.repeat(2_000)
  const [old, fresh] = [sent([key, 'x', null]), [undefined, ...sent(['y', null])]]
  const changes: JournaledChange[] = [{ kind: 'update', old, new: fresh }]
  assert.deepEqual(undone([[key, 'y', null]], new Set(['id']), changes), [[key, 'x', null]])
})
