/** What the clients of the cluster endpoint see if their write node stalls, or if a statement crashes its backend (ADR 15). */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, beforeEach, test, type TestContext } from 'node:test'
import type { Client } from 'pg'
import { serverHung, serverLost } from '#testing/agent-errors.ts'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { signal, withDescendants } from '#testing/processes.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

const skip = needsCluster

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 3, expectedErrors: [serverHung] })
  await withClient(cluster.url, (client) =>
    client.query('create table job (id int primary key, n int); insert into job values (1, 0)'),
  )
})
beforeEach(() => cluster && waitForAllServing(cluster))
after(() => cluster?.[Symbol.asyncDispose]())

const connect = async (context: TestContext, url = cluster.url) => {
  const client = await connectTo(url)
  context.after(() => client.end())
  return client
}

const nodeOf = async (client: Client) =>
  (await client.query<{ node: number }>('select node from allwrite.node')).rows[0]!.node

/** Suspends a part of one node, or of all, until the returned function is called. */
const suspend = async (part: 'agent' | 'server', node?: number) => {
  const pids = (await cluster.status())
    .filter(({ id }) => node === undefined || id === `n${node}`)
    .flatMap(({ agentPid, postgresPid }) =>
      part === 'agent' ? agentPid! : withDescendants([postgresPid!]).map(({ pid }) => pid),
    )
  for (const pid of pids) signal(pid, 'SIGSTOP')
  return () => pids.forEach((pid) => signal(pid, 'SIGCONT'))
}

const contend = async (context: TestContext) => {
  const [holder, other] = [await connect(context), await connect(context)]
  const node = await nodeOf(holder)
  await holder.query('begin')
  // The replay of the holder takes longer than the other client's request.
  await holder.query('select pg_sleep(0.2)')
  await holder.query('select * from job for update')
  return {
    node,
    isRefused: () => assert.rejects(other.query('select * from job for update nowait'), { code: '55P03' }),
    commit: () => holder.query('update job set n = n + 1; commit').then(() => nodeOf(holder)),
  }
}

for (const part of ['agent', 'server'] as const) {
  test(`if the ${part} of the write node stalls for two seconds, nothing moves`, { skip }, async (context) => {
    const { node, isRefused, commit } = await contend(context)
    const resume = await suspend(part, node)
    await Promise.all([isRefused(), runFor(2_000).then(resume)])
    await runFor(1_000)
    assert.equal(await commit(), node)
  })

  test(`if the ${part} of the write node hangs, a row lock moves with its holder`, { skip }, async (context) => {
    const { node, isRefused, commit } = await contend(context)
    context.after(await suspend(part, node))
    const struckMs = performance.now()
    await isRefused()
    const leftMs = cluster.changes.find(({ at, state }) => at > struckMs && state === 'silent')!.at - struckMs
    context.diagnostic(
      `left after ${Math.round(leftMs)} ms, served after ${Math.round(performance.now() - struckMs)} ms`,
    )
    assertInTime(context, leftMs < 3_000, `left after ${leftMs} ms`)
    assert.notEqual(await commit(), node)
  })

  test(`if every ${part} stalls, sessions wait and keep their state`, { skip }, async (context) => {
    const client = await connect(context)
    await client.query('create temp table kept as select 1 as n')
    const node = await nodeOf(client)
    const resume = await suspend(part)
    const [{ rows }] = await Promise.all([client.query('table kept'), runFor(6_500).then(resume)])
    assert.deepEqual(rows, [{ n: 1 }])
    await runFor(1_500)
    assert.equal(await nodeOf(await connect(context)), node)
  })
}

test(
  'a statement that crashes its backend is not replayed, and the other sessions fail over',
  { skip },
  async (context) => {
    const dir = mkdtempSync(join(tmpdir(), 'allwrite-crash-'))
    context.after(() => rmSync(dir, { recursive: true }))
    chmodSync(dir, 0o777)
    cluster.expectErrors(serverLost)
    const crash = `copy job from program 'echo run >> ${dir}/runs; kill -9 $PPID'`
    const error = { code: '57P02', message: /terminated by signal 9/ }
    const [culprit, bystander] = [await connect(context), await connect(context)]
    await bystander.query('begin; insert into job values (2, 0)')
    await Promise.all([bystander.query('select pg_sleep(2)'), assert.rejects(culprit.query(crash), error)])
    await bystander.query('commit')
    assert.equal((await culprit.query('table job')).rowCount, 2)
    assert.equal(readFileSync(`${dir}/runs`, 'utf8'), 'run\n')
    const direct = await connect(context, cluster.urlOf(await nodeOf(culprit)))
    await assert.rejects(direct.query(crash), { ...error, severity: 'FATAL' })
    await runFor(1_000)
    await waitForAllServing(cluster)
    await assertAllEqual(cluster)
  },
)

test('a query whose parallel worker is killed is not replayed', { skip }, async (context) => {
  cluster.expectErrors(serverLost)
  const client = await connect(context)
  await client.query('set debug_parallel_query = on')
  const failed = assert.rejects(client.query('select pg_sleep(20)'), { code: '57P02', message: /signal 9/ })
  const sleeping = `select pid from pg_stat_activity where backend_type = 'parallel worker' and wait_event = 'PgSleep'`
  const observer = await connect(context)
  await until('the worker runs', async () => (await observer.query(sleeping)).rowCount === 1)
  const servers = withDescendants((await cluster.status()).map(({ postgresPid }) => postgresPid!))
  signal(servers.find(({ command }) => command.includes('parallel worker'))!.pid, 'SIGKILL')
  await failed
})
