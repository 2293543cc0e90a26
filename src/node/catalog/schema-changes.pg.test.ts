/** After any schema changes, an incremental reload must give the same result as a full one. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { createRandom, testSeed } from '../../core/testing/random.ts'
import { startTestServer, type TestServer } from '../server/testing/server.ts'
import { equalRowsSql } from '../apply/equal-rows.ts'
import { deferringTablesSql, refusedTablesSql } from '../apply/special-tables.ts'
import { userCodeSql } from '../apply/user-code.ts'
import type { WritesetRecord } from '../../core/writeset.ts'
import { payloadOf } from '../../wire/pgoutput/testing/fixtures.ts'
import { makeRecord } from '../order/testing/fixtures.ts'
import { loadParser } from '../parser/parser.ts'
import { createContextReader, loadBuiltins, type CatalogFacts } from '../statement/index.ts'
import { affectedTables, allChanged, readSchemaChanges, type SchemaChanges } from './schema-changes.ts'
import { createRelationReader, type RelationCatalog } from './relations.ts'
import { createTableQueryCache } from './table-query-cache.ts'
import type { Query } from '../util/query.ts'

const changesMin = Number(process.env['ALLWRITE_TEST_CHANGES'] ?? 60)

let server: TestServer
let client: Client
let clientPid: number
let other: Client
let query: Query
let asArrays: (sql: string, values?: readonly unknown[]) => Promise<readonly (readonly (string | null)[])[]>

before(async () => {
  await loadParser()
  server = await startTestServer()
  client = await server.connect()
  other = await server.connect()
  const control = await server.connect()
  query = async (sql, values = []) => (await control.query<Record<string, string>>(sql, [...values])).rows
  asArrays = async (text, values = []) =>
    (await control.query<(string | null)[]>({ text, values: [...values], rowMode: 'array' })).rows
  clientPid = (await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]?.pid ?? 0
  for (const each of [client, other]) {
    await each.query(
      `SET session_replication_role = replica; SET lock_timeout = '50ms'; SET client_min_messages = error`,
    )
  }
  await client.query(`
    CREATE SCHEMA s1; CREATE SCHEMA s2; CREATE ROLE somebody;
    CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1'; CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE DOMAIN d AS int; CREATE TYPE e AS ENUM ('a'); CREATE TYPE pair AS (a int);
    CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)`)
})

after(() => server[Symbol.asyncDispose]())

const names = Array.from({ length: 8 }, (_, i) => `t${i}`)

type Random = (below: number) => number

const randomChange = (random: Random): string => {
  const pick = (items: readonly string[]): string => items[random(items.length)] ?? ''
  const schema = (): string => pick(['s1', 's2'])
  const name = pick(names)
  const table = `${schema()}.${name}`
  const another = `${schema()}.${pick(names)}`
  const column = pick(['id', 'a', 'b', 'c'])
  const type = pick(['int', 'text', 'd', 'e', 'pair', 'float4', 'text COLLATE loose', 'varchar(9)', another])
  return pick([
    `CREATE TABLE ${table} (id serial PRIMARY KEY, a ${type}, b ${type})`,
    `CREATE TABLE ${table} (id int PRIMARY KEY, a int REFERENCES ${another} ON DELETE CASCADE)`,
    `CREATE TABLE ${table} (id int PRIMARY KEY, a int DEFAULT f(1), b ${type})`,
    `CREATE TABLE ${table} (a numeric, b ${type})`,
    `CREATE TABLE ${table} (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, type ${type}, a int DEFAULT length('; cascade') REFERENCES ${another} ON UPDATE SET NULL)`,
    `CREATE TABLE ${table} (id int PRIMARY KEY, a int GENERATED ALWAYS AS (f(id)) STORED)`,
    `CREATE VIEW ${table} AS SELECT 1 AS a`,
    `CREATE OR REPLACE VIEW ${table} AS SELECT ${pick(['1 AS a', '1 AS a, 2 AS type'])}`,
    `DROP VIEW ${table}`,
    `CREATE TRIGGER g AFTER INSERT ON ${table} FOR EACH ROW EXECUTE FUNCTION g()`,
    `DROP TRIGGER g ON ${table}`,
    `CREATE INDEX ${name}_f ON ${table} (f(${column}))`,
    `ALTER TABLE ${table} ENABLE ROW LEVEL SECURITY`,
    `ALTER TABLE ${table} ADD CHECK (f(${column}) > 0)`,
    `CREATE TABLE ${table} (id int, a int, PRIMARY KEY (id)) PARTITION BY RANGE (id)`,
    `CREATE TABLE ${table} PARTITION OF ${another} DEFAULT`,
    `CREATE TABLE ${table} PARTITION OF ${another} FOR VALUES FROM (0) TO (9) PARTITION BY RANGE (id)`,
    `ALTER ${pick(['INDEX ' + table + '_pkey RENAME', `TABLE ${table} RENAME CONSTRAINT ${name}_pkey`])} TO ${name}_k`,
    `ALTER TABLE ${table} ${pick(['FORCE ROW LEVEL SECURITY', 'DISABLE TRIGGER ALL', 'SET (fillfactor = 90)'])}`,
    `CREATE POLICY p ON ${table} USING (f(id) > 0)`,
    `CREATE TABLE ${table} (c ${type}) INHERITS (${another})`,
    `DROP TABLE ${table} CASCADE`,
    `DROP TABLE ${table}`,
    `ALTER TABLE ${table} ADD COLUMN ${column} ${type}`,
    `ALTER TABLE ${table} ADD COLUMN ${column} int GENERATED ALWAYS AS (id + 1) STORED`,
    `ALTER TABLE ${table} DROP COLUMN ${column} CASCADE`,
    `ALTER TABLE ${table} ALTER COLUMN ${column} TYPE ${type} USING NULL`,
    `ALTER TABLE ${table} RENAME COLUMN ${column} TO ${pick(['a', 'b', 'c'])}`,
    `ALTER TABLE ${table} RENAME TO ${pick(names)}`,
    `ALTER TABLE ${table} OWNER TO ${pick(['allwrite', 'somebody'])}`,
    `ALTER TABLE ${table} ADD FOREIGN KEY (${column}) REFERENCES ${another} ON DELETE CASCADE`,
    `CREATE TRIGGER g AFTER UPDATE OF ${column} ON ${table} FOR EACH ROW EXECUTE FUNCTION g()`,
    `ALTER TABLE ${table} SET SCHEMA ${schema()}`,
    `ALTER TABLE ${table} ADD CONSTRAINT u UNIQUE (${column}) DEFERRABLE`,
    `ALTER TABLE ${table} RENAME CONSTRAINT u TO ${name}_u`,
    `ALTER TABLE ${table} DROP CONSTRAINT u CASCADE`,
    `ALTER TABLE ${table} ADD FOREIGN KEY (${column}) REFERENCES ${another}`,
    `ALTER TABLE ${table} REPLICA IDENTITY ${pick(['FULL', 'DEFAULT', `USING INDEX ${name}_pkey`])}`,
    `ALTER TABLE ${table} DETACH PARTITION ${another}`,
    `CREATE UNIQUE INDEX ${name}_x ON ${table} (${column})${pick(['', ' WHERE id > 0'])}`,
    `ALTER SEQUENCE ${table}_id_seq ${pick(['RESTART', 'AS int', 'OWNED BY NONE', `OWNED BY ${another}.id`])}`,
    `ALTER INDEX ${table}_x RENAME TO ${name}_y`,
    `DROP INDEX ${table}_${pick(['x', 'y'])}`,
    `ALTER SCHEMA s1 RENAME TO s3; ALTER SCHEMA s2 RENAME TO s1; ALTER SCHEMA s3 RENAME TO s2`,
    `ALTER TYPE pair RENAME TO couple; CREATE TYPE pair AS (a int); DROP TYPE couple CASCADE`,
    `CREATE OR REPLACE FUNCTION f(int) RETURNS int ${pick(['IMMUTABLE', 'STABLE'])} LANGUAGE sql AS $$SELECT $1; $$`,
    `CREATE FUNCTION ${table}() RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE INDEX ON ${another} (f(id))`,
    `DROP FUNCTION ${pick([table, `${table} CASCADE`])}`,
    `CREATE ${pick([`TYPE ${table} AS ENUM ('a')`, `TYPE ${table} AS (a int)`, `DOMAIN ${table} AS int CHECK (f(VALUE) > 0)`])}`,
    `${pick([`REVOKE ALL ON ${table} FROM`, `GRANT ALL ON ${table} TO`])} somebody`,
    `ALTER ROLE somebody ${pick(['SUPERUSER', 'NOSUPERUSER'])}`,
    `VACUUM FULL pg_catalog.pg_${pick(['class', 'attribute', 'index'])}`,
  ])
}

const sorted = ({ relations }: RelationCatalog): readonly unknown[] =>
  relations.toSorted((a, b) => (`${a.schema}.${a.name}` < `${b.schema}.${b.name}` ? -1 : 1))

/** Returns the result of every check of the context, for all names that may exist. */
const verdicts = (context: CatalogFacts): readonly unknown[] =>
  [undefined, 's1', 's2', 'pg_catalog', 'public'].flatMap((schema) =>
    [...names, ...names.map((name) => `_${name}`), 'd', 'e', 'pair', 'pg_class', 'int4', 'of_other'].map((name) => [
      schema,
      name,
      context.isPlainRelation(schema, name),
      context.isPlainTarget(schema, name),
      context.isPlainType(schema, name),
      context.isSystemRelation(name),
      context.isUserFunctionName(name),
    ]),
  )

