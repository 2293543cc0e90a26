/**
 * Adopts the processes that a killed supervisor left running, without affecting clients. If a process has a different
 * build or configuration from the one that this supervisor would use, it is restarted afterwards
 * (rolling-restart.ts).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Child } from './child.ts'
import { readClusterFile, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import type { NodeSlot } from './node-slot.ts'
import { endpointPorts, listenHost, nodePort, type UpOptions } from '../config/options.ts'
import { requireFreePorts } from '../config/ports.ts'
import type { RunningProcesses } from './unattended.ts'

export interface AllProcesses {
  readonly journal: Child
  readonly slots: ReadonlyMap<number, NodeSlot>
  readonly link: Child
  readonly proxy: Child
}

/** How long to wait for the kernel to release the ports of processes that have just exited, in ms. */
const endedPortsMsMax = 3_000

/**
 * Checks that all ports are free, except those that the cluster's running processes already hold.
 * @throws AllwriteError configuration if a port is in use, or the cluster is running with a different base port
 */
export const requirePorts = async (
  { dir, file: { basePort, members } }: ClusterDir,
  { endpoints }: Pick<UpOptions, 'endpoints'>,
  left: RunningProcesses | undefined,
): Promise<void> => {
  const before = readClusterFile(dir)?.basePort
  if (left !== undefined && before !== undefined && before !== basePort) {
    throw new AllwriteError('configuration', `the cluster is running without a supervisor on base port ${before}`, {
      hint: 'Omit --base-port to take it over, or stop it first with "allwrite stop".',
    })
  }
  const { http, ...fixed } = endpointPorts(basePort)
  const ports = [
    ...(left?.helpers.has('proxy') === true ? [] : [...Object.values(fixed), ...endpoints.map(({ port }) => port)]),
    http,
    ...members.filter((node) => left?.agents.has(node) !== true).map((node) => nodePort(basePort, node)),
  ]
  await requireFreePorts(listenHost, ports, left === undefined ? 0 : endedPortsMsMax)
}

/** @returns whether any process was adopted */
export const takeOver = async (
  { journal, slots, link, proxy }: AllProcesses,
  onProgress: ProgressCallback,
): Promise<boolean> => {
  const agents = [...slots.values()].map(({ name, child }) => [name, child] as const)
  const all = [['journal', journal], ...agents, ['link', link], ['proxy', proxy]] as const
  const names = await Promise.all(all.map(async ([name, child]) => ((await child.takeOver()) ? [name] : [])))
  const taken = names.flat()
  if (taken.length > 0) onProgress(`taking over running processes: ${taken.join(', ')}`)
  return taken.length > 0
}
