import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createStatementClassifier } from './classifier.ts'
import { fixtureContext, createTestClassifier } from './testing/fixtures.ts'
import { statementRules } from '../features.ts'

const { write } = await createTestClassifier()

const first: Record<string, string> = {
  'alter table s.a add b int references c, add d int': '"s"."a" ACCESS EXCLUSIVE, "c" EXCLUSIVE REFERENCES',
  'alter table a add foreign key (b) references c': '"a" EXCLUSIVE, "c" EXCLUSIVE REFERENCES',
  'alter table a disable trigger t': '"a" EXCLUSIVE',
  'alter table a validate constraint b': '',
  'alter table a attach partition b default': '',
  'alter table a rename b to c': '"a" ACCESS EXCLUSIVE',
  // allwrite.tables_named resolves this to the table of a unique index, and otherwise to nothing.
  'alter index a rename to b': 'INDEX "a" EXCLUSIVE',
  'alter index a set (fillfactor = 70)': '',
  'create index on a (b)': '"a" EXCLUSIVE',
  'create table a (b int references c, like d)': '"c" EXCLUSIVE REFERENCES',
  'drop table a, b': '"a" ACCESS EXCLUSIVE, "b" ACCESS EXCLUSIVE',
}
for (const [text, locks] of Object.entries(first)) {
  test(`locks taken in advance block readers no more than the statement would: ${text}`, () => {
    assert.equal(
      write(text)
        .schemaTables?.first.map((lock) => lock.join(' '))
        .join(', '),
      locks,
    )
  })
}

test('the fields of a write describe its effects', () => {
  assert.deepEqual(write('lock table s.a in share mode nowait').schemaTables, {
    relations: ['"s"."a"'],
    drops: false,
    onlyLocks: true,
    first: [],
  })
  assert.equal(write('lock b in row exclusive mode').schemaTables, undefined)
  assert.deepEqual(write('truncate b cascade').schemaTables, {
    relations: ['"b"'],
    drops: true,
    onlyLocks: false,
    first: [['"b"', 'ACCESS EXCLUSIVE', 'TRUNCATE']],
  })
  assert.equal(write('truncate t restart identity').truncateRestart, true)
  assert.equal(write('truncate t').truncateRestart, false)
  assert.equal(write('insert into t values (1) returning a').returnsRows, true)
  assert.equal(write('insert into t values (1)').returnsRows, false)
  assert.equal(
    write('insert into t select * from u where a = $1 on conflict (a) do update set b = excluded.b').opaque,
    false,
  )
  assert.equal(write('update t set a = a + 1, (b, c) = (select 1, 2) from u where t.a = u.a').opaque, false)
  assert.equal(write('insert into t values (f())').opaque, true)
  assert.equal(write('update t set a = 1 where b = writes()').opaque, true)
  assert.equal(write('delete from t using v').opaque, true)
  assert.equal(write('do $$ begin end $$').opaque, true)
  assert.equal(write("select pg_notify('c', 'p')").opaque, false)
  assert.equal(
    write("with u as (update t set a = 1 returning a) select pg_catalog.pg_notify('c', a::text) from u").opaque,
    false,
  )
  assert.equal(write("select other.pg_notify('c', 'p')").opaque, true)
  assert.equal(write("select pg_notify('c', f())").opaque, true)
  assert.equal(write('select * from t for update').opaque, false)
  assert.equal(write('select * from t for update').returnsRows, true)
  assert.equal(write('create table n (a int)').ddl, true)
  assert.equal(write('select * into n from t').ddl, true)
  assert.equal(write('insert into t values (1)').ddl, false)
  assert.equal(write('create temp view v as select 1').createsTemp, true)
  assert.equal(write('create temp table x (a int)').createsTemp, true)
  assert.equal(write('create view v as select 1').createsTemp, true)
  assert.equal(write('create table x (a int)').createsTemp, false)
  assert.equal(write('declare c cursor with hold for select * from t').holdCursor, true)
  assert.deepEqual(write('execute q(1)').execute, { name: 'q' })
  assert.deepEqual(write('deallocate all').deallocate, {})
  assert.deepEqual(write('deallocate q').deallocate, { name: 'q' })
  const prepared = write('prepare q(int) as select * from t where a = $1')
  assert.equal(prepared.prepare?.name, 'q')
  assert.equal(prepared.prepare.inner.kind, 'readOnly')
  assert.equal(write('copy v to stdout').copyOut, true)
})

