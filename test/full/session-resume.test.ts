/** The details of a session's state survive the loss of its node (ADR 119). */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, afterEach, before, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { outcomeOf } from '#testing/errors.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
const opened: Client[] = []

const open = async (sql: string): Promise<Client> => {
  const client = await connectTo(cluster.url)
  opened.push(client)
  await client.query(sql)
  return client
}
const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
const nodeOf = async (client: Client) => Number(await value(client, 'select node from allwrite.node'))
const agentOf = async (client: Client): Promise<number> => {
  const id = `n${await nodeOf(client)}`
  return (await cluster.status()).find((node) => node.id === id)!.agentPid!
}
const move = async (client: Client): Promise<void> => {
  const next = 3 - (await nodeOf(client))
  await cluster.command(['write-node', `n${next}`])
  await until('it has moved', async () => (await nodeOf(client)) === next)
}

before(async () => {
  if (!skip) cluster = await startCluster({ nodes: 2 })
})
afterEach(async () => {
  await Promise.all(opened.splice(0).map((client) => client.end()))
  if (!skip) await waitForAllServing(cluster)
})
after(() => cluster?.[Symbol.asyncDispose]())

test('a crash changes no prepared statement, lock count or listener in another encoding', { skip }, async () => {
  const prepared =
    await open(`create schema other; create table other.item (); set search_path = other; set timezone = 'UTC';
    prepare noon as select extract(epoch from timestamptz '2020-01-01 12:00')::int, (select count(*) from item)`)
  await prepared.query(`reset search_path; set timezone = 'Asia/Tokyo'`)
  const leader = await open('select pg_try_advisory_lock(1) from generate_series(1, 3)')
  const listener = await open(`set client_encoding = 'LATIN1'; listen plain`)
  const sender = await open(`notify unrelated, '€'`)
  const heard = once(listener, 'notification')
  process.kill(await agentOf(sender), 'SIGKILL')
  await sender.query(`notify plain, 'text'`)
  assert.equal((await heard)[0].payload, 'text')
  for (const held of [true, true, true, false]) assert.equal(await value(leader, 'select pg_advisory_unlock(1)'), held)
  assert.equal(await value(prepared, 'show timezone'), 'Asia/Tokyo')
  await prepared.query(`set search_path = other; set timezone = 'UTC'`)
  assert.equal(await value(prepared, 'execute noon'), 1_577_880_000)
})

test('a move keeps the time zone that a PREPARE had within its transaction', { skip }, async () => {
  const noon = `select extract(epoch from timestamptz '2020-01-01 12:00')::int`
  const client = await open(`set timezone = 'UTC'; prepare utc as ${noon};
    set local timezone = 'Asia/Tokyo'; prepare tokyo as ${noon}; set timezone = 'America/Lima'`)
  await move(client)
  assert.equal(await value(client, 'execute utc'), 1_577_880_000)
  assert.equal(await value(client, 'execute tokyo'), 1_577_880_000 - 9 * 3600)
  assert.equal(await value(client, 'show timezone'), 'America/Lima')
})

test('a write in a batch keeps the time zone under which it was prepared', { skip }, async () => {
  const text = `insert into stamped values ($1, timestamptz '2020-01-01 12:00')`
  // After an ANALYZE, PostgreSQL itself would parse the literal again.
  const admin = await open('create table stamped (id int primary key, at timestamptz) with (autovacuum_enabled = off)')
  let id = 0
  const write = async (client: Client) => void (await client.query({ name: 'stamp', text, values: [++id] }))
  const writers = await Promise.all(Array.from({ length: 8 }, () => open(`set timezone = 'UTC'`)))
  for (const writer of writers) await write(writer)
  for (const writer of writers) await writer.query(`set timezone = 'Asia/Tokyo'`)
  for (let round = 0; round < 30; round++) await Promise.all(writers.map(write))
  assert.equal(await value(admin, 'select count(distinct at)::int from stamped'), 1)
})

test('a cancel while a session resumes changes no lock count', { skip }, async () => {
  const leader = await open('select pg_advisory_lock(5), pg_advisory_lock(6)')
  const next = 3 - (await nodeOf(leader))
  const operator = await connectTo(cluster.urlOf(next))
  opened.push(operator)
  await operator.query(`set allwrite.advisory_locks = 'node'; select pg_advisory_lock(6)`)
  const moving = cluster.command(['write-node', `n${next}`])
  const cancel = `select bool_or(pg_cancel_backend(pid)) is true from pg_locks where objid = 6 and not granted`
  await until('the pool’s statement is cancelled', async () => (await value(operator, cancel)) === true)
  await operator.query('select pg_advisory_unlock(6)')
  await moving
  for (const held of [true, false]) assert.equal(await value(leader, 'select pg_advisory_unlock(5)'), held)
})

test('a move that takes longer than any lease is only a pause', { skip }, async () => {
  const leader = await open('select pg_advisory_lock(8)')
  const [pid, next] = [await value(leader, 'select pg_backend_pid()'), 3 - (await nodeOf(leader))]
  const [operator, standby] = [await connectTo(cluster.urlOf(next)), await open('select')]
  opened.push(operator)
  await operator.query(`set allwrite.advisory_locks = 'node'; select pg_advisory_lock(8)`)
  const events: string[] = []
  const granted = standby.query('select pg_advisory_lock(8)').then(() => events.push('granted'))
  const moving = cluster.command(['write-node', `n${next}`])
  // A parked lock or PID expires after 12 s.
  await runFor(15_000)
  await operator.query('select pg_advisory_unlock(8)')
  await moving
  assert.deepEqual([await nodeOf(leader), await value(leader, 'select pg_backend_pid()'), events], [next, pid, []])
  assert.equal(await value(leader, 'select pg_advisory_unlock(8)'), true)
  await granted
})

