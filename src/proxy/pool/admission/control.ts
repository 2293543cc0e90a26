/**
 * Admission control: while a node is saturated, expensive transactions wait in the pool before they start (ADR 100). An open
 * transaction, its replay and a pinned session never wait here, because they may hold locks.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import type { EndpointRoutes } from '../../contract.ts'
import type { PoolKey } from '../connections/connections.ts'
import { sqlOfFrame } from '../state/frame-sql.ts'
import type { SessionState } from '../state/state.ts'
import type { PoolSettings } from '../settings.ts'
import { Cost, beginsBlock, StatementCosts } from './costs.ts'
import { NodeQueues, type Release } from './queues.ts'

/** `waiting` is the current number of transactions. The others are totals since the pool started. */
export type AdmissionCounts = Record<'waiting' | 'delayed' | 'waitedMs' | 'refused', number>

export interface AdmissionOptions {
  readonly routes: Pick<EndpointRoutes, 'saturated' | 'onReport'>
  readonly settings: Pick<PoolSettings, 'admissionControl' | 'admissionQueueMax'>
  readonly threads: number
  /** Called when a node has become saturated. The transactions that are waiting for a connection to it must then ask again. */
  readonly onSaturated: (node: number) => void
}

/** Below saturation, the pool records the duration of one statement in this time, in ms. */
const sampleEveryMs = 10

export class AdmissionControl {
  nextSampleMs = 0
  readonly counts: AdmissionCounts = { waiting: 0, delayed: 0, waitedMs: 0, refused: 0 }
  readonly costs = new StatementCosts()
  /** The queues of the saturated nodes. */
  readonly nodes = new Map<number, NodeQueues>()
  readonly close: () => void
  readonly #options: AdmissionOptions

  constructor(options: AdmissionOptions) {
    this.#options = options
    this.close = options.routes.onReport(() => this.#followReport())
  }

  #followReport(): void {
    const { routes, settings, threads, onSaturated } = this.#options
    const saturated = settings.admissionControl ? routes.saturated() : undefined
    for (const node of saturated?.keys() ?? []) {
      if (this.nodes.has(node)) continue
      this.nodes.set(node, new NodeQueues(threads))
      onSaturated(node)
    }
    for (const [node, queues] of this.nodes) {
      if (saturated?.has(node) !== true) this.nodes.delete(node)
      queues.update(saturated?.get(node))
    }
  }

  /** Resolves with undefined if the signal aborts. @throws AllwriteError 53300 if too many transactions are waiting */
  wait(node: number, cost: Cost, signal: AbortSignal): Promise<Release | undefined> {
    const { settings, threads } = this.#options
    const { counts } = this
    if (counts.waiting >= Math.ceil(settings.admissionQueueMax / threads)) {
      counts.refused++
      throw overloadError(node, settings.admissionQueueMax)
    }
    const beganMs = performance.now()
    counts.waiting++
    counts.delayed++
    return new Promise((resolve) => {
      const finish = (release: Release | undefined): void => {
        signal.removeEventListener('abort', abort)
        leave?.()
        counts.waiting--
        counts.waitedMs += performance.now() - beganMs
        resolve(release)
      }
      const abort = (): void => finish(undefined)
      const leave = this.nodes.get(node)?.enqueue({ cost, start: finish })
      signal.addEventListener('abort', abort)
    })
  }
}

/** One session's part in admission control. */
export class SessionAdmission {
  isWaiting = false
  readonly #control: AdmissionControl
  readonly #session: { readonly poolKey: PoolKey; readonly state: SessionState }
  /** The cost of the session's transactions that begin with BEGIN. */
  readonly #blockCost = new Cost()
  /** Set once the transaction has asked to start on a saturated node. */
  #costs: readonly Cost[] | undefined
  #lease: { readonly node: number; readonly release: Release } | undefined

  constructor(control: AdmissionControl, session: { readonly poolKey: PoolKey; readonly state: SessionState }) {
    this.#control = control
    this.#session = session
  }

  /** True if the agent should report the transaction's CPU time. */
  get needsMeasuring(): boolean {
    return this.#costs?.[0]?.needsMeasuring(performance.now()) === true
  }

  /** Returns false if the transaction must call {@link wait} now. */
  tryStart(node: number, first: ClientFrame): boolean {
    const queues = this.#control.nodes.get(node)
    if (queues === undefined || this.#lease?.node === node) return true
    return this.#hold(node, queues.tryStart(this.#predict(first)))
  }

  /** @throws AllwriteError 53300 */
  async wait(node: number, first: ClientFrame, signal: AbortSignal): Promise<void> {
    const admitted = this.#control.wait(node, this.#predict(first), signal)
    this.isWaiting = true
    this.#hold(node, await admitted)
    this.isWaiting = false
  }

  #hold(node: number, release: Release | undefined): boolean {
    this.#lease?.release()
    // If the saturation has ended meanwhile and then returns, the transaction asks again.
    if (!this.#control.nodes.has(node)) release?.()
    this.#lease = release && this.#control.nodes.has(node) ? { node, release } : undefined
    return release !== undefined
  }

  #statementCost(sql: string): Cost {
    const { user, database } = this.#session.poolKey
    return this.#control.costs.of(`${user}\0${database}`, sql)
  }

  #predict(first: ClientFrame): Cost {
    const sql = sqlOfFrame(first, this.#session.state)
    const isBlock = beginsBlock(sql)
    // Only the first block of each session counts for the statement, which then predicts the first blocks of others.
    const cost = isBlock && this.#blockCost.ms !== undefined ? this.#blockCost : this.#statementCost(sql)
    this.#costs = isBlock && cost !== this.#blockCost ? [this.#blockCost, cost] : [cost]
    return cost
  }

  measured(cpuMs: number): void {
    for (const cost of this.#costs ?? []) cost.record(cpuMs, performance.now())
  }

  /** Records the duration of a transaction. Below saturation nothing is measured, and that is the best bound on its cost. */
  timed(ms: number, isBlock: boolean, first?: ClientFrame): void {
    if (this.#costs !== undefined) return
    const nowMs = performance.now()
    if (isBlock) this.#blockCost.ms = ms
    else if (first && nowMs >= this.#control.nextSampleMs) {
      this.#control.nextSampleMs = nowMs + sampleEveryMs
      const cost = this.#statementCost(sqlOfFrame(first, this.#session.state))
      cost.ms = ((cost.ms ?? ms) + ms) / 2
    }
  }

  /** Call it when the transaction or the session ends. */
  end(): void {
    this.#lease?.release()
    this.#lease = this.#costs = undefined
  }
}

const overloadError = (node: number, limit: number): AllwriteError =>
  new AllwriteError('unavailable', `too many transactions are waiting for the CPUs of n${node}`, {
    sqlState: '53300',
    detail: `The node is saturated, and the pool's queue is full (admissionQueueMax is ${limit}). The transaction has not started.`,
    hint: 'Try again later, or run expensive queries on the reader endpoint.',
  })
