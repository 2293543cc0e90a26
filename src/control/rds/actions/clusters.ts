/**
 * The actions on the cluster.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { requestWriterTakeover, type NodeView } from '../../../proxy/index.ts'
import { verifierOfPassword } from '../../../wire/pgwire/scram-client.ts'
import { defaultIterations } from '../../../wire/pgwire/scram.ts'
import { database as firstDatabase } from '../../config/options.ts'
import { deriveHttpToken } from '../../http/http-access.ts'
import { latestRestorableTimeOf, retentionDaysOf } from '../backups.ts'
import { errorText, invalidValue, RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { engine, onCluster, type Action, type Actions, type RdsRequest } from '../request.ts'
import { callSql, type SqlCall } from '../sql.ts'
import { emptyResource, type Change, type Resource } from '../../model/rds-state.ts'
import { commonAttributes, requireUnchanged, storeAttributes, tagListOf, type AttributeTypes } from './attributes.ts'
import { customEndpointsOf } from './endpoints.ts'
import { isGlobal } from './global-clusters.ts'
import {
  clusterStatusOf,
  findInstance,
  instancesOf,
  promotionTierOf,
  requireClusterStatus,
  requireEngineVersion,
  zonesOf,
} from './topology.ts'

const attributeTypes: AttributeTypes = {
  ...commonAttributes,
  BackupRetentionPeriod: 'integer',
  DBClusterParameterGroupName: 'text',
  DeletionProtection: 'flag',
  NetworkType: 'text',
  StorageType: 'text',
  VpcSecurityGroupIds: 'texts',
}

const passwordChangeMsMax = 30_000
/** How long a failover waits until the status shows the new writer, in ms. Nodes report every 250 ms. */
const writerReportMsMax = 5_000

const backtrackSeconds = ({ host }: RdsRequest): number => Math.ceil((host.options.backtrackMs ?? 0) / 1000)

/**
 * Returns the name of the node that RDS calls the writer: the declared database's write node in the primary region. If that
 * database has none yet, another database's write node or the pinned writer stands in.
 */
function writerOf({ status, declared, host }: RdsRequest): string | undefined {
  const { primaryRegion } = host.view()
  const assigned = (status.writeNodes ?? []).filter(({ region = primaryRegion }) => region === primaryRegion)
  return (assigned.find(({ database }) => database === declared.DatabaseName) ?? assigned[0] ?? status.pinned)?.node
}

function describe(request: RdsRequest): XmlFields {
  const { state, status, clusterName, declared, server, host } = request
  const { DBClusterParameterGroupName, DBSubnetGroupName, EnablePerformanceInsights, VpcSecurityGroupIds, ...plain } =
    state.cluster.attributes
  const writer = writerOf(request)
  const members = instancesOf(request).map(({ record, node }) => ({
    DBInstanceIdentifier: record.id,
    IsClusterWriter: node !== undefined && node.id === writer,
    DBClusterParameterGroupStatus: 'in-sync',
    PromotionTier: promotionTierOf(record),
  }))
  const groups = [VpcSecurityGroupIds ?? []].flat().map((id) => ({ VpcSecurityGroupId: id, Status: 'active' }))
  const zones = zonesOf(request)
  return {
    DeletionProtection: false,
    ...plain,
    DBClusterIdentifier: clusterName,
    DBClusterArn: request.arn('cluster', clusterName),
    DbClusterResourceId: request.clusterResourceId,
    Status: clusterStatusOf(request),
    Engine: engine,
    EngineMode: 'provisioned',
    EngineVersion: server.version,
    ClusterCreateTime: server.createTime,
    DatabaseName: declared.DatabaseName,
    MasterUsername: declared.MasterUsername,
    Endpoint: request.hostName,
    ReaderEndpoint: request.hostName,
    Port: request.basePort,
    CustomEndpoints: customEndpointsOf(request),
    AvailabilityZones: new NamedList('AvailabilityZone', declared.AvailabilityZones ?? zones),
    MultiAZ: zones.length > 1,
    DBClusterMembers: new NamedList('DBClusterMember', members),
    IAMDatabaseAuthenticationEnabled: true,
    StorageEncrypted: declared.StorageEncrypted,
    KmsKeyId: declared.KmsKeyId,
    BackupRetentionPeriod: retentionDaysOf(request),
    LatestRestorableTime: latestRestorableTimeOf(host),
    BacktrackWindow: backtrackSeconds(request),
    EarliestBacktrackTime: status.backtrack?.earliestTime,
    GlobalClusterIdentifier: isGlobal(request) ? clusterName : undefined,
    DBClusterParameterGroup: DBClusterParameterGroupName,
    DBSubnetGroup: declared.DBSubnetGroupName ?? DBSubnetGroupName,
    PerformanceInsightsEnabled: EnablePerformanceInsights,
    VpcSecurityGroups: new NamedList('VpcSecurityGroupMembership', groups),
    TagList: tagListOf(state.cluster),
  }
}