test('a listener survives a planned move after a notification that has stayed on its node', { skip }, async () => {
  const listener = await open('listen local')
  const heard = once(listener, 'notification')
  await open(`do $$ begin execute 'not' || 'ify local'; end $$`)
  await heard
  await move(listener)
  assert.equal(await value(listener, 'select pg_listening_channels()'), 'local')
})

test('a standby worker that listens and holds another lock does not delay a move', { skip }, async () => {
  const [leader, standby] = [await open('select pg_advisory_lock(20)'), await open('listen work')]
  await standby.query('select pg_advisory_lock(21)')
  const [elected, rival] = [standby.query('select pg_advisory_lock(20)'), await open('select')]
  const isStale = `select count(*) > 0 from pg_stat_activity where wait_event = 'advisory' and xact_start < now() - interval '1.5 s'`
  await until('the wait is long', async () => (await value(rival, isStale)) === true)
  await move(rival)
  assert.equal(await value(rival, 'select pg_try_advisory_lock(21)'), false)
  assert.equal(await value(leader, 'select pg_advisory_unlock(20)'), true)
  await elected
  assert.equal(await value(standby, 'select pg_advisory_unlock(21)'), true)
})

test('a try-lock does not wait for a lock, so lock_timeout does not fail it', { skip }, async () => {
  const client = await open(`set lock_timeout = '1ms'`)
  for (let key = 100; key < 120; key++) assert.equal(await value(client, `select pg_try_advisory_lock(${key})`), true)
})

test('a session keeps its PID through a move, a crash and a hang, and is listed throughout', { skip }, async () => {
  const worker = await open(`select pg_advisory_lock(7); listen own`)
  worker.on('error', () => undefined)
  const watcher = await open('select')
  await worker.query('begin')
  const pid = await value(worker, 'select pg_backend_pid()')
  await worker.query('rollback')
  const listing = `select count(*) || ' ' || min(backend_start) from pg_stat_activity where pid = ${Number(pid)}`
  const listed = await value(watcher, listing)
  const hang = async (): Promise<void> => {
    const [node, agent] = [await nodeOf(worker), await agentOf(worker)]
    process.kill(agent, 'SIGSTOP')
    await until('it has moved', async () => (await nodeOf(watcher)) !== node).finally(() =>
      process.kill(agent, 'SIGCONT'),
    )
  }
  for (const fault of [() => move(worker), async () => void process.kill(await agentOf(worker), 'SIGKILL'), hang]) {
    const progress = { isOver: false }
    const faulting = fault()
      .then(() => value(worker, 'select pg_backend_pid()'))
      .finally(() => (progress.isOver = true))
    while (!progress.isOver) assert.notEqual(await value(watcher, listing), null)
    assert.equal(await faulting, pid)
    await waitForAllServing(cluster)
    await until('it is listed once', async () => (await value(watcher, listing)) === listed)
    assert.equal(await value(watcher, 'select pid from pg_locks where objid = 7 and granted'), pid)
  }
  assert.equal(await value(worker, 'select count(*)::int from pg_stat_ssl where pid = pg_backend_pid()'), 1)
  const heard = once(worker, 'notification')
  await worker.query('notify own')
  assert.equal((await heard)[0].processId, pid)
  await worker.query('discard all')
  await move(worker)
  assert.equal(await value(worker, 'select pg_backend_pid()'), pid)
  const sleeping = outcomeOf(worker.query('select pg_sleep(60)'))
  await until('it sleeps', () => value(watcher, `${listing} and wait_event = 'PgSleep'`).then(Boolean))
  assert.equal(await value(watcher, `select pg_cancel_backend(${Number(pid)})`), true)
  assert.equal(await sleeping, '57014')
  const ended = once(worker, 'error')
  assert.equal(await value(watcher, `select pg_terminate_backend(${Number(pid)}, 10000)`), true)
  assert.equal((await ended)[0].code, '57P01')
  assert.equal(await value(watcher, listing), null)
})

test('a session continues in an encoding that cannot express its prepared statement', { skip }, async () => {
  const client = await open(`prepare price as select length('€')`)
  await client.query(`set client_encoding = 'LATIN1'`)
  assert.equal(await value(client, 'execute price'), 1)
})

test('a session with a lock moves while the cluster is paused', { skip }, async () => {
  const leader = await open('select pg_advisory_lock(2)')
  const next = 3 - (await nodeOf(leader))
  await cluster.command(['pause'])
  try {
    await cluster.command(['write-node', `n${next}`])
    await until('it has moved', async () => (await nodeOf(leader)) === next)
  } finally {
    await cluster.command(['resume'])
  }
  assert.equal(await value(leader, 'select pg_advisory_unlock(2)'), true)
})

test('the lock of a client that leaves a hung node is freed before that node’s lease expires', { skip }, async () => {
  const [leaving, next] = [await open('select pg_advisory_lock(3)'), await open('select')]
  const [node, agent] = [await nodeOf(leaving), await agentOf(leaving)]
  await using idle = await connectTo(cluster.urlOf(node)).then((client) => ({
    client,
    [Symbol.asyncDispose]: () => client.end(),
  }))
  idle.client.on('error', () => undefined)
  await idle.client.query('select pg_advisory_lock(4)')
  process.kill(agent, 'SIGSTOP')
  try {
    await leaving.end()
    await next.query('select pg_advisory_lock(3)')
    assert.equal(await value(next, 'select pg_try_advisory_lock(4)'), false)
  } finally {
    process.kill(agent, 'SIGCONT')
  }
})