type Reader = (changes: SchemaChanges) => Promise<unknown>

/** Creates all readers that cache catalog data between schema changes. */
const newReaders = async (): Promise<Reader[]> => {
  const relations = createRelationReader(query)
  const context = createContextReader(asArrays, await loadBuiltins(asArrays))
  const tables = [equalRowsSql, deferringTablesSql, userCodeSql, refusedTablesSql].map((sql, i): Reader => {
    const toRead = (changes: SchemaChanges) => (i < 2 ? changes.relations : affectedTables(changes))
    const read = createTableQueryCache(query, sql, (row) => Number(row['oid']))
    return async (changes) => new Map([...(await read(toRead(changes)))].toSorted(([a], [b]) => a - b))
  })
  return [
    async (changes) => sorted(await relations(changes.relations)),
    async (changes) => verdicts(await context(changes)),
    ...tables,
  ]
}

const read = async (readers: readonly Reader[], changes: SchemaChanges): Promise<readonly unknown[]> => {
  const all: unknown[] = []
  for (const reader of readers) all.push(await reader(changes))
  return all
}

const recordOf = (text: string): WritesetRecord => {
  const statement = Buffer.concat([Buffer.from('Q'), Buffer.from(JSON.stringify({ text, role: 'r', settings: {} }))])
  return makeRecord({ schemaChange: true, changes: { kind: 'inline', bytes: payloadOf([statement]) } })
}

