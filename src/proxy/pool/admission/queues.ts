/**
 * The queues of the expensive transactions that want to start on one saturated node (ADR 100).
 *
 * Contract
 * 1. Transactions of similar cost share a queue, and start in the order of their arrival. Each queue has its own slots, so none starves.
 * 2. A slot is a lease. It ends with its transaction, or after a multiple of the predicted cost. A transaction that waits for a lock or
 *    for its client therefore cannot stop a queue, and clients that wait for each other cannot deadlock.
 *
 * @module
 */
import type { Saturation } from '../../view.ts'
import type { Cost } from './costs.ts'

const slotsPerCore = 1.5
const slotsPerBlocked = 4
const leaseFactor = 16
const unknownLeaseMs = 2_000
const leaseMsMax = 10_000
/** The number of slots follows the number of runnable backends, within this factor. Other queues and proxies use the same CPUs. */
const scaleMax = 16

/** Ends a lease. Further calls have no effect. */
export type Release = () => void

interface Waiter {
  readonly cost: Cost
  readonly start: (release: Release) => void
}

interface Queue {
  readonly key: Cost['queueKey']
  readonly waiters: Set<Waiter>
  running: number
  /** The transactions that have outlasted their leases. */
  overdue: number
}

export const noLease: Release = () => undefined

export class NodeQueues {
  waiting = 0
  readonly #queues = new Map<Cost['queueKey'], Queue>()
  readonly #threads: number
  #slots = 1
  #runnable = 0
  #scale = 1

  /** @param threads the number of pools that share the slots */
  constructor(threads: number) {
    this.#threads = threads
  }

  /** Follows the node's latest report. If it is no longer saturated, all transactions start. */
  update(saturation: Saturation | undefined): void {
    const { runnable = 0, cores = Infinity } = saturation ?? {}
    this.#runnable = runnable
    const target = slotsPerCore * Math.ceil(cores)
    if (runnable < cores && this.waiting > 0) this.#scale = Math.min(this.#scale * 1.5, scaleMax)
    else if (runnable > target) this.#scale = Math.max(this.#scale / 1.25, 1 / scaleMax, 1 / target)
    this.#slots = Math.ceil((target * this.#scale) / this.#threads)
    for (const queue of this.#queues.values()) this.#advance(queue)
  }

  /** Returns undefined if the transaction must wait. */
  tryStart(cost: Cost): Release | undefined {
    if (cost.isCheap) return noLease
    const queue = this.#queueOf(cost)
    return this.#hasRoom(queue) ? this.#lease(queue, cost) : undefined
  }

  /** Call it directly after {@link tryStart} has failed. Returns a function that leaves the queue. */
  enqueue(waiter: Waiter): () => void {
    const { waiters } = this.#queueOf(waiter.cost)
    waiters.add(waiter)
    this.waiting++
    return () => void (waiters.delete(waiter) && this.waiting--)
  }

  #queueOf(cost: Cost): Queue {
    // Until a statement's first queue is empty, newcomers must not overtake it.
    const own = this.#queues.get(cost)
    if (own !== undefined && own.waiters.size > 0) return own
    const key = cost.queueKey
    const queue = this.#queues.get(key) ?? { key, waiters: new Set(), running: 0, overdue: 0 }
    this.#queues.set(key, queue)
    return queue
  }

  /** Overdue transactions beyond the node's runnable backends are blocked. The waiting ones probably need no CPU either. */
  #hasRoom({ running, overdue }: Queue): boolean {
    return running < this.#slots + slotsPerBlocked * Math.max(overdue - this.#runnable, 0)
  }

  #lease(queue: Queue, { ms }: Cost): Release {
    let state: 'running' | 'overdue' | undefined = 'running'
    const change = (next: typeof state): void => {
      if (state === undefined) return
      clearTimeout(timer)
      queue[state]--
      state = next
      if (next) queue[next]++
      this.#advance(queue)
    }
    const timer = setTimeout(
      () => change('overdue'),
      ms === undefined ? unknownLeaseMs : Math.min(ms * leaseFactor, leaseMsMax),
    )
    queue.running++
    return () => change(undefined)
  }

  #advance(queue: Queue): void {
    for (const waiter of queue.waiters) {
      if (!this.#hasRoom(queue)) break
      queue.waiters.delete(waiter)
      this.waiting--
      waiter.start(waiter.cost.isCheap ? noLease : this.#lease(queue, waiter.cost))
    }
    if (queue.running + queue.overdue === 0) this.#queues.delete(queue.key)
  }
}
