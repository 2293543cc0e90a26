/**
 * The actions that backtrack all databases to an earlier time. queue.ts executes a backtrack.
 *
 * @module
 */
import { invalidValue, RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { onCluster, type Actions, type RdsRequest } from '../request.ts'
import type { BacktrackRecord } from '../../model/rds-state.ts'
import { requireClusterStatus } from './topology.ts'

const recordsKept = 100

const describe = (request: RdsRequest, { id, toMs, fromMs, createdMs, status }: BacktrackRecord): XmlFields => ({
  DBClusterIdentifier: request.clusterName,
  BacktrackIdentifier: id,
  BacktrackTo: new Date(toMs),
  BacktrackedFrom: fromMs === undefined ? undefined : new Date(fromMs),
  BacktrackRequestCreationTime: new Date(createdMs),
  Status: status,
})

function targetTimeOf(request: RdsRequest): number {
  const { parameters, status } = request
  const wantedMs = parameters.time('BacktrackTo')
  if (request.host.options.backtrackMs === undefined)
    throw new RdsError(
      'InvalidDBClusterStateFault',
      'Backtrack is disabled. Start the cluster with --backtrack-window.',
    )
  if (wantedMs > Date.now()) throw invalidValue('BacktrackTo is in the future.')
  if (status.backtrack === undefined)
    throw new RdsError('InvalidDBClusterStateFault', 'No node has reported its earliest backtrack time yet. Try again.')
  const { earliestTime } = status.backtrack
  if (wantedMs >= Date.parse(earliestTime)) return wantedMs
  if (parameters.flag('UseEarliestTimeOnPointInTimeUnavailable')) return Date.parse(earliestTime)
  throw invalidValue(`BacktrackTo is before the earliest backtrack time, ${earliestTime}.`)
}

export const backtrackActions: Actions = {
  BacktrackDBCluster: {
    parameters: ['DBClusterIdentifier', 'BacktrackTo', 'Force', 'UseEarliestTimeOnPointInTimeUnavailable'],
    resources: onCluster,
    async run(request) {
      requireClusterStatus(request, request.state)
      const toMs = targetTimeOf(request)
      const record: BacktrackRecord = { id: request.id, createdMs: Date.now(), toMs, status: 'pending' }
      await request.change((draft) => {
        requireClusterStatus(request, draft)
        draft.backtracks = [...draft.backtracks, { ...record }].slice(-recordsKept)
        request.enqueue(draft, 'backtrack', record.id)
      })
      return describe(request, record)
    },
  },
  DescribeDBClusterBacktracks: {
    parameters: ['DBClusterIdentifier', 'BacktrackIdentifier', ...listingParameters],
    resources: onCluster,
    run(request) {
      request.requireCluster()
      const id = request.parameters.optionalIdentifier('BacktrackIdentifier')
      const records = request.state.backtracks.filter((record) => id === undefined || record.id === id)
      if (id !== undefined && records.length === 0)
        throw new RdsError('DBClusterBacktrackNotFoundFault', `Backtrack ${id} not found.`)
      const newestFirst = (record: BacktrackRecord): string =>
        `${Number.MAX_SAFE_INTEGER - record.createdMs} ${record.id}`
      const { page, Marker } = pageOf(records, request.parameters, newestFirst, {
        'db-cluster-backtrack-id': (record) => record.id,
        'db-cluster-backtrack-status': (record) => record.status,
      })
      return {
        DBClusterBacktracks: new NamedList(
          'DBClusterBacktrack',
          page.map((one) => describe(request, one)),
        ),
        Marker,
      }
    },
  },
}
