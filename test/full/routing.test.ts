/** Checks that the cluster endpoint behaves like one PostgreSQL server (ADR 88, 89), also while its write node moves. */
import assert from 'node:assert/strict'
import { after, afterEach, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing, waitForRowOnAllNodes } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
const opened: Client[] = []

/** Connects to a node, or to the cluster endpoint. The connection lasts until the end of the test. */
const open = async (node?: number, database?: string): Promise<Client> => {
  const client = await connectTo(node === undefined ? cluster.url : cluster.urlOf(node), database)
  opened.push(client)
  return client
}
const openMany = (count: number): Promise<Client[]> => Promise.all(Array.from({ length: count }, () => open()))
const value = async (client: Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: 'array' })].flat().findLast(({ rows }) => rows.length > 0)?.rows[0]![0]
const spreadReads = `set allwrite.reads = 'balanced'`
const nodeSql = 'select node from allwrite.node'
const writeNodeOf = (client: Client) => value(client, `begin; ${nodeSql}; commit`)
const readNodeOf = (client: Client) => value(client, `begin read only; ${nodeSql}; commit`)
const moveTo = (node: number, ...args: string[]) => cluster.command(['write-node', `n${node}`, ...args])
const blockedOn = async (node: number): Promise<void> => {
  const watcher = await open(node)
  await until(
    'a session waits',
    async () => (await value(watcher, 'select exists (select from pg_locks where not granted)')) === true,
  )
}

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 3 })
  await (
    await open()
  ).query(`create table item (id int primary key, n int not null default 0);
    create table note (id bigserial primary key, what text);
    insert into item select generate_series(1, 20);
    create function take(i int) returns int language sql as 'select n from item where id = i for update'`)
  await waitForRowOnAllNodes(cluster, 'select from item')
})
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
after(async () => {
  if (skip) return
  await using stopping = cluster
  await assertAllEqual(stopping)
})

test('sessions run on the write node, a command moves them, and balanced reads use all nodes', { skip }, async () => {
  const clients = await openMany(6)
  for (const node of [2, 3]) {
    assert.match(await moveTo(node), new RegExp(`n${node} is the write node of "postgres"`))
    for (const client of clients) await until('it has moved', async () => (await writeNodeOf(client)) === node)
  }
  assert.deepEqual(await Promise.all(clients.map(readNodeOf)), Array(6).fill(3))
  for (const client of clients) await client.query(spreadReads)
  assert.equal(new Set(await Promise.all(clients.map(readNodeOf))).size, 3)
  assert.equal(await outcomeOf(clients[0]!.query(`set allwrite.reads = 'anywhere'`)), '22023')
  await assert.rejects(moveTo(2, '--database', 'missing'), /database "missing" does not exist/)
})

test('a session that changes its backend gets no parameter in another encoding', { skip }, async () => {
  const client = await open()
  await client.query(String.raw`set client_encoding = latin1; set search_path = U&"caf\00e9"`)
  const reported: unknown[] = []
  client.connection.on('parameterStatus', (message) => reported.push(message))
  for (const node of [2, 3]) {
    await moveTo(node)
    await until('it has moved', async () => (await writeNodeOf(client)) === node)
  }
  assert.deepEqual(reported, [])
})

test('another database gets another write node', { skip }, async () => {
  const client = await open()
  await client.query('create database second')
  assert.notEqual(await writeNodeOf(await open(undefined, 'second')), await writeNodeOf(client))
})

test('a routing key keeps its writers together, and keys spread over the nodes', { skip }, async () => {
  const [one, other] = await openMany(2)
  const nodes = new Set<unknown>()
  for (let key = 0; key < 20; key++) {
    await one!.query(`set allwrite.routing = 'key:${key}'`)
    await other!.query('begin')
    await other!.query(`set local allwrite.routing = 'key:${key}'`)
    const node = await value(other!, nodeSql)
    await other!.query('commit')
    assert.equal(await writeNodeOf(one!), node)
    nodes.add(node)
  }
  assert.equal(nodes.size, 3)
  assert.equal(await outcomeOf(one!.query(`set allwrite.routing = 'tenant'`)), '22023')
})

