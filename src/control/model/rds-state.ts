/**
 * The state of the RDS API: the resources that clients have created, and the changes that have not finished yet. It is
 * stored as JSON (store.ts), so fields may only be added. Pure.
 *
 * @module
 */
import type { PoolSettings, RuntimeConfig } from '../../proxy/index.ts'

export interface Tag {
  readonly Key: string
  readonly Value: string
}

export type Attribute = string | number | boolean | readonly string[]

export interface Resource {
  tags: Tag[]
  /** Values that have no effect here, by parameter name. Terraform plans a change unless they are returned. */
  attributes: Record<string, Attribute>
}

export interface NamedResource extends Resource {
  id: string
  /** Unix time, ms. */
  createdMs?: number
}

/** A node has a record only if the API has created or changed it. */
export interface InstanceRecord extends NamedResource {
  resourceId: string
  /** Absent until the node has a number. */
  node?: number
  hasFailed?: true
}

export interface EndpointRecord extends NamedResource {
  type: 'READER' | 'WRITER' | 'ANY'
  /** The port's distance from the base port, which may differ from machine to machine. */
  portOffset: number
  members: number[]
  excluded: number[]
}

export interface ProxyRecord extends NamedResource {
  portOffset: number
  settings: Partial<PoolSettings>
  auth: Record<string, string>[]
  requiresTls: boolean
  /** The proxy accepts clients only while the cluster is registered as its target. */
  hasTarget: boolean
  targetGroup: Resource
}

export interface SnapshotRecord extends NamedResource {
  /** The value of `--backup-to` on the machine that took the snapshot. */
  destination: string
  machine: number
  /** The base backup, once it is complete. */
  backup?: { readonly name: string; readonly position: number }
  hasFailed?: true
}

export interface BacktrackRecord {
  readonly id: string
  readonly createdMs: number
  readonly toMs: number
  fromMs?: number
  status: 'pending' | 'applying' | 'completed' | 'failed'
}

export interface Change {
  readonly kind:
    | 'createInstance'
    | 'deleteInstance'
    | 'rebootInstance'
    | 'rebootCluster'
    | 'stopCluster'
    | 'startCluster'
    | 'backtrack'
    | 'createSnapshot'
  /** The identifier of the instance, cluster, backtrack or snapshot. */
  readonly target: string
  /** The ID of the request that queued the change. */
  readonly id: string
  /** The machine that executes the change. */
  readonly machine: number
}

export interface RdsState {
  cluster: Resource
  globalCluster: Resource
  /** The pool of the standard endpoints. Its settings override `--pool`. */
  pool: ProxyRecord
  instances: InstanceRecord[]
  endpoints: EndpointRecord[]
  proxies: ProxyRecord[]
  snapshots: SnapshotRecord[]
  backtracks: BacktrackRecord[]
  /** The queue, oldest first. */
  changes: Change[]
  /** The IDs of the latest edits. They make an edit idempotent if the response of etcd is lost. */
  edits: string[]
  /** Set until Terraform has applied a change (terraform-guard.ts). Absent if release 0.3.0 created the state. */
  isNewToTerraform?: true
}

export const emptyResource = (): Resource => ({ tags: [], attributes: {} })

export const emptyProxy = (id: string, portOffset: number): ProxyRecord => ({
  ...emptyResource(),
  id,
  portOffset,
  settings: {},
  auth: [],
  requiresTls: false,
  hasTarget: false,
  targetGroup: emptyResource(),
})

export const emptyState = (): RdsState => ({
  cluster: emptyResource(),
  globalCluster: emptyResource(),
  pool: { ...emptyProxy('', 0), hasTarget: true },
  instances: [],
  endpoints: [],
  proxies: [],
  snapshots: [],
  backtracks: [],
  changes: [],
  edits: [],
  isNewToTerraform: true,
})

/** Returns the record of a node, if the API has created or changed it. */
export const instanceOfNode = (state: RdsState | undefined, node: number): InstanceRecord | undefined =>
  state?.instances.find((record) => record.node === node && !record.hasFailed)

/** Returns the name of an endpoint or proxy in status reports and metrics. It cannot collide with a name of `--endpoint`. */
export const listenerName = (type: 'endpoint' | 'proxy', id: string): string => `${type}:${id}`

export const requiresToken = ({ auth, attributes }: ProxyRecord): boolean =>
  attributes['DefaultAuthScheme'] === 'IAM_AUTH' || auth.some(({ IAMAuth }) => IAMAuth === 'REQUIRED')

/** Returns the part of the proxy's configuration that the API controls, or undefined if the API has not changed it. */
export function runtimeConfigOf(state: RdsState | undefined, basePort: number): RuntimeConfig | undefined {
  const { pool, endpoints, proxies } = state ?? emptyState()
  if (endpoints.length + proxies.length + Object.keys(pool.settings).length === 0) return undefined
  return {
    settings: pool.settings,
    endpoints: [
      ...endpoints.map(({ id, type, portOffset, members, excluded }) => ({
        name: listenerName('endpoint', id),
        kind: type === 'READER' ? ('reader' as const) : ('cluster' as const),
        port: basePort + portOffset,
        ...(members.length > 0 && { members }),
        excluded,
      })),
      ...proxies
        .filter(({ hasTarget }) => hasTarget)
        .map((proxy) => ({
          name: listenerName('proxy', proxy.id),
          kind: 'cluster' as const,
          port: basePort + proxy.portOffset,
          settings: proxy.settings,
          requiresTls: proxy.requiresTls,
          requiresToken: requiresToken(proxy),
        })),
    ],
  }
}
