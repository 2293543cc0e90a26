/**
 * The actions of RDS Proxy. The pool of the standard endpoints is a proxy with the cluster's name. Every other proxy is
 * one more pooled endpoint with its own settings.
 *
 * @module
 */
import { validatePoolSettings, type PoolSettings } from '../../../proxy/index.ts'
import { invalidValue, RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { identifierOf } from '../protocol/parameters.ts'
import type { XmlFields } from '../protocol/xml.ts'
import type { Actions, RdsRequest, ResourceName } from '../request.ts'
import { emptyProxy, listenerName, requiresToken, type ProxyRecord, type RdsState } from '../../model/rds-state.ts'
import { requireUnchanged, storeAttributes, type AttributeTypes } from './attributes.ts'
import { addressOf } from './instances.ts'
import { findPortOffsets, isListening } from './listeners.ts'
import { instancesOf } from './topology.ts'

const attributeTypes: AttributeTypes = {
  DebugLogging: 'flag',
  EndpointNetworkType: 'text',
  RoleArn: 'text',
  TargetConnectionNetworkType: 'text',
  VpcSecurityGroupIds: 'texts',
  VpcSubnetIds: 'texts',
}
/** The default of IdleClientTimeout in RDS Proxy. The standard endpoints have no such timeout. */
const rdsIdleSeconds = 1_800

const accessParameters = ['Auth', 'DefaultAuthScheme', 'RequireTLS', 'IdleClientTimeout']
const targetParameters = ['DBProxyName', 'TargetGroupName', 'DBClusterIdentifiers', 'DBInstanceIdentifiers']
const authFields = ['Description', 'UserName', 'AuthScheme', 'SecretArn', 'ClientPasswordAuthType']

const idOf = ({ parameters }: RdsRequest): string => parameters.identifier('DBProxyName')
const onProxy = (request: RdsRequest): [ResourceName] => [['db-proxy', idOf(request)]]
const onTargetGroup = (request: RdsRequest): [ResourceName] => [['target-group', idOf(request)]]

const isStandard = ({ portOffset }: ProxyRecord): boolean => portOffset === 0
const nameOf = (request: RdsRequest, proxy: ProxyRecord): string => (isStandard(proxy) ? request.clusterName : proxy.id)

const proxiesOf = ({ host }: RdsRequest, { pool, proxies }: RdsState): readonly ProxyRecord[] =>
  host.options.pool === undefined ? [] : [pool, ...proxies]

/** @throws RdsError */
export function findProxy(request: RdsRequest, state = request.state, id = idOf(request)): ProxyRecord {
  const found = proxiesOf(request, state).find((proxy) => nameOf(request, proxy) === id)
  if (found === undefined) throw new RdsError('DBProxyNotFoundFault', `DBProxy ${id} not found.`)
  if ((request.parameters.optionalIdentifier('TargetGroupName') ?? 'default') !== 'default')
    throw new RdsError('DBProxyTargetGroupNotFoundFault', 'A proxy has only the target group "default".')
  return found
}

const settingsOf = ({ host }: RdsRequest, { settings }: ProxyRecord): PoolSettings =>
  validatePoolSettings({ ...host.options.pool, ...settings })

const isOpen = (request: RdsRequest, proxy: ProxyRecord): boolean =>
  isStandard(proxy) || isListening(request, listenerName('proxy', proxy.id), proxy.portOffset)

const describe = (request: RdsRequest, proxy: ProxyRecord): XmlFields => ({
  DebugLogging: false,
  DefaultAuthScheme: 'NONE',
  ...proxy.attributes,
  DBProxyName: nameOf(request, proxy),
  DBProxyArn: request.arn('db-proxy', nameOf(request, proxy)),
  Status: proxy.hasTarget && !isOpen(request, proxy) ? 'modifying' : 'available',
  EngineFamily: 'POSTGRESQL',
  Endpoint: `${request.hostName}:${request.basePort + proxy.portOffset}`,
  Auth: proxy.auth,
  RequireTLS: proxy.requiresTls,
  IdleClientTimeout: Math.ceil(settingsOf(request, proxy).IdleClientTimeout),
  CreatedDate: proxy.createdMs === undefined ? undefined : new Date(proxy.createdMs),
})

/** Returns the settings that belong to a target group. */
const groupSettings = (settings: PoolSettings) => ({
  MaxConnectionsPercent: settings.MaxConnectionsPercent,
  MaxIdleConnectionsPercent: settings.MaxIdleConnectionsPercent,
  ConnectionBorrowTimeout: Math.ceil(settings.ConnectionBorrowTimeout),
  SessionPinningFilters: settings.SessionPinningFilters,
  InitQuery: settings.InitQuery,
})

const describeTargetGroup = (request: RdsRequest, proxy: ProxyRecord): XmlFields => ({
  DBProxyName: nameOf(request, proxy),
  TargetGroupName: 'default',
  TargetGroupArn: request.arn('target-group', nameOf(request, proxy)),
  IsDefault: true,
  Status: 'available',
  ConnectionPoolConfig: groupSettings(settingsOf(request, proxy)),
})

/** Describes the cluster, followed by its instances. */
function describeTargets(request: RdsRequest, proxy: ProxyRecord) {
  if (!proxy.hasTarget) return []
  const { clusterName } = request
  const instances = instancesOf(request).flatMap(({ record, node }) => {
    if (node === undefined || record.node === undefined) return []
    const { Address: Endpoint, Port } = addressOf(request, record.node)
    const State = !isOpen(request, proxy) ? 'REGISTERING' : node.state === 'serving' ? 'AVAILABLE' : 'UNAVAILABLE'
    const identity = {
      RdsResourceId: record.id,
      TargetArn: request.arn('db', record.id),
      TrackedClusterId: clusterName,
    }
    return [{ ...identity, Type: 'RDS_INSTANCE', Endpoint, Port, Role: 'READ_WRITE', TargetHealth: { State } }]
  })
  return [{ Type: 'TRACKED_CLUSTER', RdsResourceId: clusterName, Port: request.basePort }, ...instances]
}

function configureProxy(request: RdsRequest, proxy: ProxyRecord): void {
  const { parameters } = request
  storeAttributes(proxy, parameters, attributeTypes)
  const groups = parameters.texts('SecurityGroups')
  const scheme = parameters.choice('DefaultAuthScheme', ['IAM_AUTH', 'NONE'])
  const IdleClientTimeout = parameters.integer('IdleClientTimeout')
  if (groups !== undefined) proxy.attributes['VpcSecurityGroupIds'] = groups
  if (scheme !== undefined) proxy.attributes['DefaultAuthScheme'] = scheme
  if (IdleClientTimeout !== undefined) proxy.settings = { ...proxy.settings, IdleClientTimeout }
  proxy.requiresTls = parameters.flag('RequireTLS') ?? proxy.requiresTls
  proxy.auth =
    parameters.structures('Auth')?.map((auth) => ({
      ...Object.fromEntries(authFields.filter((name) => auth.has(name)).map((name) => [name, auth.text(name) ?? ''])),
      IAMAuth: auth.choice('IAMAuth', ['DISABLED', 'REQUIRED', 'ENABLED']) ?? 'DISABLED',
    })) ?? proxy.auth
  settingsOf(request, proxy)
  if (!proxy.requiresTls && !requiresToken(proxy)) return
  if (isStandard(proxy))
    throw invalidValue('The standard endpoints cannot require TLS or IAM. Use pg_hba.conf, or create another proxy.')
  if (request.host.options.tlsCert === null)
    throw invalidValue('A proxy that requires TLS or IAM needs a certificate. Start the cluster with --tls-cert.')
}

function configureTargetGroup(request: RdsRequest, proxy: ProxyRecord): void {
  const config = request.parameters.structure('ConnectionPoolConfig')
  const current = groupSettings(settingsOf(request, proxy))
  const unknown = config.names.find((name) => !Object.hasOwn(current, name))
  if (unknown !== undefined) throw invalidValue(`ConnectionPoolConfig has no setting ${unknown}.`)
  const percent = config.integer('MaxConnectionsPercent')
  proxy.settings = {
    ...proxy.settings,
    MaxConnectionsPercent: percent ?? current.MaxConnectionsPercent,
    MaxIdleConnectionsPercent:
      config.integer('MaxIdleConnectionsPercent') ??
      (percent === undefined ? current.MaxIdleConnectionsPercent : Math.floor(percent / 2)),
    ConnectionBorrowTimeout: config.integer('ConnectionBorrowTimeout') ?? current.ConnectionBorrowTimeout,
    SessionPinningFilters: config.texts('SessionPinningFilters') ?? current.SessionPinningFilters,
    InitQuery: config.text('InitQuery') ?? current.InitQuery,
  }
  settingsOf(request, proxy)
}

/** @throws RdsError unless the request names this cluster as the only target */
function requireClusterTarget(request: RdsRequest): void {
  const clusters = request.parameters.texts('DBClusterIdentifiers') ?? []
  if (request.parameters.texts('DBInstanceIdentifiers')?.length || clusters.length === 0)
    throw invalidValue('The only possible target is the cluster. For single instances, use CreateDBClusterEndpoint.')
  for (const id of clusters) request.requireCluster(identifierOf(id))
}

function requireRemovable(proxy: ProxyRecord): void {
  if (isStandard(proxy))
    throw new RdsError(
      'InvalidDBProxyStateFault',
      'This proxy provides the standard endpoints. Only --no-pool disables it.',
    )
}

export const proxyActions: Actions = {
  DescribeDBProxies: {
    parameters: ['DBProxyName', ...listingParameters],
    resources: ({ parameters }) => [['db-proxy', parameters.optionalIdentifier('DBProxyName')]],
    run(request) {
      const proxies = request.parameters.text('DBProxyName') ? [findProxy(request)] : proxiesOf(request, request.state)
      const { page, Marker } = pageOf(proxies, request.parameters, (proxy) => nameOf(request, proxy))
      return { DBProxies: page.map((proxy) => describe(request, proxy)), Marker }
    },
  },
  DescribeDBProxyTargetGroups: {
    parameters: ['DBProxyName', 'TargetGroupName', ...listingParameters],
    resources: onTargetGroup,
    run(request) {
      const { page } = pageOf([findProxy(request)], request.parameters, () => 'default')
      return { TargetGroups: page.map((proxy) => describeTargetGroup(request, proxy)) }
    },
  },
  DescribeDBProxyTargets: {
    parameters: ['DBProxyName', 'TargetGroupName', ...listingParameters],
    resources: onTargetGroup,
    run(request) {
      const targets = describeTargets(request, findProxy(request))
      const { page, Marker } = pageOf(targets, request.parameters, (one) => `${one.Type} ${one.RdsResourceId}`)
      return { Targets: page, Marker }
    },
  },
  CreateDBProxy: {
    parameters: ['DBProxyName', 'EngineFamily', 'Tags', ...accessParameters, ...Object.keys(attributeTypes)],
    resources: onProxy,
    async run(request) {
      const id = request.parameters.newIdentifier('DBProxyName')
      request.parameters.choice('EngineFamily', ['POSTGRESQL'])
      const pickOffset = await findPortOffsets(request, 'DBProxyQuotaExceededFault')
      await request.change((draft) => {
        if (proxiesOf(request, draft).some((other) => nameOf(request, other) === id))
          throw new RdsError('DBProxyAlreadyExistsFault', `The proxy ${id} already exists.`)
        const standard = validatePoolSettings({})
        const settings = { ...groupSettings(standard), IdleClientTimeout: rdsIdleSeconds }
        const proxy = { ...emptyProxy(id, pickOffset(draft)), settings, createdMs: Date.now() }
        configureProxy(request, proxy)
        draft.proxies.push(proxy)
      })
      return { DBProxy: describe(request, findProxy(request)) }
    },
  },
  ModifyDBProxy: {
    parameters: ['DBProxyName', 'NewDBProxyName', 'DebugLogging', 'RoleArn', 'SecurityGroups', ...accessParameters],
    resources: onProxy,
    async run(request) {
      requireUnchanged(request.parameters, 'NewDBProxyName', idOf(request), 'Create a proxy with the new name.')
      await request.change((draft) => configureProxy(request, findProxy(request, draft)))
      return { DBProxy: describe(request, findProxy(request)) }
    },
  },
  DeleteDBProxy: {
    parameters: ['DBProxyName'],
    resources: onProxy,
    async run(request) {
      let deleted = {}
      await request.change((draft) => {
        const proxy = findProxy(request, draft)
        requireRemovable(proxy)
        deleted = describe(request, proxy)
        draft.proxies = draft.proxies.filter((other) => other !== proxy)
      })
      return { DBProxy: { ...deleted, Status: 'deleting' } }
    },
  },
  ModifyDBProxyTargetGroup: {
    parameters: ['DBProxyName', 'TargetGroupName', 'ConnectionPoolConfig'],
    resources: onTargetGroup,
    async run(request) {
      await request.change((draft) => configureTargetGroup(request, findProxy(request, draft)))
      return { DBProxyTargetGroup: describeTargetGroup(request, findProxy(request)) }
    },
  },
  RegisterDBProxyTargets: {
    parameters: targetParameters,
    resources: onTargetGroup,
    async run(request) {
      requireClusterTarget(request)
      await request.change((draft) => {
        const proxy = findProxy(request, draft)
        if (proxy.hasTarget)
          throw new RdsError(
            'DBProxyTargetAlreadyRegisteredFault',
            'The cluster is already registered with this proxy.',
          )
        proxy.hasTarget = true
      })
      return { DBProxyTargets: describeTargets(request, findProxy(request)) }
    },
  },
  DeregisterDBProxyTargets: {
    parameters: targetParameters,
    resources: onTargetGroup,
    async run(request) {
      requireClusterTarget(request)
      await request.change((draft) => {
        const proxy = findProxy(request, draft)
        requireRemovable(proxy)
        if (!proxy.hasTarget)
          throw new RdsError('DBProxyTargetNotFoundFault', 'The cluster is not registered with this proxy.')
        proxy.hasTarget = false
      })
      return {}
    },
  },
}
