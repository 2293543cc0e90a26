import { deepEqual, equal, match, rejects } from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { hasHoldFile } from '../data-dir/hold-file.ts'
import type { VersionRecord } from '../model/version-record.ts'
import { requireUpgradedPeers, riseToOldestVersion, type VersionMigration } from './cluster-version.ts'

/** Returns two machines that share a registry. Each sees the other as `peer` describes it. */
function createMachines(t: TestContext, record: VersionRecord, peer: { isLive: boolean; versionMax: number }) {
  let stored = { machines: [{ machine: 1 }, { machine: 2 }], clusterVersion: record }
  const registry = {
    isShared: true,
    now: () => stored,
    change: async (edit: (before: typeof stored) => typeof stored) => (stored = edit(stored)),
  }
  const progress = Promise.withResolvers<string>()
  const machineOf = (machine: number) => {
    const dir = mkdtempSync(join(tmpdir(), 'allwrite-migration-'))
    t.after(() => rmSync(dir, { recursive: true }))
    const file = { machine, clusterVersion: record.current }
    return {
      cluster: { dir, file, change: (part: object) => Object.assign(file, part) },
      registry,
      others: () => [
        { entry: { machine: 3 - machine }, isLive: peer.isLive, software: peer.isLive ? peer : undefined },
      ],
      onProgress: progress.resolve,
      signal: t.signal,
    } as unknown as VersionMigration
  }
  return { first: machineOf(1), second: machineOf(2), record: () => stored.clusterVersion, progress: progress.promise }
}

test('an old cluster rises to version 5 only when all its machines run, and keeps its hold', async (t) => {
  const peer = { isLive: false, versionMax: 6 }
  const { first, second, record, progress } = createMachines(t, { current: 4, isHeld: true }, peer)
  const rising = riseToOldestVersion(first)
  match(await progress, /start this release on m2/)
  deepEqual([record(), first.cluster.file.clusterVersion], [{ current: 4, isHeld: true }, 4])

  peer.isLive = true
  await Promise.all([rising, riseToOldestVersion(second)])
  deepEqual(record(), { current: 5 })
  for (const { cluster } of [first, second]) equal(cluster.file.clusterVersion, 5)
  equal(hasHoldFile(first.cluster.dir), true)
})

test('below version 5, a machine does not start beside an earlier release, and changes nothing', async (t) => {
  for (const versionMax of [0, 4, 5]) {
    const { first, record } = createMachines(t, { current: 4 }, { isLive: true, versionMax })
    for (const start of [requireUpgradedPeers, riseToOldestVersion])
      await rejects(start(first), { message: /^m2 is running at a cluster version below 5/, hint: /allwrite stop/ })
    deepEqual([record(), first.cluster.file.clusterVersion], [{ current: 4 }, 4])
  }
})
