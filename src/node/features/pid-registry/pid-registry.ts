/**
 * The cluster-wide PID registry for one database on this node. A session that has read its PID gets a replicated row,
 * which shows all nodes that it is alive (schema.sql).
 *
 * Contract
 * 1. A session that has read its PID is listed in `pg_stat_activity` on every node before any data that contains the
 *    PID is visible there. It stays listed for as long as it lives.
 * 2. A node with registered sessions writes a heartbeat every second. If the heartbeats stop, any other node deletes
 *    its rows. If the node is in fact alive, those sessions are terminated and cannot commit after the deletion,
 *    because their records depend on a key that the deletion changes.
 *
 * Failure cases: if a connection is lost, the agent exits and its sessions end. The next agent deletes their rows on
 * startup.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'

import {
  createUpcallTracker,
  heartbeatMs,
  parseUpcallNotice,
  pidsPerMachine,
  watchLeases,
  type Condition,
  type LeaseServices,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallResponder,
} from '../../feature-api.ts'

export const pidRegistryTable = 'allwrite.living_session'

/**
 * The number of consecutive polls without a heartbeat that is tolerated. An expired node loses its registered sessions.
 */
const missedPollsMax = 8
/** The delay for batching the deletions of ended sessions, in ms. */
const endedMs = 100

/**
 * Deletes ended sessions and registers new ones. A PID that this node reuses overwrites its old row. Sessions that have
 * ended in the meantime are skipped.
 */
const writeSql = `WITH ended AS (DELETE FROM ${pidRegistryTable} WHERE node = $1 AND pid = ANY ($2::int4[]))
  INSERT INTO ${pidRegistryTable} AS l (pid, node, role, application_name, backend_start)
  SELECT p, $1, u.rolname, a.application_name, a.backend_start FROM unnest($3::int4[]) p, pg_stat_get_activity(p % ${pidsPerMachine}) a JOIN pg_authid u ON u.oid = a.usesysid
  ON CONFLICT (pid) DO UPDATE SET role = excluded.role, application_name = excluded.application_name, backend_start = excluded.backend_start
   WHERE l.node = excluded.node RETURNING pid::text`
const beatSql = `INSERT INTO allwrite.lock_beat AS b VALUES ($1, 1) ON CONFLICT (node) DO UPDATE SET beats = b.beats + 1`
const othersSql = `SELECT DISTINCT l.node::text, b.beats::text AS heartbeat FROM ${pidRegistryTable} l LEFT JOIN allwrite.lock_beat b USING (node) WHERE l.node <> $1`
/**
 * Increments a silent node's heartbeat counter if it is unchanged. A heartbeat that is in flight wins the conflict with
 * this update.
 */
const silentSql = `INSERT INTO allwrite.lock_beat AS b VALUES ($1, 1) ON CONFLICT (node) DO UPDATE SET beats = b.beats + 1 WHERE b.beats = $2 RETURNING 1`
export const hadSessionsSql = `SELECT FROM ${pidRegistryTable} WHERE node = $1 LIMIT 1`
const forgetSql = `DELETE FROM ${pidRegistryTable} WHERE node = $1`

export interface PidRegistryOptions extends LeaseServices {
  readonly onTaken: () => void
}

export interface PidRegistry {
  /**
   * Creates the upcall handler for a session.
   * @param pid the cluster-wide process ID
   * @param end terminates the session if other nodes presume it dead
   * @param announced called when the session reads its PID; from then on, no other connection can replace it
   */
  enter(pid: number, end: () => void, announced: () => void): SessionUpcalls
  /** Deletes the rows that this node's earlier incarnations left. */
  deleteStaleRows(): Promise<void>
  close(): void
}

interface Holder {
  readonly pid: number
  readonly end: () => void
}

