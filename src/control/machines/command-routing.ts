/**
 * Routes commands in a multi-machine cluster. Any machine accepts a command, and forwards it if the node is on another
 * machine.
 *
 * @module
 */
import type { DisruptionLease } from '../disruption/lease.ts'
import type { Command, ControlTarget, ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import type { Machines } from './machines.ts'

export const createCommandRouter = (
  own: ControlTarget,
  machines: Pick<Machines, 'others' | 'ownerOf'>,
  lease: DisruptionLease,
): ControlTarget => {
  /** Runs a command on the machine that hosts the node. */
  const at = (id: number, command: Command, onProgress: ProgressCallback, here: () => Promise<void>): Promise<void> => {
    const owner = machines.ownerOf(id)
    return owner === undefined ? here() : owner.sendRequest({ command, node: `n${id}` }, onProgress)
  }
  return {
    ...own,
    killNode: (id, onProgress) => at(id, 'kill', onProgress, () => own.killNode(id, onProgress)),
    stopNode: (id, onProgress, isChecked = false) =>
      machines.ownerOf(id)?.sendRequest({ command: 'stop_node', node: `n${id}`, isChecked }, onProgress) ??
      own.stopNode(id, onProgress, isChecked),
    startNode: (id, onProgress) => at(id, 'start', onProgress, () => own.startNode(id, onProgress)),
    removeNode: (id, onProgress) => at(id, 'remove', onProgress, () => own.removeNode(id, onProgress)),
    drainNode: (id, onProgress) => at(id, 'drain', onProgress, () => own.drainNode(id, onProgress)),
    undrainNode: (id) => at(id, 'undrain', silent, () => own.undrainNode(id)),
    async readLogs(machine, logs) {
      const other = machines.others.find(({ entry }) => machineName(entry.machine) === machine)
      return other === undefined
        ? own.readLogs(machine, logs)
        : ((await other.request({ command: 'logs', machine, logs })).pages ?? [])
    },
    cancelStatement: (key) =>
      Promise.any(
        machines.others
          .filter(({ isLive }) => isLive)
          .map((other) => other.sendRequest({ command: 'cancel', key }, silent)),
      ),
    async restartNodes(ids, pgBin, onProgress) {
      using held = await lease.hold(`the restart of ${ids?.map((id) => `n${id}`).join(', ') ?? 'all nodes'}`)
      const here = ids?.filter((id) => machines.ownerOf(id) === undefined)
      if (here === undefined || here.length > 0) await own.restartNodes(here, pgBin, onProgress, held.id)
      for (const other of machines.others) {
        const there = ids?.filter((id) => machines.ownerOf(id) === other).map((id) => `n${id}`)
        if (there?.length === 0) continue
        if (there === undefined && !other.isLive) {
          onProgress(`${machineName(other.entry.machine)} is not responding and was skipped`)
          continue
        }
        const request = {
          command: 'restart',
          lease: held.id,
          ...(there && { nodes: there }),
          ...(pgBin === undefined ? {} : { pgBin }),
        } as const
        await other.sendRequest(request, onProgress)
      }
    },
  }
}

const silent = (): void => undefined
