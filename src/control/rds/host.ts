/**
 * The parts of the supervisor that the RDS API uses.
 *
 * @module
 */
import type { ClusterView, ProxyStatus } from '../../proxy/index.ts'
import type { UpOptions } from '../config/options.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ControlTarget } from '../control-socket/server.ts'
import type { Machines } from '../machines/machines.ts'
import type { Operations } from '../operations/operations.ts'
import type { Programs } from '../processes/programs.ts'

export interface RdsHost {
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly machines: Machines
  /** Forwards a command to the machine of its node. */
  readonly commands: ControlTarget
  readonly operations: Pick<Operations, 'add' | 'isBusy'>
  readonly view: () => ClusterView
  readonly proxyStatus: () => ProxyStatus | undefined
  readonly programs: Pick<Programs, 'cli'>
  readonly log: (text: string) => void
}

export const ownMachine = ({ cluster }: RdsHost): number => cluster.file.machine ?? 1
