/** The rolling restart on simulated machines. test/full/cluster-settings.test.ts uses real servers. */
import { deepEqual, equal, match } from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { AllwriteError } from '../../core/errors.ts'
import { createTestDirectory } from '../../postgres/testing/test-directory.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import type { SettingsHost } from './host.ts'
import { installFile } from './local-files.ts'
import type { StoredSettings } from '../model/settings.ts'
import { createSettingsRestart } from './restart.ts'
import { configurationStatus } from './status.ts'

const fatal = 'huge_pages = on'

/** Creates three machines with one node each. A node stays down if it starts with {@link fatal}. */
function simulate(root: string) {
  const shared = { stored: { settings: {} as StoredSettings } }
  const registry = {
    now: () => shared.stored,
    change: async (edit: (before: typeof shared.stored) => typeof shared.stored) =>
      (shared.stored = edit(shared.stored)),
  }
  const members = new Set([1, 2, 3])
  const starts: number[] = []
  const machines = [...members].map((id) => {
    const dir = join(root, `m${id}`)
    const lastGood = join(pathsOf(dir).pgData(id), 'allwrite.last-good.conf')
    mkdirSync(pathsOf(dir).pgData(id), { recursive: true })
    writeFileSync(lastGood, '')
    const serving = { state: 'serving', agentStatus: { state: 'serving' } }
    const slot = { id, name: `n${id}`, staysDown: false, child: { pid: 0, wanted: true }, ...serving }
    const start = async (): Promise<void> => {
      const text = shared.stored.settings['postgresql.conf']?.text ?? ''
      Object.assign(slot, serving)
      Object.assign(slot.child, { pid: starts.push(id), wanted: true })
      if (!text.includes(fatal)) return writeFileSync(lastGood, text)
      Object.assign(slot, { state: 'down', agentStatus: undefined })
      Object.assign(slot.child, { pid: undefined, wanted: false })
      throw new AllwriteError('unavailable', 'out of memory')
    }
    const host = {
      cluster: { dir },
      slots: new Map([[id, slot]]),
      machines: { registry, ownerOf: (node: number) => (members.has(node) ? {} : undefined) },
      operations: { isBusy: false, canRestart: () => true, restart: start, start },
      isUp: () => true,
      log: () => undefined,
    }
    return { dir, slot, restart: createSettingsRestart(host as unknown as SettingsHost) }
  })
  return {
    members,
    machines,
    starts,
    stored: () => shared.stored.settings,
    store(text: string): void {
      const file = { id: text, text }
      shared.stored.settings = { ...shared.stored.settings, 'postgresql.conf': file }
      for (const { dir } of machines) installFile(dir, 'postgresql.conf', file)
    },
    async run(on = machines): Promise<void> {
      for (let round = 0; round < 12; round++) for (const { restart } of on) await restart.step()
    },
  }
}

test('a node that stays down stops the rolling restart, and a revert starts it again', async () => {
  using root = createTestDirectory()
  const cluster = simulate(root.path)
  cluster.store(fatal)
  await cluster.run()
  match((await cluster.machines[0]!.restart.observe(cluster.stored())).failure ?? '', /n1 cannot use .* out of memory/)
  // Neither an unrelated change nor stopping the node lets the same settings reach another node.
  cluster.store(`${fatal}\njit = off`)
  cluster.machines[0]!.slot.staysDown = true
  await cluster.run()
  cluster.machines[0]!.slot.staysDown = false
  deepEqual(cluster.starts, [1])
  // Another bad value is tried only on the node that is already down.
  cluster.store(`${fatal}\nshared_buffers = 1GB`)
  await cluster.run()
  deepEqual(cluster.starts, [1, 1])
  cluster.store('')
  await cluster.run()
  deepEqual([cluster.starts, cluster.machines[0]!.slot.state], [[1, 1, 1], 'serving'])
  equal(cluster.stored().restartingNode, undefined)
})

test('if a machine dies while its node restarts, the others wait until it is removed', async () => {
  using root = createTestDirectory()
  const cluster = simulate(root.path)
  cluster.store('shared_buffers = 1GB')
  await cluster.machines[0]!.restart.step()
  await cluster.run(cluster.machines.slice(1))
  deepEqual(cluster.starts, [])
  const report = { revision: ',shared_buffers = 1GB', isApplied: true, files: {}, pendingRestart: [2], errors: [] }
  const { errors } = configurationStatus(cluster.stored(), [
    { name: 'm1', nodes: [1], report: undefined },
    { name: 'm2', nodes: [2], report },
  ])
  match(errors.join(), /waits until m1 returns or is removed/)
  cluster.members.delete(1)
  await cluster.run(cluster.machines.slice(1))
  deepEqual([cluster.starts, cluster.stored().restartingNode], [[2, 3], undefined])
})
