/** New objects have the same OIDs on every node, wherever the servers' counters stand. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import {
  journaledRows,
  replay,
  replicatedStatements,
  replicateTransaction,
  startPair,
  transact,
  type TestNode,
  type TestPair,
} from './testing/server-pair.ts'

let pair: TestPair
let origin: TestNode
let other: TestNode

before(async () => {
  pair = await startPair()
  ;[origin, other] = pair.nodes
})
after(() => pair.close())

const everywhere = async (...statements: string[]): Promise<void> =>
  replicateTransaction(origin, await transact(origin.user, statements), other)

/** Lets the other server's counter overtake the origin's, as a crash does. */
const skipOids = (): Promise<unknown> => other.agent.query('SELECT allwrite.consume_oids(8192)')

/** These columns differ between any two servers. */
const localColumns = '{relfilenode, relpages, reltuples, relallvisible, relallfrozen, relfrozenxid, relminmxid}'

/** Matches the rows about the agent's triggers. */
const localRowsSql = `SELECT string_agg(format('"tgname": "%s"|"objid": "%s", "classid": "%s"', tgname, oid, tableoid), '|') AS pattern
  FROM pg_trigger WHERE tgname ~ 'allwrite'`

/** Returns the catalog rows that have been written since the installation, except those of built-in objects and the local ones. */
const catalogsOf = async ({ agent }: TestNode): Promise<string[]> => {
  const local = new RegExp(
    `"oid": "(?:1[0-5])?\\d{1,3}"|"oid": "\\d{4}"|${(await agent.query(localRowsSql)).rows[0].pattern}`,
  )
  const { rows: catalogs } = await agent.query('SELECT unnest(allwrite.watched_catalogs())::regclass::text AS name')
  const all: string[] = []
  for (const { name } of catalogs) {
    const { rows } = await agent.query<{ row: string }>(
      `SELECT (to_jsonb(c) - $1::text[])::text AS row FROM ${name} c
        WHERE age(xmin) < (SELECT age(xmin) FROM allwrite.installed)`,
      [localColumns],
    )
    all.push(...rows.filter(({ row }) => !local.test(row)).map(({ row }) => `${name} ${row}`))
  }
  // The version of an attribute is a local LSN. The bytes of a constant may be signed or unsigned.
  return all
    .map((row) => row.replace(/pg_attver=[^"]*/, ''))
    .map((row) => row.replaceAll(/ -(\d+)(?=[-\d ]* \])/g, (_, n) => ` ${256 - Number(n)}`))
    .toSorted()
}

const assertEqualCatalogs = async (): Promise<void> => {
  const [expected, actual] = await Promise.all([catalogsOf(origin), catalogsOf(other)])
  const only = (rows: string[], others: Set<string>): string[] => rows.filter((row) => !others.has(row)).slice(0, 2)
  assert.ok(expected.length > 0)
  assert.deepEqual(only(actual, new Set(expected)), only(expected, new Set(actual)))
}

const commands = (schema: string): string[] => [
  `CREATE SCHEMA ${schema} CREATE TABLE inner_table (id serial PRIMARY KEY) CREATE VIEW inner_view AS SELECT id FROM inner_table`,
  `SET LOCAL search_path = ${schema}`,
  'CREATE TABLE t (id serial PRIMARY KEY, mail text UNIQUE CHECK (mail > $$$$), n int GENERATED ALWAYS AS IDENTITY)',
  `CREATE TYPE mood AS ENUM ('good')`,
  `ALTER TYPE mood ADD VALUE 'bad'`,
  `CREATE TABLE felt (m mood DEFAULT 'bad', t int REFERENCES t, price numeric(10, 2), self regclass DEFAULT 'felt')`,
  'CREATE TYPE pair AS (a int)',
  'CREATE TYPE span AS RANGE (subtype = float8)',
  'CREATE DOMAIN positive AS int CHECK (VALUE > 0)',
  'ALTER DOMAIN positive ADD CHECK (VALUE > 1)',
  'CREATE FUNCTION f(mood) RETURNS int IMMUTABLE RETURN 1',
  'CREATE TABLE copied AS SELECT * FROM t',
  'CREATE TABLE alike (LIKE t INCLUDING ALL)',
  `ALTER TABLE t ADD since date DEFAULT 'today', ADD UNIQUE (since)`,
  'CREATE VIEW v AS SELECT id, t FROM t',
  'CREATE MATERIALIZED VIEW m AS SELECT id FROM t',
  'CREATE INDEX ON felt (f(m)) WHERE price > 0',
  'ALTER TABLE alike ALTER n TYPE bigint',
  'CREATE TABLE parted (id int PRIMARY KEY, t int REFERENCES t) PARTITION BY RANGE (id)',
  'CREATE TABLE part PARTITION OF parted FOR VALUES FROM (0) TO (9)',
  'CREATE INDEX ON parted (t)',
  'CREATE FUNCTION noop() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$',
  'CREATE TRIGGER noop BEFORE INSERT ON parted FOR EACH ROW WHEN (NEW.t > 0) EXECUTE FUNCTION noop()',
  'CREATE POLICY own ON t USING (id > 0)',
  'CREATE RULE never AS ON DELETE TO copied DO INSTEAD NOTHING',
  'CREATE STATISTICS stats ON id, mail FROM t',
  'CREATE OPERATOR === (function = int4eq, leftarg = int, rightarg = int, commutator = ===, negator = !==)',
  `CREATE COLLATION plain (locale = 'C')`,
  'CREATE TEXT SEARCH CONFIGURATION words (copy = english)',
  `ALTER DEFAULT PRIVILEGES IN SCHEMA ${schema} GRANT SELECT ON TABLES TO bob`,
  'CREATE FUNCTION makes() RETURNS int LANGUAGE plpgsql AS $$ BEGIN CREATE TABLE nested (a int); RETURN 1; END $$',
  'CREATE TABLE outer_table AS SELECT makes()',
]

test('objects of all kinds get the origin’s OIDs', async () => {
  await everywhere(...commands('level'))
  await assertEqualCatalogs()
})

test('they also do on a server whose counter is ahead, and they work there', async () => {
  await skipOids()
  await everywhere(...commands('ahead'))
  await assertEqualCatalogs()
  await other.user.query('BEGIN; INSERT INTO ahead.t (id, n) OVERRIDING SYSTEM VALUE VALUES (1, 1)')
  await other.user.query(`UPDATE ahead.t SET mail = repeat(md5('a'), 9); INSERT INTO ahead.parted VALUES (1, 1)`)
  const { rows } = await other.user.query('INSERT INTO ahead.felt (t) VALUES (1) RETURNING m, self::text')
  assert.deepEqual(rows, [{ m: 'bad', self: 'ahead.felt' }])
  await assert.rejects(other.user.query('INSERT INTO ahead.felt (t) VALUES (2)'), { code: '23503' })
  await other.user.query('ROLLBACK')
})

test('a replay that follows a rolled-back one uses its own files', async () => {
  await skipOids()
  const xid = await transact(origin.user, [
    'CREATE TABLE again (id serial PRIMARY KEY, body text STORAGE EXTERNAL)',
    'CREATE INDEX ON again (length(body))',
  ])
  const statements = await replicatedStatements(origin, xid)
  const failing = { ...statements[0]!, statement: { ...statements[0]!.statement, text: 'DROP TABLE missing' } }
  await assert.rejects(replay(origin, [...statements, failing], other, {}), { code: '42P01' })
  await replicateTransaction(origin, xid, other)
  await other.agent.query(`INSERT INTO public.again VALUES (1, repeat('a', 9000))`)
  const { rows } = await other.user.query('SELECT length(body || id) FROM again')
  assert.deepEqual(rows, [{ length: 9001 }])
})

test('the objects of extensions get the origin’s OIDs', async () => {
  for (const name of ['citext', 'unaccent', 'postgres_fdw', 'bloom', 'pg_buffercache']) {
    await skipOids()
    await everywhere(`CREATE EXTENSION ${name}`)
  }
  await assertEqualCatalogs()
})

test('the OIDs are equal if something else takes one during a command, on either node', async () => {
  await everywhere(
    `CREATE FUNCTION takes_one(a int) RETURNS int IMMUTABLE LANGUAGE sql
       AS $$ SELECT a + 0 * (pg_nextoid('pg_class', 'oid', 'pg_class_oid_index') IS NULL)::int $$`,
  )
  for (const [index, node] of pair.nodes.entries()) {
    await origin.agent.query('SELECT allwrite.consume_oids(100000)')
    await everywhere(`CREATE TABLE two${index} (a int, b int, c int)`)
    // Only one server has a row for which the index function runs.
    await node.agent.query(`INSERT INTO public.two${index} VALUES (1, 1)`)
    await everywhere(`ALTER TABLE two${index} ADD EXCLUDE (takes_one(a) WITH =), ADD UNIQUE (b), ADD UNIQUE (c)`)
  }
  await assertEqualCatalogs()
})

test('an agent’s trigger gives up its OID, and any other object makes the replay fail', async () => {
  await everywhere('CREATE TABLE watched (a int)')
  const trigger = await transact(origin.user, [
    'CREATE TRIGGER x AFTER INSERT ON watched EXECUTE FUNCTION level.noop()',
  ])
  const oidOf = async ({ agent }: TestNode, sql: string): Promise<string> => (await agent.query(sql)).rows[0].oid
  const take = (catalog: string, from: string, to: string): Promise<unknown> =>
    other.agent.query(`SELECT allwrite.renumber(jsonb_build_object($1::regclass::oid, $2::jsonb), false)`, [
      catalog,
      { [from]: Number(to) },
    ])
  await take(
    'pg_trigger',
    await oidOf(other, `SELECT oid FROM pg_trigger WHERE tgrelid = 'public.watched'::regclass`),
    await oidOf(origin, `SELECT oid FROM pg_trigger WHERE tgname = 'x'`),
  )
  await replicateTransaction(origin, trigger, other)
  await assertEqualCatalogs()

  await other.agent.query('CREATE SCHEMA squatter')
  const schema = await transact(origin.user, ['CREATE SCHEMA wanted'])
  await take(
    'pg_namespace',
    await oidOf(other, `SELECT 'squatter'::regnamespace::oid`),
    await oidOf(origin, `SELECT 'wanted'::regnamespace::oid`),
  )
  await assert.rejects(replicateTransaction(origin, schema, other), /because squatter has it on this node/)
})

/** Starts a command that reads `model` on the other server, and pauses it between the agent's trigger and its first OID. */
const pauseBeforeFirstOid = async (sql: string): Promise<{ resume(): Promise<unknown> }> => {
  await other.agent.query('BEGIN; LOCK public.model')
  const running = other.user.query(sql)
  const waiting = `SELECT FROM pg_lock_status() WHERE relation = 'public.model'::regclass AND NOT granted`
  while ((await other.agent.query(waiting)).rowCount === 0);
  return { resume: () => other.agent.query('COMMIT').then(() => running) }
}

test('a replay does not lead a command that creates a temporary table to the origin’s OIDs', async () => {
  await other.agent.query('CREATE TABLE public.model (id int PRIMARY KEY)')
  const creating = await pauseBeforeFirstOid('CREATE TEMP TABLE scratch (LIKE public.model INCLUDING ALL)')
  await origin.agent.query('SELECT allwrite.consume_oids(20000)')
  const xid = await transact(origin.user, ['CREATE TABLE beside (id int PRIMARY KEY)'])
  const [{ settings } = {}] = await journaledRows(origin, xid)
  await other.agent.query('SELECT allwrite.prepare_oids($1)', [settings])
  await creating.resume()
  await replicateTransaction(origin, xid, other)
  const oidOn = async ({ agent }: TestNode) => (await agent.query(`SELECT 'public.beside'::regclass::oid`)).rows
  assert.deepEqual(await oidOn(other), await oidOn(origin))
  const slots = `SELECT DISTINCT oid::bigint % 1024 / 128 = allwrite.own_oid_slot() AS own FROM pg_class WHERE relpersistence = 't'`
  assert.deepEqual((await other.agent.query(slots)).rows, [{ own: true }])
})

test('a replay does not lead a running command out of its node’s blocks', async () => {
  await other.agent.query(`SELECT allwrite.raw_setval('allwrite.oids_temporary', 1, true)`)
  const creating = await pauseBeforeFirstOid('BEGIN; CREATE TABLE running (LIKE public.model INCLUDING ALL)')
  await origin.agent.query('SELECT allwrite.consume_oids(20000)')
  const xid = await transact(origin.user, ['CREATE TABLE meanwhile (id int PRIMARY KEY)'])
  const [{ settings } = {}] = await journaledRows(origin, xid)
  await other.agent.query('SELECT allwrite.prepare_oids($1)', [settings])
  await creating.resume()
  const { rows } = await other.user.query(`SELECT 'running'::regclass::oid::bigint % 1024 / 128 AS slot`)
  assert.deepEqual(rows, (await other.agent.query('SELECT allwrite.own_oid_slot()::bigint AS slot')).rows)
  await replicateTransaction(origin, xid, other)
  await other.user.query('ROLLBACK')
  const oidOn = async ({ agent }: TestNode) => (await agent.query(`SELECT 'public.meanwhile'::regclass::oid`)).rows
  assert.deepEqual(await oidOn(other), await oidOn(origin))
})