const queued = (kind: Change['kind'], allowedStatuses: string[]): Action => ({
  parameters: ['DBClusterIdentifier'],
  resources: onCluster,
  async run(request) {
    await request.change((draft) => {
      requireClusterStatus(request, draft, allowedStatuses)
      request.enqueue(draft, kind, request.clusterName)
    })
    return { DBCluster: describe(request) }
  },
})

/** Moves the write nodes of all databases and the pinned writer. As in Aurora, sessions that cannot move end. */
async function makeWriter({ host, declared }: RdsRequest, node: NodeView): Promise<void> {
  const move = (database?: string) =>
    host.commands.moveWriteNode(node.id, database, { sessions: 'end', onProgress: host.log })
  await move()
  // The declared database may have had no client yet, or may not exist.
  if (declared.DatabaseName !== firstDatabase) await move(declared.DatabaseName).catch(() => undefined)
  const { pin } = host.view()
  if (pin.node !== node.id)
    await requestWriterTakeover(node, pin.epoch, deriveHttpToken(host.cluster.secrets.agentSecret))
}

async function failOver(request: RdsRequest): Promise<XmlFields> {
  requireClusterStatus(request, request.state)
  const { host, parameters } = request
  const wanted = parameters.optionalIdentifier('TargetDBInstanceIdentifier')
  const { nodes, primaryRegion } = host.view()
  const current = writerOf(request)
  const instances = wanted === undefined ? instancesOf(request) : [findInstance(request, wanted)]
  const [target] = instances
    .filter(({ status }) => status === 'available')
    .flatMap(({ record }) => {
      const node = nodes.find(({ id, serving, draining }) => id === record.node && serving && !draining)
      const isEligible =
        node !== undefined && node.region === primaryRegion && (wanted !== undefined || `n${node.id}` !== current)
      return isEligible ? [{ node, tier: promotionTierOf(record) }] : []
    })
    .toSorted((one, other) => one.tier - other.tier || one.node.lag - other.node.lag)
  if (target === undefined)
    throw wanted === undefined
      ? new RdsError('InvalidDBClusterStateFault', 'A failover needs another available instance.')
      : new RdsError('InvalidDBInstanceState', `The instance ${wanted} is not available in the primary region.`)
  await makeWriter(request, target.node).catch((thrown: unknown) => {
    throw new RdsError('InvalidDBInstanceState', `The instance did not become the writer: ${errorText(thrown)}`)
  })
  const deadline = performance.now() + writerReportMsMax
  while (host.view().pin.node !== target.node.id || writerOf(request) !== `n${target.node.id}`) {
    if (performance.now() >= deadline)
      throw new RdsError('InvalidDBClusterStateFault', 'Another failover happened at the same time.')
    await delay(50)
  }
  return { DBCluster: describe(request) }
}

function storeClusterAttributes(cluster: Resource, { parameters }: RdsRequest): void {
  storeAttributes(cluster, parameters, attributeTypes)
  if (!parameters.has('CloudwatchLogsExportConfiguration')) return
  const change = parameters.structure('CloudwatchLogsExportConfiguration')
  const stored = [cluster.attributes['EnabledCloudwatchLogsExports'] ?? []].flat().map(String)
  const logTypes = new Set([...stored, ...(change.texts('EnableLogTypes') ?? [])])
  for (const type of change.texts('DisableLogTypes') ?? []) logTypes.delete(type)
  cluster.attributes['EnabledCloudwatchLogsExports'] = [...logTypes]
}