export const createPidRegistry = (options: PidRegistryOptions): PidRegistry => {
  const { node, after } = options
  const fence = options.fenceOf(node)
  /** The registered sessions, by PID. */
  const parsed = new Map<number, Holder>()
  const asking = new Map<UpcallResponder, Holder>()
  const ended = new Set<number>()
  let closed = false
  let writing = false
  let stopBeating: (() => void) | undefined
  let stopWaiting: (() => void) | undefined

  const { open } = options
  const lost = (error: unknown): void => {
    if (!closed) options.onLost(AllwriteError.from(error, 'postgres'))
  }

  const beat = async (): Promise<void> => {
    if (closed || parsed.size === 0) {
      stopBeating = undefined
      return
    }
    const { internal } = await open()
    await internal.run(beatSql, [node])
    stopBeating = after(heartbeatMs, () => void beat().catch(lost))
  }

  const round = async (): Promise<void> => {
    const { internal } = await open()
    const now = [...asking]
    const gone = [...ended].filter((pid) => !now.some(([, holder]) => holder.pid === pid))
    ended.clear()
    const rows = await internal.run(writeSql, [node, gone, now.map(([, holder]) => holder.pid)])
    const here = new Set(rows.map((row) => Number(row['pid'])))
    for (const [upcall, holder] of now) {
      if (!asking.delete(upcall)) {
        // The session ended while its upcall was pending.
        if (here.has(holder.pid) && parsed.get(holder.pid) === undefined) ended.add(holder.pid)
        continue
      }
      if (here.has(holder.pid)) parsed.set(holder.pid, holder)
      upcall.answer(here.has(holder.pid))
    }
    if (parsed.size > 0) stopBeating ??= after(0, () => void beat().catch(lost))
  }

  const write = (): void => {
    stopWaiting?.()
    stopWaiting = undefined
    if (writing || closed) return
    writing = true
    round().then(() => {
      writing = false
      if (asking.size > 0) write()
      else if (ended.size > 0) writeLater()
    }, lost)
  }
  const writeLater = (): void => {
    if (!closed) stopWaiting ??= after(endedMs, write)
  }

  const stopWatching = watchLeases(
    options,
    {
      table: pidRegistryTable,
      holdersSql: othersSql,
      missedMax: () => missedPollsMax,
      async expire(run, other, heartbeat) {
        if ((await run(silentSql, [other, heartbeat])).rowCount === 1) await run(forgetSql, [other])
      },
    },
    lost,
  )

  fence.onChange(() => {
    options.onTaken()
    for (const { end } of parsed.values()) end()
    parsed.clear()
  })

  const takenForDead = (): AllwriteError =>
    new AllwriteError('unavailable', 'terminating connection because other nodes presumed its process dead', {
      sqlState: '57P01',
      detail: 'This node was unresponsive for too long, so the other nodes removed its sessions from pg_stat_activity.',
      hint: 'The transaction was rolled back. Reconnect and retry it.',
    })

  return {
    enter(pid, end, announced) {
      const holder: Holder = { pid, end }
      const tracker = createUpcallTracker({ open, onLost: lost, onOver: (upcall) => asking.delete(upcall) })
      let conditions: readonly Condition[] = []
      const ask = async (asked: UpcallRequest): Promise<void> => {
        const upcall = await tracker.begin(asked)
        if (upcall === undefined) return
        if (parsed.get(pid) === holder) return upcall.answer(true)
        upcall.deferResponse()
        asking.set(upcall, holder)
        write()
      }
      return {
        handleNotice(notice) {
          const upcall = parseUpcallNotice(notice)
          if (upcall?.kind !== 'ask' || upcall.asked.about !== 'process') return false
          if (conditions.length === 0) {
            const since = fence.at
            const refusal = (): AllwriteError | undefined => (fence.at === since ? undefined : takenForDead())
            conditions = [{ keys: fence.reads, names: pidRegistryTable, refusal }]
          }
          announced()
          ask(upcall.asked).catch(lost)
          return true
        },
        idle: tracker.end,
        closed() {
          tracker.end()
          if (parsed.get(pid) !== holder) return
          parsed.delete(pid)
          ended.add(pid)
          writeLater()
        },
        get conditions() {
          return conditions
        },
      }
    },
    async deleteStaleRows() {
      const { internal } = await open()
      await internal.run(forgetSql, [node])
    },
    close() {
      closed = true
      stopBeating?.()
      stopWatching()
      stopWaiting?.()
    },
  }
}
