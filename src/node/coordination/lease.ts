/**
 * Leases that a node keeps alive with heartbeats in a replicated table.
 *
 * Contract
 * 1. A node's lease expires after a given number of polls without a new heartbeat. Clocks of different machines are
 *    never compared. While the journal is unavailable, no lease expires.
 * 2. The expiry is a certified transaction, so a heartbeat that is still in flight wins against it.
 * 3. The expiry changes the node's fence key. Transactions that rely on the lease read that key, so they cannot commit
 *    after the expiry.
 *
 * @module
 */
import type pg from 'pg'
import type { NodeId, Position } from '../../core/ids.ts'
import type { InternalTransactions } from './internal-transaction.ts'
import type { KeyChanges } from '../order/key-changes.ts'
import { createPoller } from '../util/timers.ts'
import type { Query } from '../util/query.ts'

/** The interval between heartbeats, and between polls, in ms. */
export const heartbeatMs = 1_000

/** The node's services that a lease needs. */
export interface LeaseServices {
  readonly node: NodeId
  /** Opens the connections on first use. */
  readonly open: () => Promise<{ readonly internal: InternalTransactions; readonly answers: Query }>
  /** Runs on an existing connection, and never blocks for long. */
  readonly query: Query
  /** Reports changes to the table of the leases. */
  readonly changes: KeyChanges
  /** Returns a node's fence key. */
  readonly fenceOf: (node: number) => KeyChanges
  /** Resolves when this node has applied everything that was committed on any node before the call. */
  readonly catchUp: () => Promise<void>
  readonly whenApplied: (position: Position) => Promise<void>
  readonly after: (ms: number, run: () => void) => () => void
  readonly onLost: (error: Error) => void
}

export interface LeaseKind {
  /** The table of the leases, which conflict errors name. */
  readonly table: string
  /** Selects `node` and `heartbeat` for each lease that a node other than $1 holds. A node may hold several. */
  readonly holdersSql: string
  /** Returns the number of consecutive polls without a new heartbeat after which a holder's lease expires. */
  readonly missedMax: (node: number, row: Readonly<Record<string, string | null>>) => number
  /** Deletes those of a node's leases that still have one of these heartbeats. */
  readonly expire: (run: RunInTransaction, node: number, heartbeats: readonly string[]) => Promise<unknown>
}

export type RunInTransaction = (sql: string, values: unknown[]) => Promise<pg.QueryResult<Record<string, string>>>

/** Whether PostgreSQL rolled the transaction back, for example in a deadlock with the apply worker. */
export const isRolledBack = (error: unknown): boolean =>
  error instanceof Error && 'code' in error && String(error.code).startsWith('40')

/** Expires the leases of unresponsive nodes. Polls only while another node holds a lease. Returns a function that stops it. */
export const watchLeases = (
  services: LeaseServices,
  kind: LeaseKind,
  onError: (error: unknown) => void,
): (() => void) => {
  /** For each lease and heartbeat, the number of consecutive polls that have seen it before. */
  let missed = new Map<string, number>()
  let changed = true

  const expire = async (node: number, heartbeats: readonly string[]): Promise<void> => {
    const { internal } = await services.open()
    try {
      await internal.attempt(
        (inTransaction) =>
          kind.expire((sql, values) => inTransaction((client) => client.query(sql, values)), node, heartbeats),
        [{ keys: services.fenceOf(node).changes, names: kind.table, refusal: () => undefined }],
      )
    } catch (error) {
      if (!isRolledBack(error)) throw error
    }
  }
  const poll = async (): Promise<void> => {
    changed = false
    // A poll counts against a lease only if it could have seen every committed heartbeat.
    if (missed.size > 0) await services.catchUp()
    else await services.whenApplied(services.changes.at)
    const before = missed
    missed = new Map()
    const due = new Map<number, string[]>()
    for (const row of await services.query(kind.holdersSql, [services.node])) {
      const [node, heartbeat] = [Number(row['node']), row['heartbeat'] ?? '0']
      const polls = (before.get(`${node} ${heartbeat}`) ?? -1) + 1
      missed.set(`${node} ${heartbeat}`, polls)
      if (polls >= kind.missedMax(node, row)) due.getOrInsert(node, []).push(heartbeat)
    }
    for (const [node, heartbeats] of due) await expire(node, heartbeats)
  }
  const isNeeded = (): boolean => changed || missed.size > 0
  const poller = createPoller({ after: services.after, intervalMs: heartbeatMs, isNeeded, poll, onError })

  services.changes.onChange(() => {
    changed = true
    poller.start()
  })
  poller.start()
  return poller.close
}
