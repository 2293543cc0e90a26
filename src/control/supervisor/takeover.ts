/**
 * Adopts the processes that a killed supervisor left running, without affecting clients. If a process has a different
 * build or configuration from the one that this supervisor would use, it is restarted afterwards. Such restarts happen
 * one at a time.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { Child } from './child.ts'
import { readClusterFile, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { wouldServe } from './node-report.ts'
import type { NodeSlot } from './node-slot.ts'
import type { Operations } from './operations.ts'
import { endpointPorts, listenHost, nodePort, type UpOptions } from '../config/options.ts'
import { requireFreePorts } from '../config/ports.ts'
import { stopTimeoutsMs } from './stop-timeouts.ts'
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

/** Restarts the adopted processes whose build or configuration is outdated. */
export interface Renewal {
  /** True if no process is outdated, and this build has proven that it can run them: the nodes are serving. */
  readonly isComplete: boolean
  /**
   * Restarts the outdated processes one at a time.
   * @throws AllwriteError if a process does not start. The remaining ones keep running as they are.
   */
  run(): Promise<void>
  /** Waits for a run that is in progress. Then runs again, and also starts the processes that have failed to start. */
  finish(onProgress: ProgressCallback): Promise<void>
}

/** The polling interval while waiting for another node to serve during a restart, in ms. */
const pollEveryMs = 250

/**
 * @param isUp returns false once the cluster is stopping
 * @param log receives the progress of every run
 */
export const createRenewal = (
  { journal, slots, link, proxy }: AllProcesses,
  operations: Pick<Operations, 'start' | 'restart' | 'canRestart' | 'isBusy'>,
  isUp: () => boolean,
  log: ProgressCallback,
): Renewal => {
  const listeners = new Set<ProgressCallback>()
  /** The helper processes that were stopped and have not started again. */
  const unfinished = new Set<Child>()
  let running: Promise<void> | undefined
  let lastProgress: string | undefined
  const onProgress = (text: string): void => {
    lastProgress = text
    for (const listener of [log, ...listeners]) listener(text)
  }
  const renewHelper = async (name: string, child: Child, withinMs: number): Promise<void> => {
    if (!(child.isOutdated || unfinished.has(child)) || !isUp()) return
    onProgress(`${name}: restarting because its version or options changed`)
    unfinished.add(child)
    await child.stop(withinMs)
    if (isUp()) await child.start()
    unfinished.delete(child)
  }
  const renewNode = async ({ id, name, child }: NodeSlot): Promise<void> => {
    const mustWait = (): boolean => isUp() && child.isOutdated && (operations.isBusy || !operations.canRestart(id))
    if (mustWait())
      onProgress(`${name}: waiting until another node is serving and not drained, and no other operation is running`)
    while (mustWait()) await delay(pollEveryMs)
    if (!child.isOutdated || !isUp()) return
    onProgress(`${name}: its version or options changed`)
    await operations.restart([id], undefined, onProgress)
  }
  const renewAll = async (startsFailedNodes: boolean): Promise<void> => {
    await renewHelper('journal', journal, stopTimeoutsMs.journal)
    for (const { id, child, staysDown } of startsFailedNodes ? slots.values() : [])
      if (!child.wanted && !staysDown && !operations.isBusy) await operations.start(id, onProgress)
    for (const slot of slots.values()) await renewNode(slot)
    await renewHelper('link', link, stopTimeoutsMs.link)
    await renewHelper('proxy', proxy, stopTimeoutsMs.proxy)
  }
  const runOnce = (startsFailedNodes: boolean): Promise<void> =>
    (running ??= renewAll(startsFailedNodes).finally(() => (running = undefined)))
  return {
    get isComplete() {
      const nodes = [...slots.values()]
      const children = [journal, link, proxy, ...nodes.map(({ child }) => child)]
      if (running !== undefined || unfinished.size > 0 || children.some(({ isOutdated }) => isOutdated)) return false
      // A node that the operator has stopped is excused, unless all are.
      const wanted = nodes.every(({ staysDown }) => staysDown) ? nodes : nodes.filter(({ staysDown }) => !staysDown)
      return wanted.every(({ state }) => wouldServe(state))
    },
    run: () => runOnce(false),
    async finish(listener) {
      if (running !== undefined && lastProgress !== undefined) listener(lastProgress)
      listeners.add(listener)
      try {
        await running
        await runOnce(true)
      } finally {
        listeners.delete(listener)
      }
    },
  }
}
