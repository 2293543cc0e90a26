/**
 * Describes the cluster-wide locks and waits that a node's server cannot see. The parts of the agent that manage them provide the reports, and the
 * monitoring views read them (features/activity). A report is computed only when a client reads such a view.
 *
 * @module
 */

/** In each report, `pid` is the process ID of a local backend. */
export type LockReport =
  /** The session waits until this node may grant it an advisory lock. `space` and `key` are as in features/advisory-locks/schema.sql. */
  | {
      readonly kind: 'advisory wait'
      readonly pid: number
      readonly space: number
      readonly key: string
      readonly shared: boolean
    }
  /** The backend is a helper connection that holds or awaits table locks for transaction `xid` of node `origin`. */
  | { readonly kind: 'helper'; readonly pid: number; readonly origin: number; readonly xid: string }
  /** The session has a table reservation. */
  | { readonly kind: 'reservation'; readonly pid: number }
  /** The session's commit or DDL waits until the reservations of these nodes end. */
  | { readonly kind: 'reservation wait'; readonly pid: number; readonly nodes: readonly number[] }

export type LockReporter = () => readonly LockReport[]
