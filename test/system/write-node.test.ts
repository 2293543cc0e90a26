/** Checks that a database's sessions run on one PostgreSQL server, through two proxies and across planned moves (ADR 97). */
import assert from 'node:assert/strict'
import { after, afterEach, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'
import { slowTest } from '#testing/slow-test.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
let second: ProxyProcess
const opened: Client[] = []

/** By default, alternates between the proxies. The connection lasts until the end of the test. */
const open = async (url = opened.length % 2 === 0 ? cluster.url : second.url): Promise<Client> => {
  const client = await connectTo(url)
  opened.push(client.on('error', () => undefined))
  return client
}
const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
const nodeOf = async (client: Client) => Number(await value(client, 'select node from allwrite.node'))
/** Unlike pg_backend_pid(), this does not pin the session. */
const backendOf = (client: Client) => value(client, 'select allwrite.raw_pg_backend_pid()')
const moveAway = async (client: Client, ...args: string[]): Promise<void> => {
  const next = 3 - (await nodeOf(client))
  await cluster.command(['write-node', `n${next}`, ...args])
  assert.equal(await nodeOf(client), next)
}
const waiters = (client: Client, count: number) =>
  until(
    'sessions wait',
    async () => (await value(client, `select count(distinct pid) = ${count} from pg_locks where not granted`)) === true,
  )

/** Repeats each step for as long as `during` runs. */
async function signalAgent(node: number, name: NodeJS.Signals): Promise<void> {
  const pid = (await cluster.status()).find(({ id }) => id === `n${node}`)?.agentPid
  assert(pid != null)
  process.kill(pid, name)
}

async function repeating(steps: readonly (() => Promise<unknown>)[], during: () => Promise<unknown>): Promise<void> {
  const run = { isOver: false }
  const loops = steps.map(async (step) => {
    while (!run.isOver) await step()
  })
  await Promise.all([during().finally(() => (run.isOver = true)), ...loops])
}

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  second = await startProxy(cluster, 'cluster')
  await (
    await open()
  ).query(`create table wallet (id int primary key, balance int); insert into wallet values (1, 0);
    create table ticket (id serial primary key)`)
})
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
after(async () => {
  if (skip) return
  await using stopping = cluster
  await second[Symbol.asyncDispose]()
  await assertAllEqual(stopping)
})

test('readers of all proxies wait for LOCK TABLE, and LOCK TABLE waits for them', { skip }, async () => {
  const loader = await open()
  for (const reader of [await open(), await open(), await open()]) {
    await reader.query(`set lock_timeout = '20ms'`)
    await loader.query('begin; lock table wallet')
    assert.equal(await outcomeOf(reader.query('table wallet')), '55P03')
    await loader.query('commit')
    await reader.query('begin read only; table wallet')
    assert.equal(await outcomeOf(loader.query('begin; lock table wallet nowait')), '55P03')
    for (const client of [loader, reader]) await client.query('rollback')
  }
})

test('each client keeps its own backend, and ends if that is terminated', { skip }, async () => {
  const clients = [await open(cluster.url), await open(cluster.url), await open(cluster.url)]
  const backends = async (): Promise<unknown[]> => {
    const pids = []
    for (const client of clients) pids.push(await backendOf(client))
    return pids
  }
  // On a busy machine, a client may share one until its own has started.
  await until('each has one', async () => new Set(await backends()).size === 3)
  const pids = await backends()
  assert.deepEqual(await backends(), pids)
  const ended = new Promise((_, reject) => clients[1]!.once('error', reject))
  const [outcome] = await Promise.all([
    outcomeOf(ended),
    clients[0]!.query('select pg_terminate_backend($1)', [pids[1]]),
  ])
  assert.equal(outcome, '57P01')
})

test('a planned move fails no transaction, and reads see the commits of the other proxy', { skip }, async () => {
  const [observer, leader, ...others] = [await open(), await open(), await open(), await open()]
  await leader.query('select pg_advisory_lock(144)')
  let booked = 0
  const book = (client: Client) => async () => {
    await client.query('begin')
    const balance = Number(await value(client, 'select balance, random() from wallet for update'))
    await client.query('update wallet set balance = $1', [balance + 1])
    await client.query('commit')
    const least = ++booked
    assert(Number(await value(observer, 'select balance from wallet')) >= least)
  }
  await repeating([leader, ...others].map(book), () => moveAway(observer))
  assert.equal(await value(leader, 'select balance from wallet'), booked)
  assert.equal(await nodeOf(leader), await nodeOf(observer))
})

