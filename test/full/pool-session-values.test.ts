/** Sequence values and exported snapshots work through the pool as on a dedicated connection. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { Client, type ClientConfig } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual, waitForQuiescence } from '#testing/equality.ts'
import { fieldsOf } from '#testing/errors.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'

const skip = needsCluster

let cluster: Cluster
/** A proxy with one connection on one node, which all of its clients share. */
let narrow: ProxyProcess

async function connect(base: string, config: ClientConfig = {}, user?: string) {
  const url = new URL(base)
  if (user !== undefined) url.username = url.password = user
  const client = new Client({ connectionString: url.href, ...config })
  client.on('error', () => undefined)
  await client.connect()
  const value = async (text: string, values: unknown[] = []): Promise<string> =>
    String((await client.query<unknown[]>({ text, values, rowMode: 'array' })).rows[0]?.[0])
  const node = async (): Promise<number> => Number(await value('SELECT node FROM allwrite.node'))
  return { client, value, node, [Symbol.asyncDispose]: () => client.end() }
}

before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 2 })
  await using admin = await connect(cluster.urlOf(1))
  await admin.client.query(`CREATE ROLE app LOGIN PASSWORD 'app'; GRANT SELECT ON allwrite.node TO app;
    CREATE TABLE parent (id serial PRIMARY KEY, name text UNIQUE);
    CREATE TABLE child (id int GENERATED ALWAYS AS IDENTITY (START 1000), parent int DEFAULT currval('parent_id_seq'));
    CREATE TABLE counter (n int); INSERT INTO counter VALUES (0);
    CREATE TABLE seen (n serial); GRANT SELECT ON seen TO app;
    CREATE FUNCTION last_id() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN lastval(); END'`)
  await assertAllEqual(cluster)
  const settings = ['nodeConnectionsMax=1', 'MaxIdleConnectionsPercent=100', 'ConnectionBorrowTimeout=20']
  narrow = await startProxy(
    cluster,
    'pinned',
    settings.flatMap((setting) => ['--pool', setting]),
  )
})
after(async () => {
  await narrow?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const insert = 'INSERT INTO parent DEFAULT VALUES RETURNING id'
const both = "SELECT concat_ws(' ', lastval(), currval('parent_id_seq'), last_id())"
const undefinedValue = { code: '55000' }

test('currval() and lastval() follow a session whose connection others use in between', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  await using idle = await connect(narrow.url)
  const first = await one.value(insert)
  const second = await two.value('INSERT INTO parent (name) VALUES ($1) RETURNING id', ['two'])
  assert.equal(await one.value(both), `${first} ${first} ${first}`)
  await assert.rejects(idle.value('SELECT lastval()'), undefinedValue)
  assert.equal(await two.value(both), `${second} ${second} ${second}`)
  await assert.rejects(idle.value("SELECT currval('parent_id_seq')"), undefinedValue)
  const [child, parent] = (await one.value("INSERT INTO child DEFAULT VALUES RETURNING id || ' ' || parent")).split(' ')
  assert.equal(parent, first)
  await assert.rejects(two.value("SELECT currval('child_id_seq')"), { ...undefinedValue, where: undefined })
  assert.equal(await one.value(both), `${child} ${first} ${child}`)
})

test('sequence values survive a rollback, an error and RESET ALL, but not DISCARD', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using other = await connect(narrow.url)
  await one.value("INSERT INTO parent (name) VALUES ('taken')")
  await one.client.query('BEGIN')
  const id = Number(await one.value(insert))
  await one.client.query('ROLLBACK')
  await other.value('SELECT 1')
  assert.equal(await one.value(both), `${id} ${id} ${id}`)
  await assert.rejects(one.value("INSERT INTO parent (name) VALUES ('taken')"), { code: '23505' })
  await other.value('SELECT 1')
  await one.client.query('RESET ALL')
  const failed = await one.value('SELECT lastval()')
  assert(Number(failed) > id)
  assert.equal(await one.value("SELECT currval('parent_id_seq')"), failed)
  for (const discard of ['DISCARD SEQUENCES', 'DISCARD ALL']) {
    await one.value(insert)
    await other.value('SELECT 1')
    await one.client.query(discard)
    await assert.rejects(one.value('SELECT lastval()'), undefinedValue)
    await other.value('SELECT 1')
    await assert.rejects(one.value('SELECT lastval()'), undefinedValue)
  }
})

test('setval() sets last_value and the currval() of its own session, but not lastval()', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using other = await connect(narrow.url)
  await one.client.query('CREATE SEQUENCE placed INCREMENT 2')
  await one.value("SELECT nextval('placed')")
  const id = await one.value(insert)
  await other.value('SELECT 1')
  await one.value("SELECT setval('placed', 100)")
  await assert.rejects(other.value("SELECT currval('placed')"), undefinedValue)
  const shown = `SELECT concat_ws(' ', s.last_value, s.is_called, v.last_value, currval('placed'), lastval())
    FROM placed s, pg_sequences v WHERE v.sequencename = 'placed'`
  assert.equal(await one.value(shown), `100 t 100 100 ${id}`)
  assert.equal(await other.value("SELECT nextval('placed')"), '102')
  await one.client.query('DROP SEQUENCE placed')
})

