/**
 * Reads the processes and locks of this node's server, and adds what only the agent knows about them. All process IDs in a snapshot are cluster-wide.
 *
 * @module
 */
import { mayBeInternalSql } from '../../../core/activity/internal-sql.ts'
import { ownWaitType } from '../../../core/activity/load.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import {
  agentRole,
  type ClientDescription,
  type LockReport,
  type NodeServices,
  type Query,
  type SessionActivity,
} from '../../feature-api.ts'

/** A row of pg_stat_activity. Only the columns that the agent interprets are listed. */
export interface Process {
  readonly [column: string]: unknown
  readonly pid: number
  readonly usename: string | null
  readonly backend_type: string | null
  readonly backend_xid: string | null
  readonly backend_xmin: string | null
  readonly wait_event: string | null
  /** `client`: a client's session. `worker`: its parallel worker. `cluster`: a process of Allwrite. `server`: a background process of PostgreSQL. */
  readonly kind: 'client' | 'worker' | 'cluster' | 'server'
  /** Empty unless the snapshot includes locks. */
  readonly blocked_by: readonly number[]
}

/** A row of pg_locks. Only the columns that the agent interprets are listed. */
export interface Lock {
  readonly [column: string]: unknown
  readonly locktype: string
  readonly database: string | null
  readonly relation: string | null
  readonly classid: string | null
  readonly objid: string | null
  readonly objsubid: number | null
  readonly virtualxid: string | null
  readonly virtualtransaction: string | null
  readonly pid: number | null
  readonly mode: string
  readonly granted: boolean
}

export interface Snapshot {
  readonly node: number
  /** The server's next transaction ID, as 32 bits. */
  readonly nextXid: number
  readonly processes: readonly Process[]
  readonly locks: readonly Lock[]
  readonly reports: readonly LockReport[]
}

/** What a snapshot includes. Reading locks briefly blocks the server's lock manager, so `sessions` omits them, and `blockers` returns only advisory locks. */
export type Detail = 'sessions' | 'blockers' | 'locks'

/** Takes the detail. `age()` counts back from the next transaction ID. */
const snapshotSql = `SELECT json_build_object(
  'nextXid', (age('3'::xid)::int8 + 3) & 4294967295,
  'processes', ARRAY(SELECT to_json(p) FROM (
    SELECT datid, datname, pid, leader_pid, usename, application_name, client_port, backend_start, xact_start,
           query_start, state_change, wait_event_type, wait_event, state, backend_xid, backend_xmin, query_id::text, query, backend_type,
           CASE WHEN usename IN ('${agentRole}', '${proxyRole}') THEN 'cluster' WHEN backend_type IN ('client backend', 'walsender') THEN 'client'
                WHEN backend_type = 'parallel worker' THEN 'worker' ELSE 'server' END AS kind,
           ARRAY(SELECT b FROM unnest(CASE WHEN $1 <> 'sessions' AND wait_event_type = 'Lock' THEN allwrite.raw_pg_blocking_pids(pid) END) b) AS blocked_by
      FROM pg_stat_activity WHERE pid <> allwrite.raw_pg_backend_pid()) p),
  'locks', ARRAY(SELECT to_json(l) FROM (
    SELECT locktype, database, relation, page, tuple, virtualxid, transactionid, classid, objid, objsubid, virtualtransaction, pid,
           mode, granted, fastpath, waitstart
      FROM pg_lock_status()
     WHERE $1 <> 'sessions' AND ($1 = 'locks' OR locktype = 'advisory') AND pid IS DISTINCT FROM allwrite.raw_pg_backend_pid()) l))::text AS snapshot`

/** Returns the server's text of a session's query, unless that may be one of Allwrite's own statements. */
export const clientQuery = (query: string, { statement }: SessionActivity): string =>
  mayBeInternalSql(query) ? statement : query

/** Returns the columns in which a session, as its client sees it, differs from its backend. */
const clientColumns = ({ state, query }: Process, activity: SessionActivity): object => {
  const { wait, statement, isBackendBusy, isInTransaction } = activity
  // The session has turned track_activities off.
  if (state === 'disabled') return {}
  if (state !== 'active' && wait !== undefined) {
    const start = new Date(wait.requestStart).toISOString()
    const event = { wait_event_type: ownWaitType, wait_event: wait.event }
    return { state: 'active', query: statement, query_start: start, state_change: start, ...event }
  }
  if (state === 'fastpath function call') return { state: 'active', query: statement }
  const shown = { query: clientQuery(String(query), activity) }
  if (state !== 'idle in transaction' || shown.query === query) return shown
  // The server saw the backend between two of the agent's statements, and the commit has proceeded since.
  if (isBackendBusy) return { ...shown, state: 'active', wait_event_type: null, wait_event: null }
  return isInTransaction ? shown : { ...shown, state: 'idle', xact_start: null }
}

export interface SnapshotSources extends Pick<NodeServices, 'node' | 'pids' | 'clients' | 'lockReporters'> {
  readonly query: Query
  /** The backends that are polling for a monitoring view's rows. They are shown as running, not as sleeping. */
  readonly readers: ReadonlySet<number>
}

/** Asks the session threads what their clients are doing. */
export const describeClients = async (
  clients: NodeServices['clients'],
): Promise<ReadonlyMap<number, ClientDescription>> =>
  new Map(await Promise.all([...clients].map(async ([pid, client]) => [pid, await client.describe()] as const)))

export const readSnapshot = async (sources: SnapshotSources, detail: Detail): Promise<Snapshot> => {
  const { node, pids, clients, readers } = sources
  const earlierReaders = new Set(readers)
  const [row] = await sources.query(snapshotSql, [detail])
  const read = JSON.parse(row?.['snapshot'] ?? '') as Pick<Snapshot, 'nextXid' | 'processes' | 'locks'>
  const described = await describeClients(clients)
  const processes = read.processes.map((process): Process => {
    const { pid, leader_pid: leader, blocked_by: blockers } = process
    const { address, activity } = described.get(pid) ?? {}
    return {
      ...process,
      pid: pids.clusterPid(pid),
      leader_pid: typeof leader === 'number' ? pids.clusterPid(leader) : null,
      // A prepared transaction blocks as zero.
      blocked_by: blockers.map((blocker) => blocker && pids.clusterPid(blocker)),
      backend_start: pids.startOf(pid) ?? process['backend_start'],
      ...(address && { client_addr: address.host, client_port: address.port }),
      ...(activity && { ...clientColumns(process, activity), client_kind: activity.client }),
      ...((earlierReaders.has(pid) || readers.has(pid)) && { wait_event_type: null, wait_event: null }),
    }
  })
  const reports = [...sources.lockReporters].flatMap((report) => report())
  const withClusterPid = <Row extends { readonly pid: number | null }>(row: Row): Row => ({
    ...row,
    pid: row.pid && pids.clusterPid(row.pid),
  })
  return { ...read, node, processes, locks: read.locks.map(withClusterPid), reports: reports.map(withClusterPid) }
}
