/**
 * The actions on instances. An instance is a node. Its identifier is the node's name, unless a client has chosen one.
 *
 * @module
 */
import { deriveId } from '../../../aws/cluster-access.ts'
import { listenHost, nodePort, nodesMax } from '../../config/options.ts'
import { retentionDaysOf } from '../backups.ts'
import { invalidValue, RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { engine, onCluster, type Actions, type RdsRequest, type ResourceName } from '../request.ts'
import { emptyResource, type RdsState } from '../../model/rds-state.ts'
import { commonAttributes, storeAttributes, tagListOf, type AttributeTypes } from './attributes.ts'
import {
  editInstance,
  findInstance,
  instancesOf,
  promotionTierOf,
  requireClusterStatus,
  requireEngineVersion,
  zonesOf,
  type Instance,
} from './topology.ts'

const attributeTypes: AttributeTypes = {
  ...commonAttributes,
  AvailabilityZone: 'text',
  CACertificateIdentifier: 'text',
  DBInstanceClass: 'text',
  DBParameterGroupName: 'text',
  PromotionTier: { max: 15 },
  PubliclyAccessible: 'flag',
}

const idOf = ({ parameters }: RdsRequest): string => parameters.identifier('DBInstanceIdentifier')
const onInstance = (request: RdsRequest): [ResourceName] => [['db', idOf(request)]]

/** Returns the address of a node. Only this machine's nodes can be reached from outside, and only with `--listen-nodes`. */
export function addressOf(request: RdsRequest, node: number): { readonly Address: string; readonly Port: number } {
  const { options, cluster } = request.host
  const isPublic = options.listenNodes && cluster.file.members.includes(node)
  return { Address: isPublic ? request.hostName : listenHost, Port: nodePort(request.basePort, node) }
}

function describe(request: RdsRequest, { record, node, status }: Instance): XmlFields {
  const { declared, server } = request
  const {
    DBParameterGroupName,
    DBSubnetGroupName = declared.DBSubnetGroupName,
    EnablePerformanceInsights,
    ...plain
  } = record.attributes
  const groups = DBParameterGroupName === undefined ? [] : [{ DBParameterGroupName, ParameterApplyStatus: 'in-sync' }]
  return {
    DBInstanceClass: 'db.allwrite',
    AvailabilityZone: node && zonesOf(request, node.machine)[0],
    ...plain,
    PromotionTier: promotionTierOf(record),
    // As in Aurora, only the cluster spans zones.
    MultiAZ: false,
    BackupRetentionPeriod: retentionDaysOf(request),
    DBInstanceIdentifier: record.id,
    DBInstanceArn: request.arn('db', record.id),
    DbiResourceId: record.resourceId,
    DBClusterIdentifier: request.clusterName,
    DBInstanceStatus: status,
    Engine: engine,
    EngineVersion: server.version,
    DBName: declared.DatabaseName,
    MasterUsername: declared.MasterUsername,
    Endpoint: node && record.node !== undefined ? addressOf(request, record.node) : undefined,
    InstanceCreateTime: record.createdMs === undefined ? undefined : new Date(record.createdMs),
    IAMDatabaseAuthenticationEnabled: true,
    StorageEncrypted: declared.StorageEncrypted,
    KmsKeyId: declared.KmsKeyId,
    DBParameterGroups: new NamedList('DBParameterGroup', groups),
    DBSubnetGroup: DBSubnetGroupName === undefined ? undefined : { DBSubnetGroupName },
    PerformanceInsightsEnabled: EnablePerformanceInsights,
    TagList: tagListOf(record),
  }
}

/** Applies an edit that returns the instance, and describes the instance as it is right after the edit. */
async function change(request: RdsRequest, edit: (draft: RdsState) => string): Promise<XmlFields> {
  let described: XmlFields = {}
  await request.change((draft) => {
    described = describe(request, findInstance(request, edit(draft), draft))
  })
  return { DBInstance: described }
}

function requireStatus({ record, status }: Instance, isAllowed: (status: string) => boolean): void {
  if (!isAllowed(status)) throw new RdsError('InvalidDBInstanceState', `The instance ${record.id} is ${status}.`)
}

/** Also deletes the records of nodes that a command has removed, because one of them may have this identifier. */
function claimIdentifier(request: RdsRequest, draft: RdsState, id: string): void {
  const instances = instancesOf(request, draft)
  if (instances.some(({ record }) => record.id === id))
    throw new RdsError('DBInstanceAlreadyExists', `The instance ${id} already exists.`)
  if (/^n\d+$/.test(id)) throw invalidValue(`The identifier ${id} is reserved for a node. Choose another one.`)
  draft.instances = draft.instances.filter((stored) => instances.some(({ record }) => record === stored))
}

function create(request: RdsRequest, draft: RdsState): string {
  const { parameters } = request
  const id = parameters.newIdentifier('DBInstanceIdentifier')
  parameters.choice('Engine', [engine])
  requireEngineVersion(request)
  requireClusterStatus(request, draft)
  claimIdentifier(request, draft, id)
  if (instancesOf(request, draft).length >= nodesMax)
    throw new RdsError('InstanceQuotaExceeded', `A cluster can have at most ${nodesMax} instances.`)
  const resourceId = `db-${deriveId(request.clusterResourceId, request.id, 26)}`
  const record = { ...emptyResource(), id, resourceId, createdMs: Date.now() }
  storeAttributes(record, parameters, attributeTypes)
  draft.instances.push(record)
  request.enqueue(draft, 'createInstance', id)
  return id
}

function remove(request: RdsRequest, draft: RdsState): string {
  const id = idOf(request)
  const instance = editInstance(request, id, draft)
  // Terraform recognizes this text.
  if (instance.status === 'deleting')
    throw new RdsError('InvalidDBInstanceState', `The instance ${id} is already being deleted.`)
  const remains = ({ record, node, status }: Instance): boolean =>
    record.id !== id && node?.state === 'serving' && status !== 'deleting'
  if (instance.node !== undefined && !instancesOf(request, draft).some(remains))
    throw new RdsError('InvalidDBClusterStateFault', `Cannot delete ${id}: no other instance is serving the data.`)
  request.enqueue(draft, 'deleteInstance', id)
  return id
}

function reboot(request: RdsRequest, draft: RdsState): string {
  const id = idOf(request)
  const instance = editInstance(request, id, draft)
  if (request.parameters.flag('ForceFailover'))
    throw new RdsError('InvalidParameterCombination', 'ForceFailover is not supported. Use FailoverDBCluster.')
  requireStatus(
    instance,
    (status) => instance.node !== undefined && ['available', 'failed', 'stopped'].includes(status),
  )
  const others = request.status.nodes.filter((node) => node.id !== instance.node?.id)
  if (others.length > 0 && !others.some(({ state }) => state === 'serving'))
    throw new RdsError('InvalidDBInstanceState', `Cannot reboot ${id}: no other instance is serving.`)
  request.enqueue(draft, 'rebootInstance', id)
  return id
}

function modify(request: RdsRequest, draft: RdsState): string {
  const { parameters } = request
  const instance = editInstance(request, idOf(request), draft)
  const { record } = instance
  requireEngineVersion(request)
  storeAttributes(record, parameters, attributeTypes)
  if ((parameters.optionalIdentifier('NewDBInstanceIdentifier') ?? record.id) === record.id) return record.id
  // Queued changes refer to the instance by its identifier.
  requireStatus(instance, (status) => !['creating', 'deleting', 'rebooting'].includes(status))
  const id = parameters.newIdentifier('NewDBInstanceIdentifier')
  if (id !== instance.node?.id) claimIdentifier(request, draft, id)
  return (record.id = id)
}

export const instanceActions: Actions = {
  DescribeDBInstances: {
    parameters: ['DBInstanceIdentifier', ...listingParameters],
    resources: ({ parameters }) => [['db', parameters.optionalIdentifier('DBInstanceIdentifier')]],
    run(request) {
      const id = request.parameters.optionalIdentifier('DBInstanceIdentifier')
      const instances = id === undefined ? instancesOf(request) : [findInstance(request, id)]
      const { page, Marker } = pageOf(instances, request.parameters, ({ record }) => record.id, {
        'db-cluster-id': () => request.clusterName,
        'db-instance-id': ({ record }) => record.id,
        'dbi-resource-id': ({ record }) => record.resourceId,
        domain: () => [],
        engine: () => engine,
      })
      return {
        DBInstances: new NamedList(
          'DBInstance',
          page.map((one) => describe(request, one)),
        ),
        Marker,
      }
    },
  },
  CreateDBInstance: {
    parameters: [
      'DBInstanceIdentifier',
      'DBClusterIdentifier',
      'Engine',
      'EngineVersion',
      'Tags',
      ...Object.keys(attributeTypes),
    ],
    resources: (request) => [...onInstance(request), ...onCluster(request)],
    run: (request) => change(request, (draft) => create(request, draft)),
  },
  DeleteDBInstance: {
    parameters: ['DBInstanceIdentifier', 'SkipFinalSnapshot', 'DeleteAutomatedBackups'],
    resources: onInstance,
    run: (request) => change(request, (draft) => remove(request, draft)),
  },
  RebootDBInstance: {
    parameters: ['DBInstanceIdentifier', 'ForceFailover'],
    resources: onInstance,
    run: (request) => change(request, (draft) => reboot(request, draft)),
  },
  ModifyDBInstance: {
    parameters: [
      'DBInstanceIdentifier',
      'NewDBInstanceIdentifier',
      'ApplyImmediately',
      'EngineVersion',
      ...Object.keys(attributeTypes),
    ],
    resources: (request) => [
      ...onInstance(request),
      ['db', request.parameters.optionalIdentifier('NewDBInstanceIdentifier') ?? idOf(request)],
    ],
    run: (request) => change(request, (draft) => modify(request, draft)),
  },
}
