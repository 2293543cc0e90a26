/**
 * The advisory messages that nodes exchange about a large transaction before its record is appended.
 *
 * @module
 */
import type { DatabaseId, Incarnation, NodeId } from '../../../core/ids.ts'
import type { ChunkedChanges } from '../../../core/writeset.ts'
import { createAdvisoryCodec, type WithoutDatabase } from '../../feature-api.ts'

/** Identifies a large transaction by the agent that ran it and its number in that agent. */
export interface LargeTransactionId {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly transaction: number
}

/** The changes to apply speculatively. */
export interface Offer {
  readonly changes: ChunkedChanges
  /** The transaction's ID, if it has DDL or TRUNCATE. Its record may then have the same changes inline. */
  readonly ddlXid?: string
}

interface Envelope {
  readonly database: DatabaseId
}

export type LargeTransactionMessage =
  /** The origin node requests speculative apply. It repeats the request for as long as it waits. */
  | ({ readonly say: 'want' } & Offer & Envelope)
  /** The transaction has ended without a record. */
  | ({ readonly say: 'over'; readonly transaction: number } & Envelope)
  /** Another node has done all that it can before the record arrives (`have`), or is still working (`wait`). */
  | ({ readonly say: 'have' | 'wait'; readonly of: LargeTransactionId } & Envelope)

export type LocalLargeTransactionMessage = WithoutDatabase<LargeTransactionMessage>

export const { encode: encodeMessage, decode: decodeMessage } =
  createAdvisoryCodec<LargeTransactionMessage>('largeTransaction')