test('currval() follows a session for a sequence with a cache', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using other = await connect(narrow.url)
  await one.client.query('CREATE SEQUENCE cached CACHE 10')
  await one.value("SELECT nextval('cached')")
  const next = await one.value("SELECT nextval('cached')")
  await other.value('SELECT 1')
  assert.equal(await one.value("SELECT currval('cached')"), next)
  await one.client.query('DROP SEQUENCE cached')
})

test('after a replay, lastval() returns the ID that the client has received', { skip }, async () => {
  await using one = await connect(cluster.url)
  await one.client.query('BEGIN')
  const earlier = await one.value(insert)
  await one.client.query('COMMIT')
  await one.client.query('BEGIN')
  assert.equal(await one.value('SELECT lastval()'), earlier)
  const id = await one.value(insert)
  await one.client.query('UPDATE counter SET n = n + 1')
  await using rival = await connect(cluster.urlOf(3 - (await one.node())))
  await rival.client.query('UPDATE counter SET n = n + 1')
  await one.client.query('COMMIT')
  assert.equal(await one.value(both), `${id} ${id} ${id}`)
  assert.equal(await one.value('SELECT count(*) FROM parent WHERE id = $1', [id]), '1')
})

/** The step at which the transaction loses a conflict. */
const conflict = 'conflict'
type Step = string | { readonly text: string; readonly values: unknown[] }

/**
 * Runs a transaction that loses a conflict and is replayed between `early` and `late`.
 * @returns the result of `check` after the COMMIT, or the SQLSTATE of the transaction's error
 */
async function replayed(schema: string, early: Step[], late: Step[], check: string): Promise<string> {
  await using one = await connect(cluster.url)
  await one.client.query(`DROP SCHEMA IF EXISTS r CASCADE; CREATE SCHEMA r; SET search_path = r, public; ${schema}`)
  await one.client.query('BEGIN; UPDATE counter SET n = n')
  await using rival = await connect(cluster.urlOf(3 - (await one.node())), {
    options: '-c allwrite.consistency=cluster',
  })
  await one.client.query('ROLLBACK')
  const update = 'UPDATE counter SET n = n + 1'
  try {
    for (const step of ['BEGIN', ...early, update, conflict, ...late, 'COMMIT']) {
      if (step !== conflict) await one.client.query(step)
      else await rival.client.query(update).then(() => waitForQuiescence(cluster))
    }
  } catch (error) {
    return fieldsOf(error).code
  }
  return await one.value(check)
}

test('after a replay, currval() matches the rows of its own sequence, or the transaction fails', { skip }, async () => {
  const shop = `CREATE TABLE orders (id serial, who text); CREATE TABLE items (id serial); CREATE TABLE paid (id int);
    INSERT INTO orders (who) VALUES ('first'), ('second'); INSERT INTO items DEFAULT VALUES`
  const order = [
    `INSERT INTO orders (who) VALUES ('third')`,
    'INSERT INTO items VALUES (DEFAULT), (DEFAULT) RETURNING id',
  ]
  const pay = `INSERT INTO paid VALUES (currval('orders_id_seq'))`
  assert.equal(await replayed(shop, [...order, pay], [], 'SELECT who FROM paid JOIN orders USING (id)'), 'third')
  const add = 'INSERT INTO t DEFAULT VALUES RETURNING a'
  const two = 'CREATE TABLE t (a serial, b int GENERATED ALWAYS AS IDENTITY (START 50))'
  assert.equal(await replayed(two, [add], [], `SELECT a = currval('t_a_seq') AND b = lastval() FROM t`), 'true')
  const scaled = `CREATE SEQUENCE q; CREATE TABLE t (a int DEFAULT nextval('q') * 10); CREATE TABLE child (a int)`
  assert.equal(await replayed(scaled, [add], [], 'TABLE t'), '10')
  assert.equal(await replayed(scaled, [add, `INSERT INTO child VALUES (currval('q'))`], [], 'TABLE child'), '40001')
})

