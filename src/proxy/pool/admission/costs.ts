/**
 * Predicts the CPU time of a transaction from earlier ones. A wrong prediction changes only how long a transaction waits.
 *
 * @module
 */
import { crc32 } from 'node:zlib'

/** A transaction that needs less CPU time than this never waits, in ms. Most of its time is the latency of its commit. */
export const cheapMsMax = 10
/** A cheap kind of transaction is measured again after this time, in ms. */
const cheapForMs = 1_000
/** The costs within one queue differ by at most this factor. */
const classFactor = 8
const statementsMax = 2_000
/** This much of each end of a statement identifies it. The queries of an ORM differ only after their column lists. */
const endLength = 4_000

export class Cost {
  ms: number | undefined
  #measuredMs = -Infinity

  get isCheap(): boolean {
    return this.ms !== undefined && this.ms < cheapMsMax
  }

  /** Identifies the queue. A statement of unknown cost has its own, so that a flood of others cannot delay its first measurement. */
  get queueKey(): number | Cost {
    return this.ms === undefined ? this : Math.floor(Math.log(this.ms / cheapMsMax) / Math.log(classFactor))
  }

  needsMeasuring(nowMs: number): boolean {
    return !this.isCheap || nowMs - this.#measuredMs > cheapForMs
  }

  record(cpuMs: number, nowMs: number): void {
    this.ms = ((this.ms ?? cpuMs) + cpuMs) / 2
    this.#measuredMs = nowMs
  }
}

export class StatementCosts {
  /** The least recently used one is first. */
  readonly #costs = new Map<string, Cost>()

  /** Returns the cost of the transactions that a client of this name begins with such a statement. */
  of(client: string, sql: string): Cost {
    const text = sql.length > 2 * endLength ? sql.slice(0, endLength) + sql.slice(-endLength) : sql
    const key = `${client}\0${crc32(text.replaceAll(/'[^']*'|\d+/g, ''))}`
    const cost = this.#costs.get(key) ?? new Cost()
    this.#costs.delete(key)
    this.#costs.set(key, cost)
    if (this.#costs.size > statementsMax) this.#costs.delete(this.#costs.keys().next().value ?? key)
    return cost
  }
}

/** Returns true if a transaction's first request may say nothing about the rest. */
export const beginsBlock = (sql: string): boolean => /^\s*(?:begin|start)\b/i.test(sql)
