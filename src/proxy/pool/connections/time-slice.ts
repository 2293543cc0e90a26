/**
 * Decides whether a busy session keeps its connection for its next transaction although others are waiting. On another backend, it would have to
 * prepare its statements again, which costs more than a short transaction. Pure: the caller supplies the times.
 *
 * @module
 */

const sliceMs = 250
/** The connection stays idle for at most this share of the last transaction's duration, and for at most that many ms. */
const idleShare = 1 / 2
const idleMsMax = 20

export class TimeSlice {
  #endsMs = 0
  #releasedMs = 0
  #thinkMs = Infinity

  /** Call it when the client begins a transaction. @param waits true if no connection was ready for it */
  requested(nowMs: number, waits: boolean): void {
    this.#thinkMs = nowMs - this.#releasedMs
    if (waits) this.#endsMs = 0
  }

  /** Returns how long the connection should wait for the session, in ms. */
  released(nowMs: number, transactionMs: number): number {
    const idleMs = Math.min(transactionMs * idleShare, idleMsMax)
    this.#releasedMs = nowMs
    this.#endsMs ||= nowMs - transactionMs + sliceMs
    return nowMs < this.#endsMs && this.#thinkMs <= idleMs ? idleMs : 0
  }
}
