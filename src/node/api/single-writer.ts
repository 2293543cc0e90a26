/**
 * This node's view of the writer of the single-writer (`pinned`) endpoints (ADR 26). Tracks the current writer, takes
 * over the role, and manages the sessions that are bound to it.
 *
 * Contract
 * 1. The only row of `allwrite.pinned` names the writer as (epoch, node). Ordinary certified transactions change it,
 *    and each increments the epoch. If two start from the same epoch, only one commits, so all nodes agree at every
 *    position.
 * 2. A session is bound to an epoch. Its transactions are certified as if they had read the row. If the writer changes
 *    before a record in the journal, the record aborts, whatever this node knew. No transaction of an old epoch can
 *    therefore commit after the entry that ended the epoch.
 * 3. When a node sees the change, it terminates its bound sessions (57P01), including idle ones.
 *
 * Failure cases: if this node is not the writer or the epoch differs, the session is rejected with 57P03 and may be
 * tried on another node.
 *
 * @module
 */
import type { Binding } from '../../core/preamble.ts'
import { AllwriteError } from '../../core/errors.ts'
import { nodeName, type NodeId } from '../../core/ids.ts'
import type { InternalTransactions } from '../coordination/internal-transaction.ts'
import type { NodeApi, Restriction } from '../contract.ts'
import { watchReplicatedRow, type ReplicatedRowOptions } from './replicated-row.ts'

export interface WriterEpoch {
  /** 0 if no node has been the writer yet. */
  readonly epoch: number
  readonly node: number
}

/** A session's binding to an epoch. */
export interface EpochBinding {
  readonly restriction: Restriction
  /** Sets the callback for the end of the epoch. It runs immediately if the epoch has already ended. */
  onOver(end: () => void): void
  leave(): void
}

export interface SingleWriter {
  /** The writer as of this node's applied position. */
  readonly current: WriterEpoch
  /** The number of sessions bound to an epoch, including open pool connections. */
  readonly sessions: number
  /**
   * Binds a session to an epoch.
   * @throws AllwriteError 57P03 if this node is not the writer of that epoch
   */
  enter(binding: Binding & { kind: 'pinned' }): Promise<EpochBinding>
  /**
   * Makes this node the writer if the epoch is still `epoch`.
   * @returns the resulting writer, which is another node if its takeover came first in the journal
   */
  take(epoch: number): Promise<WriterEpoch>
}

export interface SingleWriterOptions extends ReplicatedRowOptions {
  readonly node: NodeId
  readonly internal: Pick<InternalTransactions, 'run'>
  readonly nodeApi: Pick<NodeApi, 'whenApplied' | 'serving'>
  /** Called when the last session has ended. */
  readonly onEmpty: () => void
}

/** The table in the first database whose only row names the writer (catalog/sql/tables.sql). */
export const pinnedTable = 'allwrite.pinned'

const readSql = 'SELECT epoch::text, node::text FROM allwrite.pinned'

export const createSingleWriter = async (options: SingleWriterOptions): Promise<SingleWriter> => {
  const { node, changes, nodeApi } = options
  const stays = new Set<{ readonly since: number; over: () => void }>()

  const row = await watchReplicatedRow(options, readSql, (found): WriterEpoch => ({
    epoch: Number(found?.['epoch'] ?? 0),
    node: Number(found?.['node'] ?? 0),
  }))
  changes.onChange(() => {
    for (const stay of stays) stay.over()
  })

  const refused = ({ epoch, node: writer }: WriterEpoch): AllwriteError =>
    new AllwriteError('unavailable', `${nodeName(node)} is not the pinned writer any more`, {
      detail: epoch === 0 ? 'No node is the writer.' : `Since epoch ${epoch} the writer is n${writer}.`,
      hint: 'Connect again.',
    })

  const over = (): AllwriteError =>
    new AllwriteError('unavailable', `${nodeName(node)} is not the pinned writer any more`, {
      sqlState: '57P01',
      hint: 'The transaction was rolled back. Reconnect and retry it.',
    })

  return {
    get current() {
      return row.known.value
    },
    get sessions() {
      return stays.size
    },
    async enter({ epoch }) {
      // This check can miss a change that the node has not read yet. Certification catches that case.
      const { value: pin, at } = await row.latest()
      if (pin.epoch !== epoch || pin.node !== node) throw refused(pin)
      let end: (() => void) | undefined
      const stay = { since: at, over: () => end?.() }
      stays.add(stay)
      return {
        restriction: {
          kind: 'pinned',
          names: pinnedTable,
          keys: changes.reads,
          refusal: () => (changes.at === stay.since ? undefined : over()),
        },
        onOver(run) {
          end = run
          if (changes.at !== stay.since) run()
        },
        leave: () => {
          if (stays.delete(stay) && stays.size === 0) options.onEmpty()
        },
      }
    },
    async take(epoch) {
      if (!nodeApi.serving) throw new AllwriteError('unavailable', `${nodeName(node)} is not serving`)
      await options.internal.run(
        'UPDATE allwrite.pinned SET epoch = epoch + 1, node = $1 WHERE epoch = $2 RETURNING epoch',
        [node, epoch],
      )
      return (await row.latest()).value
    },
  }
}
