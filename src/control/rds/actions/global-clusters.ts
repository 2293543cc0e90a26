/**
 * The actions on the global cluster. A cluster with several regions is a global cluster of the same name. Each region
 * is a member, whose ARN contains the region's name.
 *
 * @module
 */
import { RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { engine, type Actions, type RdsRequest } from '../request.ts'
import { tagListOf } from './attributes.ts'
import { engineVersionOf } from './topology.ts'

/** A secondary region that has not reported for this long is not shown as connected, in ms. */
const contactAgeMsMax = 10_000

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
  return {
    GlobalClusterIdentifier: clusterName,
    GlobalClusterArn: request.arn('global-cluster', clusterName),
    GlobalClusterResourceId: request.clusterResourceId,
    Status: 'available',
    Engine: engine,
    EngineVersion: engineVersionOf(request),
    StorageEncrypted: false,
    GlobalClusterMembers: new NamedList('GlobalClusterMember', members),
    TagList: tagListOf(request.state.globalCluster),
  }
}

export const globalClusterActions: Actions = {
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