async function setMasterPassword(request: RdsRequest, password: string): Promise<void> {
  if (!request.isPrivate)
    throw new RdsError('InvalidParameterCombination', 'MasterUserPassword needs HTTPS or a client on the same machine.')
  if (password.length < 8) throw invalidValue('MasterUserPassword must have at least 8 characters.')
  requireClusterStatus(request, request.state)
  const role = request.declared.MasterUsername
  const verifier = verifierOfPassword(password, randomBytes(16), defaultIterations)
  const call: SqlCall = { do: 'setRoleVerifier', role, verifier }
  await callSql(request.host, call, AbortSignal.timeout(passwordChangeMsMax)).catch((thrown: unknown) => {
    if (AllwriteError.from(thrown).sqlState !== '42704') throw thrown
    throw invalidValue(`The master user "${role}" does not exist. Create the role, or correct --rds-declare.`)
  })
}

async function modify(request: RdsRequest): Promise<XmlFields> {
  const { parameters } = request
  request.requireCluster()
  requireEngineVersion(request)
  requireUnchanged(parameters, 'NewDBClusterIdentifier', request.clusterName, 'Start the cluster with --name.')
  requireUnchanged(parameters, 'Port', request.basePort, 'It is set by --base-port.')
  requireUnchanged(
    parameters,
    'BacktrackWindow',
    backtrackSeconds(request),
    'Start the cluster with --backtrack-window, or set backtrack_window to this value in Terraform.',
  )
  requireUnchanged(
    parameters,
    'EnableIAMDatabaseAuthentication',
    true,
    'Only members of rds_iam log in by token. In Terraform, set iam_database_authentication_enabled = true.',
  )
  requireUnchanged(
    parameters,
    'BackupRetentionPeriod',
    retentionDaysOf(request),
    'Set it with --backup-retain, which requires --backup-to and --backup-every.',
  )
  requireUnchanged(parameters, 'ManageMasterUserPassword', false, 'Use MasterUserPassword.')
  // Validate the attributes first, so that an invalid request changes nothing.
  storeClusterAttributes(emptyResource(), request)
  const password = parameters.text('MasterUserPassword')
  if (password !== undefined) await setMasterPassword(request, password)
  await request.change((draft) => storeClusterAttributes(draft.cluster, request))
  return { DBCluster: describe(request) }
}

export const clusterActions: Actions = {
  DescribeDBClusters: {
    parameters: ['DBClusterIdentifier', 'IncludeShared', ...listingParameters],
    resources: ({ clusterName }) => [['cluster', clusterName]],
    run(request) {
      request.requireCluster()
      const { page } = pageOf([request.clusterName], request.parameters, (name) => name, {
        'db-cluster-id': (name) => name,
        'db-cluster-resource-id': () => request.clusterResourceId,
        // A clone is independent of its source, and no cluster is in an Active Directory domain.
        'clone-group-id': () => [],
        domain: () => [],
        engine: () => engine,
      })
      return {
        DBClusters: new NamedList(
          'DBCluster',
          page.map(() => describe(request)),
        ),
      }
    },
  },
  FailoverDBCluster: {
    parameters: ['DBClusterIdentifier', 'TargetDBInstanceIdentifier'],
    resources: onCluster,
    run: failOver,
  },
  ModifyDBCluster: {
    parameters: [
      'DBClusterIdentifier',
      'ApplyImmediately',
      'MasterUserPassword',
      'NewDBClusterIdentifier',
      'EngineVersion',
      'AllowMajorVersionUpgrade',
      'Port',
      'BacktrackWindow',
      'EnableIAMDatabaseAuthentication',
      'ManageMasterUserPassword',
      'CloudwatchLogsExportConfiguration',
      'DBInstanceParameterGroupName',
      ...Object.keys(attributeTypes),
    ],
    resources: onCluster,
    run: modify,
  },
  RebootDBCluster: queued('rebootCluster', ['available']),
  StopDBCluster: queued('stopCluster', ['available', 'failed']),
  StartDBCluster: queued('startCluster', ['stopped', 'failed']),
}
