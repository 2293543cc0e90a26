/**
 * The lease under which a node runs its jobs (coordination/lease.ts). If the node stops responding, another node records its runs as
 * failed. Their sessions can then commit nothing more, so two runs of one job never write at the same time.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { nodeId } from '../../../core/ids.ts'
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import {
  heartbeatMs,
  upcallSqlState,
  type Condition,
  type KeyChanges,
  type LeaseKind,
  type NodeServices,
  type SessionUpcalls,
} from '../../feature-api.ts'

export const stateTable = 'allwrite.cron_state'
/** The message of the upcall of `allwrite.cron_enter()`. */
export const enterMessage = 'cron job'
/** pg_cron's message for a run that a crash or a failover has interrupted. */
export const interruptedMessage = 'server restarted'

/** The number of polls without a heartbeat that is tolerated if the supervisor reports the node as failed. */
const failedPollsMax = 3

export const heartbeatSql = `INSERT INTO allwrite.cron_heartbeat AS h VALUES ($1, 1) ON CONFLICT (node) DO UPDATE SET beats = h.beats + 1`

/** The start and the end of a run count as heartbeats too, so short runs need none. */
const holdersSql = `SELECT node::text, md5(concat(h.beats, array_agg(s ORDER BY s.jobid))) AS heartbeat
  FROM ${stateTable} s LEFT JOIN allwrite.cron_heartbeat h USING (node) WHERE s.is_running AND node <> $1 GROUP BY node, h.beats`

export const runLeases = ({ node: own, hasFailed }: NodeServices): LeaseKind => ({
  table: stateTable,
  holdersSql,
  missedMax: (node) => (hasFailed(nodeId(node)) ? failedPollsMax : lockLeaseMs / heartbeatMs),
  async expire(run, node, [heartbeat]) {
    const { rows } = await run(holdersSql, [own])
    if (!rows.some((row) => row['node'] === String(node) && row['heartbeat'] === heartbeat)) return
    // A heartbeat that is in flight wins the conflict with this write.
    await run(heartbeatSql, [node])
    await run(`SELECT allwrite.cron_finish($1, NULL, 'failed', $2)`, [node, interruptedMessage])
  },
})

const expiredError = (): AllwriteError =>
  new AllwriteError('unavailable', 'another node has recorded this job as failed', { sqlState: '57P01' })

/**
 * Returns the upcall handler of a session. Any role can make the upcall, which only restricts its own session.
 * @param currentFence returns this node's fence key, or undefined if it runs no scheduler
 */
export function fenceUpcalls(currentFence: () => KeyChanges | undefined): SessionUpcalls {
  const conditions: Condition[] = []
  return {
    handleNotice({ sqlState, message }) {
      if (sqlState !== upcallSqlState || message !== enterMessage) return false
      const fence = currentFence()
      if (fence === undefined || conditions.length > 0) return true
      const since = fence.at
      const refusal = (): AllwriteError | undefined =>
        currentFence() === fence && fence.at === since ? undefined : expiredError()
      conditions.push({ keys: fence.reads, names: stateTable, refusal })
      return true
    },
    idle: () => undefined,
    closed: () => undefined,
    conditions,
  }
}