test('balanced sessions write on their own nodes', { skip }, async () => {
  const clients = await openMany(6)
  for (const client of clients) await client.query(`set allwrite.routing = 'balanced'`)
  assert.equal(new Set(await Promise.all(clients.map(writeNodeOf))).size, 3)
})

test('a lock excludes every client, even if it is taken after a read or in a function', { skip }, async () => {
  const [holder, ...others] = await openMany(4)
  await holder!.query('begin; select count(*) from item')
  await holder!.query('select take(1)')
  for (const other of others) {
    await other.query(`set lock_timeout = '50ms'`)
    assert.equal(await outcomeOf(other.query('select take(1)')), '55P03')
  }
})

test('of racing inserts of one key, the losers wait and get a unique violation', { skip }, async () => {
  const [first, ...others] = await openMany(4)
  await first!.query('begin; insert into item values (100)')
  const losers = others.map((other) => outcomeOf(other.query('begin; insert into item values (100)')))
  await blockedOn(1)
  await first!.query('commit')
  assert.deepEqual(await Promise.all(losers), ['23505', '23505', '23505'])
})

test('a transaction can lock a row that another one of its node has changed since it began', { skip }, async () => {
  const [reader, writer] = [await open(2), await open(2)]
  await reader.query(`begin; insert into note (what) values ('began'); select n from item where id = 2`)
  await writer.query('update item set n = 5 where id = 2')
  assert.equal(await value(reader, 'select take(2)'), 5)
  assert.equal((await reader.query('commit')).command, 'COMMIT')
})

test(
  'SERIALIZABLE transactions on different rows do not fail, nor does one with an outdated read',
  { skip },
  async () => {
    const clients = [await open(1), await open(1), await open(1), await open(1)]
    await clients[0]!.query(`create table account (id int primary key, n int not null) with (fillfactor = 10);
    insert into account select i, 0 from generate_series(1, 5000) i; analyze account`)
    await Promise.all(
      clients.map(async (client, i) => {
        for (let round = 0; round < 20; round++) {
          const id = 1 + i * 1200 + round
          await client.query(`begin isolation level serializable; select n from account where id in (${id}, ${id + 1})`)
          await client.query(`update account set n = n + 1 where id = ${id}`)
          await client.query('commit')
        }
      }),
    )
    const [one, other] = clients
    await one!.query('begin isolation level serializable; select n from account where id = 1')
    await other!.query('begin isolation level serializable; update account set n = 9 where id = 1; commit')
    await one!.query('update account set n = 9 where id = 4000')
    assert.equal((await one!.query('commit')).command, 'COMMIT')
  },
)

test('a session goes on after it has reset a setting of Allwrite', { skip }, async () => {
  for (const client of await openMany(3))
    for (const sql of [
      `set allwrite.routing = 'key:a'`,
      `set allwrite.consistency = 'cluster'`,
      'reset all',
      'select 1',
      'update item set n = n where id = 5',
    ])
      await client.query(sql)
})

test('a connection’s commits are still counted after its row has changed its key', { skip }, async () => {
  const client = await connectTo(`${cluster.url}?application_name=renamed`)
  opened.push(client)
  for (let i = 0; i < 215; i++) await client.query(`update item set n = n + 1 where id = 20`)
  const admin = await open(Number(await writeNodeOf(client)))
  const key = String(await value(admin, `select id from allwrite.connection where transactions >= 215`))
  assert.match(key, /^[0-9a-f]{32}n1$/)
  const close = (id: string) => value(admin, `select counted from allwrite.close_connections('{${id}}')`)
  assert.equal(await close(key.slice(0, 31)), undefined)
  assert(Number(await close(key.slice(0, 32))) >= 215)
  await admin.query(`select allwrite.forget_connections('{${key.slice(0, 32)}}')`)
  assert.equal(await value(admin, `select count(*) from allwrite.connection where id = '${key}'`), '0')
  client.on('error', () => undefined)
})

