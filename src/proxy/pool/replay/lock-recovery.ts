/**
 * Lets the transactions that have left a stalled node take their locks again, before any new statement runs in their database (ADR 15).
 * Their clients rely on those locks, and the stalled node still holds them. All threads of the pool share the counts.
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
const pollMs = 10

const cellOf = (database: string): number => 1 + (crc32(database) % (cells - 1))

export class LockRecovery {
  readonly #counts: Int32Array

  constructor(siblings: Pick<Siblings, 'memory'>) {
    this.#counts = new Int32Array(siblings.memory('lock recovery', cells * Int32Array.BYTES_PER_ELEMENT))
  }

  /** Makes new statements wait until the returned function is called, but no longer than for a handover. */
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
}
