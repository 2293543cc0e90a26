/** The monitoring views and the signalling functions cover the sessions of all nodes (src/node/features/activity). */
import assert from 'node:assert/strict'
import type { Socket } from 'node:net'
import { afterEach, test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'
import { backendOf, useCluster, whileStopped } from '../system/rules-cluster.ts'

const bench = useCluster({ nodes: 2 })
const skip = needsCluster

const opened: pg.Client[] = []
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end().catch(() => undefined))))

/** Connects to a node, or to the cluster endpoint. The client is closed after the test. */
const connect = async (at: number | 'endpoint', login: { user?: string; database?: string; name?: string } = {}) => {
  const url = new URL(at === 'endpoint' ? bench.cluster().url : bench.cluster().urlOf(at))
  if (login.user !== undefined) Object.assign(url, { username: login.user, password: 'word' })
  if (login.database !== undefined) url.pathname = `/${login.database}`
  if (login.name !== undefined) url.searchParams.set('application_name', login.name)
  const client = new pg.Client({ connectionString: url.href }).on('error', () => undefined)
  opened.push(client)
  await client.connect()
  return client
}

const rowsOf = async (client: pg.Client, text: string, ...values: unknown[]): Promise<unknown[][]> =>
  (await client.query<unknown[]>({ text, values, rowMode: 'array' })).rows

const portOf = (client: pg.Client) =>
  (client as unknown as { connection: { stream: Socket } }).connection.stream.localPort

const noticesOf = (client: pg.Client): string[] => {
  const notices: string[] = []
  client.on('notice', ({ message }) => notices.push(String(message)))
  return notices
}

/** Waits until every node shows `waiter` as waiting for exactly `blocker`. */
const assertBlocked = async (waiter: number, blocker: number, event: string): Promise<void> => {
  const sql = 'select blocked_by, pg_blocking_pids(pid), state, wait_event from allwrite.activity where pid = $1'
  const expected = JSON.stringify([[[blocker], [blocker], 'active', event]])
  for (const number of [1, 2]) {
    const reader = await bench.on(number)
    await until(
      `n${number} shows the blocker`,
      async () => JSON.stringify(await rowsOf(reader, sql, waiter)) === expected,
    )
  }
}

test('an idle session shows its own last statement, not the COMMIT that the agent sent for it', { skip }, async () => {
  await bench.setUp('create table shown (id int primary key)')
  const [writer, reader] = [await connect(1, { name: 'shown' }), await connect(2)]
  const shown = () => rowsOf(reader, `select query from pg_stat_activity where application_name = 'shown'`)
  for (const sql of ['insert into shown values (1)', 'select pg_advisory_lock(9)', 'BEGIN READ WRITE', 'COMMIT']) {
    await writer.query(sql)
    assert.deepEqual(await shown(), [[sql]])
  }
})

test(
  'every node lists the sessions of all nodes and databases, also through views and functions',
  { skip },
  async () => {
    await bench.setUp(
      'create database other',
      `create view listed as select * from pg_catalog.pg_stat_activity where application_name = 'listed'`,
      `create function count_listed() returns bigint language plpgsql as $$ begin return (select count(*) from listed); end $$`,
    )
    const [here, there] = [
      await connect(1, { name: 'listed' }),
      await connect(2, { name: 'listed', database: 'other' }),
    ]
    await there.query(`begin; select 'ünï'`)
    const reader = await connect(1)
    await reader.query('begin isolation level repeatable read read only')
    assert.deepEqual(await rowsOf(reader, 'select count_listed()::int'), [[2]])
    assert.deepEqual(
      await rowsOf(
        reader,
        `select a.node, d.datname, r.rolname, a.state, host(a.client_addr), a.client_port
         from allwrite.activity a join listed using (pid) join pg_database d on d.oid = a.datid join pg_roles r on r.oid = a.usesysid order by 1`,
      ),
      [
        ['n1', 'postgres', 'postgres', 'idle', '127.0.0.1', portOf(here)],
        ['n2', 'other', 'postgres', 'idle in transaction', '127.0.0.1', portOf(there)],
      ],
    )
    assert.deepEqual(await rowsOf(reader, `select trim(query) from listed where datname = 'other'`), [[`select 'ünï'`]])
    await reader.query(`set local allwrite.process_ids = 'node'`)
    assert.deepEqual(await rowsOf(reader, 'select datname from listed'), [['postgres']])
  },
)

test('a pooled session is listed with the address of its client', { skip }, async () => {
  const clients = [await connect('endpoint', { name: 'pooled' }), await connect('endpoint', { name: 'pooled' })]
  for (const client of [...clients, ...clients]) {
    const sql = `select client_port from pg_stat_activity where application_name = 'pooled' and state = 'active'`
    assert.deepEqual(await rowsOf(client, sql), [[portOf(client)]])
  }
})

