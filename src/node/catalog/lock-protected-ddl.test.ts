import assert from 'node:assert/strict'
import test from 'node:test'
import { isLockProtected, conflictScopeOf } from './lock-protected-ddl.ts'
import { loadParser } from '../parser/parser.ts'

await loadParser()

test('DDL that affects only the tables that it locks is lock-protected', () => {
  for (const text of [
    'create table a (id bigserial primary key, b int references b on update set null)',
    '  CREATE UNIQUE INDEX i ON a (lower(b))',
    'alter table a add column c int not null default 0, drop column d',
    'ALTER TABLE a ADD CONSTRAINT f FOREIGN KEY (b) REFERENCES b NOT VALID;',
    'drop table if exists a, b',
    'create view v as select 1',
    'alter sequence s restart with 7',
    "comment on column a.b is 'x'",
    "SELECT allwrite.compare_digest('public.a', 'b', 'x')",
  ])
    assert.ok(isLockProtected(text), text)
})

test('DDL on names, partitions, code or privileges, CASCADE, and ambiguous statements are not lock-protected', () => {
  for (const text of [
    'alter table a rename to b',
    'alter table a set schema b',
    'alter sequence a rename to b',
    'alter table a owner to b',
    'alter table a attach partition b default',
    'alter table a inherit b',
    'alter table a replica identity full',
    'alter table a alter column b type bigint',
    'alter table a enable trigger b',
    'alter table a enable row level security',
    'alter table a set (fillfactor = 70)',
    'create table a partition of b default',
    'create index concurrently i on a (b)',
    'drop table a cascade',
    'create table a (id int); create or replace function f() returns int language sql as $$ select 1 $$',
    'create or replace view v as select 1',
    'create or replace function f() returns int language sql as $$ select 1 $$',
    'create table as_type of t',
    'alter type t add attribute b int',
    'grant select on a to b',
    'do $$ begin create table a (id int); end $$',
    'create policy p on a',
    'create trigger t after insert on a execute function f()',
  ])
    assert.ok(!isLockProtected(text), text)
})

test('only DDL that changes the meaning of other transactions’ rows conflicts with all writers', () => {
  const scope = (text: string): string => conflictScopeOf(/^alter \w+/.exec(text)?.[0] ?? text, text)
  for (const text of [
    'alter table a rename to b',
    'alter table a attach partition b default',
    'alter view a rename to b',
    'alter index a rename to b',
    'alter sequence a set schema b',
    'alter type a rename to b',
    "alter type a rename value 'a' to 'b'",
    'alter schema a rename to b',
  ])
    assert.equal(scope(text), 'statements', text)
  assert.equal(scope('refresh materialized view'), 'none')
  for (const text of [
    'alter extension a set schema b',
    'alter type a add attribute b int /* rename to */',
    'alter table a rename to b; alter table b rename to c',
    'alter table a rename to',
  ])
    assert.equal(scope(text), 'all', text)
})
