/**
 * Delays the records of this node's large transactions until the other nodes have applied them speculatively.
 *
 * @module
 */
import type { NodeId, Position } from '../../../core/ids.ts'
import { windowDefault } from '../../../core/certifier.ts'
import type { LocalLargeTransactionMessage, Offer } from './messages.ts'
import {
  renewMs,
  Responders,
  type RespondersOptions,
  type SpeculativeApplyRequest,
  type Unacknowledged,
} from '../../feature-api.ts'

/** How many positions the journal may advance during the wait before cluster version 6, when a record aborts if its first chunk is too old. */
const positionsMax = windowDefault / 4

export interface SpeculativeRequestsOptions extends RespondersOptions {
  readonly send: (message: LocalLargeTransactionMessage) => void
  /** Returns the last journal position that this node has read. */
  readonly read: () => Position
  readonly after: (ms: number, run: () => void) => () => void
}

export interface SpeculativeRequests {
  /**
   * Requests speculative apply.
   * @param isInline true if the record will not refer to the chunks
   */
  send(offer: Offer, isInline: boolean): SpeculativeApplyRequest
  handleResponse(node: NodeId, transaction: number, say: 'have' | 'wait'): void
  /** Marks a node as responsive after any entry from it. */
  markResponsive(node: NodeId): void
  close(): void
}

interface OwnRequest {
  readonly offer: Offer
  /** The journal position at which the wait ends. */
  readonly deadline: number
  readonly missing: Unacknowledged
  readonly ready: PromiseWithResolvers<void>
  stopClock: () => void
}

export const createSpeculativeRequests = (options: SpeculativeRequestsOptions): SpeculativeRequests => {
  const all = new Map<number, OwnRequest>()
  const responders = new Responders(options)

  const settle = (one: OwnRequest): void => {
    one.stopClock()
    all.delete(one.offer.changes.transaction)
    one.ready.resolve()
  }

  const sendRequest = (one: OwnRequest): void => {
    options.send({ say: 'want', ...one.offer })
    one.stopClock = options.after(renewMs, () => {
      if (responders.expire(one.missing) || options.read() > one.deadline) settle(one)
      else sendRequest(one)
    })
  }

  return {
    send(offer, isInline) {
      const { changes } = offer
      const one: OwnRequest = {
        offer,
        deadline: isInline || changes.isKeptAlive ? Infinity : changes.first + positionsMax,
        missing: responders.expected(),
        ready: Promise.withResolvers(),
        stopClock: () => undefined,
      }
      all.set(changes.transaction, one)
      const isAlone = one.missing.size === 0
      if (isAlone) settle(one)
      else sendRequest(one)
      let over = false
      return {
        ready: one.ready.promise,
        withdraw() {
          if (over) return
          over = true
          settle(one)
          if (!isAlone) options.send({ say: 'over', transaction: changes.transaction })
        },
      }
    },
    handleResponse(node, transaction, say) {
      responders.markResponsive(node)
      const one = all.get(transaction)
      if (one !== undefined && responders.responded(one.missing, node, say)) settle(one)
    },
    markResponsive: (node) => responders.markResponsive(node),
    close() {
      for (const one of all.values()) one.stopClock()
      all.clear()
    },
  }
}
