/** The details of a session's state survive the loss of its node (ADR 119). */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, afterEach, before, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { until } from '#testing/wait.ts'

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
