/**
 * Statement batching: autocommit statements from several clients, which would wait on this node anyway, run in *one*
 * transaction on one backend. They share one capture, one journal record, one COMMIT and one apply on the other nodes.
 *
 * Clients cannot observe this. A client that sends a statement outside a transaction block does not control when it
 * commits. A batched statement cannot inspect its session or transaction (statement/batchable.ts, tables.ts). It sees
 * the changes of the statements before it, and gets its response when all have committed.
 *
 * Contract
 * 1. Only sessions with the same roles and settings are batched. They share a batch queue (a *lane*), which runs one
 *    transaction at a time. A statement that arrives meanwhile joins the next transaction. A lone statement does not
 *    wait.
 * 2. If one statement fails or has to wait for a row lock, or the batch keeps losing conflicts, the batch is rolled
 *    back and each statement runs alone. One that an operator has cancelled or terminated does not run again.
 * 3. A slow transaction delays the queue for at most {@link BatchingDelay.slowMs}. The next one then starts without waiting for
 *    it.
 * 4. Nothing is batched while another node has reserved tables, because one delayed statement would delay its whole batch.
 *
 * @module
 */
import type { Core } from '../core/core.ts'
import { wasKilled } from '../transaction/killed.ts'
import type { Settings } from '../backend/settings-cache.ts'
import type { BatchTarget } from '../../statement/contract.ts'
import type { BatchedStatement } from './member.ts'
import { BatchingDelay } from './delay.ts'
import { BatchTransaction } from './run.ts'
import type { BatchableTables } from './tables.ts'

/** The maximum number of statements in one transaction. */
const membersMax = 64
/**
 * The number of transactions after a conflict that do not pipeline the capture call. Contended rows stay contended for
 * a while.
 */
const unpipelinedRuns = 16

/** The result of a queued statement. `cancelled`: the client cancelled it, and it had no effect. */
export type BatchedResult = 'answered' | 'alone' | 'cancelled'

interface Waiting {
  readonly member: BatchedStatement
  cancelled: boolean
  readonly resolve: (result: BatchedResult) => void
  readonly reject: (error: unknown) => void
}

export class BatchQueues {
  readonly #batchQueues = new Map<string, Queue>()
  readonly #tables: BatchableTables
  readonly #isSuspended: () => boolean
  readonly #keepsHistory: () => boolean

  /** @param keepsHistory returns true if the journal must show which statement changed each row */
  constructor(tables: BatchableTables, isSuspended: () => boolean, keepsHistory: () => boolean) {
    this.#keepsHistory = keepsHistory
    this.#tables = tables
    this.#isSuspended = isSuspended
  }

  /** Returns true if writes to these tables may be batched. */
  allow(targets: readonly BatchTarget[]): boolean {
    return !this.#isSuspended() && this.#tables.allow(targets)
  }

  /** Finds a session's statement. Once its batch is running, `leader` is the session whose backend runs it. */
  find(core: Core): { readonly leader?: Core } | undefined {
    for (const queue of this.#batchQueues.values()) {
      const found = queue.find(core)
      if (found) return found
    }
    return undefined
  }

  /**
   * Queues a statement. Resolves when it has committed and its response is ready, or when it must run alone. @param
   * settings the settings of its session
   */
  join(member: BatchedStatement, settings: Settings): Promise<BatchedResult> {
    const key = `${settings.fingerprint} ${settings.context}`
    let queue = this.#batchQueues.get(key)
    if (queue === undefined) {
      queue = new Queue(settings, this.#keepsHistory, () => this.#batchQueues.delete(key))
      this.#batchQueues.set(key, queue)
    }
    const joined = queue
    member.core.request.onCancel = () => joined.cancel(member)
    return joined.join(member).finally(() => {
      member.core.request.onCancel = undefined
    })
  }
}

/** A batch whose transaction is in progress. */
interface Group {
  readonly members: readonly Waiting[]
  /** The member whose backend runs the transaction. */
  readonly leader: Waiting
}

class Queue {
  readonly #settings: Settings
  readonly #keepsHistory: () => boolean
  readonly #onEmpty: () => void
  #waiting: Waiting[] = []
  readonly #groups = new Set<Group>()
  readonly #batchingDelay = new BatchingDelay()
  /** True if new statements must wait for the transaction in progress. */
  #busy = false
  /** The session that ran the last transaction. Its backend has warm caches. */
  #last: Core | undefined
  #unpipelinedRuns = 0
  #timer: NodeJS.Timeout | undefined