test('a role sees and signals sessions on other nodes by PostgreSQL’s rules', { skip }, async () => {
  await bench.setUp(
    ...['alice', 'bob', 'watcher', 'operator'].map((role) => `create role ${role} login password 'word'`),
    'grant pg_read_all_stats to watcher',
    'grant pg_signal_backend to operator',
    `create function query_of(int) returns text security definer language sql as 'select query from pg_stat_activity where pid = $1'`,
    `create function cancel(int) returns bool security definer language sql as 'select pg_cancel_backend($1)'`,
  )
  const [target, superuser] = [await connect(2, { user: 'alice' }), await connect(2)]
  const [pid, superuserPid] = [await backendOf(target), await backendOf(superuser)]
  await target.query(`begin; select 'secret'`)
  const [alice, bob, watcher, operator] = [
    await connect(1, { user: 'alice' }),
    await connect(1, { user: 'bob' }),
    await connect(1, { user: 'watcher' }),
    await connect(1, { user: 'operator' }),
  ]
  const seen = 'select usename, trim(query), state, host(client_addr) from pg_stat_activity where pid = $1'
  for (const reader of [alice, watcher])
    assert.deepEqual(await rowsOf(reader, seen, pid), [
      ['alice', `select 'secret'`, 'idle in transaction', '127.0.0.1'],
    ])
  for (const reader of [bob, operator])
    assert.deepEqual(await rowsOf(reader, seen, pid), [['alice', '<insufficient privilege>', null, null]])
  assert.deepEqual(await rowsOf(bob, `select allwrite.ask_cluster('sessions')::text ~ 'secr[e]t'`), [[false]])
  assert.deepEqual(await rowsOf(bob, 'select trim(query_of($1)), cancel($1)', pid), [[`select 'secret'`, true]])

  for (const [sender, victim] of [
    [bob, pid],
    [watcher, pid],
    [operator, superuserPid],
  ] as const) {
    const { code, message } = await errorOf(sender.query('select pg_terminate_backend($1)', [victim]))
    assert.deepEqual([code, message], ['42501', 'permission denied to terminate process'])
  }
  assert.deepEqual(await rowsOf(alice, 'select pg_cancel_backend($1)', pid), [[true]])
  assert.deepEqual(await rowsOf(operator, 'select pg_terminate_backend($1, 30000)', pid), [[true]])
  assert.deepEqual(await rowsOf(operator, seen, pid), [])
  const notices = noticesOf(operator)
  assert.deepEqual(await rowsOf(operator, 'select pg_terminate_backend($1)', pid), [[false]])
  assert.deepEqual(notices, [`PID ${pid} is not a PostgreSQL backend process`])
})

test('the pool does not continue a session that a user has terminated', { skip }, async () => {
  const stuck = []
  for (let count = 0; count < 4; count++) stuck.push(await connect('endpoint', { name: 'stuck' }))
  for (const client of stuck) await client.query('begin; select 1')
  const sql = `select pg_terminate_backend(pid, 30000) from pg_stat_activity where application_name = 'stuck' and state <> 'idle'`
  assert.deepEqual((await rowsOf(await bench.on(1), sql)).flat(), [true, true, true, true])
  for (const client of stuck) assert.notEqual(await outcomeOf(client.query('select 1')), 'ok')
})

test('terminating all sessions allows DROP DATABASE, and ends no connection of an agent', { skip }, async () => {
  await bench.setUp('create database doomed')
  const clients = [await connect(1, { database: 'doomed' }), await connect(2, { database: 'doomed' })]
  for (const client of clients) await client.query('begin; select 1')
  const admin = await connect(1)
  const changes = bench.cluster().changes.length
  const terminate = 'select pg_terminate_backend(pid, 30000) from pg_stat_activity where'
  assert.deepEqual(await rowsOf(admin, `${terminate} datname = 'doomed' and pid <> pg_backend_pid()`), [[true], [true]])
  assert.deepEqual(
    await rowsOf(admin, `select from pg_stat_activity where datname = 'doomed' and usename is not null`),
    [],
  )
  await admin.query('drop database doomed')
  const agents = await rowsOf(admin, `${terminate} backend_type in ('allwrite agent', 'walsender')`)
  assert.deepEqual(new Set(agents.flat()), new Set([false]))
  await bench.setUp('create table still_serving (id int)')
  assert.deepEqual(bench.cluster().changes.slice(changes), [])
})

test('a lock on another node names the right relation, even if its OID differs there', { skip }, async () => {
  await bench.setUp('create table shifted (id int)')
  await (await bench.on(2)).query('select allwrite.consume_oids(20000)')
  // A concurrently built index has a local OID.
  await bench.setUp('create index concurrently shifted_id on shifted (id)')
  const [reader, holder] = [await connect(1), await connect(2)]
  const oid = `select 'shifted_id'::regclass::oid`
  assert.notDeepEqual(await rowsOf(reader, oid), await rowsOf(holder, oid))
  const pid = await backendOf(holder)
  await holder.query('begin; select from shifted')
  const sql = `select l.relation::regclass::text, l.mode, l.granted from pg_locks l join pg_class c on c.oid = l.relation where l.pid = $1 order by 1`
  const locks = ['shifted', 'shifted_id'].map((name) => [name, 'AccessShareLock', true])
  assert.deepEqual(await rowsOf(reader, sql, pid), locks)
})

