/**
 * Counts what the demo's clients observe: acknowledgements, errors and pauses.
 *
 * @module
 */
import type { DemoFigures } from '../api.ts'

export class Tally {
  readonly #now: () => number
  /** A connection numbers its transfers from 1 and ends at its first error, so a count identifies all acknowledged ones. */
  readonly #counts = new Map<number, number>()
  #total = 0
  #errors = 0
  #lastError: string | null = null
  /** The start of the current pause. Undefined until times are measured. */
  #pauseStartedAt: number | undefined
  #longestPauseMs = 0
  #slowestTransferMs = 0

  /** @param now a monotonic clock, ms */
  constructor(now: () => number) {
    this.#now = now
  }

  startTiming(): void {
    this.#pauseStartedAt = this.#now()
  }

  /** Records the acknowledgement of a connection's next transfer. */
  acknowledge(connection: number, startedAt: number): void {
    this.#counts.set(connection, (this.#counts.get(connection) ?? 0) + 1)
    this.#total++
    if (this.#pauseStartedAt === undefined) return
    this.#longestPauseMs = this.#longestPause()
    this.#pauseStartedAt = this.#now()
    this.#slowestTransferMs = Math.max(this.#slowestTransferMs, this.#now() - startedAt)
  }

  fail(message: string): void {
    this.#errors++
    this.#lastError = message
  }

  /** Returns the transfers that must exist: for each of `connections`, those numbered 1 to its count. */
  acknowledged(): { readonly connections: number[]; readonly counts: number[]; readonly total: number } {
    return { connections: [...this.#counts.keys()], counts: [...this.#counts.values()], total: this.#total }
  }

  figures(): Omit<DemoFigures, 'clients' | 'audit' | 'expectedTotal'> {
    return {
      acknowledgedTransfers: this.#total,
      clientErrors: this.#errors,
      lastError: this.#lastError,
      longestPauseMs: Math.round(this.#longestPause()),
      slowestTransferMs: Math.round(this.#slowestTransferMs),
    }
  }

  #longestPause(): number {
    const now = this.#now()
    return Math.max(this.#longestPauseMs, now - (this.#pauseStartedAt ?? now))
  }
}
