/**
 * Builds a substitute snapshot for a node that did not respond, from replicated rows: its sessions in the PID registry (features/pid-registry) and its
 * advisory locks (features/advisory-locks).
 *
 * A job queue releases the jobs of a worker whose PID or lock is not listed. These rows are deleted only once the worker can no longer commit, so a
 * worker on a slow node keeps its jobs.
 *
 * @module
 */
import type { Query } from '../../feature-api.ts'
import type { Snapshot } from './snapshot.ts'

const lastKnownSql = `SELECT json_build_object(
  'processes', ARRAY(SELECT to_json(p) FROM (
    SELECT d.oid AS datid, d.datname, s.pid, s.role AS usename, s.application_name, s.backend_start, '' AS query, 'client backend' AS backend_type,
           NULL AS backend_xid, NULL AS backend_xmin, NULL AS wait_event, 'client' AS kind, '{}'::int4[] AS blocked_by
      FROM allwrite.living_session s WHERE s.node = $1) p),
  'locks', ARRAY(SELECT to_json(l) FROM (
    SELECT 'advisory' AS locktype, d.oid AS database, NULL AS relation, (k.key >> 32 & 4294967295)::oid AS classid, (k.key & 4294967295)::oid AS objid,
           k.space AS objsubid, NULL AS virtualxid, NULL AS virtualtransaction, NULL AS pid,
           CASE WHEN (k.state ->> 'shared')::boolean THEN 'ShareLock' ELSE 'ExclusiveLock' END AS mode, true AS granted, false AS fastpath
      FROM allwrite.advisory_lock k WHERE k.state -> 'holders' @> to_jsonb($1::int4)) l))::text AS snapshot
  FROM pg_database d WHERE d.datname = current_database()`

/** Stands in a lock's row for the sessions that are on their way to another node (features/advisory-locks/lock-state.ts). */
export const parkedHolder = 0

/** @param query runs in the reader's database */
export const readLastKnown = async (query: Query, node: number): Promise<Snapshot> => {
  const [row] = await query(lastKnownSql, [node])
  const known = JSON.parse(row?.['snapshot'] ?? '') as Pick<Snapshot, 'processes' | 'locks'>
  return { ...known, node, nextXid: 0, reports: [] }
}
