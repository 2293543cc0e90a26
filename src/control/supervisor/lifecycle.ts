/**
 * The state of a supervisor, and the ways in which it ends: a clean stop, a kill, or replacement by its successor.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { setImmediate as nextTick } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { isReady } from '../model/health.ts'
import { drainMs } from '../operations/operations.ts'
import { clearOperatorState } from '../data-dir/operator-state.ts'
import { removeSocketDir } from '../data-dir/socket-dir.ts'
import type { ClusterStatus } from '../model/status.ts'
import { requestKeptBinaries } from '../upgrade/kept-binaries.ts'
import { checkSuccessor, type Successor } from '../control-socket/successor.ts'
import { stopTimeoutsMs } from '../processes/stop-timeouts.ts'
import { ownNodes, type LiveClusterParts } from '../cluster-parts.ts'
import type { ProgressCallback } from '../control-socket/server.ts'

interface Services {
  readonly stopBackups: () => Promise<void>
  /** Closes the supervisor's own timers and servers. */
  readonly close: () => Promise<void>
}

export class Lifecycle {
  readonly #parts: LiveClusterParts
  readonly #services: Services
  readonly #stopped = Promise.withResolvers<Successor | undefined>()
  #state: ClusterStatus['state'] = 'starting'
  #stopping: Promise<void> | undefined
  #isHandedOver = false
  /** Set if the supervisor has stopped the cluster by itself. */
  #failure: AllwriteError | undefined

  constructor(parts: LiveClusterParts, services: Services) {
    this.#parts = parts
    this.#services = services
  }

  get state(): ClusterStatus['state'] {
    return this.#state
  }

  /** @throws AllwriteError if the supervisor had to stop the cluster */
  get stopped(): Promise<Successor | undefined> {
    return this.#stopped.promise
  }

  markUp(): void {
    this.#state = 'up'
  }

  /** Stops the cluster if its sockets were deleted. Open connections would keep working, but no new one could be made. */
  checkSockets(): void {
    const { runtime } = this.#parts
    if (this.#state !== 'up' || existsSync(runtime)) return
    this.#failure = new AllwriteError('unavailable', `the cluster has stopped, because "${runtime}" was deleted`, {
      detail: 'That directory held the sockets of its processes. No data is lost.',
      hint: 'Start the cluster again.',
    })
    this.#stopped.promise.catch(() => undefined)
    this.stop().catch(this.#stopped.reject)
  }

  stop(): Promise<void> {
    return (this.#stopping ??= this.#stopInOrder())
  }

  async #stopInOrder(): Promise<void> {
    const { machines, journal, proxy, report } = this.#parts
    const { regions } = machines
    const canHandOver =
      this.#state === 'up' &&
      machines.removal === undefined &&
      machines.nodes.some((node) => isReady(node) && regions.regionOfNode(node.id) === regions.own)
    this.#state = 'stopping'
    report({ event: 'progress', text: 'stopping' })
    // The children must still exit if the supervisor is killed during shutdown, for example when its terminal closes.
    for (const child of [proxy, journal, ...ownNodes(this.#parts).map((slot) => slot.child)])
      child.send({ type: 'leave' })
    // Run each step even if an earlier one failed, so that as many processes as possible stop.
    const failures: unknown[] = []
    const settle = async (steps: readonly Promise<void>[]) => {
      for (const result of await Promise.allSettled(steps)) {
        if (result.status === 'rejected') failures.push(result.reason)
      }
    }
    // The proxies of all machines move their sessions and the write nodes away from a draining node.
    if (canHandOver) await settle(ownNodes(this.#parts).map((slot) => slot.stop(stopTimeoutsMs.agent, drainMs)))
    await settle([proxy.stop(stopTimeoutsMs.proxy)])
    await settle(ownNodes(this.#parts).map((slot) => slot.stop(stopTimeoutsMs.agent)))
    await settle([this.#services.stopBackups()])
    await settle([journal.stop(stopTimeoutsMs.journal)])
    await settle([Promise.resolve(machines[Symbol.asyncDispose]())])
    await this.#finish()
    if (failures.length > 0) throw failures[0]
  }

  async #finish(): Promise<void> {
    const { cluster, runtime, lock, report } = this.#parts
    await this.#services.close()
    removeSocketDir(cluster.dir, runtime)
    clearOperatorState(cluster.dir)
    await lock[Symbol.asyncDispose]()
    report({ event: 'stopped' })
    if (this.#failure === undefined) this.#stopped.resolve(undefined)
    else this.#stopped.reject(this.#failure)
  }

  async kill(): Promise<void> {
    const { journal, proxy } = this.#parts
    if (this.#isHandedOver) return
    this.#state = 'stopping'
    // If a clean shutdown is in progress, it continues and finds these processes already gone.
    await Promise.allSettled([proxy.kill(), ...ownNodes(this.#parts).map((slot) => slot.kill()), journal.kill()])
    await this.stop()
  }

  /** Returns true if the successor takes over, and false if this supervisor already runs its build. */
  async upgrade(successor: Successor, onProgress: ProgressCallback): Promise<boolean> {
    const { cluster, options, operations, report } = this.#parts
    if (options.demo !== undefined) throw new AllwriteError('unsupported', 'cannot upgrade a demo')
    const check = successor.build === this.#parts.programs.build ? undefined : await checkSuccessor(successor)
    if (this.#state !== 'up') throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
    if (check === undefined) {
      await this.#parts.rollingRestart.finish(onProgress)
      return false
    }
    if (operations.isBusy)
      throw new AllwriteError('unavailable', 'the cluster is busy with another operation', { hint: 'Try again later.' })
    requestKeptBinaries(cluster.dir, check.pgBin)
    const text = `handing over to a supervisor of release ${check.release}`
    report({ event: 'progress', text })
    onProgress(text)
    this.#state = 'stopping'
    this.#isHandedOver = true
    // The delay lets the response be written first, because the replacement closes the socket that carries it.
    this.#stopping = nextTick().then(() => this.#handOver(successor))
    return true
  }

  async #handOver(successor: Successor): Promise<void> {
    await this.release()
    await this.#parts.lock[Symbol.asyncDispose]()
    this.#stopped.resolve(successor)
  }

  /** Stops supervising, and leaves the processes running for the next supervisor. */
  async release(): Promise<void> {
    const { machines, journal, proxy } = this.#parts
    this.#state = 'stopping'
    for (const child of [proxy, journal, ...ownNodes(this.#parts).map((slot) => slot.child)]) child.release()
    await this.#services.stopBackups()
    await machines.release()
    await this.#services.close()
  }
}
