/**
 * An advisory request asks the other nodes, through the journal, to prepare for a transaction: to reserve or lock tables, or to apply it
 * speculatively.
 * The request is renewed until it is released, and each node acknowledges it or reports that it is still working.
 *
 * If a node does not respond within {@link silentMs}, no request waits for it until it is heard from again. If the
 * origin node stops renewing, the request expires after {@link requestExpiryMs}. No certification result
 * depends on a request.
 *
 * @module
 */
import type { NodeId } from '../../core/ids.ts'

/** The interval at which a request is repeated, in ms. */
export const renewMs = 700
/** How long a node may stay silent before it counts as unresponsive, in ms. */
export const silentMs = 2_000
/** A request that has not been renewed for this long expires, in ms. */
export const requestExpiryMs = 4_000
/** The interval at which a cancel is repeated, in ms. */
const cancelEveryMs = 10

export interface RespondersOptions {
  /** Returns the other members that a request waits for. */
  readonly others: () => readonly NodeId[]
  /** Returns monotonic time in ms. */
  readonly now: () => number
}

/** The nodes that have not acknowledged a request, each with the time of the request or of its last response, in ms. */
export type Unacknowledged = Map<NodeId, number>

/** Tracks which of the other nodes respond to requests. */
export class Responders {
  readonly #options: RespondersOptions
  readonly #unresponsive = new Set<NodeId>()

  constructor(options: RespondersOptions) {
    this.#options = options
  }

  /** Returns the nodes that a new request waits for. */
  expected(): Unacknowledged {
    const { others, now } = this.#options
    return new Map(others().flatMap((node) => (this.#unresponsive.has(node) ? [] : [[node, now()] as const])))
  }

  /** Marks a node as responsive after any entry from it. */
  markResponsive(node: NodeId): void {
    this.#unresponsive.delete(node)
  }

  /** Records a response to a request. Returns true if it was the last missing acknowledgement. */
  responded(missing: Unacknowledged, node: NodeId, say: 'have' | 'wait'): boolean {
    if (!missing.has(node)) return false
    if (say === 'wait') missing.set(node, this.#options.now())
    else missing.delete(node)
    return missing.size === 0
  }

  /** Stops waiting for unresponsive nodes. Returns true if no node is left to wait for. */
  expire(missing: Unacknowledged): boolean {
    for (const [node, since] of missing) {
      if (this.#options.now() - since < silentMs) continue
      this.#unresponsive.add(node)
      missing.delete(node)
    }
    return missing.size === 0
  }
}

/** Another node's request, as the node that prepares for it tracks it. */
export interface IncomingRequest {
  readonly origin: NodeId
  /** The time of the last renewal, in ms. */
  renewedAt: number
  /** The transaction's record has committed and waits for its place in the commit order. The request cannot expire. */
  certified: boolean
}

/** The active requests of other nodes, by ID. */
export class IncomingRequests<Request extends IncomingRequest> extends Map<string, Request> {
  readonly #end: (request: Request) => void

  /** @param end undoes the preparation and deletes the request */
  constructor(end: (request: Request) => void) {
    super()
    this.#end = end
  }

  expire(now: number): void {
    for (const one of this.values()) if (!one.certified && now - one.renewedAt > requestExpiryMs) this.#end(one)
  }

  /** Ends a node's requests after its agent has restarted, because their records will never arrive. */
  forget(node: NodeId): void {
    for (const one of this.values()) if (!one.certified && one.origin === node) this.#end(one)
  }
}

/** Cancels a helper connection's work until it ends. A cancel that arrives between two statements has no effect. */
export async function cancelUntilSettled(
  connection: { cancel(): Promise<void> },
  work: Promise<unknown>,
  after: (ms: number, run: () => void) => unknown,
): Promise<void> {
  const settled = Promise.allSettled([work])
  do await connection.cancel()
  while (!(await Promise.race([settled, new Promise<void>((resolve) => after(cancelEveryMs, resolve))])))
}