test('an insert through the search_path moves only that schema’s sequence', { skip }, async () => {
  const [one, other] = [await open(1), await open(2)]
  for (const schema of ['a', 'b', 'c'])
    await one.query(`create schema ${schema}; create table ${schema}.orders (id serial)`)
  await other.query(`set allwrite.consistency = 'cluster'`)
  for (const schema of ['a', 'b']) {
    await other.query(`set search_path = ${schema}`)
    assert.equal(await value(other, 'insert into orders default values returning id'), 1)
  }
  const kept = `select string_agg(name, ' ') from allwrite.range where name like '%.orders_id_seq' and runs = 'here'`
  assert.equal(await value(one, kept), 'c.orders_id_seq')
})

test('SERIALIZABLE inserts do not conflict through the pool’s own table', { skip }, async () => {
  const clients = await openMany(3)
  await clients[0]!.query('analyze')
  const insertAll = async (client: Client): Promise<void> => {
    for (let round = 0; round < 20; round++) {
      await client.query('begin isolation level serializable; insert into note default values returning id, random()')
      await client.query('commit')
    }
  }
  await Promise.all(clients.map(insertAll))
})

test('a session that outgrows a READ ONLY transaction continues on the write node', { skip }, async () => {
  await moveTo(1)
  for (const [i, sql] of ['select pg_backend_pid()', 'listen jobs', 'commit; begin'].entries()) {
    for (let session = 0; session < 3; session++) {
      // The pool learns for each application.
      const client = await connectTo(`${cluster.url}?application_name=outgrows${i}${session}`)
      opened.push(client)
      for (const text of [spreadReads, 'begin read only', 'select count(*) from item', sql]) await client.query(text)
      assert.equal(await value(client, nodeSql), 1, sql)
      await client.query('commit')
    }
  }
})

test('in a READ ONLY transaction on any node, EXECUTE finds a statement of the driver', { skip }, async () => {
  await moveTo(1)
  for (let session = 0; session < 3; session++) {
    const client = await connectTo(`${cluster.url}?options=${encodeURIComponent(`-c search_path=public,s${session}`)}`)
    opened.push(client)
    await client.query({ name: 'touch', text: 'update item set n = n where id = 0' })
    for (const text of [spreadReads, 'begin read only', 'select count(*) from item']) await client.query(text)
    await assert.rejects(client.query('execute touch'), { code: '25006' })
    await client.query('rollback')
  }
})

test('a READ ONLY transaction that needs the write node leaves no state on another connection', { skip }, async () => {
  const owner = await open()
  await owner.query(`create function keep() returns void language plpgsql as $$ begin execute 'prepare kept as select'; end $$;
    create function claim() returns boolean language sql as 'select pg_try_advisory_lock(77)'`)
  for (const name of ['keep', 'claim']) {
    // After one such transaction, those with the same start-up parameters begin on the write node.
    const url = `${cluster.url}?options=${encodeURIComponent(`-c allwrite.reads=balanced -c search_path=public,${name}`)}`
    const clients = await Promise.all(Array.from({ length: 12 }, () => connectTo(url)))
    opened.push(...clients)
    const nodes = []
    for (const client of clients) nodes.push(await readNodeOf(client))
    const writeNode = await writeNodeOf(owner)
    const mover = clients.splice(
      nodes.findIndex((node) => node !== writeNode),
      1,
    )[0]!
    for (const sql of ['begin read only', `select ${name}()`, 'select last_value from note_id_seq', 'commit'])
      await mover.query(sql)
    await mover.query(name === 'keep' ? 'deallocate kept' : 'select pg_advisory_unlock(77)')
    assert.equal(await value(owner, 'select count(*)::int from pg_locks where objid = 77'), 0)
    for (const node of [1, 2, 3]) {
      await moveTo(node)
      await until('it has moved', async () => (await writeNodeOf(mover)) === node)
      assert.equal(await value(mover, 'select count(*)::int from pg_prepared_statements where from_sql'), 0)
    }
  }
})

