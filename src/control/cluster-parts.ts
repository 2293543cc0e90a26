/**
 * The processes and services that make up a running cluster (live-cluster.ts).
 *
 * @module
 */
import type { Disruptions } from './disruption/open.ts'
import type { ProxyStatus } from '../proxy/index.ts'
import type { Child } from './processes/child.ts'
import type { ClusterDir } from './data-dir/cluster-dir.ts'
import type { Reporter } from './events.ts'
import type { JournalWatch } from './processes/journal-watch.ts'
import type { SupervisorLog } from './logs/supervisor-log.ts'
import type { Machines } from './machines/machines.ts'
import type { NodeReport } from './model/node-report.ts'
import type { NodeSlot } from './processes/node-slot.ts'
import type { Operations } from './operations/operations.ts'
import type { UpOptions } from './config/options.ts'
import type { OperatorState } from './data-dir/operator-state.ts'
import type { Rotation } from './rotation/rotation.ts'
import type { Programs } from './processes/programs.ts'
import type { RollingRestart } from './operations/rolling-restart.ts'

export interface LiveClusterParts {
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly slots: ReadonlyMap<number, NodeSlot>
  readonly machines: Machines
  readonly operations: Operations
  readonly disruptions: Disruptions
  readonly journal: Child
  readonly proxy: Child
  readonly proxyStatus: () => ProxyStatus | undefined
  /** Returns the ID of the proxy process, or undefined if none is running. */
  readonly proxyId: () => string | undefined
  readonly journalWatch: JournalWatch
  readonly report: Reporter
  readonly logFile: SupervisorLog
  readonly lock: AsyncDisposable
  readonly runtime: string
  readonly programs: Programs
  readonly rollingRestart: RollingRestart
  readonly rotation: Rotation
  /** The operator state that was persisted by the previous supervisor. */
  readonly operatorState: OperatorState
}

/** Returns the nodes of this machine. */
export const ownNodes = ({ slots }: LiveClusterParts): readonly NodeSlot[] => [...slots.values()]

/** Returns the nodes of all machines, in ascending order. */
export const allNodes = (parts: LiveClusterParts): readonly NodeReport[] =>
  [...ownNodes(parts), ...parts.machines.nodes].toSorted((one, other) => one.id - other.id)
