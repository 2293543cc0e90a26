/**
 * The routing interface of an endpoint: it chooses a node for each connection and reports changes in node state.
 * Pass-through and pooling endpoints use the same interface.
 *
 * @module
 */

import type { Saturation, TableConflicts } from './view.ts'
import type { WriteRoutes } from './write-routes.ts'

/**
 * The guarantee that an endpoint gives its clients.
 * - `cluster`: a session runs on its database's write node, unless it asks to be spread (ADR 88).
 * - `reader`: read-only sessions on nodes within the lag bound. Writes fail with 25006.
 * - `pinned`: all sessions go to the single writer that the journal names.
 * - `any`: any serving node, regardless of lag.
 */
export type EndpointKind = 'cluster' | 'reader' | 'pinned' | 'any'

/** The destination of a connection. */
export interface Target {
  readonly node: number
  readonly host: string
  readonly port: number
  /** See `NodeAddress.link`. */
  readonly link?: { readonly host: string; readonly port: number } | undefined
  /**
   * Must be the first bytes on every connection to the node, before any encryption request. May be empty. It declares
   * the endpoint's guarantee, which the node enforces for the session (core/preamble.ts).
   */
  readonly preamble: Uint8Array
  /** For a pinned endpoint, the epoch in which `node` is the writer. */
  readonly epoch: number | undefined
}

export type RouteEvent =
  /**
   * The node's agent has exited, has been unresponsive for too long, or has left the cluster. Its connections are dead.
   */
  | { readonly type: 'down'; readonly node: number }
  /** The node is unresponsive but may recover. Another one is doing better, so open transactions move there. */
  | { readonly type: 'silent'; readonly node: number }
  /** The node is draining. It accepts no new sessions, and existing sessions move when their transaction ends. */
  | { readonly type: 'draining'; readonly node: number }
  /** The pinned writer has changed. Sessions of earlier epochs are dead, whatever their node reports. */
  | { readonly type: 'pinned'; readonly node: number; readonly epoch: number }
  /** A node has become eligible. Waiting callers can call `pick` again. */
  | { readonly type: 'available' }

/** A rebalancing step: move up to `sessions` sessions from one node to another. */
export interface RebalanceStep {
  readonly from: number
  readonly to: Target
  readonly sessions: number
}

export interface EndpointRoutes {
  readonly kind: EndpointKind
  /**
   * Returns the best node that is not in `avoid` (the nodes that this connection has already tried). Returns undefined
   * if there is none; `refusal` gives the reason. A pinned endpoint that has lost its writer then starts to choose a
   * new one, and the caller should wait, with a timeout, for an `available` or `pinned` event.
   */
  pick(avoid: ReadonlySet<number>): Target | undefined
  /**
   * Returns the given node if it is eligible now. Used to keep a session on its current node.
   * @param isRequired true if no other node will do, so that a recent failure does not count
   */
  at(node: number, isRequired?: boolean): Target | undefined
  /** True for a cluster endpoint, once the proxy has received a view. */
  readonly hasWriteNodes: boolean
  /** Returns the node for a database's writes, or undefined if no node is eligible. */
  writeNode(database: string): number | undefined
  readonly writes: Omit<WriteRoutes, 'update'>
  /** Reports that a node has closed a new connection without a response. Its databases then fail over. */
  unreachable(node: number): void
  /** Returns the share of a node's session limit that is in use, by all clients and proxies. */
  usage(node: number): number
  /** Returns the eligible nodes that are saturated. */
  saturated(): ReadonlyMap<number, Saturation>
  /** Returns the node for a routing key's writes, which depends only on the key and on the eligible nodes. */
  keyNode(key: string): number | undefined
  /** Returns one step that evens out the load. Undefined if the load is even or this endpoint does not rebalance. */
  relief(): RebalanceStep | undefined
  /** Returns the numbers of the eligible nodes in ascending order. Lagging nodes are omitted unless all are lagging. */
  takers(): readonly number[]
  /** Returns the cluster-wide conflict counts per table. */
  conflicts(): readonly TableConflicts[]
  /** Returns any serving node, regardless of the endpoint's kind and of a pause. Used for the proxy's own queries. */
  any(avoid: ReadonlySet<number>): Target | undefined
  /**
   * Returns the error that rejects new clients while existing sessions continue, or undefined if new clients are
   * accepted.
   */
  closed(): Buffer | undefined
  /** Returns the encoded FATAL ErrorResponse for a client for which `pick` found no node in time. */
  refusal(): Buffer
  /**
   * Returns the given member in any state. Used for requests that only this node can handle, such as a CancelRequest.
   */
  find(node: number): Target | undefined
  /**
   * Reports that the target was unreachable or rejected the session as not serving (57P03). It ranks last for a while.
   */
  failed(target: Target): void
  /**
   * Counts a connection as load on the target from the first attempt until the returned function is called. Further
   * calls have no effect.
   * @param load 0 for a session that has no choice of node. Only the status counts it.
   */
  opened(target: Target, load?: 0 | 1): () => void
  /** Delivers events in order until the returned function is called. */
  listen(listener: (event: RouteEvent) => void): () => void
  /** Calls the listener after each report of the cluster's state, until the returned function is called. */
  onReport(listener: () => void): () => void
  /** True if the cluster is known to have no other proxy, whose clients could take the same locks. */
  readonly isOnlyProxy: boolean
  /** True if this machine is known to be unable to reach the journal. */
  readonly isIsolated: boolean
  /** The number of the cluster's machine on which this proxy runs, or 0 if there is none. */
  readonly machine: number
  /** See `ProxyOptions.id`. */
  readonly proxy?: string | undefined
  /** True if the other machines may give away the advisory locks of this proxy's clients (ADR 121). */
  readonly isPartitioned: boolean
  /** True during a pause (PAUSE). A client that wants to start a transaction waits for `available`. */
  readonly paused: boolean
  /** True if this machine is in a secondary region. */
  readonly isSecondary: boolean
  /** True if that region is known to be cut off from the primary region. Its nodes cannot catch up. */
  readonly isCutOff: boolean
}
