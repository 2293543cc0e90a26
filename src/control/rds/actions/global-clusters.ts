/**
 * The actions on the global cluster. A cluster with several regions is a global cluster of the same name. Each region
 * is a member, whose ARN contains the region's name.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { RegionMove } from '../../model/regions.ts'
import type { RdsHost } from '../host.ts'
import { errorText, RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { engine, type Actions, type RdsRequest, type ResourceName } from '../request.ts'
import { tagListOf } from './attributes.ts'

/** A secondary region that has not reported for this long is not shown as connected, in ms. */
const contactAgeMsMax = 10_000

/** How long a request waits for the preconditions of a move, in ms. The AWS CLI repeats a request after 60 s. */
const preconditionsMsMax = 45_000

/**
 * The move that a supervisor has accepted, until the new primary region is ready. Moves do not use the queue, because a
 * failover runs while the registry is unavailable.
 */
const acceptedMoves = new WeakMap<RdsHost, RegionMove>()

export const isGlobal = ({ host }: RdsRequest): boolean => host.machines.regions.status().length > 1

/** @throws RdsError */
export function requireGlobalCluster(request: RdsRequest, id: string): void {
  if (id === request.clusterName && isGlobal(request)) return
  const hint = isGlobal(request)
    ? `It is called "${request.clusterName}".`
    : 'Add a region with "allwrite join --region".'
  throw new RdsError('GlobalClusterNotFoundFault', `Global cluster ${id} not found. ${hint}`)
}

const memberArn = (request: RdsRequest, region: string): string => request.arn('cluster', request.clusterName, region)

function describe(request: RdsRequest): XmlFields {
  const { clusterName } = request
  const regions = request.host.machines.regions.status()
  const secondaries = regions.filter(({ role }) => role === 'secondary').map(({ name }) => memberArn(request, name))
  const members = regions.map(({ name, role, contactAgeMs }) => ({
    DBClusterArn: memberArn(request, name),
    IsWriter: role === 'primary',
    Readers: role === 'primary' ? secondaries : [],
    GlobalWriteForwardingStatus: role === 'primary' ? undefined : 'enabled',
    SynchronizationStatus: (contactAgeMs ?? Infinity) <= contactAgeMsMax ? 'connected' : 'pending-resync',
  }))
  const move = request.host.machines.regions.move ?? acceptedMoves.get(request.host)
  const Status = move === undefined ? 'available' : move.isFailover ? 'failing-over' : 'switching-over'
  return {
    GlobalClusterIdentifier: clusterName,
    GlobalClusterArn: request.arn('global-cluster', clusterName),
    GlobalClusterResourceId: request.clusterResourceId,
    Status,
    FailoverState: move && {
      Status,
      FromDbClusterArn: memberArn(request, move.from),
      ToDbClusterArn: memberArn(request, move.to),
      IsDataLossAllowed: move.isFailover,
    },
    Engine: engine,
    EngineVersion: request.server.version,
    StorageEncrypted: request.declared.StorageEncrypted,
    GlobalClusterMembers: new NamedList('GlobalClusterMember', members),
    TagList: tagListOf(request.state.globalCluster),
  }
}

/** Returns the region that TargetDbClusterIdentifier names. @throws RdsError */
function targetRegionOf(request: RdsRequest): string {
  requireGlobalCluster(request, request.parameters.identifier('GlobalClusterIdentifier'))
  const wanted = request.parameters.required('TargetDbClusterIdentifier')
  const regions = request.host.machines.regions.status().map(({ name }) => name)
  const region = regions.find((name) => memberArn(request, name) === wanted)
  if (region !== undefined) return region
  const members = regions.map((name) => memberArn(request, name)).join(', ')
  throw new RdsError('DBClusterNotFoundFault', `DBCluster ${wanted} not found. The members are ${members}.`)
}

/** Starts a move, and responds as soon as its preconditions hold. A region command reports no progress before that. */
async function movePrimary(request: RdsRequest, isFailover: boolean): Promise<XmlFields> {
  const { host } = request
  const move = { from: host.machines.regions.primary, to: targetRegionOf(request), isFailover }
  const action = isFailover ? 'failover' : 'switchover'
  const log = (text: string): void => host.log(`RDS API: ${action} ${move.to}: ${text}`)
  const accepted = new Promise<void>((resolve, reject) => {
    const onProgress = (text: string): void => {
      log(text)
      if (move.from !== move.to) acceptedMoves.set(host, move)
      resolve()
    }
    host.commands
      .changeRegions({ action, region: move.to, allowDataLoss: isFailover }, onProgress)
      .finally(() => acceptedMoves.get(host) === move && acceptedMoves.delete(host))
      .then(resolve, (thrown: unknown) => {
        log(`failed: ${errorText(thrown)}`)
        reject(new RdsError('InvalidGlobalClusterStateFault', errorText(thrown)))
      })
  })
  const timeout = delay(preconditionsMsMax, false, { ref: false })
  if (await Promise.race([accepted.then(() => true), timeout])) return { GlobalCluster: describe(request) }
  throw new RdsError('ServiceUnavailable', `The ${action} has not started yet, but it still may. Repeat the request.`)
}

const moveParameters = ['GlobalClusterIdentifier', 'TargetDbClusterIdentifier']

const onGlobalCluster = ({ parameters }: RdsRequest): [ResourceName, ResourceName] => [
  ['global-cluster', parameters.identifier('GlobalClusterIdentifier')],
  ['cluster', parameters.identifier('TargetDbClusterIdentifier')],
]

export const globalClusterActions: Actions = {
  SwitchoverGlobalCluster: {
    parameters: moveParameters,
    resources: onGlobalCluster,
    run: (request) => movePrimary(request, false),
  },
  FailoverGlobalCluster: {
    parameters: [...moveParameters, 'AllowDataLoss', 'Switchover'],
    resources: onGlobalCluster,
    run(request) {
      const allowsDataLoss = request.parameters.flag('AllowDataLoss') === true
      if (allowsDataLoss && request.parameters.flag('Switchover'))
        throw new RdsError('InvalidParameterCombination', 'Specify either AllowDataLoss or Switchover.')
      // As in Aurora, a failover that may lose no data is a switchover.
      return movePrimary(request, allowsDataLoss)
    },
  },
  DescribeGlobalClusters: {
    parameters: ['GlobalClusterIdentifier', ...listingParameters],
    resources: ({ clusterName }) => [['global-cluster', clusterName]],
    run(request) {
      const id = request.parameters.optionalIdentifier('GlobalClusterIdentifier')
      if (id !== undefined) requireGlobalCluster(request, id)
      const { page } = pageOf(isGlobal(request) ? [request.clusterName] : [], request.parameters, (name) => name, {
        'db-cluster-id': (name) => name,
        region: () => request.host.machines.regions.status().map(({ name }) => name),
      })
      return {
        GlobalClusters: new NamedList(
          'GlobalClusterMember',
          page.map(() => describe(request)),
        ),
      }
    },
  },
}
