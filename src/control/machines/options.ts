/**
 * The settings and callbacks that the supervisor passes to machines.ts and its parts.
 *
 * @module
 */
import type { DestinationOptions } from '../../backup/index.ts'
import type { Child } from '../processes/child.ts'
import type { OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import type { DisruptionLease } from '../disruption/lease.ts'
import type { PeerOptions } from '../config/options.ts'
import type { LocalProcesses } from '../regions/controller.ts'
import type { ClusterVersionOptions } from '../upgrade/cluster-version.ts'

export interface MachinesOptions extends Pick<ClusterVersionOptions, 'release' | 'isUpToDate' | 'onVersion'> {
  readonly processes: LocalProcesses
  readonly cluster: OpenClusterDir
  readonly runtimeDir: string
  /** The listen address for clients. Unless it is the default loopback address, other machines connect to it too. */
  readonly listen: string
  /** Creates the link process, which calls `config` on each start. */
  readonly makeLink: (config: () => object) => Child
  /** The path of the `etcd` binary. If null, it is searched for. */
  readonly etcdBin: string | null
  /** This machine's zone. If undefined, the stored zone is kept. */
  readonly zone: string | undefined
  readonly preferZone: string | undefined
  /** The host at which other machines reach this one. If undefined, the stored one is kept. */
  readonly address: string | undefined
  readonly peers: PeerOptions | undefined
  readonly destination: DestinationOptions | undefined
  readonly hasBackupSchedule: boolean
  /** From the operator state of an earlier supervisor. */
  readonly isPaused: boolean
  readonly lease: () => DisruptionLease
  /** Returns true from the end of this machine's start until its stop begins. */
  readonly isUp: () => boolean
  /** Returns true if the journal process is ready, and etcd commits its heartbeats. */
  readonly isJournalConnected: () => boolean
  /** Reopens the journal with the current configuration. */
  readonly renewJournal: () => Promise<void>
  /** Switches the journal process to a new etcd address. */
  readonly moveJournal: (etcd: string) => void
  readonly onProgress: ProgressCallback
  /** Called when the state of a node on another machine has changed. */
  readonly onChange: () => void
  /** Called when nodes were added or removed on other machines. */
  readonly onMembers: () => void
  /** Called when this machine learns that it was removed or superseded. It must then stop. */
  readonly onRemoved: () => void
}
