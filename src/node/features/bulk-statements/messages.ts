/**
 * The advisory messages through which a transaction reserves tables for a bulk statement on all nodes.
 *
 * @module
 */
import type { DatabaseId, Incarnation, NodeId } from '../../../core/ids.ts'
import type { QualifiedName } from '../../catalog/relations.ts'
import { createAdvisoryCodec } from '../../order/advisory-messages.ts'

/** Identifies a request by the agent that sent it and its number in that agent. */
export interface RequestId {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly number: number
}

export interface Request {
  readonly number: number
  /** The number of the transaction's first request. Its position gives the transaction's priority. */
  readonly first: number
  readonly tables: readonly QualifiedName[]
  /** Whether transactions that are writing the tables may finish first. */
  readonly drain: boolean
  /** The tables are about to be altered. Their writers may take any time, and the origin node leaves its own to the server's locks. */
  readonly ddl?: boolean
}

export type Terms = Pick<Request, 'drain' | 'ddl'>

export type Message =
  /** The origin node requests the tables. It repeats the request for as long as it needs them. */
  | ({ readonly say: 'want' } & Request)
  | { readonly say: 'over'; readonly number: number }
  /** A node appends no further record for the tables (`have`), or is still waiting for their writers (`wait`). */
  | { readonly say: 'have' | 'wait'; readonly of: RequestId }

export const { encode: encodeMessage, decode: decodeMessage } = createAdvisoryCodec<
  Message & { readonly database: DatabaseId }
>('bulkStatement')
