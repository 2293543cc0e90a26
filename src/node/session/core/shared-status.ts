/**
 * The part of a session's state that the main thread reads, in shared memory. It may change at any moment, so it only
 * guides waits, reservations and the retention of history. No certification result depends on it.
 *
 * @module
 */
import { position, type Position } from '../../../core/ids.ts'
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import type { TransactionState } from './state.ts'

const names = [
  'state',
  'isInBlock',
  'openSince',
  'busySince',
  'idleSince',
  'writingSince',
  'isTerminated',
  'isEvicted',
  'isClosing',
  'isDismissed',
] as const
type Name = (typeof names)[number]

const states: readonly TransactionState[] = ['idle', 'implicit', 'explicit', 'failed', 'submitted']

export class SharedStatus {
  readonly #numbers: SharedNumbers<Name>

  constructor(memory?: SharedArrayBuffer) {
    this.#numbers = new SharedNumbers(names, memory)
  }

  get memory(): SharedArrayBuffer {
    return this.#numbers.memory
  }

  get state(): TransactionState {
    return states[this.#numbers.get('state')] ?? 'idle'
  }

  set state(state: TransactionState) {
    if (state !== 'submitted') this.#numbers.set('isInBlock', Number(state === 'explicit'))
    if (state !== 'idle') this.busySince ??= performance.now()
    this.#numbers.set('state', states.indexOf(state))
  }

  /** True while an explicit transaction is running or being committed. */
  get isInBlock(): boolean {
    return this.#numbers.get('isInBlock') === 1
  }

  /** See `Participant.openSince`. */
  get openSince(): Position | undefined {
    const early = this.#getOptional('openSince')
    return early === undefined ? undefined : position(early)
  }

  set openSince(early: Position | undefined) {
    this.#setOptional('openSince', early)
  }

  /** The performance.now() time since which one transaction has followed another, and no request has ended outside one. */
  get busySince(): number | undefined {
    return this.#getOptional('busySince')
  }

  set busySince(ms: number | undefined) {
    this.#setOptional('busySince', ms)
  }

  /** The performance.now() time since which the client has been idle in a transaction. */
  get idleSince(): number | undefined {
    return this.#getOptional('idleSince')
  }

  set idleSince(ms: number | undefined) {
    this.#setOptional('idleSince', ms)
  }

  /** The performance.now() time at which the running request began to write. */
  get writingSince(): number | undefined {
    return this.#getOptional('writingSince')
  }

  set writingSince(ms: number | undefined) {
    this.#setOptional('writingSince', ms)
  }

  /**
   * The main thread sets this when a user terminates the session. A pool must then end its client's session, instead of
   * continuing it on another connection.
   */
  get isTerminated(): boolean {
    return this.#numbers.get('isTerminated') === 1
  }

  set isTerminated(isTerminated: boolean) {
    this.#numbers.set('isTerminated', Number(isTerminated))
  }

  /** The main thread sets this before it terminates the backend so that a pool repeats its wait on another node (ADR 97). */
  get isEvicted(): boolean {
    return this.#numbers.get('isEvicted') === 1
  }

  set isEvicted(isEvicted: boolean) {
    this.#numbers.set('isEvicted', Number(isEvicted))
  }

  /** Call it before the agent closes or terminates the backend. */
  markClosing(): void {
    this.#numbers.set('isClosing', 1)
  }

  /** Call it when the client has sent Terminate. */
  markDismissed(): void {
    this.#numbers.set('isDismissed', 1)
  }

  /** True if the backend ends although neither its client nor a user has asked for that. A pool then continues the session (ADR 119). */
  get isInterrupted(): boolean {
    return this.#numbers.get('isClosing') === 1 && this.#numbers.get('isDismissed') === 0 && !this.isTerminated
  }

  #getOptional(name: Name): number | undefined {
    const stored = this.#numbers.get(name)
    return stored === 0 ? undefined : stored - 1
  }

  #setOptional(name: Name, value: number | undefined): void {
    this.#numbers.set(name, value === undefined ? 0 : Math.round(value) + 1)
  }
}
