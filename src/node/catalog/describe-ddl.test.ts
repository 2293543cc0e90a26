import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import test from 'node:test'
import { loadParser, tokens } from '../parser/parser.ts'
import { widestScopes, type DdlScopes } from './ddl-scopes.ts'
import { describeDdl, describeStatement, parseJournaled, type DdlDescription } from './describe-ddl.ts'

await loadParser()

const describe = (text: string): DdlDescription => {
  assert.ok(parseJournaled(text), `not one valid command: ${text}`)
  return describeStatement({ text, role: 'r', settings: {} })
}
const scopesOf = (description: DdlDescription): DdlScopes => {
  const { names: _, ...scopes } = description
  return scopes
}

/** Commands by their conflict scope, their reload scope and what their names do not describe. `x` is any name. */
const expected: Readonly<Record<string, readonly string[]>> = {
  'statements nothing nothing': ['alter sequence x restart with 7'],
  'statements locked nothing': [
    'create table x (x bigserial primary key, b int references x on update set null on delete cascade)',
    'create table x (id int generated always as identity, like x)',
    'create unique index x on x (x, lower(b)) with (fillfactor = 70) where x > 0',
    'create or replace view x as select x from x',
    'create sequence x owned by x.x',
    'create trigger x before update of x on x for each row execute function x()',
    'alter sequence x restart with 7 owned by x.x',
    'alter table x add column x int not null default 0, drop column x',
    'alter table x add constraint x foreign key (x) references x not valid',
    'alter table x alter column x type bigint',
    'alter table x owner to x',
    'alter sequence x owner to x',
    'create table x partition of x default',
    'create table x (x int) inherits (x)',
    'create policy x on x',
    'alter table x add column x int, enable row level security',
    'alter table x disable trigger x',
    'alter table x set (fillfactor = 70)',
    'alter table x rename column x to x',
    'alter table x replica identity full',
    'drop table if exists x, b',
    'drop index x',
    'drop view x',
    'drop trigger x on x',
    "select allwrite.compare_digest('public.a', 'type', 'rename')",
  ],
  'statements surroundings nothing': [
    "create or replace function x(x int) returns int language sql as 'select 1; select 2'",
    'alter function x() stable',
    'drop function x()',
    'create domain x as int check (value > 0)',
    'create type x as (x int)',
    "alter type x add value 'rename'",
    'alter type x owner to x',
    'alter table x rename to x',
    'alter table x rename constraint x to x',
    'alter table x set schema x',
    'alter index x rename to x',
  ],
  'statements all nothing': [
    'create table x of x',
    'create materialized view x as select 1 with no data',
    'create schema x create table x ()',
    'create constraint trigger x after insert on x deferrable for each row execute function x()',
    'alter table x attach partition x default',
    'alter table x detach partition x',
    'alter table x drop column x cascade',
    'alter schema x rename to x',
    'alter collation x rename to x',
    'alter domain x set not null',
    'drop table x cascade',
    'drop function x() cascade',
    "select allwrite.set_declares_full_identity('a', 't')",
  ],
  'statements surroundings database': ["alter type x rename value 'a' to 'b'"],
  'statements all database': ['create extension x', 'drop cast (x as text)', 'alter type x rename attribute x to x'],
  'none locked nothing': ["comment on column x.x is 'rename; cascade'", 'create schema x'],
  'none surroundings nothing': ['grant select (x) on x to x', "comment on function x is 'a'", 'create role x login'],
  'none surroundings database': [
    'grant select on all tables in schema x to x',
    'alter default privileges grant select on tables to x',
  ],
  'none surroundings cluster': [
    'grant x to x',
    'create role x in role x',
    'create role x admin x',
    'grant create on database x to x',
    "comment on role x is 'a'",
    'alter default privileges grant select on large objects to x',
  ],
  'none all nothing': ['refresh materialized view x', "select allwrite.end_refresh('a')"],
  'none all database': ['create publication x for table x'],
  'none all cluster': ['drop role x', 'alter role x rename to x'],
  'all all nothing': [
    'alter type x add attribute x text',
    'alter table x detach partition x concurrently',
    'alter index x attach partition x',
    'create index concurrently x on x (x)',
    'drop index x cascade',
    "select 'change of a stored row type'",
  ],
  'all all database': ['alter extension x update', 'alter extension x set schema x', 'drop collation x'],
  'all all cluster': ['drop owned by x', 'reassign owned by x to x', 'alter event trigger x disable'],
}

/** One sample of each command that is replicated as a statement. */
const samples = Object.values(
  (
    JSON.parse(readFileSync(new URL('../../../src/node/statement/commands.json', import.meta.url), 'utf8')) as {
      statement: Record<string, string>
    }
  ).statement,
)
const commands = Object.values(expected).flat()

