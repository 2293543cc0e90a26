/**
 * The actions on cluster endpoints. The API has no field for an endpoint's port, so `Endpoint` is `host:port`.
 *
 * @module
 */
import { deriveId } from '../../../aws/cluster-access.ts'
import { endpointPorts, listenHost } from '../../config/options.ts'
import { RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { identifierOf } from '../protocol/parameters.ts'
import { NamedList } from '../protocol/xml.ts'
import { onCluster, type Actions, type RdsRequest, type ResourceName } from '../request.ts'
import { emptyResource, listenerName, type EndpointRecord, type RdsState } from '../../model/rds-state.ts'
import { storeAttributes } from './attributes.ts'
import { findPortOffsets, isListening } from './listeners.ts'
import { findInstance, instancesOf } from './topology.ts'

type Described = Readonly<{
  DBClusterIdentifier: string
  Endpoint: string
  Status: string
  EndpointType: string
  DBClusterEndpointIdentifier?: string
  DBClusterEndpointResourceIdentifier?: string
  DBClusterEndpointArn?: string
  CustomEndpointType?: string
  StaticMembers?: readonly string[]
  ExcludedMembers?: readonly string[]
}>

const idParameter = 'DBClusterEndpointIdentifier'
const idOf = ({ parameters }: RdsRequest): string => parameters.identifier(idParameter)
const onEndpoint = (request: RdsRequest): [ResourceName] => [['cluster-endpoint', idOf(request)]]

function describe(request: RdsRequest, { id, type, portOffset, members, excluded }: EndpointRecord): Described {
  const hasNodes = request.host
    .view()
    .nodes.some((node) => (members.length > 0 ? members.includes(node.id) : !excluded.includes(node.id)))
  const isOpen = isConfigured(request, id) || isListening(request, listenerName('endpoint', id), portOffset)
  const instances = instancesOf(request)
  const identifiers = (nodes: readonly number[]): string[] =>
    nodes.flatMap((node) => instances.find(({ record }) => record.node === node)?.record.id ?? [])
  return {
    DBClusterEndpointIdentifier: id,
    DBClusterIdentifier: request.clusterName,
    DBClusterEndpointResourceIdentifier: `cluster-endpoint-${deriveId(request.clusterResourceId, id, 26)}`,
    DBClusterEndpointArn: request.arn('cluster-endpoint', id),
    Endpoint: `${request.hostName}:${request.basePort + portOffset}`,
    Status: isOpen ? (hasNodes ? 'available' : 'inactive') : 'creating',
    EndpointType: 'CUSTOM',
    CustomEndpointType: type,
    StaticMembers: identifiers(members),
    ExcludedMembers: identifiers(excluded),
  }
}

/** Describes the endpoints of `--endpoint`, which the API cannot change, and those that it has created. */
function describeCustom(request: RdsRequest): readonly Described[] {
  const configured = request.host.options.endpoints.map(({ name, kind, port, members = [], excluded = [] }) => ({
    ...describe(request, {
      ...emptyResource(),
      id: name.toLowerCase(),
      type: kind === 'reader' ? 'READER' : kind === 'any' ? 'ANY' : 'WRITER',
      portOffset: port - request.basePort,
      members: [...members],
      excluded: [...excluded],
    }),
    ...(kind === 'any' && { Endpoint: `${listenHost}:${port}` }),
  }))
  return [...configured, ...request.state.endpoints.map((record) => describe(request, record))]
}

export const customEndpointsOf = (request: RdsRequest): readonly string[] =>
  describeCustom(request).map(({ Endpoint }) => Endpoint)

const isConfigured = ({ host }: RdsRequest, id: string): boolean =>
  host.options.endpoints.some(({ name }) => name.toLowerCase() === id)

/** @throws RdsError */
export function findEndpoint(request: RdsRequest, id: string, state: RdsState): EndpointRecord {
  const found = state.endpoints.find((record) => record.id === id)
  if (found !== undefined) return found
  if (isConfigured(request, id))
    throw new RdsError('InvalidDBClusterEndpointStateFault', `The endpoint ${id} is defined by --endpoint.`)
  throw new RdsError('DBClusterEndpointNotFoundFault', `DBClusterEndpoint ${id} not found.`)
}

/** Applies the request's type and members. A new list replaces both previous lists. */
function configure(request: RdsRequest, record: EndpointRecord, draft: RdsState): void {
  const { parameters } = request
  const nodesOf = (name: string): number[] =>
    (parameters.texts(name) ?? []).map((id) => {
      const { record: instance, node, status } = findInstance(request, identifierOf(id), draft)
      if (node !== undefined && instance.node !== undefined) return instance.node
      throw new RdsError('InvalidDBInstanceState', `The instance ${instance.id} is ${status}.`)
    })
  record.type = parameters.choice('EndpointType', ['READER', 'WRITER', 'ANY']) ?? record.type
  if (!parameters.has('StaticMembers') && !parameters.has('ExcludedMembers')) return
  record.members = nodesOf('StaticMembers')
  record.excluded = nodesOf('ExcludedMembers')
  if (record.members.length > 0 && record.excluded.length > 0)
    throw new RdsError('InvalidParameterCombination', 'Specify either StaticMembers or ExcludedMembers.')
}

export const endpointActions: Actions = {
  DescribeDBClusterEndpoints: {
    parameters: ['DBClusterIdentifier', idParameter, ...listingParameters],
    resources: ({ parameters, clusterName }) =>
      parameters.text(idParameter)
        ? [['cluster-endpoint', parameters.identifier(idParameter)]]
        : [['cluster', clusterName]],
    run(request) {
      request.requireCluster()
      const id = request.parameters.optionalIdentifier(idParameter)
      const { cluster, reader } = endpointPorts(request.basePort)
      const standard = Object.entries({ WRITER: cluster, READER: reader }).map(([EndpointType, port]): Described => ({
        DBClusterIdentifier: request.clusterName,
        Endpoint: `${request.hostName}:${port}`,
        Status: 'available',
        EndpointType,
      }))
      const all = [...standard, ...describeCustom(request)]
      const { page, Marker } = pageOf(
        all.filter((one) => id === undefined || one.DBClusterEndpointIdentifier === id),
        request.parameters,
        (one) => one.DBClusterEndpointIdentifier ?? (one.EndpointType === 'WRITER' ? '1' : '2'),
        {
          'db-cluster-endpoint-type': (one) => one.EndpointType,
          'db-cluster-endpoint-custom-type': (one) => one.CustomEndpointType ?? [],
          'db-cluster-endpoint-id': (one) => one.DBClusterEndpointIdentifier ?? [],
          'db-cluster-endpoint-status': (one) => one.Status,
        },
      )
      return { DBClusterEndpoints: new NamedList('DBClusterEndpointList', page), Marker }
    },
  },
  CreateDBClusterEndpoint: {
    parameters: ['DBClusterIdentifier', idParameter, 'EndpointType', 'StaticMembers', 'ExcludedMembers', 'Tags'],
    resources: (request) => [...onEndpoint(request), ...onCluster(request)],
    async run(request) {
      request.requireCluster()
      request.parameters.required('EndpointType')
      const id = request.parameters.newIdentifier(idParameter)
      const pickOffset = await findPortOffsets(request, 'DBClusterEndpointQuotaExceededFault')
      await request.change((draft) => {
        if (isConfigured(request, id) || draft.endpoints.some((other) => other.id === id))
          throw new RdsError('DBClusterEndpointAlreadyExistsFault', `The endpoint ${id} already exists.`)
        const portOffset = pickOffset(draft)
        const record: EndpointRecord = { ...emptyResource(), id, type: 'ANY', portOffset, members: [], excluded: [] }
        configure(request, record, draft)
        storeAttributes(record, request.parameters)
        draft.endpoints.push(record)
      })
      return { ...describe(request, findEndpoint(request, id, request.state)), Status: 'creating' }
    },
  },
  ModifyDBClusterEndpoint: {
    parameters: [idParameter, 'EndpointType', 'StaticMembers', 'ExcludedMembers'],
    resources: onEndpoint,
    async run(request) {
      await request.change((draft) => configure(request, findEndpoint(request, idOf(request), draft), draft))
      return { ...describe(request, findEndpoint(request, idOf(request), request.state)), Status: 'modifying' }
    },
  },
  DeleteDBClusterEndpoint: {
    parameters: [idParameter],
    resources: onEndpoint,
    async run(request) {
      let deleted = {}
      await request.change((draft) => {
        const record = findEndpoint(request, idOf(request), draft)
        deleted = describe(request, record)
        draft.endpoints = draft.endpoints.filter((other) => other !== record)
      })
      return { ...deleted, Status: 'deleting' }
    },
  },
}