test('DDL that waits for a reader on another node shows that reader, and blocks later readers', { skip }, async () => {
  await bench.setUp('create table busy (id int)')
  const [changer, holder, later] = [await connect(1), await connect(2), await connect(2)]
  const [changerPid, holderPid, laterPid] = [await backendOf(changer), await backendOf(holder), await backendOf(later)]
  await holder.query('begin; select from busy')
  const changed = outcomeOf(changer.query('alter table busy add column a int'))
  await assertBlocked(changerPid, holderPid, 'relation')
  const read = outcomeOf(later.query('select from busy'))
  await assertBlocked(laterPid, changerPid, 'relation')
  assert.deepEqual(
    await rowsOf(
      await bench.on(2),
      `select pid, mode, granted from pg_locks where relation = 'busy'::regclass order by 2, 3`,
    ),
    [
      [changerPid, 'AccessExclusiveLock', false],
      [laterPid, 'AccessShareLock', false],
      [holderPid, 'AccessShareLock', true],
    ],
  )
  await holder.query('commit')
  assert.deepEqual([await changed, await read], ['ok', 'ok'])
})

test('a session that waits for an advisory lock on another node shows its holder', { skip }, async () => {
  const [waiter, holder] = [await connect(1), await connect(2)]
  const [waiterPid, holderPid] = [await backendOf(waiter), await backendOf(holder)]
  await holder.query('select pg_advisory_lock(-1, 7)')
  const locked = outcomeOf(waiter.query('select pg_advisory_lock(-1, 7)'))
  await assertBlocked(waiterPid, holderPid, 'advisory')
  assert.deepEqual(
    await rowsOf(
      await bench.on(1),
      `select pid, classid, objid, objsubid, granted from pg_locks where locktype = 'advisory' order by granted`,
    ),
    [
      [waiterPid, 2 ** 32 - 1, 7, 2, false],
      [holderPid, 2 ** 32 - 1, 7, 2, true],
    ],
  )
  await holder.end()
  assert.equal(await locked, 'ok')
})

test('a commit that waits for a table reservation on another node shows the migration', { skip }, async () => {
  await bench.setUp('create table reserved (id int primary key)')
  const [migration, writer] = [await connect(1), await connect(2)]
  const [migrationPid, writerPid] = [await backendOf(migration), await backendOf(writer)]
  await migration.query('begin')
  await migration.query('create index on reserved (id)')
  const written = outcomeOf(writer.query('insert into reserved values (1)'))
  await assertBlocked(writerPid, migrationPid, 'relation')
  await migration.query('rollback')
  assert.equal(await written, 'ok')
})

test(
  'if a node hangs, a reader gets a warning, and still sees its workers and their advisory locks',
  { skip },
  async () => {
    const [reader, worker] = [await connect(1), await connect(2)]
    const pid = await backendOf(worker)
    await worker.query('select pg_advisory_lock(61)')
    await reader.query(`set allwrite.consistency = 'cluster'`)
    const notices = noticesOf(reader)
    const sql = `select (select count(*) from pg_stat_activity where pid = $1)::int, (select count(*) from pg_locks where locktype = 'advisory' and objid = 61)::int`
    await whileStopped(bench.cluster().nodes[1]!.agentPid, async () =>
      assert.deepEqual(await rowsOf(reader, sql, pid), [[1, 1]]),
    )
    assert.deepEqual(notices, ['no response from n2', 'no response from n2'])
    await until('the node responds again', async () => {
      const rows = await rowsOf(reader, `select from pg_stat_activity where pid = $1 and state = 'idle'`, pid)
      return rows.length === 1
    })
  },
)

test('a termination reports the end of its session while another node hangs', { skip }, async () => {
  const [operator, victim] = [await connect(1), await connect(1)]
  const pid = await backendOf(victim)
  await operator.query(`set allwrite.consistency = 'eventual'`)
  await whileStopped(bench.cluster().nodes[1]!.agentPid, async () =>
    assert.deepEqual(await rowsOf(operator, 'select pg_terminate_backend($1, 20000)', pid), [[true]]),
  )
})

test('a replication connection reads the views of its own server', { skip }, async () => {
  const client = new pg.Client({
    connectionString: bench.cluster().urlOf(1),
    replication: 'database',
  } as pg.ClientConfig)
  opened.push(client)
  await client.connect()
  assert.notEqual((await client.query(`select from pg_stat_activity where state = 'active'`)).rowCount, 0)
})

test('a request to an agent without the cluster’s secret is rejected', { skip }, async () => {
  const { host } = new URL(bench.cluster().urlOf(1))
  const response = await fetch(`http://${host}/peer/snapshot`, { method: 'POST', body: '{"detail": "sessions"}' })
  assert.deepEqual([response.status, await response.json()], [401, { message: 'authentication is required' }])
})
