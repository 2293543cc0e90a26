/**
 * Checks that the journal alone defines the database: replaying it from its first entry into a fresh server, without a
 * base backup, must reproduce the nodes' data. Only this comparison detects a difference between the journal and all
 * nodes, such as a row that bypassed the journal, or a change that every node skipped in the same way.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import type pg from 'pg'
import { startCluster } from './cluster.ts'
import type { Cluster } from './cluster.ts'
import { catalogs, checksums, inEveryDatabase, waitForQuiescence } from './equality.ts'

/** Returns the journal's first position. Segment files are named `<first position>.seg`. */
const firstPosition = (dir: string): number =>
  Math.min(
    ...readdirSync(join(dir, 'journal'))
      .flatMap((name) => /^(\d+)\.seg$/.exec(name)?.[1] ?? [])
      .map(Number),
  )

/** The time allowed for a replay, ms. On a busy host, each CREATE DATABASE in the journal takes several seconds. */
const replayMsMax = 300_000

export interface Replay {
  /** The number of journal entries replayed. */
  readonly entries: number
  /** The time from the start of the fresh node until it had applied all entries. */
  readonly ms: number
}

/**
 * Compares every table and the catalogs of a node with those of a fresh node that has replayed the whole journal. The
 * nodes must already be equal, and no client may write meanwhile.
 *
 * @throws AssertionError with the difference
 * @throws Error if the journal has been trimmed
 */
export const assertReplayEqual = async (cluster: Cluster): Promise<Replay> => {
  await waitForQuiescence(cluster)
  const first = firstPosition(cluster.dir)
  if (first !== 1) throw new Error(`the journal begins at position ${first}: it can't be replayed from its first entry`)
  const [{ position: entries } = { position: 0 }] = await cluster.status()
  const node = await cluster.connect(1)
  const begun = performance.now()
  // A single-node cluster has no donor, so its empty node replays the journal.
  await using fresh = await startCluster({
    nodes: 1,
    from: { dir: cluster.dir, parts: ['journal', 'secret', 'template'] },
    readyMsMax: replayMsMax,
  })
  const ms = Math.round(performance.now() - begun)
  const replayed = await fresh.connect(1)
  try {
    const again = (database: string): Promise<pg.Client> => fresh.connect(1, database)
    const before = (database: string): Promise<pg.Client> => cluster.connect(1, database)
    assert.deepEqual(
      await inEveryDatabase(replayed, again, checksums),
      await inEveryDatabase(node, before, checksums),
      'the replayed journal differs from the nodes',
    )
    assert.deepEqual(
      await inEveryDatabase(replayed, again, catalogs),
      await inEveryDatabase(node, before, catalogs),
      'the replayed schema differs from that of the nodes',
    )
  } finally {
    await Promise.all([replayed.end(), node.end()])
  }
  return { entries, ms }
}
