/**
 * Queries on the local server that are off the fast path: which backends block an apply, whether a transaction has
 * committed or is still open, and the conflict counters. They use a dedicated connection, so they never queue behind
 * DDL.
 *
 * @module
 */
import { findLockWaitTarget, type LockWaitTarget } from '../apply/lock-wait.ts'
import { transactionCommitted } from '../recovery/progress.ts'
import type { Xid } from '../../core/ids.ts'
import type { Query } from '../util/query.ts'
import { preparingPidSql } from './prepared-transactions.ts'

export interface Inspector {
  blockersOf(pids: readonly number[]): Promise<readonly number[]>
  /** Returns the backends that block this backend, directly or indirectly. */
  transitiveBlockersOf(pid: number): Promise<readonly number[]>
  waitedFor(pids: readonly number[]): Promise<LockWaitTarget | undefined>
  /**
   * Returns the PID of a database's apply worker.
   * @param oid the database's OID
   */
  workerPid(oid: number): Promise<number | undefined>
  /** Returns the PIDs of the client and agent backends that are connected to a database, without autovacuum workers. */
  connected(oid: number): Promise<readonly number[]>
  committed(xid: Xid): Promise<boolean>
  /** Returns the PID of the backend that runs this transaction. */
  backendOf(xid: number): Promise<number | undefined>
  /** Whether this backend is still in that transaction and holds its locks. */
  stillOpen(backendPid: number, xid: bigint): Promise<boolean>
  cancel(pid: number): Promise<void>
  terminate(pid: number): Promise<void>
  /**
   * Returns the total of the conflicts that the apply worker counts and then ignores. Any increase means that the node
   * has diverged.
   */
  applyConflicts(): Promise<number>
}

/**
 * Omits the counters for unique violations. The worker fails on those, and the SQL applier then evaluates the record.
 */
const conflictColumns = [
  'confl_update_origin_differs',
  'confl_update_missing',
  'confl_delete_origin_differs',
  'confl_delete_missing',
]

/**
 * Finds the blockers of the given backends. Ignores a backend that waits for a transaction to end (CREATE INDEX
 * CONCURRENTLY, once its index is in the catalog), because it delays no apply. Also ignores waits for relation
 * extension and GIN cleanup, whose locks are brief and not held by a transaction.
 *
 * The server reports a prepared transaction as PID 0. A database has at most one, and that of another database can hold only
 * shared objects, so it is reported last.
 */
const blockersSql = `SELECT DISTINCT coalesce(nullif(b, 0), (SELECT ${preparingPidSql} FROM pg_prepared_xact() x
      ORDER BY x.dbid <> (SELECT a.datid FROM pg_stat_get_activity(p) a) LIMIT 1))::text AS pid
  FROM unnest($1::int4[]) p, unnest(pg_blocking_pids(p)) b
  WHERE NOT EXISTS (SELECT FROM pg_stat_get_activity(p) a WHERE a.wait_event IN ('virtualxid', 'extend', 'page'))`

const transitiveBlockersSql = `WITH RECURSIVE blocker (pid) AS (SELECT unnest(pg_blocking_pids($1::int4)) UNION SELECT unnest(pg_blocking_pids(pid)) FROM blocker)
  SELECT pid::text FROM blocker`

export const createInspector = (query: Query): Inspector => {
  const sum = conflictColumns.map((name) => `coalesce(sum(${name}), 0)`).join(' + ')
  return {
    async blockersOf(pids) {
      const rows = await query(blockersSql, [[...pids]], 'blockers')
      return rows.map((row) => Number(row['pid'])).filter((pid) => pid > 0)
    },
    async transitiveBlockersOf(pid) {
      const rows = await query(transitiveBlockersSql, [pid], 'transitive_blockers')
      return rows.map((row) => Number(row['pid']))
    },
    async waitedFor(pids) {
      for (const pid of pids) {
        const waited = await findLockWaitTarget(query, pid)
        if (waited !== undefined) return waited
      }
      return undefined
    },
    async workerPid(oid) {
      const rows = await query(
        `SELECT pid::text AS pid FROM pg_stat_activity
          WHERE backend_type = 'logical replication apply worker' AND datid = $1 LIMIT 1`,
        [oid],
      )
      return rows[0]?.['pid'] == null ? undefined : Number(rows[0]['pid'])
    },
    async connected(oid) {
      const rows = await query(
        `SELECT pid::text AS pid FROM pg_stat_activity
          WHERE datid = $1 AND backend_type NOT IN ('autovacuum worker', 'parallel worker')`,
        [oid],
      )
      return rows.map((row) => Number(row['pid']))
    },
    committed: (xid) => transactionCommitted(query, xid),
    async backendOf(xid) {
      const rows = await query('SELECT pid::text AS pid FROM pg_stat_activity WHERE backend_xid = $1::text::xid', [xid])
      return rows[0]?.['pid'] == null ? undefined : Number(rows[0]['pid'])
    },
    async stillOpen(backendPid, xid) {
      const rows = await query(
        `SELECT 1 AS open FROM pg_stat_activity WHERE pid = $1 AND backend_xid = ($2::numeric % 4294967296)::text::xid`,
        [backendPid, xid.toString()],
      )
      return rows.length > 0
    },
    async cancel(pid) {
      await query('SELECT pg_cancel_backend($1)', [pid])
    },
    async terminate(pid) {
      await query('SELECT pg_terminate_backend($1)', [pid])
    },
    async applyConflicts() {
      const rows = await query(
        `SELECT (${sum})::text AS conflicts FROM pg_stat_subscription_stats`,
        [],
        'apply_conflicts',
      )
      return Number(rows[0]?.['conflicts'] ?? 0)
    },
  }
}
