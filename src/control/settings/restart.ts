/**
 * The rolling restart after a change of settings that PostgreSQL reads only at start-up.
 *
 * No machine coordinates it. Each restarts its own nodes, and first acquires the lock `restartingNode` in the stored
 * document. It releases the lock only when the node serves with the new settings. If the node fails or its machine dies,
 * the lock therefore stays, and no other node restarts. The lock of a removed node is void.
 *
 * The settings that a server runs with are those of its last successful start, which its agent records. A new supervisor
 * therefore needs no other state to continue.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { parseSettings, readLastGoodSettings, readSettings } from '../../postgres/index.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { unlessRefused } from '../disruption/lease.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import { describeError, isRunning, storedOf, type SettingsHost } from './host.ts'
import { isInstalled } from './local-files.ts'
import type { StoredSettings } from '../model/settings.ts'
import { nextRestartStep } from './restart-steps.ts'
import { changeField } from '../registry/registry-cache.ts'
import { restartKeyOf } from './text.ts'

export interface SettingsRestart {
  /** Returns this machine's nodes that must restart, and the failure that has stopped the rolling restart. */
  observe(stored: StoredSettings): Promise<{ readonly pending: readonly number[]; readonly failure?: string }>
  /** Performs the next step, if there is one. @throws AllwriteError if the step must be repeated */
  step(): Promise<void>
}

export function createSettingsRestart(host: SettingsHost): SettingsRestart {
  const { cluster, slots, machines, operations, log } = host
  const paths = pathsOf(cluster.dir)
  /** The last restart, if it failed. It is not repeated with the same settings. */
  let failure: { readonly node: number; readonly key: string; readonly text: string } | undefined
  const hasFailed = (node: number, key: string | undefined): boolean => failure?.node === node && failure.key === key

  /** Returns undefined if this machine's file does not have the stored values, so that a restart would not apply them. */
  const wantedKey = async ({ 'postgresql.conf': file }: StoredSettings): Promise<string | undefined> => {
    if (file === undefined) return undefined
    const key = restartKeyOf(parseSettings(file.text, 'postgresql.conf'))
    return key === (await readSettings(paths.settings).then(restartKeyOf, () => undefined)) ? key : undefined
  }
  const runningKey = async (node: number): Promise<string | undefined> => {
    const settings = await readLastGoodSettings(paths.pgData(node))
    return settings && restartKeyOf(settings)
  }
  /** A node that is down or starting reads the file anyway. The holder of the lock must also prove that it serves. */
  const findPending = async (key: string | undefined): Promise<readonly NodeSlot[]> => {
    const pending: NodeSlot[] = []
    for (const slot of slots.values()) {
      const isOutdated = key !== undefined && key !== (await runningKey(slot.id))
      const isHolder = slot.id === storedOf(host).restartingNode
      // Stopping a node that has failed must not let the same settings reach the next one.
      const isExcused = slot.staysDown && !hasFailed(slot.id, key)
      if (isHolder ? !isExcused && (isOutdated || slot.state !== 'serving') : isRunning(slot) && isOutdated)
        pending.push(slot)
    }
    return pending
  }

  const isMember = (node: number | undefined): boolean =>
    node !== undefined && (slots.has(node) || machines.ownerOf(node) !== undefined)
  const moveLock = (from: number | undefined, to: number | undefined): Promise<void> =>
    changeField(machines.registry, 'settings', (before: StoredSettings = {}) => {
      const { restartingNode, ...files } = before
      return restartingNode === from ? { ...files, ...(to !== undefined && { restartingNode: to }) } : before
    })

  const restart = async (slot: NodeSlot, key: string): Promise<void> => {
    const { id, name, child } = slot
    const { pid } = child
    let cause = 'PostgreSQL did not start, so the node runs with its previous settings (see its agent.log)'
    log(`${name}: restarting to apply the cluster's postgresql.conf`)
    try {
      const starting = child.wanted ? operations.restart([id], undefined, log) : operations.start(id, log)
      if (!(await unlessRefused(starting)) || (await runningKey(id)) === key) return
    } catch (thrown) {
      const wasAttempted = pid === undefined || child.pid !== pid
      if (!wasAttempted || AllwriteError.from(thrown).code === 'cancelled') throw thrown
      cause = describeError(thrown)
    }
    failure = {
      node: id,
      key,
      text: `the rolling restart has stopped, because ${name} cannot use the new settings: ${cause}`,
    }
  }

  return {
    async observe(stored) {
      const key = await wantedKey(stored)
      const pending = (await findPending(key)).map(({ id }) => id)
      return { pending, ...(failure && pending.some((node) => hasFailed(node, key)) && { failure: failure.text }) }
    },
    async step() {
      const stored = storedOf(host)
      const { restartingNode: holder, 'postgresql.conf': file } = stored
      if (!host.isUp() || (file !== undefined && !isInstalled(cluster.dir, 'postgresql.conf', file))) return
      const key = await wantedKey(stored)
      const pending = await findPending(key)
      const nodes = await Array.fromAsync(slots.values(), async (slot) => {
        const { id, child, staysDown } = slot
        const canRestart = operations.canRestart(id)
        const mayApply = key !== undefined && !hasFailed(id, key) && !staysDown
        const canApply =
          mayApply && (!child.wanted || (canRestart && isRunning(slot) && key !== (await runningKey(id))))
        return { id, isPending: pending.includes(slot), canApply, canRestart }
      })
      const step = nextRestartStep({ holder, isHolderMember: isMember(holder), nodes, isBusy: operations.isBusy })
      const slot = step && slots.get(step.node)
      if (step?.kind === 'lock') await moveLock(holder, step.node)
      if (step?.kind === 'restart' && slot !== undefined && key !== undefined) await restart(slot, key)
      if (step?.kind !== 'unlock') return
      failure = undefined
      await moveLock(holder, undefined)
    },
  }
}
