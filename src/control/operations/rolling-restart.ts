/**
 * Restarts the adopted processes (takeover.ts) whose build or configuration differs from the one that this supervisor
 * would use. They restart one at a time: the journal, each node, the link and the proxy.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { unlessRefused } from '../disruption/lease.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import type { Child } from '../processes/child.ts'
import { wouldServe } from '../model/node-report.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import type { Operations } from './operations.ts'
import { stopTimeoutsMs } from '../processes/stop-timeouts.ts'
import type { AllProcesses } from '../processes/takeover.ts'

export interface RollingRestart {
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
const refusedRetryMs = 2_000

/**
 * @param isUp returns false once the cluster is stopping
 * @param log receives the progress of every run
 */
export const createRollingRestart = (
  { journal, slots, link, proxy }: AllProcesses,
  operations: Pick<Operations, 'start' | 'restart' | 'canRestart' | 'isBusy'>,
  isUp: () => boolean,
  log: ProgressCallback,
): RollingRestart => {
  const listeners = new Set<ProgressCallback>()
  /** The helper processes that were stopped and have not started again. */
  const unfinished = new Set<Child>()
  let running: Promise<void> | undefined
  let lastProgress: string | undefined
  const onProgress = (text: string): void => {
    lastProgress = text
    for (const listener of [log, ...listeners]) listener(text)
  }
  const restartHelper = async (name: string, child: Child, withinMs: number): Promise<void> => {
    if (!(child.isOutdated || unfinished.has(child)) || !isUp()) return
    onProgress(`${name}: restarting because its version or options changed`)
    unfinished.add(child)
    await child.stop(withinMs)
    if (isUp()) await child.start()
    unfinished.delete(child)
  }
  /** Returns false if another action has come first. */
  const tryToRestart = async ({ id, name, child }: NodeSlot): Promise<boolean> => {
    const mustWait = (): boolean => isUp() && child.isOutdated && (operations.isBusy || !operations.canRestart(id))
    if (mustWait())
      onProgress(`${name}: waiting until another node is serving and not drained, and no other operation is running`)
    while (mustWait()) await delay(pollEveryMs)
    if (!child.isOutdated || !isUp()) return true
    onProgress(`${name}: its version or options changed`)
    return unlessRefused(operations.restart([id], undefined, onProgress))
  }
  const restartAll = async (startsFailedNodes: boolean): Promise<void> => {
    await restartHelper('journal', journal, stopTimeoutsMs.journal)
    for (const { id, child, staysDown } of startsFailedNodes ? slots.values() : [])
      if (!child.wanted && !staysDown && !operations.isBusy) await operations.start(id, onProgress)
    for (const slot of slots.values()) while (!(await tryToRestart(slot))) await delay(refusedRetryMs)
    await restartHelper('link', link, stopTimeoutsMs.link)
    await restartHelper('proxy', proxy, stopTimeoutsMs.proxy)
  }
  const runOnce = (startsFailedNodes: boolean): Promise<void> =>
    (running ??= restartAll(startsFailedNodes).finally(() => (running = undefined)))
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