async function assertKeepsState(move: (client: Client) => Promise<unknown>): Promise<void> {
  const [leader, sender, rival, standby, sharer] = [
    await open(),
    await open(),
    await open(),
    await open(),
    await open(),
  ]
  const heard: number[] = []
  leader.on('notification', ({ payload }) => heard.push(Number(payload)))
  await leader.query(`listen "Größe"; prepare twice (int) as select 2 * $1; set lock_timeout = '1min';
      select pg_advisory_lock(-1), pg_advisory_lock(-1), pg_advisory_lock_shared(-1), pg_advisory_lock_shared(-2, -3)`)
  await leader.query('create table gone (); prepare stale as table gone; drop table gone')
  const ticket = await value(leader, 'insert into ticket default values returning id')
  await sharer.query('select pg_advisory_lock_shared(-2, -3)')
  let isPromoted = false
  const promoted = outcomeOf(standby.query('select pg_advisory_lock(-1)')).finally(() => (isPromoted = true))
  await waiters(sender, 1)
  const sent: number[] = []
  const send = async () => sent.push(await sender.query(`notify "Größe", '${sent.length}'`).then(() => sent.length))
  const tryLocks = async () =>
    assert.equal(await value(rival, 'select pg_try_advisory_lock(-1) or pg_try_advisory_lock(-2, -3)'), false)
  await repeating([send, tryLocks], async () => {
    for (let round = 0; round < 2; round++) await move(leader)
  })
  await until('all notifications have arrived', () => heard.at(-1) === sent.at(-1))
  assert.deepEqual(heard, sent)
  assert.equal(await value(leader, 'execute twice (21)'), 42)
  assert.equal(await value(leader, `select currval('ticket_id_seq')::int`), ticket)
  assert.equal(await value(leader, 'show lock_timeout'), '1min')
  assert.equal(await value(leader, 'select count(*) from pg_listening_channels()'), '1')
  for (const call of ['unlock_shared(-2, -3)', 'unlock(-1)', 'unlock(-1)', 'unlock_shared(-1)']) {
    assert.equal(isPromoted, false)
    assert.equal(await value(leader, `select pg_advisory_${call}`), true)
  }
  assert.equal(await promoted, 'ok')
}

test('a session keeps its advisory locks, LISTEN and PREPARE through a move', { skip }, () =>
  assertKeepsState(moveAway),
)

slowTest('a session keeps that state through a drain', { skip }, () =>
  assertKeepsState(async (client) => {
    const node = `n${await nodeOf(client)}`
    for (const command of ['drain', 'undrain']) await cluster.command([command, node])
  }),
)

slowTest('a session keeps that state through a restart', { skip }, () =>
  assertKeepsState(async (client) => {
    await cluster.command(['restart', `n${await nodeOf(client)}`])
    await waitForAllServing(cluster)
  }),
)

test('a session keeps that state through a crash', { skip }, () =>
  assertKeepsState(async (client) => {
    await signalAgent(await nodeOf(client), 'SIGKILL')
    await until('its node is down', async () => (await cluster.status()).some(({ state }) => state !== 'serving'))
    await waitForAllServing(cluster)
  }),
)

slowTest('a session keeps that state through a hang', { skip }, () =>
  assertKeepsState(async (client) => {
    const node = await nodeOf(client)
    await signalAgent(node, 'SIGSTOP')
    await until('it has left', async () => (await nodeOf(client)) !== node).finally(() => signalAgent(node, 'SIGCONT'))
    await waitForAllServing(cluster)
  }),
)

slowTest('a command names the sessions that cannot move, and waits for them or ends them', { skip }, async () => {
  const [observer, owner, report] = [await open(), await open(), await open()]
  const node = await nodeOf(observer)
  await owner.query('create temporary table scratch ()')
  await report.query('begin; table wallet')
  for (const command of [
    ['write-node', `n${3 - node}`],
    ['drain', `n${node}`, '--sessions', 'wait'],
  ]) {
    const message = await cluster.command([...command, '--timeout', '2s']).catch(String)
    assert.match(message, new RegExp(`session ${Number(await backendOf(owner))} on n${node} .*: temporary objects`))
    assert.match(message, /a transaction that has been open for/)
    assert.equal(await nodeOf(observer), node)
  }
  await Promise.all([moveAway(observer), owner.query('select pg_sleep(2); drop table scratch'), report.query('commit')])
  await owner.query('create temporary table scratch ()')
  await report.query('begin; table wallet')
  await moveAway(observer, '--sessions', 'end')
  await assert.rejects(owner.query('select'))
  assert.equal((await report.query('commit')).command, 'COMMIT')
  assert.equal(await nodeOf(report), node)
})

