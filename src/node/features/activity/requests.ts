/**
 * Executes the requests of the SQL functions in views.sql and signals.sql. Any role can send any request, so the request is validated here, and the
 * response contains only what the role may see.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { nodeId, nodeName } from '../../../core/ids.ts'
import type { ClusterActivity } from './cluster-activity.ts'
import type { Database } from './last-known.ts'
import { mergeLocks, mergeProcesses, restrictTo, type Reader } from './merge.ts'

export interface ActivityRequest {
  /** Set by `allwrite.ask_nodes`, so the client cannot choose it. */
  readonly reader: Reader
  readonly about: unknown
  readonly pid: unknown
}

/** The requests that other features execute. */
const forwardedTypes: ReadonlySet<string> = new Set([
  'client-counts',
  'missed-notifications',
  'sequence-order',
  'sequence-positions',
  'slots',
  'statement-statistics',
])

/** @returns the result, and the names of the nodes that did not respond */
export const executeRequest = async (
  activity: ClusterActivity,
  database: Database,
  { reader, about, pid }: ActivityRequest,
): Promise<{ readonly result: unknown; readonly missing: string }> => {
  const respond = (result: unknown, missing: readonly number[] = []) => ({
    result,
    missing: missing.map((node) => nodeName(nodeId(node))).join(', '),
  })
  const [type = '', ...words] = String(about).split(' ')
  if (forwardedTypes.has(type))
    return respond(await activity.forward(type, { databaseOid: database.oid, role: reader.name, words }))
  if (type === 'probe' && typeof pid === 'number') {
    const { missing, sent } = await activity.signal({ pid, signal: type, sender: reader.name }, database)
    const unknown = missing.filter((node) => words.includes(String(node)))
    return respond({ ended: sent === null && unknown.length === 0 }, unknown)
  }
  switch (about) {
    case 'local sessions':
      return respond(restrictTo(reader, mergeProcesses(await activity.readLocal())))
    case 'local backends': {
      const processes = mergeProcesses(await activity.readLocal())
      return respond(
        restrictTo(
          reader,
          processes.map((one) => ({ ...one, pid: activity.pids.localPid(one.pid) ?? one.pid })),
        ),
      )
    }
    case 'local pid':
      return respond(activity.pids.localPid(Number(pid)) ?? null)
    case 'cluster pid':
      return respond(activity.pids.clusterPid(Number(pid)))
    case 'sessions':
    case 'sessions and blockers': {
      const { snapshots, missing } = await (about === 'sessions'
        ? activity.read('sessions', database)
        : activity.read('blockers', database, 'all regions'))
      return respond(restrictTo(reader, mergeProcesses(snapshots)), missing)
    }
    case 'blockers': {
      const { snapshots, missing } = await activity.read('blockers', database)
      const blocked = mergeProcesses(snapshots).filter(({ blocked_by }) => blocked_by.length > 0)
      return respond(blocked.map((process) => ` ${process.pid}=${process.blocked_by.join()}`).join(''), missing)
    }
    case 'locks': {
      const { snapshots, missing } = await activity.read('locks', database)
      return respond(mergeLocks(snapshots), missing)
    }
    case 'cancel':
    case 'terminate': {
      if (typeof pid !== 'number' || pid <= 0) return respond({ sent: null })
      const { missing, ...result } = await activity.signal({ pid, signal: about, sender: reader.name }, database)
      return respond(result, missing)
    }
    default:
      throw new AllwriteError('configuration', 'unknown request')
  }
}
