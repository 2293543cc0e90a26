/**
 * Clients on all nodes update the same rows. Their autocommit statements are transparently forwarded to one affinity
 * node (src/node/features/hot-rows).
 */
import { deepEqual, equal, ok } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'

const nodes = 3
let cluster: Cluster
before(async () => {
  cluster = await startCluster({ nodes })
  await using setup = await connected(1)
  await setup.client.query('CREATE TABLE stock (id int PRIMARY KEY, n int NOT NULL, sold int NOT NULL DEFAULT 0)')
  await setup.client.query('INSERT INTO stock VALUES (1, 0), (2, 0)')
})
after(() => cluster?.[Symbol.asyncDispose]())

const connected = async (node: number): Promise<{ readonly client: pg.Client } & AsyncDisposable> => {
  const client = await cluster.connect(node)
  client.on('error', () => undefined)
  return { client, [Symbol.asyncDispose]: () => client.end() }
}

/** Returns the number of statements that each node has forwarded. */
const visits = async (): Promise<number[]> => {
  const metrics = await (await fetch(`http://127.0.0.1:${Number(new URL(cluster.url).port) + 3}/metrics`)).text()
  return [...metrics.matchAll(/^allwrite_visits_total\{.*\} (\d+)$/gm)].map(([, count]) => Number(count))
}

const add = 'UPDATE stock SET n = n + 1 WHERE id = $1 RETURNING n'

/**
 * Increments a counter on all nodes until `over` returns true, and checks that each client reads its own writes.
 * Returns the number of increments.
 */
const countUp = async (over: () => boolean): Promise<number> => {
  let acknowledged = 0
  await Promise.all(
    Array.from({ length: 2 * nodes }, async (_, i) => {
      await using session = await connected(1 + (i % nodes))
      let last = 0
      while (!over()) {
        const { rows } = await session.client.query<{ n: number }>(add, [1])
        const n = rows[0]?.n ?? 0
        ok(n > last, `${n} after ${last}`)
        last = n
        acknowledged += 1
        if (acknowledged % 20 > 0) continue
        const read = await session.client.query<{ n: number }>('SELECT n FROM stock WHERE id = 1')
        ok((read.rows[0]?.n ?? 0) >= n, 'a client sees its own change')
      }
    }),
  )
  return acknowledged
}

const total = async (): Promise<number> => {
  await using session = await connected(1)
  await session.client.query(`SET allwrite.consistency = 'cluster'`)
  return (await session.client.query<{ n: number }>('SELECT n FROM stock WHERE id = 1')).rows[0]?.n ?? 0
}

test('each update is applied once and is visible to its client, whichever node ran it', async () => {
  let over = false
  const counting = countUp(() => over)
  const areAway = async (): Promise<boolean> => (await visits()).filter((count) => count > 0).length === nodes - 1
  await until('the statements of all nodes but the home run there', areAway, { msMax: 60_000 }).finally(() => {
    over = true
  })
  const acknowledged = await counting
  equal(await total(), acknowledged)
  await assertAllEqual(cluster)
})

test('an error in a forwarded statement is reported as if it came from the session of the client', async () => {
  await using session = await connected(2)
  await using other = await connected(3)
  await session.client.query('ALTER TABLE stock ADD CONSTRAINT enough CHECK (n >= 0)')
  const results = await Promise.allSettled(
    [session, other].map(({ client }) => client.query('UPDATE stock SET n = -1 WHERE id = 2')),
  )
  deepEqual(
    results.map((result) => (result.status === 'rejected' ? result.reason.code : 'done')),
    ['23514', '23514'],
  )
})

test('if the affinity node hangs or dies, clients get no error and no update is lost or duplicated', async () => {
  const before = await total()
  const counts = await visits()
  const home = 1 + counts.indexOf(Math.min(...counts))
  let over = false
  const others = Array.from({ length: nodes }, (_, i) => i + 1).filter((node) => node !== home)
  const counting = Promise.all(
    others.map(async (node) => {
      await using session = await connected(node)
      let acknowledged = 0
      for (; !over; acknowledged++) await session.client.query(add, [1])
      return acknowledged
    }),
  )
  await delay(1_000)
  const { agentPid } = cluster.nodes[home - 1] ?? {}
  ok(agentPid)
  signal(agentPid, 'SIGSTOP')
  await delay(1_500)
  signal(agentPid, 'SIGCONT')
  await delay(500)
  signal(agentPid, 'SIGKILL')
  await delay(1_000)
  over = true
  const acknowledged = (await counting).reduce((sum, count) => sum + count, 0)
  await waitForAllServing(cluster)
  equal(await total(), before + acknowledged)
  await assertAllEqual(cluster)
})

test('if the database has a write node, statements are forwarded to it, also after it has moved', async () => {
  let over = false
  const counting = countUp(() => over)
  try {
    for (const writeNode of [1, 2]) {
      await cluster.command(['write-node', `n${writeNode}`])
      let baseline = await visits()
      const onlyOthersForward = async (): Promise<boolean> => {
        const counts = await visits()
        if (counts[writeNode - 1] !== baseline[writeNode - 1]) baseline = counts
        return counts.filter((count, i) => count > (baseline[i] ?? 0) + 20).length === nodes - 1
      }
      // After a few rejections, a node forwards nothing for a minute (hot-tables.ts).
      await until(`all nodes but n${writeNode} forward their statements`, onlyOthersForward, { msMax: 150_000 })
    }
  } finally {
    over = true
    await counting
  }
})
