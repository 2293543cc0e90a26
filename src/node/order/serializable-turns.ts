/**
 * Lets the server decide whether a SERIALIZABLE transaction's reads conflict with the node's other transactions (ADR 89).
 * Certification knows only the tables that were read, and the server knows the rows and pages.
 *
 * Contract
 * 1. The SERIALIZABLE transactions of a database take turns from their capture to their outcome, so each sees all earlier ones
 *    committed on the server.
 * 2. A transaction that has waited {@link waitMsMax} goes on without its turn. The reads of all that overlap it stay unconfirmed.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { deferred } from '../../core/deferred.ts'
import type { Position } from '../../core/ids.ts'

/** A predecessor can be delayed by a table reservation whose owner is waiting here. */
const waitMsMax = 1_000

export interface Turn {
  /** True if no SERIALIZABLE transaction of this node that precedes this one has changed anything that it has read. */
  readonly hasCurrentReads: boolean
  /** @param committed the transaction's position, if it has committed */
  end(committed: Position | undefined): void
}

export interface SerializableTurnsOptions {
  /** Runs `probe` while another transaction has read the table that it writes (catalog/sql/capture/serializable.sql). */
  readonly whileReading: (probe: () => Promise<boolean>) => Promise<boolean>
}

export class SerializableTurns {
  readonly #options: SerializableTurnsOptions
  readonly #running = new Set<{ isAlone: boolean }>()
  #last: Promise<void> = Promise.resolve()
  #committed = 0

  constructor(options: SerializableTurnsOptions) {
    this.#options = options
  }

  /**
   * Never rejects.
   * @param early a position at or before the transaction's snapshot
   * @param probe calls `allwrite.has_current_reads()` in the transaction, if that is possible
   */
  async take(early: Position, probe: (() => Promise<boolean>) | undefined): Promise<Turn> {
    const [before, ended] = [this.#last, deferred<void>()]
    this.#last = ended.promise
    const enough = new AbortController()
    await Promise.race([before, delay(waitMsMax, undefined, { signal: enough.signal })]).finally(() => enough.abort())
    const own = { isAlone: true }
    if (this.#running.add(own).size > 1) for (const one of this.#running) one.isAlone = false
    const isConfirmed =
      this.#committed <= early ||
      (own.isAlone && probe !== undefined && (await this.#options.whileReading(probe).catch(() => false)))
    return {
      get hasCurrentReads() {
        return isConfirmed && own.isAlone
      },
      end: (committed) => {
        this.#committed = Math.max(this.#committed, committed ?? 0)
        this.#running.delete(own)
        ended.resolve()
      },
    }
  }
}
