/**
 * Decides when a session that must leave its node is closed, in a drain or after the write node has moved (ADR 97).
 * An open transaction finishes first, unless it has row or table locks. A pool normally closes its connection itself, and gets time to do so.
 *
 * @module
 */
import { handoverMsMax, sessionMoveMsMax } from '../../core/write-nodes.ts'
import type { ClientFrame } from '../../login/client-input.ts'
import { readQuery } from '../../wire/pgwire/messages.ts'
import type { Pins } from '../../wire/pgwire/placement.ts'
import type { Conflict } from '../contract.ts'
import { isPoolQuery } from '../statement/read-only-proof.ts'
import type { Core } from './core/core.ts'
import { batchTypes } from './transaction/batch.ts'

/** How long a pool has to close a connection that is in no transaction, in ms. */
const poolGraceMs = 1_000
/** How long it has after a request to read the session's state, in ms. Without that state, the client's session ends. */
const stateReadMsMax = 10_000

export class Departure {
  readonly #core: Core
  #mobility: Pins['mobility']
  readonly #isPool: boolean
  #gracePeriods: number
  #graceTimer: NodeJS.Timeout | undefined
  #stateReadTimer: NodeJS.Timeout | undefined
  /** When a request first ended one transaction and began another. */
  #chainedAt: number | undefined

  constructor(core: Core, isPool: boolean, mobility: Pins['mobility']) {
    this.#core = core
    this.#isPool = isPool
    this.#gracePeriods = isPool ? 2 : 0
    this.#mobility = mobility
  }

  /** Returns true if the session must close now. @param next its next message, if that has arrived */
  isDue(next: ClientFrame | undefined): boolean {
    if (this.#core.state !== 'idle') return false
    if (this.#gracePeriods > 0) {
      this.#graceTimer ??= this.#startGracePeriod()
      return false
    }
    if (this.#stateReadTimer === undefined || this.#mobility === 'immovable') return true
    if (next === undefined) return false
    return next.type !== batchTypes.query || !isPoolQuery(readQuery(next.bytes).toString('latin1'))
  }

  /** The same after a chained transaction has begun. A client that keeps chaining is never idle, and would stay for ever. */
  isDueInChain(): boolean {
    return performance.now() - (this.#chainedAt ??= performance.now()) > handoverMsMax
  }

  requestEnded(): void {
    if (!this.#isPool) return
    clearTimeout(this.#stateReadTimer)
    this.#stateReadTimer = this.#wakeAfter(stateReadMsMax, () => (this.#stateReadTimer = undefined))
  }

  setMobility(mobility: Pins['mobility']): void {
    this.#mobility = mobility
    this.#gracePeriods ||= 1
    clearTimeout(this.#graceTimer)
    this.#graceTimer = undefined
  }

  #startGracePeriod(): NodeJS.Timeout {
    const mayMove = this.#mobility === 'movable' || this.#mobility === 'moving'
    return this.#wakeAfter(mayMove ? sessionMoveMsMax : poolGraceMs, () => {
      // The pool may have begun one more transaction before it learned of the drain.
      this.#gracePeriods = this.#core.state === 'idle' ? 0 : this.#gracePeriods - 1
      this.#graceTimer = undefined
    })
  }

  #wakeAfter(ms: number, change: () => void): NodeJS.Timeout {
    return setTimeout(() => {
      change()
      this.#core.input.wake()
    }, ms).unref()
  }
}

const writeNodeMoved: Conflict = {
  table: '',
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'brute_force',
  isMoved: true,
}

/** Call it before other transactions start on the next write node, where this server's row and table locks exclude nothing. */
export async function surrenderLocks(core: Core): Promise<void> {
  core.isOnPreviousWriteNode = true
  const isInBlock = core.state === 'explicit' || (core.state === 'failed' && core.work.savepoints.length > 0)
  if (isInBlock && core.work.holdsLocalLocks && !core.work.isCommitting) await core.abort(writeNodeMoved)
}