test('a write is opaque unless its targets provably run no user code (RULES 5)', () => {
  for (const text of [
    'insert into t values (1)',
    'with v as (delete from t returning *) update u set b = v.a from v where u.a = v.a',
    'prepare p as insert into triggered values (1)',
    'truncate t',
  ])
    assert.equal(write(text).opaque, false, text)
  for (const text of [
    'insert into triggered values (1)',
    'explain analyze insert into triggered values (1)',
    'merge into triggered using u on triggered.a = u.a when matched then delete',
    'truncate triggered',
    'truncate t cascade',
    `copy t from '/dev/null'`,
  ])
    assert.equal(write(text).opaque, true, text)
})

test('a write may lock other rows unless its SQL and its targets prove otherwise (RULES 12)', () => {
  for (const text of [
    'insert into t values (1)',
    'insert into public.t select * from u on conflict (a) do nothing',
    'with v as (delete from t returning *) update u set b = v.a from v where u.a = v.a',
    'merge into t using u on t.a = u.a when matched then update set b = 1',
    'declare c cursor for select * from t',
    'fetch c',
    'prepare p as select * from t for update',
  ])
    assert.equal(write(text).mayLock, false, text)
  for (const text of [
    'select * from t for update',
    'select * from t for key share of t',
    'with v as (select * from t for share) insert into u select * from v',
    'update t set a = (select 1 from u for no key update)',
    'declare c cursor for select * from t for update',
    'insert into triggered values (1)',
    'with w as (insert into triggered values (1)) delete from t',
    'insert into t values (f())',
    'select f()',
    'do $$ begin end $$',
    'call f()',
    'execute p',
    'explain analyze select * from t for update',
    'lock table t',
    'truncate t',
    'create table x as select 1 as a',
  ])
    assert.equal(write(text).mayLock, true, text)
  const hidden = write('insert into t values (1)', { standardConformingStrings: true, temporaryObjects: true })
  assert.equal(hidden.mayLock, true, 'a temporary table may hide the plain one')
})

test('a statement with effects outside the transaction is not retried', () => {
  for (const text of [
    "select dblink('x', 'y')",
    'select pg_advisory_lock(1)',
    "select public.dblink_exec('x')",
    'insert into t values (setval($1, 1))',
  ])
    assert.equal(write(text).retryable, false, text)
  for (const text of ['insert into t values (1)', 'call p()', 'update t set a = f()', 'truncate t'])
    assert.equal(write(text).retryable, true, text)
  const wary = createStatementClassifier({
    rules: statementRules,
    catalogFacts: { ...fixtureContext, mayActOutside: () => true },
    cacheBytesMax: 1 << 16,
  })
  for (const text of ['call p()', 'update t set a = f()']) {
    const [statement] = wary.classify(text).statements
    assert.ok(statement?.kind === 'write' && !statement.retryable, text)
  }
})

test('a statement counts as only locking if it reads no table and calls no other code', () => {
  const scopes = {
    'select pg_advisory_xact_lock($1)': 'transaction',
    'select pg_catalog.pg_try_advisory_lock(1), pg_advisory_xact_lock(2)': 'session',
    'select pg_advisory_unlock_all()': 'session',
    'select public.pg_advisory_lock(1)': undefined,
    'select pg_advisory_lock(f())': undefined,
    "select pg_advisory_lock(1), set_config('a.b', 'c', false)": undefined,
    'select pg_advisory_lock(a) from t': undefined,
    'with gone as (delete from t) select pg_advisory_lock(1)': undefined,
  }
  for (const [text, scope] of Object.entries(scopes))
    assert.deepEqual([write(text).lockScope, write(text).opaque], [scope, scope === undefined], text)
})