test('a READ ONLY transaction can commit what PostgreSQL allows in it', { skip }, async () => {
  const client = await open()
  await client.query('create temporary table scratch (n int)')
  for (const sql of [
    'insert into scratch values (1)',
    'select txid_current()',
    'lock table item',
    'analyze item',
    // These take a writer's lock, but write nothing.
    'analyze item; explain update item set n = 0',
    'select txid_current(); lock table item in row exclusive mode',
  ])
    assert.equal(await outcomeOf(client.query(`begin read only; ${sql}; commit`)), 'ok', sql)
  assert.equal(await value(client, 'table scratch'), 1)
  for (const sql of [
    'update item set n = 1 where id = 6',
    'truncate note',
    'notify changes',
    'create function one() returns int return 1',
  ])
    assert.equal(await outcomeOf(client.query(`begin; ${sql}; set transaction read only; commit`)), '0A000', sql)
})

test('a large UPDATE delays no writer of other rows, and neither fails', { skip }, async () => {
  const [bulk, other] = await openMany(2)
  await bulk!.query(
    'create table wide as select generate_series(1, 9000) as id, 0 as n; alter table wide add primary key (id)',
  )
  await bulk!.query('analyze wide')
  await other!.query(`set lock_timeout = '2s'; begin; update wide set n = 2 where id = 9000`)
  await bulk!.query(`set lock_timeout = '2s'; begin; update wide set n = 1 where id <= 6000`)
  await other!.query('commit; begin; update wide set n = 2 where id = 8999')
  await bulk!.query('commit')
  await other!.query('commit')
  assert.equal(await value(bulk!, 'select sum(n) from wide'), '6004')
})

test('a large insert with a foreign key commits beside writers of both tables', { skip }, async () => {
  const [bulk, other] = await openMany(2)
  await bulk!.query(`create table parent as select generate_series(1, 3000) as id, 0 as n;
    alter table parent add primary key (id); create table child (id int primary key, parent int references parent)`)
  const load = { isDone: false }
  const loaded = bulk!
    .query('begin; insert into child select -g, 2 + g % 2999 from generate_series(1, 40000) g; commit')
    .finally(() => (load.isDone = true))
  const write = async (): Promise<void> => {
    for (let id = 1; !load.isDone; id++)
      await other!.query(`begin; update parent set n = n + 1 where id = 1; insert into child values (${id}, 7); commit`)
  }
  await Promise.all([loaded, write()])
  assert.equal(await value(bulk!, 'select count(*) from child where id < 0'), '40000')
})

test('inserts under an exclusion constraint do not conflict on one node', { skip }, async () => {
  const clients = [await open(1), await open(1), await open(1), await open(1)]
  await clients[0]!.query('create table booking (during int4range, exclude using gist (during with &&))')
  const book = async (client: Client, i: number): Promise<void> => {
    for (let slot = i * 100; slot < i * 100 + 30; slot++) {
      await client.query(`begin; insert into booking values (int4range(${slot}, ${slot + 1}))`)
      await client.query('commit')
    }
  }
  await Promise.all(clients.map(book))
})

test('a writer that has waited for an ALTER and its backfill commits', { skip }, async () => {
  const [migration, writer] = [await open(1), await open(1)]
  await migration.query('begin; alter table item add filled int; update item set filled = 1 where id = 8')
  const waiting = writer.query('begin; update item set n = n + 1 where id = 9')
  await blockedOn(1)
  await migration.query('commit')
  await waiting
  assert.equal((await writer.query('commit')).command, 'COMMIT')
})

test('a serialization failure at COMMIT is reported as one after concurrent DDL', { skip }, async () => {
  const [one, other] = await openMany(2)
  await one!.query(`create table sale (n int); insert into sale values (1);
    create materialized view total as select sum(n) from sale; create unique index on total (sum); insert into sale values (2)`)
  await one!.query('begin isolation level serializable; refresh materialized view concurrently total')
  await other!.query('begin isolation level serializable; table total; update sale set n = n + 1')
  await one!.query('commit')
  assert.equal(await outcomeOf(other!.query('commit')), '40001')
})

