/**
 * Speculative apply of other nodes' large transactions, before their records arrive. Each runs in its own transaction,
 * which stays open, so that only the COMMIT remains when the record is next in the commit order.
 *
 * The changes are not certified yet. A speculative apply therefore never preempts another transaction's locks, and any
 * record ordered before its own record preempts it. After preemption or any failure, the record is applied normally.
 *
 * @module
 */
import type { NodeId, Position } from '../../../core/ids.ts'
import type { ChunkedChanges, WritesetRecord } from '../../../core/writeset.ts'
import type { LargeTransactionId, Offer } from './messages.ts'
import {
  cancelUntilSettled,
  createPoller,
  IncomingRequests,
  type IncomingRequest,
  type SpeculativeApplyConnection,
} from '../../feature-api.ts'

/** The interval between checks for backends that block a speculative apply, in ms. */
const pollMs = 50
/**
 * After it has been blocked by a local session for this many ms, a speculative apply counts as stuck. The wait may be
 * long, because it can preempt locks only when its record is next in the commit order.
 */
const stuckMs = 1_000

export interface SpeculativeApplierOptions {
  /** Acquires a helper connection. Resolves with undefined if none is free. */
  readonly acquireConnection: () => Promise<SpeculativeApplyConnection | undefined>
  /** Takes over the helper connection that holds the table locks of a transaction's DDL, if there is one. */
  readonly takeOverLocks: (origin: NodeId, xid: string) => SpeculativeApplyConnection | undefined
  readonly releaseConnection: (helper: SpeculativeApplyConnection) => void
  /** Resolves when the entries before this position have been applied. */
  readonly whenApplied: (position: Position) => Promise<void>
  readonly readChunks: (origin: LargeTransactionId, changes: ChunkedChanges) => AsyncIterable<Uint8Array>
  readonly answer: (id: LargeTransactionId, say: 'have' | 'wait') => void
  /** Returns the backends that block this backend. */
  readonly blockersOf: (pid: number) => Promise<readonly number[]>
  /**
   * Rolls back the session if its commit waits for another node's table reservation, which may belong to this very
   * transaction.
   */
  readonly abortHeldBack: (pid: number, winner: NodeId) => void
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  readonly onError: (error: unknown) => void
}

interface SpeculativeApply extends IncomingRequest {
  readonly id: LargeTransactionId
  readonly offer: Offer
  helper: SpeculativeApplyConnection | undefined
  /** Resolves with true if all changes were applied. */
  work: Promise<boolean>
  working: boolean
  /** Since when the apply has been waiting for a lock, in ms. */
  blockedSince: number | undefined
  over: boolean
}

export interface SpeculativeApplier {
  /**
   * Handles a request for speculative apply.
   * @param at the position of the request; everything that the transaction has seen precedes it
   */
  handleRequest(id: LargeTransactionId, offer: Offer, at: Position): void
  handleRelease(id: LargeTransactionId): void
  /**
   * Discards a node's uncertified transactions after its agent has restarted, because their records will never arrive.
   */
  forget(node: NodeId): void
  /** Handles the certification result of another agent's record. */
  handleCertificationResult(from: Agent, record: WritesetRecord, committed: boolean): void
  has(record: WritesetRecord): boolean
  /**
   * Waits until the record's changes are applied, then commits them. Returns false if the record must be applied
   * normally.
   */
  commit(position: Position, record: WritesetRecord): Promise<boolean>
  /** The PID of the backend that the commit order is waiting for. */
  readonly committingPid: number | undefined
  /**
   * Rolls back the speculative apply in this backend, because a certified record needs one of its locks. Returns
   * undefined if the backend runs none.
   */
  preempt(pid: number): Promise<void> | undefined
  readonly count: number
  close(): void
}

type Agent = Omit<LargeTransactionId, 'transaction'>

const isFor = ({ id, offer }: SpeculativeApply, from: Agent, { changes, xid }: WritesetRecord): boolean =>
  id.node === from.node &&
  id.incarnation === from.incarnation &&
  (changes.kind === 'chunked' ? changes.transaction === id.transaction : offer.ddlXid === String(xid))

const nameOf = ({ node, incarnation, transaction }: LargeTransactionId): string =>
  `${node}/${incarnation}/${transaction}`

