/**
 * The registry: the one document that all machines of a cluster share, and change by compare-and-swap (registry/registry-cache.ts).
 * Bound the size of any new field, because every machine reads the registry once a second.
 *
 * With regions, the machines that hold the journal also hold the registry: in etcd, or in that file if there is only one.
 * The other machines receive it with the supervisors' reports (registry-cache.ts).
 *
 * @module
 */
import type { RdsState } from './rds-state.ts'
import type { Epoch } from './epochs.ts'
import type { StoredProxyTokens } from './remote-proxies.ts'
import type { RotationRecord } from './rotation-phases.ts'
import type { StoredSettings } from './settings.ts'
import type { VersionRecord } from './version-record.ts'

export interface MachineEntry {
  readonly machine: number
  /** An ID that the machine stored in its directory before asking to join. A repeated request gets the same numbers. */
  readonly id: string
  /** The address at which other machines reach its link. */
  readonly host: string
  readonly port: number
  /** The ports of its member in the cluster's own etcd. */
  readonly etcd: { readonly clients: number; readonly peers: number }
  /** Machines in the same zone are close to each other. A machine without a zone counts as a zone of its own. */
  readonly zone?: string
  /** The machine's region. If absent, the machine is in the default region. */
  readonly region?: string
  /** Set if the operator did not name the address. The machine then detects it again if it changes. */
  readonly isDetected?: true
  /** Set if the machine runs with a peer list. It is removed once no list has it (peers/departures.ts). */
  readonly isDeclared?: true
  /** Set while the machine is being removed. */
  readonly leaving?: true
}

export interface Registry {
  /** 2 if the cluster has regions. */
  readonly version: 1 | 2
  readonly machines: readonly MachineEntry[]
  readonly members: readonly { readonly node: number; readonly machine: number }[]
  /** Higher than every number assigned so far, as is `nextNode`. */
  readonly nextMachine: number
  readonly nextNode: number
  /** True if the cluster is paused. */
  readonly paused?: boolean
  /** The zone that should host the etcd leader and so get the lowest commit latency. */
  readonly preferZone?: string
  /** Absent in the stored data of releases before 0.4.0. Read it with `recordOf`. */
  readonly clusterVersion?: VersionRecord
  /** Set while the cluster's keys are being rotated. */
  readonly rotation?: RotationRecord
  /** The state of the RDS API. Absent until the API has changed something. */
  readonly rds?: RdsState
  /** The cluster-wide postgresql.conf and pg_hba.conf. Absent until they are first changed. */
  readonly settings?: StoredSettings
  /** Absent until a proxy token is created. */
  readonly proxyTokens?: StoredProxyTokens
  /** The last epoch names the primary region. Absent, as are all later fields, until a machine joins in a second region. */
  readonly epochs?: readonly Epoch[]
  readonly revision?: number
  /** The machines that hold the journal in this epoch. All others are followers. */
  readonly holders?: readonly number[]
  /** The etcd that stores the journal in this epoch. If absent, the only holder has it in its files. */
  readonly etcd?: 'own' | 'external'
  /** Set by a switchover: the journal is sealed, and this machine starts the next epoch. No other change may follow. */
  readonly handover?: { readonly region: string; readonly machine: number }
  /** The RPO bound: commits wait if no secondary region has confirmed the journal for this many ms. */
  readonly rpoMs?: number
  /** Set by a failover, until a secondary region follows again. */
  readonly isRpoSuspended?: boolean
  /** Set by a failover, until a node has disabled the subscriptions. Their slots may have passed commits that were lost. */
  readonly mustDisableSubscriptions?: boolean
}

/** Returns the numbers of all removed machines. Numbers are never reused, so even an outdated registry lists no current machine. */
export const removedMachines = ({ machines, nextMachine }: Registry): readonly number[] =>
  Array.from({ length: nextMachine - 1 }, (_, at) => at + 1).filter(
    (number) => !machines.some(({ machine }) => machine === number),
  )

/** Returns the registry without `machine` and its nodes. */
export const withoutMachine = (registry: Registry, machine: number): Registry => ({
  ...registry,
  machines: registry.machines.filter((entry) => entry.machine !== machine),
  members: registry.members.filter((member) => member.machine !== machine),
  ...(registry.holders && { holders: registry.holders.filter((holder) => holder !== machine) }),
})

/** Returns the registry without the fields that only a cluster with regions has. */
export const withoutRegions = (registry: Registry): Registry => {
  const {
    epochs: _epochs,
    revision: _revision,
    holders: _holders,
    etcd: _etcd,
    handover: _handover,
    ...rest
  } = registry
  const { rpoMs: _rpoMs, isRpoSuspended: _isSuspended, mustDisableSubscriptions: _mustDisable, ...common } = rest
  return { ...common, version: 1 }
}

export const withRotation = (
  { rotation: _rotation, ...rest }: Registry,
  rotation: RotationRecord | undefined,
): Registry => ({
  ...rest,
  ...(rotation && { rotation }),
})

export const machineNumbers = ({ machines }: Registry): readonly number[] => machines.map(({ machine }) => machine)

/** Returns the machines that hold the journal, in the order in which they became holders. */
export const holdersOf = ({ machines, holders }: Registry): readonly MachineEntry[] =>
  holders?.flatMap((holder) => machines.filter(({ machine }) => machine === holder)) ?? machines

/** Returns true if other machines share the registry, through etcd or as another region. The fields are those of `cluster.json`. */
export const isRegistryShared = (
  { machine, journal }: { readonly machine?: number; readonly journal?: string },
  registry: Registry | undefined,
): boolean => machine !== undefined && (journal !== undefined || registry?.epochs !== undefined)

export interface SwapResult {
  readonly isSwapped: boolean
  /** The holder's registry after the request. */
  readonly registry: Registry
}

/** Returns the nodes of the other machines, in ascending order. @param self undefined in a cluster on one machine */
export const nodesElsewhere = ({ members, machines }: Registry, self: number | undefined): readonly number[] =>
  members
    .filter(({ machine }) => self !== undefined && machine !== self && machines.some((one) => one.machine === machine))
    .map(({ node }) => node)
    .toSorted((one, other) => one - other)
