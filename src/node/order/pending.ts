/**
 * A submitted transaction that has been captured and is waiting for its outcome.
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import type { WritesetRecord } from '../../core/writeset.ts'
import type { Footprint } from '../capture/footprint.ts'
import type { Outcome, Participant } from '../contract.ts'

export interface Pending {
  /** The transaction's database; absent for the first database. */
  readonly database?: DatabaseId
  readonly participant: Pick<Participant, 'backendPid' | 'commit'>
  record: WritesetRecord
  readonly footprint?: Footprint | undefined
  /** See `Writeset.mayDifferInWal`. */
  readonly mayDifferInWal?: boolean | undefined
  /** Returns the record to append, just before that happens. */
  readonly finalRecord?: (record: WritesetRecord) => WritesetRecord
  readonly outcome: PromiseWithResolvers<Outcome>
  /**
   * Returns the table and key of the record's n-th packed key for the error's DETAIL, or undefined if they are unknown.
   */
  readonly describeKey: (keyIndex: number) => { table: string; key: string | undefined } | undefined
  /**
   * Whether the record needs its own group, as a schema change (RULES 7) or a SERIALIZABLE transaction (RULES 15) does.
   */
  readonly alone: boolean
  appended: boolean
  /** Set when the record has passed certification. Only monitoring reads it. */
  certified?: boolean
}
