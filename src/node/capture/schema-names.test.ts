import assert from 'node:assert/strict'
import test from 'node:test'
import { loadParser } from '../parser/parser.ts'
import { schemaNames, type SchemaNames } from './schema-names.ts'

await loadParser()

const told = (kind: string, text: string, objects: string[] = []): SchemaNames =>
  schemaNames({
    statement: { text, role: 'bob', settings: { search_path: 'App, "My schema"' } },
    kind,
    objects,
    tables: [],
  })

/** A command's text, and the objects that the server reports for it. */
type Command = readonly [text: string, ...objects: string[]]

const conflict = (...pair: readonly [Command, Command]): boolean => {
  const [one, other] = pair.map(([text, ...objects]) =>
    told(/^(?:comment|grant|\w+ \w+)/.exec(text)?.[0] ?? '', text, objects),
  ) as [SchemaNames, SchemaNames]
  const affects = (a: SchemaNames, b: SchemaNames): boolean =>
    a.beyond !== 'nothing' || a.changes.some((name) => b.names.includes(name) || b.changes.includes(name))
  return affects(one, other) || affects(other, one)
}

test('DDL depends on its role, its search path and the names in its text', () => {
  const { names, changes, beyond } = told(
    'create table',
    `CREATE TABLE T (a "My type", q text DEFAULT '"', b x.y DEFAULT nextval('z."S"'), r text DEFAULT '"')`,
    ['app.t', 'app.t_a_key2'],
  )
  const expected = [
    'bob',
    'app',
    'My schema',
    'My schema.t',
    'app.My type',
    'x.y',
    'x',
    'z.S',
    'app.t_a_key',
    'app.t_a_key1',
  ]
  for (const name of expected) assert.ok(names.includes(name), name)
  assert.deepEqual([changes, beyond], [['app.t', 'app.t_a_key2'], 'nothing'])
})

test('GRANT and REVOKE change their object but not its schema, and CREATE ROLE changes only the new role', () => {
  assert.deepEqual(told('grant', 'GRANT SELECT ON public.a, "B" TO r').changes, ['public.a', 'B'])
  assert.deepEqual(told('revoke', 'REVOKE ALL ON FUNCTION public.f(int, text) FROM r').changes, ['public.f'])
  assert.deepEqual(told('revoke', 'REVOKE ALL ON SCHEMA app FROM PUBLIC').changes, ['app'])
  const role = told('statement', "CREATE ROLE r LOGIN PASSWORD 'x'")
  assert.deepEqual([role.changes, role.ofRole, role.beyond], [['r'], true, 'nothing'])
})

test('renaming or moving an object changes its old name and its new name, and no other', () => {
  for (const [kind, text, now, before] of [
    ['alter table', 'ALTER TABLE a RENAME TO b', 'app.b', 'app.a'],
    ['alter view', '/* rename to c */ ALTER VIEW IF EXISTS s."A" RENAME TO b', 's.b', 's.A'],
    ['alter index', 'ALTER INDEX a RENAME TO b', 'app.b', 'app.a'],
    ['alter type', 'ALTER TYPE s.a RENAME TO b', 's.b', 's.a'],
    ['alter collation', 'ALTER COLLATION a RENAME TO b', 'app.b', 'app.a'],
    ['alter schema', 'ALTER SCHEMA a RENAME TO b', 'b', 'a'],
    ['alter table', 'ALTER TABLE t RENAME CONSTRAINT a TO b', 'app.t', 'app.a'],
    ['alter function', 'ALTER FUNCTION a(int) RENAME TO b', 'app.b', 'app.a'],
    ['alter function', 'ALTER FUNCTION a(int) SET SCHEMA s', 's.a', 'a'],
    ['alter table', 'ALTER TABLE r.a SET SCHEMA s', 's.a', 'r.a'],
  ] as const) {
    const { changes, beyond } = told(kind, text, [now])
    assert.deepEqual([changes, beyond], [[now, before], 'nothing'], text)
  }
})

test('a rename conflicts with DDL that mentions either name or would resolve a name differently', () => {
  const rename: Command = ['alter table a rename to b', 'app.b']
  for (const other of [
    ['create view v as select * from a', 'app.v'],
    ['create view v as select * from app.a', 'app.v'],
    ['create view v as select * from b', '"My schema".v'],
    ['create table b ()', 'app.b'],
    ['create table t (c a[])', 'app.t'],
    ['create table t (c _a)', 'app.t'],
    [String.raw`create table t (c regclass default E'app.\x61')`, 'app.t'],
    ['grant select on a to r'],
    ['drop schema app', 'app'],
  ] as const)
    assert.ok(conflict(rename, other), other[0])
  const move: Command = ['alter table r.t set schema s', 's.t', 's.t_id_seq']
  assert.ok(conflict(move, ["create table u (id int default nextval('r.t_id_seq'))", 'app.u']))
  assert.ok(conflict(move, ['create sequence s.t_id_seq', 's.t_id_seq']))
  assert.ok(conflict(['alter schema r rename to s', 's'], ['create view v as select r.f()', 'app.v']))
  assert.ok(
    conflict(["alter type e rename value 'a' to 'b'", 'app.e'], ["alter table t add check (c <> 'a')", 'app.t']),
  )
})

test('a rename does not conflict with DDL on other objects', () => {
  const rename: Command = ['alter table s.a rename to b', 's.b']
  for (const other of [
    ['alter table s.c rename to d', 's.d'],
    ['alter table r.a rename to b', 'r.b'],
    ['create table s.a2 (a int, b int)', 's.a2'],
    ['create view s.v as /* not s.a */ select 1 as b from r.a', 's.v'],
    ["comment on table s.c is 'replaces s.a in all tables'", 's.c'],
    ['grant select on s.c to public'],
    ['drop table if exists s.c cascade', 's.c', 's.v'],
  ] as const)
    assert.ok(!conflict(rename, other), other[0])
})

test('DDL that names cannot fully describe conflicts with all other DDL', () => {
  const beyond = (kind: string, text: string): string => told(kind, text).beyond
  assert.equal(beyond('grant', 'GRANT SELECT ON ALL TABLES IN SCHEMA a TO r'), 'database')
  assert.equal(beyond('alter default privileges', 'ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r'), 'database')
  assert.equal(beyond('create extension', 'CREATE EXTENSION citext'), 'database')
  assert.equal(beyond('create table', String.raw`CREATE TABLE t (a regclass DEFAULT 'U&"\0061"')`), 'database')
  assert.equal(beyond('grant', 'GRANT CREATE ON DATABASE d TO r'), 'cluster')
  assert.equal(beyond('drop owned', 'DROP OWNED BY r'), 'cluster')
  assert.equal(beyond('statement', 'GRANT a TO b'), 'cluster')
  assert.equal(beyond('statement', 'CREATE ROLE a IN ROLE b'), 'cluster')
})