export const createSpeculativeApplier = (options: SpeculativeApplierOptions): SpeculativeApplier => {
  const all = new IncomingRequests<SpeculativeApply>((one) => endLater(one))
  const due = new WeakMap<WritesetRecord, SpeculativeApply>()
  let committing: SpeculativeApply | undefined

  const releaseHelper = async (one: SpeculativeApply): Promise<void> => {
    const { helper } = one
    one.helper = undefined
    if (helper === undefined) return
    await helper.rollback()
    options.releaseConnection(helper)
  }

  const applyChanges = async (one: SpeculativeApply, at: Position): Promise<boolean> => {
    const { changes, ddlXid } = one.offer
    try {
      await options.whenApplied(at)
      if (!one.over && ddlXid !== undefined) one.helper = options.takeOverLocks(one.origin, ddlXid)
      if (!one.over) one.helper ??= await options.acquireConnection()
      if (one.over || one.helper === undefined) return false
      await one.helper.prepare(options.readChunks(one.id, changes), ddlXid !== undefined)
      return !one.over
    } catch (error) {
      if (!one.over) options.onError(error)
      return false
    } finally {
      one.working = false
    }
  }

  const end = async (one: SpeculativeApply): Promise<void> => {
    if (one.over) return
    one.over = true
    all.delete(nameOf(one.id))
    if (one.working && one.helper !== undefined) await cancelUntilSettled(one.helper, one.work, options.after)
    await one.work
    await releaseHelper(one)
  }

  const endLater = (one: SpeculativeApply | undefined): void => {
    if (one !== undefined) end(one).catch(options.onError)
  }

  const poll = async (): Promise<void> => {
    all.expire(options.now())
    for (const one of all.values()) {
      if (!one.working || one.helper === undefined) continue
      const blockers = await options.blockersOf(one.helper.pid)
      one.blockedSince = blockers.length === 0 ? undefined : (one.blockedSince ?? options.now())
      for (const blocker of blockers) options.abortHeldBack(blocker, one.origin)
    }
  }
  const poller = createPoller({ ...options, intervalMs: pollMs, isNeeded: () => all.size > 0, poll })

  const start = (id: LargeTransactionId, offer: Offer, at: Position): void => {
    const one: SpeculativeApply = {
      id,
      offer,
      origin: id.node,
      helper: undefined,
      work: Promise.resolve(false),
      working: true,
      renewedAt: options.now(),
      blockedSince: undefined,
      certified: false,
      over: false,
    }
    all.set(nameOf(id), one)
    one.work = applyChanges(one, at)
    void one.work.then((done) => {
      options.answer(id, 'have')
      if (!done) endLater(one)
    })
    poller.start()
  }

  const isStuck = ({ blockedSince }: SpeculativeApply): boolean =>
    blockedSince !== undefined && options.now() - blockedSince > stuckMs

  return {
    handleRequest(id, offer, at) {
      const one = all.get(nameOf(id))
      if (one === undefined) return start(id, offer, at)
      one.renewedAt = options.now()
      options.answer(id, one.working && !isStuck(one) ? 'wait' : 'have')
    },
    handleRelease(id) {
      const one = all.get(nameOf(id))
      // Keep a certified transaction: the origin node may have lost the local transaction although its record commits.
      if (one?.certified === false) endLater(one)
    },
    forget: (node) => all.forget(node),
    handleCertificationResult(from, record, committed) {
      const one = [...all.values()].find((candidate) => isFor(candidate, from, record))
      if (one === undefined) return
      if (!committed) return endLater(one)
      one.certified = true
      due.set(record, one)
    },
    has: (record) => due.get(record)?.over === false,
    async commit(position, record) {
      const one = due.get(record)
      due.delete(record)
      if (one === undefined || one.over) return false
      committing = one
      try {
        const done = await one.work
        const { helper } = one
        if (!done || one.over || helper === undefined) return false
        await helper.commit(position, record)
        one.helper = undefined
        options.releaseConnection(helper)
        return true
      } catch (error) {
        options.onError(error)
        return false
      } finally {
        committing = undefined
        await end(one)
      }
    },
    get committingPid() {
      return committing?.helper?.pid
    },
    preempt(pid) {
      const one = [...all.values()].find(({ helper }) => helper?.pid === pid)
      return one && end(one)
    },
    get count() {
      return all.size
    },
    close: poller.close,
  }
}
