/**
 * Speculative apply of large transactions (ADR 56). The other nodes apply a large transaction before its record is
 * appended. When the record is next in the commit order, they only have to commit it, so no other commit waits for its
 * rows or its DDL. The origin node delays the record for as long as the other nodes report that they are still working.
 *
 * The mechanism is advisory, and no certification result depends on it. If a node has not applied the transaction
 * speculatively, it applies the record normally.
 *
 * @module
 */
import type { DatabaseId, Incarnation, NodeId, Position } from '../../../core/ids.ts'
import {
  createSpeculativeApplier,
  type SpeculativeApplier,
  type SpeculativeApplierOptions,
} from './speculative-apply.ts'
import { createSpeculativeRequests, type SpeculativeRequestsOptions } from './speculative-requests.ts'
import { decodeMessage, encodeMessage, type LocalLargeTransactionMessage } from './messages.ts'
import type { CertifiedEntry, SpeculativeApplyRequest, Writeset } from '../../feature-api.ts'

export interface LargeTransactionsOptions
  extends Omit<SpeculativeRequestsOptions, 'send'>, Omit<SpeculativeApplierOptions, 'answer' | 'now' | 'after'> {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly database: DatabaseId
  /** Whether the node is serving and its server responds. */
  readonly listening: () => boolean
  readonly appendAdvisory: (bytes: Uint8Array) => Promise<Position>
  /** Whether the other nodes would benefit from applying this writeset speculatively. */
  readonly isWorthIt: (writeset: Writeset) => boolean
}

export interface LargeTransactions {
  readonly applier: Pick<SpeculativeApplier, 'has' | 'commit' | 'committingPid' | 'preempt'>
  /** Must be called for every certified entry, in order. */
  handleEntry(certified: CertifiedEntry): void
  /** Requests speculative apply from the other nodes. Returns undefined if that is not worthwhile. */
  send(writeset: Writeset, xid: bigint): SpeculativeApplyRequest | undefined
  close(): void
}

export const createLargeTransactions = (options: LargeTransactionsOptions): LargeTransactions => {
  const { node, incarnation, database } = options
  const send = (message: LocalLargeTransactionMessage): void => {
    // A full journal rejects the message. The wait for the other nodes then times out.
    options.appendAdvisory(encodeMessage({ ...message, database })).catch(() => undefined)
  }
  const waiting = createSpeculativeRequests({ ...options, send })
  const applier = createSpeculativeApplier({ ...options, answer: (of, say) => send({ say, of }) })

  return {
    applier,
    handleEntry({ position, entry, committed }) {
      const from = { node: entry.node, incarnation: entry.incarnation }
      if (entry.kind === 'note') {
        const message = decodeMessage(entry)
        if (message?.database !== database) return
        if (message.say === 'have' || message.say === 'wait') {
          const { of } = message
          if (of.node === node && of.incarnation === incarnation)
            waiting.handleResponse(entry.node, of.transaction, message.say)
        } else if (entry.node === node) return
        else if (message.say === 'over') applier.handleRelease({ ...from, transaction: message.transaction })
        else if (message.say === 'want' && options.listening())
          applier.handleRequest({ ...from, transaction: message.changes.transaction }, message, position)
      } else if (entry.node === node) return
      else if (entry.kind === 'fence') applier.forget(entry.node)
      else if (entry.kind === 'group') {
        waiting.markResponsive(entry.node)
        if (applier.count === 0) return
        for (const [i, record] of entry.records.entries())
          applier.handleCertificationResult(from, record, committed.includes(i))
      }
    },
    send(writeset, xid) {
      const { changes, slowDdl } = writeset
      if (!options.isWorthIt(writeset)) return undefined
      if (slowDdl !== undefined)
        return waiting.send({ changes: slowDdl, ddlXid: String(xid) }, changes.kind === 'inline')
      return changes.kind === 'chunked' ? waiting.send({ changes }, false) : undefined
    },
    close() {
      waiting.close()
      applier.close()
    },
  }
}
