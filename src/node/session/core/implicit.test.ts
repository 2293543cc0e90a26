import assert from 'node:assert/strict'
import { test } from 'node:test'
import { planOf } from '../../statement/plan.ts'
import { createTestClassifier } from '../../statement/testing/fixtures.ts'
import { endsWithQuery, noTransaction, step, type ImplicitEvent, type ImplicitTransaction } from './implicit.ts'

const { one } = await createTestClassifier()

const execute = (sql: string): ImplicitEvent[] => {
  const statement = one(sql)
  const plan = planOf(statement)
  return [
    { kind: 'bind', statement },
    { kind: 'statement', plan },
    { kind: 'executed', plan },
  ]
}
const after = (...events: (ImplicitEvent | string)[]): ImplicitTransaction =>
  events.flatMap((event) => (typeof event === 'string' ? execute(event) : event)).reduce(step, noTransaction)

test('reads need a BEGIN only if their transaction spans several round trips', () => {
  const read: ImplicitEvent = { kind: 'statement', plan: planOf(one('select 1')) }
  assert(!after('select 1', 'select 2').needsBegin)
  assert(!after({ kind: 'query', hasSeveral: false }, read).needsBegin)
  assert(after('select 1', { kind: 'flush' }).needsBegin)
  assert(after({ kind: 'query', hasSeveral: true }, read).needsBegin)
})

test('a statement that can write or lift the guard always needs a BEGIN', () => {
  for (const sql of ['update t set v = 1', 'select f()', 'set transaction read write', 'set transaction_read_only = f'])
    assert(after(sql).needsBegin && after('vacuum', sql).needsBegin && after('commit', sql).needsBegin, sql)
})

test('the statement after an Execute is in a block, unless that Execute has ended the transaction', () => {
  for (const sql of ['select 1', 'vacuum']) assert(!endsWithQuery(after(sql), false), sql)
  for (const sql of ['commit', 'rollback', 'discard all']) assert.equal(after(sql), noTransaction, sql)
})