test('no statement runs on old data while a node lags for seconds', { skip }, async () => {
  await moveTo(1)
  const clients = await openMany(6)
  for (const client of clients) await client.query(spreadReads)
  // A node builds an index inside its commit order, and this one takes three seconds on each.
  await clients[0]!.query(`create table slow (id int); insert into slow values (1);
    create function slowly(i int) returns int immutable language sql as 'select i from pg_sleep(3)'`)
  await clients[0]!.query('create index on slow (slowly(id))')
  await clients[0]!.query('insert into item values (200)')
  const found = await Promise.all(clients.map((client) => value(client, 'select id from item where id = 200')))
  assert.deepEqual(found, Array(6).fill(200))
  await moveTo(2)
  assert.equal((await clients[1]!.query('update item set n = 1 where id = 200')).rowCount, 1)
  await clients[0]!.query('drop table slow')
})

test('DDL in a transaction block waits for an open writer on another node', { skip }, async () => {
  const [writer, migration] = [await open(1), await open(2)]
  await writer.query('begin; update item set n = 7 where id = 3')
  const hurried = migration.query(`begin; set local lock_timeout = '200ms'; alter table item add extra int`)
  assert.equal(await outcomeOf(hurried), '55P03')
  await migration.query('rollback')
  const altered = outcomeOf(migration.query('begin; alter table item add extra int; commit'))
  assert.equal(await Promise.race([altered, delay(6_000, 'waiting')]), 'waiting')
  await writer.query('update item set n = 7 where id = 4')
  assert.equal((await writer.query('commit')).command, 'COMMIT')
  assert.equal(await altered, 'ok')
})

const insert = async (client: Client): Promise<number> =>
  Number(await value(client, 'insert into note default values returning id'))

/** Inserts with each client in turn, and checks that the IDs are consecutive and above all earlier ones. */
const assertAscends = async (clients: readonly Client[]): Promise<void> => {
  const highest = Number(await value(clients[0]!, `select max(id) from note`))
  const ids: number[] = []
  for (const client of [...clients, ...clients]) ids.push(await insert(client))
  assert(ids[0]! > highest, `${ids[0]} follows ${highest}`)
  assert.deepEqual(ids, ids.toSorted((a, b) => a - b)) // prettier-ignore
}

test('a sequence returns to one ascending series after several nodes have used it at once', { skip }, async () => {
  const nodes = [await open(1), await open(2), await open(3)]
  for (const node of nodes) await node.query('begin; insert into note default values')
  for (const node of nodes) await node.query(`commit; set allwrite.consistency = 'cluster'`)
  await delay(2_000)
  await assertAscends(nodes)
})

test('a sequence ascends again after a statement has used its node’s own share', { skip }, async () => {
  const [one, other] = [await open(1), await open(2)]
  await one.query('drop table note; create table note (id bigserial primary key, what text)')
  await assertAllEqual(cluster)
  const late = one.query(`insert into note (id) select nextval('note_id_seq') from pg_sleep(1)`)
  await delay(300)
  await insert(other)
  await late
  await delay(2_000)
  await insert(other)
  await delay(2_000)
  await assertAscends([other])
})

test('a sequence continues without a gap in a copy of a template, on whichever node', { skip }, async () => {
  const client = await open()
  await client.query('create database original')
  const original = await cluster.connect(3, 'original')
  await original.query(
    `create table note (id serial primary key); insert into note select from generate_series(1, 70000)`,
  )
  await original.end()
  await client.query('create database copied template original')
  const next = Number(await value(await open(3, 'original'), 'select max(id) + 1 from note'))
  // On a busy machine, opening a database takes longer than a node waits for the active range (ADR 51).
  const copies = [await open(1, 'copied'), await open(3, 'copied'), await open(2, 'copied')]
  for (const [i, copy] of copies.entries()) assert.equal(await insert(copy), next + i)
})

test('after a failover the new write node stays, and a sequence keeps ascending', { skip }, async () => {
  await moveTo(3)
  const clients = await openMany(3)
  await until('it has moved', async () => (await writeNodeOf(clients[0]!)) === 3)
  await clients[0]!.query('insert into note select from generate_series(1, 70000)')
  await cluster.command(['kill', 'n3'])
  await assertAscends(clients)
  const successor = await writeNodeOf(clients[0]!)
  await cluster.command(['start', 'n3'])
  await waitForAllServing(cluster)
  for (const client of clients) assert.equal(await writeNodeOf(client), successor)
  await moveTo(3)
  await assertAscends(clients)
})
