/**
 * The list-append checker. It verifies that a history of transactions satisfies an isolation level.
 *
 * Clients append unique values to lists and read the lists, so each list reveals the order of its versions. The
 * dependencies between transactions follow from that order, and an isolation anomaly is a cycle of dependencies. The
 * approach comes from Elle (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations",
 * VLDB 2020).
 *
 * Contract:
 *  1. Sound: if the history meets the contract of history.ts, every reported anomaly really occurred.
 * 2. Only values that are read can be checked. End a run by reading all keys on every node while nothing is in flight
 *     (`finals`).
 * 3. Time and memory are linear in the size of the history. The search for a *short* witness is bounded, but detection
 *     is not.
 *  4. Pure: no clock, no I/O.
 *
 * Throws if the invocations and completions of the history cannot be paired (history.ts).
 *
 * @module
 */
import { forbids } from './anomalies.ts'
import type { AnomalyName, Level } from './anomalies.ts'
import { findCycles } from './cycles.ts'
import { dependenciesOf } from './edges.ts'
import type { RealTimeOrder } from './edges.ts'
import type { Findings } from './findings.ts'
import { transactionsOf } from './history.ts'
import type { HistoryEvent } from './history.ts'
import { checkInternalConsistency } from './internal.ts'
import { checkFinalReads, checkReads, ordersOf } from './orders.ts'
import type { FinalRead } from './orders.ts'

export interface CheckOptions {
  readonly level: Level
  /** With `writers`, a read may miss a commit that another session has read, until that commit is acknowledged. */
  readonly realTime?: RealTimeOrder | undefined
  /** The final reads of each node, taken after quiescence. */
  readonly finals?: readonly FinalRead[]
}

export interface Finding {
  readonly name: AnomalyName
  /** The number of places in the history at which the anomaly occurs. See cycles.ts. */
  readonly count: number
  readonly isForbidden: boolean
  readonly witness: string
}

export interface CheckResult {
  readonly isValid: boolean
  /** `ok`, `fail` and `info` count the transactions by outcome. */
  readonly ok: number
  readonly fail: number
  readonly info: number
  /**
   * Includes anomalies that the level allows. A load that never produces G2-item under snapshot isolation is too weak
   * to prove anything.
   */
  readonly findings: readonly Finding[]
}

export const check = (history: Iterable<HistoryEvent>, { level, realTime, finals = [] }: CheckOptions): CheckResult => {
  const transactions = transactionsOf(history)
  const found: Findings = new Map()
  checkInternalConsistency(transactions, found)
  const orders = ordersOf(transactions, finals, found)
  checkReads(transactions, orders, found)
  checkFinalReads(transactions, orders, finals, found)
  findCycles(transactions, orders, dependenciesOf(transactions, orders, realTime), found)

  const outcomes = { ok: 0, fail: 0, info: 0 }
  for (const { outcome } of transactions) outcomes[outcome] += 1
  const findings = [...found].map(([name, { count, witness }]) => ({
    name,
    count,
    isForbidden: forbids(level, name),
    witness,
  }))
  return { isValid: !findings.some(({ isForbidden }) => isForbidden), ...outcomes, findings }
}
