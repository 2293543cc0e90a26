/**
 * Full disks: the journal's, a node's, and the spool for large transactions. The kernel returns a real ENOSPC. Mounting
 * the small disks requires root.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { serverLost } from '#testing/agent-errors.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { NodeStatus } from '#testing/cluster-client.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { loadTable, longestGap, startLoad } from '#testing/load.ts'
import { needsMount } from '#testing/small-disk.ts'
import type { SmallDisk } from '#testing/small-disk.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

const skip = needsCluster === false ? needsMount : needsCluster
const mebibyte = 1024 * 1024
/** More entries than fit in two journal segments. */
const entriesMax = 20
const gapMsMax = 1_000

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  // The journal's disk fits many segments, and n2's fits its data plus a copy. n3's spool has no space for large
  // transactions.
  cluster = await startCluster({
    nodes: 3,
    disks: { journal: 64, n2: 400, 'n3/spool': 1 },
    args: ['--journal-segment', '8MiB'],
  })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.query('create table bulk (id int generated always as identity primary key, data text not null)')
  await client.query('alter table bulk alter data set storage external')
  await client.end()
  await assertAllEqual(cluster)
})
after(() => cluster?.[Symbol.asyncDispose]())

const diskOf = (folder: string): SmallDisk => {
  const disk = cluster.disks.get(folder)
  assert(disk, `${folder} has a disk of its own`)
  return disk
}

/** Commits one transaction that inserts `rows` rows. */
const insert = async (client: Client, rows: number, bytes = mebibyte): Promise<void> => {
  await client.query('insert into bulk (data) select repeat(chr(97 + i), $1) from generate_series(1, $2) i', [
    bytes,
    rows,
  ])
}

const statusOf = async (id: string): Promise<NodeStatus> => {
  const status = (await cluster.status()).find((node) => node.id === id)
  assert(status, `there is a node ${id}`)
  return status
}

test(
  'a transaction that does not fit in the spool is rejected with 53100, and the node keeps serving',
  { skip },
  async () => {
    const [client, other] = await Promise.all([cluster.connect(3), cluster.connect(1)])
    await assert.rejects(insert(client, 3), { code: '53100' })
    await client.query('insert into bulk (data) values ($1)', ['small'])
    await insert(other, 3)
    const { rows } = await client.query<{ n: number }>(`select count(*)::int as n from bulk where data <> 'small'`)
    await Promise.all([client.end(), other.end()])
    await assertAllEqual(cluster)
    assert(rows[0]?.n === 0 || rows[0]?.n === 3, 'all of a transaction or nothing')
    assert.equal((await statusOf('n3')).state, 'serving')
  },
)

test(
  'a full journal rejects commits with 53100 while nodes serve reads, and commits resume when space is freed',
  { skip },
  async () => {
    const agents = (await cluster.status()).map(({ agentPid }) => agentPid)
    const clients = await Promise.all([1, 2, 3].map((number) => cluster.connect(number)))
    const [first] = clients
    assert(first)
    diskOf('journal').fill()
    let stored = 0
    try {
      await assert.rejects(
        async () => {
          for (; stored < entriesMax; stored++) await insert(first, 1)
        },
        { code: '53100' },
      )
      // The commit fails on other nodes too. A rejection leaves no state behind, so a repeat fails in the same way.
      for (const client of clients.slice(0, 2)) await assert.rejects(insert(client, 1), { code: '53100' })
      for (const client of clients) {
        await client.query('set allwrite.consistency = cluster')
        const { rows } = await client.query<{ n: number }>(`select count(*)::int as n from bulk where length(data) > 5`)
        assert.equal(rows[0]?.n, stored + 3)
      }
    } finally {
      diskOf('journal').free()
    }
    await until('the journal takes commits again', () => insert(first, 1).then(() => true), { everyMs: 100 })
    for (const client of clients.slice(0, 2)) await insert(client, 1)
    await Promise.all(clients.map((client) => client.end()))
    await assertAllEqual(cluster)
    const now = await cluster.status()
    assert.deepEqual(
      now.map(({ state, agentPid }) => [state, agentPid]),
      agents.map((pid) => ['serving', pid]),
      'no node had to start again',
    )
  },
)

test(
  'a node with a full disk leaves service and reports why, the others continue, and it recovers',
  { skip },
  async (context) => {
    const load = startLoad([1, 3].map((number) => cluster.urlOf(number)))
    const client = await cluster.connect(1)
    const struck = performance.now()
    try {
      cluster.expectErrors(serverLost)
      diskOf('n2').fill()
      try {
        await until('n2 has left service', async () => {
          await insert(client, 1)
          return cluster.changes.some(({ id, state, at }) => id === 'n2' && state === 'down' && at > struck)
        })
        context.diagnostic(`n2 down after ${Math.round(performance.now() - struck)} ms`)
        await until('n2 says why', async () => /no space left/i.test((await statusOf('n2')).note ?? ''), {
          msMax: 30_000,
        })
        await runFor(1_000)
      } finally {
        diskOf('n2').free()
      }
      const gap = longestGap(load, [1, 2], struck, performance.now())
      assertInTime(context, gap <= gapMsMax, `the others paused for ${gap} ms`)
      await waitForAllServing(cluster)
    } finally {
      await load.stop()
      await client.end()
    }
    await assertNothingLost(cluster, load)
  },
)
