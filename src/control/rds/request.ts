/**
 * An authenticated request of the RDS API, and the interface of an action.
 *
 * @module
 */
import { clusterResourceId } from '../../aws/cluster-access.ts'
import { proxyKeys } from '../../login/proxy-token.ts'
import { appUser, database, defaults } from '../config/options.ts'
import type { ClusterStatus } from '../model/status.ts'
import type { RdsDeclaration } from '../config/rds-declaration.ts'
import { ownMachine, type RdsHost } from './host.ts'
import { RdsError } from './protocol/errors.ts'
import type { Parameters } from './protocol/parameters.ts'
import type { XmlFields } from './protocol/xml.ts'
import type { ServerFacts } from './server-facts.ts'
import { emptyState, type Change, type RdsState } from '../model/rds-state.ts'

/** The resource types, as they appear in ARNs. */
export const resourceTypes = [
  'cluster',
  'db',
  'cluster-endpoint',
  'cluster-snapshot',
  'db-proxy',
  'target-group',
  'global-cluster',
] as const
export type ResourceType = (typeof resourceTypes)[number]

/** An undefined identifier means all resources of the type. */
export type ResourceName = readonly [type: ResourceType, id: string | undefined]

export interface Action {
  /** All parameters that the action accepts. */
  readonly parameters: readonly string[]
  /** Returns the resources on which the caller's policy must allow the action. */
  readonly resources: (request: RdsRequest) => readonly [ResourceName, ...ResourceName[]]
  /** Returns the contents of the result element. */
  readonly run: (request: RdsRequest) => XmlFields | Promise<XmlFields | undefined>
}

export type Actions = Readonly<Record<string, Action>>

export const engine = 'aurora-postgresql'

const queuedChangesMax = 32

interface RequestFacts {
  readonly host: RdsHost
  readonly id: string
  readonly parameters: Parameters
  readonly account: string
  /** The region for which the client signed. */
  readonly region: string
  /** The name under which the client reached this machine. */
  readonly hostName: string
  /** True if the connection uses TLS or does not leave this machine. */
  readonly isPrivate: boolean
  readonly isTerraform: boolean
  readonly server: ServerFacts
}

export class RdsRequest implements RequestFacts {
  readonly host: RdsHost
  readonly id: string
  readonly parameters: Parameters
  readonly account: string
  readonly region: string
  readonly hostName: string
  readonly isPrivate: boolean
  readonly isTerraform: boolean
  readonly server: ServerFacts

  constructor(facts: RequestFacts) {
    this.host = facts.host
    this.id = facts.id
    this.parameters = facts.parameters
    this.account = facts.account
    this.region = facts.region
    this.hostName = facts.hostName
    this.isPrivate = facts.isPrivate
    this.isTerraform = facts.isTerraform
    this.server = facts.server
  }

  get state(): RdsState {
    return this.host.machines.rds.stored ?? emptyState()
  }

  get status(): ClusterStatus {
    return this.host.commands.status()
  }

  get clusterName(): string {
    return this.host.options.name ?? defaults.name
  }

  /** The attributes of `--rds-declare`, with their defaults. */
  get declared(): RdsDeclaration & { readonly MasterUsername: string } {
    return {
      DatabaseName: database,
      MasterUsername: appUser,
      StorageEncrypted: false,
      ...this.host.options.rdsDeclaration,
    }
  }

  get hasDeclaration(): boolean {
    return Object.keys(this.host.options.rdsDeclaration ?? {}).length > 0
  }

  get clusterResourceId(): string {
    return clusterResourceId(proxyKeys(() => this.host.cluster.secrets).sealKey)
  }

  get basePort(): number {
    return this.host.cluster.file.basePort
  }

  arn(type: ResourceType, id: string, region = this.region): string {
    return `arn:aws:rds:${type === 'global-cluster' ? '' : region}:${this.account}:${type}:${id}`
  }

  /** @throws RdsError if the identifier is defined and names another cluster */
  requireCluster(id = this.parameters.optionalIdentifier('DBClusterIdentifier')): void {
    if (id !== undefined && id !== this.clusterName)
      throw new RdsError('DBClusterNotFoundFault', `DBCluster ${id} not found. This cluster is "${this.clusterName}".`)
  }

  /** See `RdsStore.change`. The edit must check its preconditions against the draft. */
  change(edit: (draft: RdsState) => void): Promise<void> {
    return this.host.machines.rds.change(edit)
  }

  /** Appends a change to the draft's queue. This machine will execute it. */
  enqueue(draft: RdsState, kind: Change['kind'], target: string): void {
    if (draft.changes.length >= queuedChangesMax) throw new RdsError('Throttling', 'Too many changes are queued.')
    draft.changes.push({ kind, target, id: this.id, machine: ownMachine(this.host) })
  }
}

/** The `resources` of an action on the cluster, which must be named. */
export const onCluster = ({ parameters }: RdsRequest): [ResourceName] => [
  ['cluster', parameters.identifier('DBClusterIdentifier')],
]
