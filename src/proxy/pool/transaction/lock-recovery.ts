/**
 * Lets interrupted transactions take their locks again on the next node, and shows whether another transaction may have had those
 * locks in between (ADR 106). All threads of the pool share the state.
 *
 * Contract
 * 1. While a recovery runs, no new statement starts in its database, for at most the time of a write node handover.
 * 2. A database's _term_ changes whenever a transaction starts on another node than the previous one.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { crc32 } from 'node:zlib'
import { handoverMsMax } from '../../../core/write-nodes.ts'
import { afterSilence } from '../../../liveness/timers.ts'
import type { Siblings } from '../siblings.ts'

/** Databases whose names share a cell wait for each other. Cell 0 has the total. */
const cells = 256
/** Databases whose names share one of these cells end each other's terms. */
const termCells = 16_384
const pollMs = 10
/** A term has the number of its node in the lower bits, and a counter in the others. */
const nodeMask = 0xfff

const cellOf = (database: string): number => 1 + (crc32(database) % (cells - 1))

export class LockRecovery {
  readonly #counts: Int32Array
  readonly #terms: Int32Array

  constructor(siblings: Pick<Siblings, 'memory'>) {
    this.#counts = new Int32Array(siblings.memory('lock recovery', cells * Int32Array.BYTES_PER_ELEMENT))
    this.#terms = new Int32Array(siblings.memory('lock terms', termCells * Int32Array.BYTES_PER_ELEMENT))
  }

  /** Makes new statements wait until the returned function is called, but no longer than for a write node handover. */
  begin(database: string): () => void {
    const add = (count: number): void => [0, cellOf(database)].forEach((cell) => Atomics.add(this.#counts, cell, count))
    let isOver = false
    const end = (): void => {
      if (!isOver) add(-1)
      isOver = true
      limit[Symbol.dispose]()
    }
    const limit = afterSilence(handoverMsMax, end)
    add(1)
    return end
  }

  isRunning(database: string): boolean {
    return Atomics.load(this.#counts, 0) > 0 && Atomics.load(this.#counts, cellOf(database)) > 0
  }

  async finished(database: string): Promise<void> {
    while (this.isRunning(database)) await delay(pollMs)
  }

  /** Records that a transaction starts or continues on a node, and returns its term. */
  enter(database: string, node: number): number {
    const cell = crc32(database) % termCells
    for (;;) {
      const term = Atomics.load(this.#terms, cell)
      if ((term & nodeMask) === (node & nodeMask)) return term
      const next = ((term | nodeMask) + 1) | (node & nodeMask)
      if (Atomics.compareExchange(this.#terms, cell, term, next) === term) return next
    }
  }

  /** Returns true if no transaction of the database has started on this node since the term began on another one. */
  isFirstOn(database: string, node: number, term: number): boolean {
    return (term & nodeMask) !== (node & nodeMask) && Atomics.load(this.#terms, crc32(database) % termCells) === term
  }
}
