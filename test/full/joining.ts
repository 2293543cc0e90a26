/** Shared helpers for join tests: a cluster under load with minimal journal retention, in which a node is rebuilt. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { journalTrimmed } from '#testing/agent-errors.ts'
import { startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, longestGap, startLoad } from '#testing/load.ts'
import type { Load } from '#testing/load.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

/**
 * The longest allowed pause on the surviving nodes, ms. On a two-core machine, the donor shares the CPUs with the copy.
 */
const gapMsMax = 3000

/** Starts a four-node cluster with minimal journal retention: only the current segment, at most 64 MiB. */
export const startWithMinimalRetention = async (): Promise<Cluster> => {
  const cluster = await startCluster({
    nodes: 4,
    args: ['--journal-retain', '1MB', '--journal-cap', '1MB'],
    // If a node lags, the cap removes entries that it needs.
    expectedErrors: [journalTrimmed],
  })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.query('create table counters (id int primary key, n int not null)')
  await client.query('insert into counters select i, 0 from generate_series(1, 8) i')
  await client.query('create table large (id bigserial primary key, filling text)')
  await client.end()
  await assertAllEqual(cluster)
  return cluster
}

export const nodeDirectoryOf = (cluster: Cluster, number: number): string => join(cluster.dir, `n${number}`)

/** Returns the nodes whose transaction IDs appear in this node's data directory, oldest first. */
export const lineageOf = async (cluster: Cluster, number: number): Promise<number[]> => {
  const client = await cluster.connect(number)
  const { rows } = await client.query<{ node: number }>('select node from allwrite.lineage order by xid_from')
  await client.end()
  return rows.map(({ node }) => node).filter((node, i, all) => node !== all[i - 1])
}

/**
 * Updates a few counters from several nodes. A record that is applied twice, skipped or applied out of order shows up
 * in a counter.
 */
const startCounting = (cluster: Cluster): { stop: () => Promise<void> } => {
  const stopping = new AbortController()
  const count = async (number: number): Promise<void> => {
    while (!stopping.signal.aborted) {
      const client = await cluster.connect(number).catch(() => undefined)
      try {
        while (client && !stopping.signal.aborted) {
          await client.query('update counters set n = n + 1 where id = $1', [1 + Math.floor(Math.random() * 8)])
          await runFor(5)
        }
      } catch {
        // The node went down, or the update conflicted. Retry.
      }
      await client?.end().catch(() => undefined)
      await runFor(20)
    }
  }
  const counting = [1, 2, 4].map(count)
  return {
    stop: async () => {
      stopping.abort()
      await Promise.all(counting)
    },
  }
}

export const underLoad = async (
  cluster: Cluster,
  context: TestContext,
  survivors: readonly number[],
  work: (load: Load) => Promise<void>,
): Promise<void> => {
  const load = startLoad(
    cluster.nodes.map(({ url }) => url),
    1,
  )
  const counting = startCounting(cluster)
  let gap = Infinity
  try {
    await runFor(1000)
    const begun = performance.now()
    await work(load)
    await waitForAllServing(cluster)
    const done = performance.now()
    gap = longestGap(load, survivors, begun, done)
    const writes = load.acknowledged.filter(({ at }) => at >= begun && at <= done).length
    context.diagnostic(
      `all serving after ${Math.round(done - begun)} ms with ${Math.round((1000 * writes) / (done - begun))} inserts/s; ` +
        `survivors' longest gap ${Math.round(gap)} ms`,
    )
    await runFor(1000)
  } finally {
    await Promise.all([load.stop(), counting.stop()])
  }
  context.diagnostic(`${load.acknowledged.length} rows acknowledged; errors: ${describeErrors(load)}`)
  await assertNothingLost(cluster, load)
  assertInTime(context, gap < gapMsMax, `the survivors paused for ${gap} ms`)
}

/** Simulates a reboot of the machine since the node last ran without fsync. */
export const simulateReboot = ({ dir }: Cluster, number: number): void => {
  const mark = join(dir, `n${number}`, 'unsynced')
  assert(existsSync(mark))
  writeFileSync(mark, '00000000-0000-0000-0000-000000000000')
}

/** Fills the journal until its first segment has been trimmed. */
export const trimJournal = async (cluster: Cluster): Promise<void> => {
  const segments = (): readonly string[] => readdirSync(join(cluster.dir, 'journal')).toSorted()
  const [first = ''] = segments()
  const client = await cluster.connect(1)
  for (let i = 0; i < 36; i++) await client.query(`insert into large (filling) values (repeat('x', 2000000))`)
  await client.end()
  await until('the journal has forgotten its beginning', () => !segments().includes(first), { msMax: 60_000 })
}
