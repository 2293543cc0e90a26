/** Clients of all nodes want the same rows: their single statements meet at one node (src/node/features/hot-rows), and none of them can tell. */
import { deepEqual, equal, ok } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { allServing } from '#testing/healed.ts'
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

/** Statements of each node that ran at another one. */
const visits = async (): Promise<number[]> => {
  const metrics = await (await fetch(`http://127.0.0.1:${Number(new URL(cluster.url).port) + 3}/metrics`)).text()
  return [...metrics.matchAll(/^allwrite_visits_total\{.*\} (\d+)$/gm)].map(([, count]) => Number(count))
}

const add = 'UPDATE stock SET n = n + 1 WHERE id = $1 RETURNING n'

/** Counts up at all nodes until `over`; each client reads its own change. @returns how often */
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

test('each change is counted once, and its client sees it, whichever node has run it', async () => {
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

test('an error is told in the words of the client’s own session', async () => {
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

test('the home stops answering, or dies: nobody is told, and nothing is lost or counted twice', async () => {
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
  await allServing(cluster)
  equal(await total(), before + acknowledged)
  await assertAllEqual(cluster)
})