  constructor(settings: Settings, keepsHistory: () => boolean, onEmpty: () => void) {
    this.#settings = settings
    this.#keepsHistory = keepsHistory
    this.#onEmpty = onEmpty
  }

  join(member: BatchedStatement): Promise<BatchedResult> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ member, cancelled: false, resolve, reject })
      if (!this.#busy) this.#next()
    })
  }

  find(core: Core): ReturnType<BatchQueues['find']> {
    const isWanted = ({ member }: Waiting): boolean => member.core === core
    for (const { members, leader } of this.#groups) if (members.some(isWanted)) return { leader: leader.member.core }
    return this.#waiting.some(isWanted) ? {} : undefined
  }

  /** Cancels a statement. If its batch is running, the batch is interrupted and the other statements run alone. */
  cancel(member: BatchedStatement): void {
    const waiting = this.#waiting.find((other) => other.member === member)
    if (waiting !== undefined) {
      this.#waiting = this.#waiting.filter((other) => other !== waiting)
      waiting.resolve('cancelled')
      return
    }
    for (const { members, leader } of this.#groups) {
      const running = members.find((other) => other.member === member)
      if (running === undefined) continue
      running.cancelled = true
      const { core } = leader.member
      if (core.state !== 'submitted' && core.channel.isCancellable) void core.bruteForce.passCancel()
    }
  }

  /** Starts the next transaction, either now or when the expected statements have arrived. */
  #next(): void {
    if (this.#busy || this.#waiting.length === 0) return
    const waitMs = this.#waiting.length >= membersMax ? 0 : this.#batchingDelay.waitMs(this.#waiting.length)
    if (waitMs > 0) {
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined
        this.#batchingDelay.stopWaiting()
        this.#next()
      }, waitMs)
      return
    }
    clearTimeout(this.#timer)
    this.#timer = undefined
    this.#begin(this.#waiting.splice(0, membersMax))
  }

  #begin(members: readonly Waiting[]): void {
    const leader = members.find(({ member }) => member.core === this.#last) ?? members[0]
    if (leader === undefined) return
    const { core } = leader.member
    const group = { members, leader }
    this.#last = core
    this.#groups.add(group)
    this.#busy = true
    let holds = true
    const letOn = (): void => {
      if (!holds) return
      holds = false
      this.#busy = false
      this.#next()
    }
    const startedMs = performance.now()
    const timer = setTimeout(letOn, this.#batchingDelay.slowMs)
    void this.#run(group).then(() => {
      clearTimeout(timer)
      this.#groups.delete(group)
      this.#batchingDelay.ran(
        members.map((waiting) => waiting.member.core),
        performance.now() - startedMs,
      )
      letOn()
      if (this.#groups.size === 0 && this.#waiting.length === 0) this.#onEmpty()
    })
  }

  async #run({ members, leader }: Group): Promise<void> {
    const { core } = leader.member
    const transaction = new BatchTransaction(
      core,
      members.map(({ member }) => member),
      this.#settings,
      this.#keepsHistory(),
    )
    try {
      const { answered, conflicts } = await transaction.run(this.#unpipelinedRuns === 0)
      // Another client's cancel must not hit what the leader runs next.
      if (core.bruteForce.passing) await core.bruteForce.passing
      this.#unpipelinedRuns = conflicts > 0 ? unpipelinedRuns : Math.max(0, this.#unpipelinedRuns - 1)
      // A client's cancel hits whichever statement is running.
      const error = answered || members.some(({ cancelled }) => cancelled) ? undefined : transaction.cancelError
      const failed = error && transaction.interrupted
      if (error) failed?.fail(error)
      for (const { member, resolve, cancelled } of members)
        resolve(answered || member === failed ? 'answered' : cancelled ? 'cancelled' : 'alone')
    } catch (thrown) {
      // The leader's session ends. The other statements were either never submitted, or their outcome is unknown.
      const unknown = core.state === 'submitted'
      const killed = !unknown && (await wasKilled(core)) ? transaction.interrupted : undefined
      for (const waiting of members) {
        if (unknown || waiting === leader) waiting.reject(thrown)
        else waiting.resolve(waiting.member === killed ? 'cancelled' : 'alone')
      }
    }
  }
}
