import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import type { Relation, RowChange, Value } from '../../../wire/pgoutput/messages.ts'
import { collectCombinableSteps, isReorderable, hasAllColumns, bulkChangesSql } from './bulk-changes.ts'
import type { ChangeStep } from './steps.ts'

const column = (name: string, key: boolean, typeOid = 25) => ({ name, key, typeOid, typeModifier: -1 })
const t: Relation = {
  schema: 'public',
  name: 't',
  identity: 'd',
  columns: [column('id', true, 23), column('v', false)],
}

const tuple = (...values: (string | null)[]): Value[] =>
  values.map((value) => (value === null ? null : Buffer.from(value)))
const update = (id: string, v: string | null): RowChange => ({
  kind: 'update',
  old: undefined,
  oldIsKey: false,
  new: tuple(id, v),
})
const remove = (id: string): RowChange => ({ kind: 'delete', old: tuple(id, null), oldIsKey: true, new: undefined })
const step = (change: RowChange, relation = t): ChangeStep => ({
  kind: 'change',
  table: `"public"."${relation.name}"`,
  relation,
  change,
})

test('updates of different rows of one table become one statement, with values parsed by the table’s row type', () => {
  deepEqual(bulkChangesSql([step(update('1', 'a"b')), step(update('2', null)), step(update('3', ''))]), {
    text: `UPDATE ONLY "public"."t" AS o SET "v" = n."v" FROM pg_catalog.unnest($1::"public"."t"[]) AS n WHERE o."id" OPERATOR(pg_catalog.=) n."id" AND o."id" OPERATOR(pg_catalog.>=) n."id"`,
    values: [String.raw`{"(1,\"a\\\"b\")","(2,)","(3,\"\")"}`],
  })
})

test('a combined statement ends at a different kind of change, a different table or a repeated row', () => {
  const other = { ...t, name: 'u' }
  const steps = [update('1', 'a'), update('2', 'a'), update('1', 'b'), remove('1'), remove('2')].map((one) => step(one))
  equal(collectCombinableSteps(steps, 0, true).length, 2)
  equal(collectCombinableSteps(steps, 2, true).length, 1)
  equal(collectCombinableSteps(steps, 3, true).length, 2)
  equal(collectCombinableSteps([step(remove('1')), step(remove('2'), other)], 0, true).length, 1)
})

test('order matters if the primary key alone does not identify rows, or a value was not sent', () => {
  equal(isReorderable(t, update('1', 'a'), true), true)
  // Another unique index would reject updates that pass a value from one row to the next.
  equal(isReorderable(t, update('1', 'a'), false), false)
  equal(isReorderable(t, remove('1'), false), true)
  equal(isReorderable({ ...t, identity: 'f' }, update('1', 'a'), true), false)
  equal(isReorderable(t, { kind: 'update', old: tuple('1', null), oldIsKey: true, new: tuple('2', 'a') }, true), false)
  equal(
    isReorderable(t, { kind: 'update', old: undefined, oldIsKey: false, new: [Buffer.from('1'), undefined] }, true),
    false,
  )
  equal(isReorderable({ ...t, columns: [column('id', true, 99_999)] }, remove('1'), true), false)
})

test('a relation is not whole if the table has columns that the stream omits', () => {
  equal(hasAllColumns(t, ['id', 'v']), true)
  equal(hasAllColumns(t, ['id', 'v', 'virtual']), false)
})
