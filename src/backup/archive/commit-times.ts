/**
 * Gives each journal entry the time by which a restore includes it (ADR 57).
 *
 * Contract
 * 1. If the clocks agree, a transaction's time is after its request to commit and before its acknowledgement, however late the
 *    archiver reads it. A group from before cluster version 6 gets the time at which it was read.
 * 2. Times ascend with the positions, unless the archiver's clock is set back.
 * 3. A node's clock counts only within the period in which the archiver knows the entry to have been appended.
 *
 * @module
 */
import { commitMsOf } from '../../core/entry.ts'
import type { StoredEntry } from '../../journal/contract.ts'
import type { TimedPosition } from './frame.ts'

export class CommitTimes {
  /** The observed ends of the journal whose successors have not been read, oldest first. */
  readonly #ends: TimedPosition[] = []
  #earliestMs = 0

  /** Records that the journal had no entry after this position at this time. */
  observeEnd(end: TimedPosition): void {
    if (this.#ends.at(-1)?.position === end.position) this.#ends.pop()
    this.#ends.push(end)
  }

  /** Returns an entry's Unix time, in ms. Call it in the order of the positions. */
  timeOf({ position, payload }: StoredEntry, readMs: number): number {
    for (let end = this.#ends[0]; end !== undefined && end.position < position; end = this.#ends[0]) {
      this.#earliestMs = Math.max(this.#earliestMs, end.ms)
      this.#ends.shift()
    }
    return (this.#earliestMs = Math.min(readMs, Math.max(this.#earliestMs, commitMsOf(payload))))
  }
}
