import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createTestClassifier } from './testing/fixtures.ts'
import { planOf, type Changes, type Plan } from './plan.ts'

const { one } = await createTestClassifier()
const plan = (text: string): Plan => planOf(one(text))
/** Returns the plan's changes, without those that are false or undefined. */
const changes = (text: string): Partial<Changes> =>
  Object.fromEntries(
    Object.entries(plan(text).changes ?? {}).filter(([, value]) => value !== false && value !== undefined),
  )

test('a statement that can write runs in a transaction, but reads and session settings do not need one', () => {
  const opensImplicit = (text: string): boolean => plan(text).opensImplicit
  for (const text of ['select * from t', 'set work_mem = 1', 'discard all', 'show work_mem', ''])
    assert(!opensImplicit(text), text)
  for (const text of ['select f()', 'update t set v = 1', 'create role r', 'copy t from stdin'])
    assert(opensImplicit(text), text)
})

test('a query that reads the read-only settings runs in a transaction that has the client’s values', () => {
  const asked = (text: string): unknown => {
    const { readOnlyEffect, opensImplicit } = plan(text)
    assert(opensImplicit || readOnlyEffect === undefined, text)
    return readOnlyEffect?.kind
  }
  // Queries that differ only in their literals share one cached classification.
  assert.equal(asked("select current_setting('server_version')"), undefined)
  assert.equal(asked("select current_setting('transaction_read_only')"), 'use')
  assert.equal(asked("select current_setting('default_transaction_read_only')"), 'use')
  assert.equal(asked('select current_setting($1)'), 'use')
  assert.equal(asked('select name, setting from pg_settings'), 'use')
  assert.equal(asked('show all'), 'use')
})

test('a plain read or write changes nothing but rows', () => {
  for (const text of ['select * from t', 'update t set v = 1', 'begin', 'commit', 'savepoint s'])
    assert.equal(plan(text).changes, undefined, text)
})

test('the plan reports state that outlasts the transaction', () => {
  assert.deepEqual(changes('set work_mem = 1'), { sessionState: true, outlasts: 'setting work_mem' })
  assert.deepEqual(changes("set local allwrite.consistency = 'cluster'"), { consistency: true })
  assert.deepEqual(changes('prepare p as select 1').forgets, { name: 'p' })
  assert.equal(changes('prepare p as select 1').outlasts, 'prepare')
  assert.equal(changes('select f()').outlasts, 'code')
  assert.deepEqual(changes('discard temp').discards, 'temp')
  assert.deepEqual(changes('create table new (id int)'), {
    mayHaveUndecodedWrites: true,
    ddl: true,
    schema: true,
    outlasts: 'incidental',
  })
})

test('a statement that fires no event trigger gets a follow-up action instead', () => {
  const followUp = (text: string): unknown => {
    const found = plan(text)
    return found.kind === 'run' && found.followUp
  }
  assert.equal(followUp('create role r'), 'journal')
  assert.equal(followUp('truncate t restart identity'), 'restarts')
  assert.equal(followUp('truncate t'), undefined)
})

test('the requested read-only setting is tracked', () => {
  const name = 'default_transaction_read_only'
  assert.deepEqual(plan(`set ${name} = on`).readOnlyEffect, { kind: 'set', value: true, local: false })
  assert.deepEqual(plan(`reset ${name}`).readOnlyEffect, { kind: 'set', value: undefined, local: false })
  assert.deepEqual(plan('reset all').readOnlyEffect, { kind: 'set', value: undefined, local: false })
  assert.deepEqual(plan('show transaction_read_only').readOnlyEffect, { kind: 'use' })
})

test('unknown code is assumed to have every possible effect', () => {
  const { opensImplicit, repeatable, changes: all } = planOf(undefined)
  assert.deepEqual(
    { opensImplicit, repeatable, ...all },
    {
      opensImplicit: true,
      repeatable: false,
      mayHaveUndecodedWrites: true,
      mayLock: true,
      sessionState: true,
      temporary: true,
      outlasts: 'code',
    },
  )
})
