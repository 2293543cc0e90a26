/**
 * The messages between a restore (replay.ts) and the process that replays its journal (process.ts).
 *
 * @module
 */
import type { ErrorCode } from '../../core/errors.ts'
import type { NodeId, Position } from '../../core/ids.ts'
import type { ClusterSecrets } from '../../core/secrets.ts'
import type { DiagnosticApply } from '../../node/order/executor.ts'
import type { Inconsistency } from '../../node/status.ts'
import type { TableChecksums } from '../table-checksums.ts'

/** The first node of a new cluster. */
export interface ReplayNode extends ClusterSecrets {
  /** The paths that the node uses. `nodeDir` must already exist. */
  readonly nodeDir: string
  readonly dataDir: string
  readonly journalDir: string
  readonly userSettings: string
  readonly node: NodeId
  /** The node numbers of the new cluster, in ascending order. */
  readonly members: readonly number[]
  readonly database: string
  readonly appUser: string
  readonly appPassword: string
  readonly pgBin: string | undefined
  readonly fsync: boolean
}

export interface ReplayPlan {
  /** If set, the node is backtracked to this position after the replay. */
  readonly back: Position | undefined
  readonly diagnosticApply: DiagnosticApply | undefined
}

export interface ReplayRequest extends ReplayNode, ReplayPlan {
  /** The private directory for the server's sockets. */
  readonly socketDir: string
  /** If true, the process reads all rows instead of preparing the node for use. */
  readonly readsChecksums: boolean
}

/** The last message of the process. */
export type ReplayOutcome =
  | { readonly type: 'done'; readonly checksums: TableChecksums | undefined }
  | ({ readonly type: 'inconsistent' } & Inconsistency)
  | {
      readonly type: 'failed'
      readonly code: ErrorCode
      readonly message: string
      readonly detail: string | undefined
      readonly hint: string | undefined
    }

export type ReplayMessage = { readonly type: 'progress'; readonly text: string } | ReplayOutcome
