/**
 * The snapshot of one round on this node. It uses two connections:
 *
 * - The _holder_ exports the snapshot and keeps it alive. It locks no user table. It runs at READ COMMITTED, so its own
 *   queries see the current catalogs.
 * - The _scanner_ imports the snapshot into a short transaction for each chunk of a table, and then rolls back.
 *
 * Both give way to every backend that waits for them. The scanner's statement is cancelled, and its transaction is
 * repeated. The holder is closed, which ends the round. A concurrent index build, for example, waits for old snapshots.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import pg from 'pg'
import { AllwriteError } from '../../../../core/errors.ts'
import {
  callLater,
  createPoller,
  losslessSettings,
  queryOf,
  type LocalServer,
  type Query,
} from '../../../feature-api.ts'
import type { Failure } from '../messages.ts'

/** The interval between checks for backends that wait for the round, in ms. */
const yieldEveryMs = 40
/** A transaction that has given way is repeated after this delay, in ms, and at most this often. */
const repeatAfterMs = 100
const repeatsMax = 100

/** The settings under which a row has the same text on every node. The server must not log a statement or its values. */
export const rowTextSettings = {
  ...losslessSettings,
  search_path: 'pg_catalog, pg_temp',
  // If a policy would hide rows, the query fails instead.
  row_security: 'off',
  log_min_messages: 'fatal',
}

const scanSettings = {
  ...rowTextSettings,
  // A scan must not queue for a lock, because later requests would queue behind it.
  lock_timeout: '50ms',
  statement_timeout: '10min',
  // The planner would otherwise simplify CHECK constraints and partition keys, which can call user code.
  constraint_exclusion: 'off',
  session_replication_role: 'replica',
  max_parallel_workers_per_gather: '0',
  jit: 'off',
}

const blockersSql = `SELECT DISTINCT b::text AS pid FROM pg_lock_status() l, unnest(allwrite.raw_pg_blocking_pids(CASE WHEN NOT l.granted THEN l.pid END)) b
  WHERE l.locktype IN ('relation', 'virtualxid', 'transactionid', 'tuple', 'object') AND b = ANY ($1::int4[])`

/** Cancellation, lock timeout and deadlock. */
const yieldedStates = new Set(['57014', '55P03', '40P01'])

export interface Snapshot {
  /** Takes the snapshot. Call it once. */
  take(): Promise<void>
  /** Runs a query that sees the current catalogs. */
  readonly current: Query
  /**
   * Runs `work` in a transaction that has the snapshot, and rolls back. If the transaction has given way, or `work` returns
   * undefined, it is repeated.
   */
  read<Result>(work: (query: Query) => Promise<Result | undefined>): Promise<Result>
  /** Increases while the server responds. */
  readonly pulse: number
}

/** Converts an error to a reason without data. The server's messages can quote values. */
export const failureOf = (error: unknown): Failure => {
  if (error instanceof AllwriteError) return { failure: error.message, isPermanent: error.code === 'too_large' }
  if (!(error instanceof pg.DatabaseError)) return { failure: 'the scan was interrupted' }
  const { code = '' } = error
  return { failure: `the scan failed with SQLSTATE ${code}`, isPermanent: /^(?:XX00[12]|54|58)/.test(code) }
}

/** Opens the connections. They are closed when the signal aborts. */
export const openSnapshot = async (
  server: Pick<LocalServer, 'connectSpare'>,
  database: string,
  signal: AbortSignal,
): Promise<Snapshot> => {
  const connect = async () => {
    const client = await server.connectSpare('verify', database, scanSettings)
    const close = (): void => void client.end().catch(() => undefined)
    if (signal.aborted) close()
    else signal.addEventListener('abort', close, { once: true })
    const query = queryOf(client)
    // A backend notices a closed connection only when it next reads or writes, unless it checks.
    await query(`SET client_connection_check_interval = ${yieldEveryMs}`)
    return { query, close, pid: (await query('SELECT allwrite.raw_pg_backend_pid() AS pid'))[0]?.['pid'] }
  }
  const [holder, scanner] = await Promise.all([connect(), connect()])
  await holder.query('BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY')
  let id: string | undefined
  let pulse = 0

  const release = (): void => {
    id = undefined
    holder.close()
    scanner.close()
  }
  const poller = createPoller({
    after: callLater,
    intervalMs: yieldEveryMs,
    isNeeded: () => id !== undefined && !signal.aborted,
    async poll() {
      const blockers = (await holder.query(blockersSql, [[holder.pid, scanner.pid]], 'blockers')).map(({ pid }) => pid)
      pulse += 1
      if (blockers.includes(holder.pid)) release()
      else if (blockers.length > 0) await holder.query('SELECT allwrite.raw_pg_cancel_backend($1)', [scanner.pid])
    },
    onError: release,
  })

  const attempt = async <Result>(work: (query: Query) => Promise<Result | undefined>): Promise<Result | undefined> => {
    try {
      await scanner.query(`BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '${id}'`)
      return await work(scanner.query)
    } catch (error) {
      if (id === undefined || (error instanceof pg.DatabaseError && yieldedStates.has(error.code ?? '')))
        return undefined
      throw error
    } finally {
      // A late cancel request can hit the first ROLLBACK.
      await scanner
        .query('ROLLBACK')
        .catch(() => scanner.query('ROLLBACK'))
        .catch(release)
    }
  }

  return {
    async take() {
      id = (await holder.query('SELECT allwrite.raw_pg_export_snapshot() AS id'))[0]?.['id'] ?? undefined
      poller.start()
    },
    current: holder.query,
    async read(work) {
      for (let repeats = 0; id !== undefined && repeats < repeatsMax; repeats++) {
        const result = await attempt(work)
        if (result !== undefined) return result
        await delay(repeatAfterMs, undefined, { signal })
      }
      throw new AllwriteError('cancelled', 'the scan gave way to other sessions')
    },
    get pulse() {
      return pulse
    },
  }
}
