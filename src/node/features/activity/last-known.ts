/**
 * Builds a substitute snapshot for a node that did not respond, or for the sessions that are between two nodes, from replicated rows: its sessions in the PID registry (features/pid-registry) and its
 * advisory locks (features/advisory-locks).
 *
 * A job queue releases the jobs of a worker whose PID or lock is not listed. These rows are deleted only once the worker can no longer commit, so a
 * worker on a slow node keeps its jobs.
 *
 * @module
 */
import { parkedHolder } from '../../../core/write-nodes.ts'
import type { NodeApi, Query } from '../../feature-api.ts'
import type { Lock, Process, Snapshot } from './snapshot.ts'

/** How long a reader waits to learn whether a session has moved, in ms. Monitoring must work without the journal. */
const catchUpMsMax = 500

const isPooled = `split_part(s.signal, ' ', 1) <> ''`
/** True for a session that is parked, or has left its first backend. It may have arrived on a node just after that one's snapshot. */
const hasMoved = `(s.node <= ${parkedHolder} OR split_part(s.signal, ' ', 2) <> s.pid::text)`

const lastKnownSql = (sessions: string, locks: string): string => `SELECT json_build_object(
  'processes', ARRAY(SELECT to_json(p) FROM (
    SELECT d.oid AS datid, d.datname, s.pid, s.role AS usename, s.application_name, s.backend_start, '' AS query, 'client backend' AS backend_type,
           NULL AS backend_xid, NULL AS backend_xmin, NULL AS wait_event, 'client' AS kind, '{}'::int4[] AS blocked_by, ${hasMoved} AS has_moved
      FROM allwrite.living_session s WHERE ${sessions}) p),
  'locks', ARRAY(SELECT to_json(l) FROM (
    SELECT 'advisory' AS locktype, d.oid AS database, NULL AS relation, (k.key >> 32 & 4294967295)::oid AS classid, (k.key & 4294967295)::oid AS objid,
           k.space AS objsubid, NULL AS virtualxid, NULL AS virtualtransaction,
           (SELECT min(s.pid) FROM jsonb_array_elements(k.state -> 'listings') l, allwrite.living_session s
             WHERE split_part(s.signal, ' ', 1) = l ->> 'connection' AND s.node = $1 AND l -> 'node' = to_jsonb($1::int4)) AS pid,
           CASE WHEN (k.state ->> 'shared')::boolean THEN 'ShareLock' ELSE 'ExclusiveLock' END AS mode, true AS granted, false AS fastpath
      FROM allwrite.advisory_lock k WHERE ${locks} AND k.state -> 'holders' @> to_jsonb($1::int4)) l))::text AS snapshot
  FROM pg_database d WHERE d.datname = current_database()`

const ofNodeSql = lastKnownSql('s.node = $1::int4', 'true')
const unlistedSql = lastKnownSql(`${isPooled} AND s.pid <> ALL ($2::int4[])`, '$3')

interface Rows {
  readonly processes: readonly Process[]
  readonly locks: readonly Lock[]
}

/** The reader's database. */
export interface Database {
  readonly oid: string
  readonly query: Query
  readonly nodeApi: Pick<NodeApi, 'catchUp'>
}

const read = async ({ query }: Database, sql: string, values: unknown[]): Promise<Rows> =>
  JSON.parse((await query(sql, values))[0]?.['snapshot'] ?? '') as Rows

export const readLastKnown = async (database: Database, node: number): Promise<Snapshot> => ({
  ...(await read(database, ofNodeSql, [node])),
  node,
  nextXid: 0,
  reports: [],
})

/** Returns the sessions that the snapshots lack because they are moving, and the parked locks. Call it after all snapshots are taken. */
export async function readMoving(
  database: Database,
  snapshots: readonly Snapshot[],
  withLocks: boolean,
): Promise<Rows> {
  const values = [parkedHolder, snapshots.flatMap(({ processes }) => processes.map(({ pid }) => pid)), withLocks]
  let rows = await read(database, unlistedSql, values)
  // Such a session has either ended, or this node has not applied its parking yet.
  if (rows.processes.some((process) => process['has_moved'] !== true)) {
    await database.nodeApi.catchUp(AbortSignal.timeout(catchUpMsMax)).catch(() => undefined)
    rows = await read(database, unlistedSql, values)
  }
  return { ...rows, processes: rows.processes.filter((process) => process['has_moved'] === true) }
}

/** Returns true if the session may be between two backends. */
export const mayBeMoving = async ({ query }: Database, pid: number): Promise<boolean> =>
  (await query(`SELECT FROM allwrite.living_session s WHERE s.pid = $1 AND ${isPooled} AND ${hasMoved}`, [pid]))
    .length > 0