/** Runs the statement in a transaction and returns what it changed, or undefined if the server rejected it. */
const change = async (statement: string): Promise<SchemaChanges | undefined> => {
  try {
    await client.query('BEGIN')
    await client.query(statement)
    const changes = await readSchemaChanges([recordOf(statement)], query, clientPid)
    await client.query('COMMIT')
    return changes
  } catch {
    await client.query('ROLLBACK')
    return undefined
  }
}

test('an incremental reload gives the same result as a full reload', async () => {
  const seed = testSeed()
  const random = createRandom(seed).int
  const readers = await newReaders()
  await read(readers, allChanged)
  const done: string[] = []
  let parts = 0
  let isOpen = false
  while (done.length < changesMin) {
    // Another session's uncommitted DDL must not be visible.
    if (isOpen && random(10) < 3) {
      await other.query('ROLLBACK')
      isOpen = false
    } else if (!isOpen && random(10) < 2) {
      await other.query('BEGIN; CREATE TABLE s1.of_other (id int PRIMARY KEY)')
      isOpen = true
    }
    const statement = randomChange(random)
    const changes = await change(statement)
    if (changes === undefined) continue
    done.push(statement)
    if (changes.relations !== 'all') parts++
    assert.deepEqual(
      await read(readers, changes),
      await read(await newReaders(), allChanged),
      `seed ${seed}, behind ${done.slice(-3).join('; ')}`,
    )
  }
  if (isOpen) await other.query('ROLLBACK')
  assert.ok(parts > changesMin / 5, `only ${parts} changes were reloaded incrementally`)
})

test('a context that reports itself as alike still allows every name that the previous one allowed', async () => {
  const seed = testSeed()
  const random = createRandom(seed).int
  const readContext = createContextReader(asArrays, await loadBuiltins(asArrays))
  const allowed = async (context: CatalogFacts): Promise<Map<string, boolean>> => {
    const there = new Set(
      (
        await asArrays(
          `SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind <> 'c'`,
        )
      ).flatMap(([schema, name]) => [`${schema}.${name}`, `.${name}`]),
    )
    const found = new Map<string, boolean>()
    for (const schema of [undefined, 's1', 's2']) {
      for (const name of names) {
        found.set(`${schema}.${name} type`, context.isPlainType(schema, name))
        if (!there.has(`${schema ?? ''}.${name}`)) continue
        found.set(`${schema}.${name} read`, context.isPlainRelation(schema, name))
        found.set(`${schema}.${name} write`, context.isPlainTarget(schema, name))
      }
    }
    return found
  }
  let before = await allowed(await readContext(allChanged))
  let [alike, changed] = [0, 0]
  while (alike + changed < changesMin) {
    const statement = randomChange(random)
    const changes = await change(statement)
    if (changes === undefined) continue
    const context = await readContext(changes)
    const after = await allowed(context)
    if (context.alike) {
      alike++
      for (const [what, is] of after)
        assert.ok(is || before.get(what) !== true, `seed ${seed}: ${what}, behind ${statement}`)
    } else changed++
    before = after
  }
  assert.ok(alike > 5, `seed ${seed}: ${alike}`)
})

test('a new foreign key finds an index that was rebuilt concurrently since the last reload', async () => {
  const readers = await newReaders()
  await client.query('CREATE TABLE public.parent (id int PRIMARY KEY)')
  await read(readers, allChanged)
  await client.query('REINDEX TABLE CONCURRENTLY public.parent')
  const changes = await change('CREATE TABLE public.child (id int REFERENCES public.parent)')
  assert.ok(changes !== undefined && changes.relations !== 'all')
  assert.deepEqual(await read(readers, changes), await read(await newReaders(), allChanged))
})
