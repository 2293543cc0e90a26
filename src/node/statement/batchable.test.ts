import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createTestClassifier } from './testing/fixtures.ts'

const { one } = await createTestClassifier()

const targetsOf = (text: string): string | undefined => {
  const statement = one(text)
  const targets = statement.kind === 'write' ? statement.sharedTargets : undefined
  return targets
    ?.map(({ schema, name, usesDefaults }) => [schema, name].filter(Boolean).join('.') + (usesDefaults ? '+' : ''))
    .join(' ')
}

test('plain writes can be batched, and each target records whether its defaults are used', () => {
  assert.equal(targetsOf('update t set a = a + $1, b = lower($3) where id = $2 returning a, b'), 't')
  assert.equal(targetsOf("delete from public.t where b = lower('X')"), 'public.t')
  assert.equal(targetsOf('insert into t (a) values ($1) on conflict (a) do update set b = excluded.b'), 't+')
  assert.equal(targetsOf('update t set a = default'), 't+')
  assert.equal(targetsOf('update t set a = 1 where id in (select id from t for update skip locked)'), 't')
  assert.equal(
    targetsOf('with gone as (delete from u where a = 1 returning *) insert into t select * from gone'),
    't+ u+',
  )
})

test('a statement that could observe the batching or leave state behind runs alone', () => {
  for (const text of [
    'update t set a = pg_backend_pid()',
    'update t set a = txid_current()',
    "update t set a = current_setting('app.user')",
    'update t set b = now()',
    "update t set b = 'NOW'",
    "update t set b = tstzrange '[today,)'",
    'update t set b = current_timestamp(3)',
    "update t set a = currval('s')",
    "insert into t values (nextval('s'))",
    'update t set a = 1 where xmin = $1',
    'update t set a = 1 returning t.ctid',
    'delete from t using pg_class where t.a = pg_class.relname',
    'update t set a = f(1)',
    'update v set a = 1',
    'truncate t',
    'lock table t',
    'select a from t for update',
    'create table x (a int)',
  ])
    assert.equal(targetsOf(text), undefined, text)
})