test('a replay keeps a returned now() only if no other statement can see a later one', { skip }, async () => {
  const schema = `CREATE TABLE t (id serial, created timestamptz DEFAULT now(), updated timestamptz DEFAULT now());
    CREATE TABLE plain (id int); CREATE TABLE log (at timestamptz DEFAULT now())`
  const add = 'INSERT INTO t DEFAULT VALUES RETURNING *'
  const check = `SELECT count(*) || ' ' || count(DISTINCT created) FROM t WHERE created = updated`
  const harmless = ['INSERT INTO plain VALUES (1)', 'SELECT count(*) FROM plain']
  assert.equal(await replayed(schema, [add, ...harmless, add], harmless, check), '2 1')
  assert.equal(await replayed(schema, ['INSERT INTO t DEFAULT VALUES RETURNING id, created'], [], check), '40001')
  for (const step of [
    'DELETE FROM t WHERE updated < now()',
    'SELECT FROM t WHERE updated <= now()',
    'INSERT INTO log DEFAULT VALUES',
    { text: 'UPDATE log SET at = $1', values: ['now'] },
  ]) {
    const name = JSON.stringify(step)
    assert.equal(await replayed(schema, [add, step], [], check), '40001', name)
    assert.equal(await replayed(schema, [add], [step], check), '40001', name)
    assert.equal(await replayed(schema, ['INSERT INTO t DEFAULT VALUES RETURNING id'], [step], check), '1 1', name)
  }
  // The guard ends with its transaction.
  const reads = 'INSERT INTO log DEFAULT VALUES'
  for (const late of [['COMMIT AND CHAIN', reads], ['COMMIT; BEGIN', reads], [`COMMIT; ${reads}`]])
    assert.equal(await replayed(schema, [add], ['SELECT 1', ...late], check), '1 1', late.join())
})

test('a second replay restores the same values, and no replay reverses the order of IDs', { skip }, async () => {
  const schema = 'CREATE TABLE t (id serial, name text, at timestamptz DEFAULT now())'
  const [first, second] = [`INSERT INTO t (name) VALUES ('a')`, `INSERT INTO t (name) VALUES ('b')`]
  const check = `SELECT string_agg(id || name, ' ' ORDER BY id) FROM t`
  const both = [`${first} RETURNING *`, `${second} RETURNING *`]
  assert.equal(await replayed(schema, both, ['SELECT 1', conflict, 'SELECT 2'], check), '1a 2b')
  assert.equal(await replayed(schema, [first, `${second} RETURNING id`], [], check), '40001')
})

const begin = 'BEGIN ISOLATION LEVEL REPEATABLE READ'
const count = 'SELECT count(*) FROM seen'

/** Exports a snapshot on the node that `importer` is not on, and commits a row that the snapshot does not contain. */
async function exportElsewhere(importer: Awaited<ReturnType<typeof connect>>) {
  const url = cluster.urlOf(3 - (await importer.node()))
  const exporter = await connect(url)
  await exporter.client.query(begin)
  const id = await exporter.value('SELECT pg_export_snapshot()')
  const rows = await exporter.value(count)
  await using writer = await connect(url)
  await writer.client.query('INSERT INTO seen DEFAULT VALUES')
  return { ...exporter, id, rows, imports: `SET TRANSACTION SNAPSHOT '${id}'` }
}

test('a session imports another node’s snapshot, whatever its role, parameters and history', { skip }, async () => {
  await using writer = await connect(cluster.url)
  await writer.value(insert)
  await writer.value('SELECT lastval()')
  await using stranger = await connect(cluster.url, { application_name: 'stranger' }, 'app')
  await using listener = await connect(cluster.url)
  await listener.client.query('LISTEN news')
  const pid = await listener.value('SELECT pg_backend_pid()')
  for (const importer of [writer, stranger, listener]) {
    for (const together of [false, true]) {
      await using exporter = await exportElsewhere(importer)
      assert.match(exporter.id, /^[\dA-F]{8}-[\dA-F]{8}-\d+$/)
      if (together) await importer.client.query(`${begin}; ${exporter.imports}`)
      else {
        await importer.client.query(begin)
        await importer.client.query({ name: exporter.id, text: exporter.imports })
      }
      assert.equal(await importer.value(count), exporter.rows)
      await importer.client.query('COMMIT')
      assert.equal(Number(await importer.value(count)), Number(exporter.rows) + 1)
    }
  }
  assert.equal(await listener.value('SELECT pg_backend_pid()'), pid)
  assert.equal(await listener.value('SELECT pg_listening_channels()'), 'news')
})

test('a session that cannot move gets an error that names the exporter’s node', { skip }, async () => {
  await using direct = await connect(cluster.urlOf(1))
  await using pinned = await connect(cluster.url)
  await pinned.client.query('CREATE TEMPORARY TABLE scratch ()')
  for (const importer of [direct, pinned]) {
    await using exporter = await exportElsewhere(importer)
    await importer.client.query(begin)
    const detail = new RegExp(`exported on node n${await exporter.node()}`)
    await assert.rejects(importer.client.query(exporter.imports), { code: '42704', detail })
    await assert.rejects(importer.value(count), { code: '25P02' })
    await importer.client.query('ROLLBACK')
  }
})

test('currval() and lastval() survive the loss of the session’s node', { skip }, async () => {
  await using one = await connect(cluster.url)
  const id = await one.value(insert)
  const node = await one.node()
  await cluster.command(['kill', `n${node}`])
  assert.equal(await one.value(both), `${id} ${id} ${id}`)
  assert.notEqual(await one.node(), node)
  await cluster.command(['start', `n${node}`])
  await waitForAllServing(cluster)
})