slowTest(
  'if the write node’s connections are used up, a client gets 53300 instead of another node',
  { skip },
  async () => {
    await using small = await startProxy(cluster, 'cluster', [
      '--pool',
      'nodeConnectionsMax=1',
      '--pool',
      'ConnectionBorrowTimeout=3',
    ])
    const [listener, other] = [await open(small.url), await open(small.url)]
    await listener.query('listen jobs')
    assert.equal(await outcomeOf(other.query('update wallet set balance = balance')), '53300')
    await listener.query('unlisten jobs')
    assert.equal(await nodeOf(other), await nodeOf(listener))
  },
)

slowTest(
  'a session that chains its transactions is named, and does not stay on the previous write node',
  { skip },
  async () => {
    const [observer, chaining] = [await open(), await open()]
    const node = await nodeOf(observer)
    let last = node
    const step = async (): Promise<void> => {
      const outcome = await outcomeOf(
        chaining.query('commit and chain').then(async () => (last = await nodeOf(chaining))),
      )
      if (outcome === '40001') await chaining.query('rollback; begin')
      await delay(50)
    }
    await chaining.query('begin')
    await repeating([step], async () => {
      await delay(2_000)
      const message = await cluster.command(['write-node', `n${3 - node}`, '--timeout', '1s']).catch(String)
      assert.match(message, /chained transactions/)
      await moveAway(observer, '--sessions', 'end')
      await until('the session has moved', () => last === 3 - node)
    })
  },
)

slowTest('the other proxy sees the commit of a transaction that has outlasted a move', { skip }, async () => {
  const [observer, late] = [await open(), await open()]
  // Each node needs two seconds to apply a row.
  await late.query(`create function slowly(i int) returns int immutable language sql as 'select i from pg_sleep(2)';
    create table slow (id int); create index on slow (slowly(id))`)
  await late.query('begin; insert into slow values (1)')
  await moveAway(observer, '--sessions', 'end')
  await late.query('commit')
  // By then, the previous write node has reported that it has no claims.
  await delay(500)
  assert.equal(await value(observer, 'table slow'), 1)
  await observer.query('drop table slow')
})

slowTest('the backend of a client that has left does not use up its role’s connection limit', { skip }, async () => {
  await (await open()).query(`create role limited login password 'limited' connection limit 1`)
  for (const base of [cluster.url, second.url, cluster.url]) {
    const client = await connectTo(Object.assign(new URL(base), { username: 'limited', password: 'limited' }).href)
    assert.equal(await value(client, 'select current_user'), 'limited')
    await client.end()
  }
})

slowTest('an idle timeout spares the clients that hold a lock or listen', { skip }, async () => {
  await using strict = await startProxy(cluster, 'cluster', ['--pool', 'IdleClientTimeout=2'])
  const spared: Client[] = []
  for (const sql of ['listen jobs', 'select pg_advisory_lock(146)', 'begin; table wallet for update']) {
    spared.unshift(await open(strict.url))
    await spared[0]!.query(sql)
  }
  const idle = await open(strict.url)
  assert.equal(await outcomeOf(new Promise((_, reject) => idle.once('error', reject))), '57P05')
  for (const client of spared) assert.equal(await value(client, 'select 1'), 1)
})

slowTest('a client cannot take over the lock of another session', { skip }, async () => {
  const [holder, thief] = [await open(), await open()]
  await holder.query('select pg_advisory_lock_shared(5)')
  await thief.query(`select allwrite.park_locks('guess=1:5:t = ,,')`)
  assert.equal(await outcomeOf(thief.query(`select allwrite.resume_locks('guess', '{1:5:t}', '{1}')`)), '55P03')
  assert.equal(await value(thief, 'select pg_try_advisory_lock(5)'), false)
})

slowTest('the status lists no write node for a dropped database', { skip }, async () => {
  const client = await open()
  await client.query('create database brief')
  await cluster.command(['write-node', 'n1', '--database', 'brief'])
  await until('it is listed', async () => (await cluster.command(['status'])).includes('"brief"'))
  await client.query('drop database brief')
  await until('it is not listed', async () => !(await cluster.command(['status'])).includes('"brief"'))
})