test('each command gets the scopes that its effects need', () => {
  for (const [scopes, texts] of Object.entries(expected)) {
    for (const text of texts) {
      const { conflict, reload, beyond } = describe(text)
      assert.equal(`${conflict} ${reload} ${beyond}`, scopes, text)
    }
  }
})

test('the table knows every replicated command whose text is journaled', () => {
  assert.deepEqual(
    samples.filter((text) => describe(text).renamesUnnamed),
    [
      // Their first name is an access method.
      'alter operator class c using btree rename to d',
      'alter operator family c using btree rename to d',
      // The origin node journals the commands that create their tables instead.
      'import foreign schema a from server s into b',
      'select 1 as a into n',
    ],
  )
})

test('comments, letter case and white space do not change a description', () => {
  const noise = `rename to; add value cascade concurrently set schema owned on database in role u&"a" it's`
  for (const text of [...commands, ...samples]) {
    const words = tokens(text).map((token) => token.text)
    const plain = describe(text)
    for (const variant of [
      ['', ...words, ''].join(`/* ${noise} */`),
      ['', ...words, ';'].join(` -- ${noise}\n`),
      `;\n${words.join('\t\r\n ')};;`,
      words.map((word) => (word.startsWith("'") ? word : word.toUpperCase())).join(' '),
    ]) {
      const described = describe(variant)
      assert.deepEqual(scopesOf(described), scopesOf(plain), variant)
      assert.deepEqual(described.names(), plain.names(), variant)
    }
  }
})

test('an object or column whose name is a keyword gets the same scopes as any other', () => {
  const unreserved = 'attach cascade cluster identity logged owned owner rename rule security trigger type value'
  const quoted = ['concurrently', 'all', 'add value', 'on database', 'set schema', 'in role ', '; drop', 'u&']
  for (const text of commands) {
    const plain = scopesOf(describe(text))
    for (const name of [...unreserved.split(' '), ...quoted.map((word) => `"${word}"`)]) {
      const variant = text.replaceAll(/\bx\b/g, name)
      assert.deepEqual(scopesOf(describe(variant)), plain, variant)
    }
  }
})

test('a description lists the roles, the granted objects and the old name in its command', () => {
  const grant = describe('grant select on s.a, U&"\\0062" to "Bob", public granted by admin').names()
  assert.deepEqual(grant.roles.toSorted(), ['Bob', 'admin'])
  assert.deepEqual(grant.granted, [
    { schema: 's', name: 'a' },
    { schema: undefined, name: 'b' },
  ])
  assert.equal(describe('create user "Role"').names().newRole, 'Role')
  assert.deepEqual(describe('alter table s.a rename to b').names().rename?.from, { schema: 's', name: 'a' })
})

test('an unknown command, object or subcommand gets the widest scopes', () => {
  const alter = (objtype: string, subtype: string) => ({ objtype, cmds: [{ AlterTableCmd: { subtype } }] })
  for (const [type, body] of [
    ['FutureStmt', {}],
    ['DropStmt', { removeType: 'OBJECT_FUTURE' }],
    ['RenameStmt', { renameType: 'OBJECT_FUTURE' }],
    ['AlterOwnerStmt', { objectType: 'OBJECT_FUTURE' }],
    ['GrantStmt', { objtype: 'OBJECT_FUTURE' }],
    ['CommentStmt', { objtype: 'OBJECT_FUTURE' }],
    ['AlterTableStmt', alter('OBJECT_TABLE', 'AT_Future')],
    ['AlterTableStmt', alter('OBJECT_FUTURE', 'AT_AddColumn')],
  ] as const) {
    const command = { type, body, node: { [type]: body }, source: '', offset: 0 }
    assert.deepEqual(scopesOf(describeDdl(command)), widestScopes, JSON.stringify(command.node))
  }
})

test('SQL that is not certainly one known command gets the widest scopes', () => {
  for (const text of [
    'create table a (); create table b ()',
    'alter table a rename to',
    "select 'rename without table locks'",
    'select allwrite.future()',
    "select set_missing('a')",
    String.raw`comment on table a is 'b\'`,
  ]) {
    const settings = { standard_conforming_strings: 'off' }
    assert.deepEqual(scopesOf(describeStatement({ text, role: 'r', settings })), widestScopes, text)
  }
})

test('the commands of an inline record are parsed once, and the cache is bounded', () => {
  const migration = (prefix: string): string[] =>
    Array.from({ length: 250 }, (_, i) => `comment on table ${prefix}${i} is '${'c'.repeat(1000)}'`)
  const first = migration('a').map(parseJournaled)
  assert.ok(migration('a').every((text, i) => parseJournaled(text) === first[i]))
  for (const text of [...migration('b'), ...migration('c')]) parseJournaled(text)
  assert.notEqual(parseJournaled(migration('a')[0]!), first[0])
})
