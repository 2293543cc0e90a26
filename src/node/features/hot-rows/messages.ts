/**
 * The advisory messages with which nodes announce hot tables. Only the node that loses conflicts notices them, but the
 * winning node must also forward its statements to the affinity node.
 *
 * @module
 */
import type { DatabaseId } from '../../../core/ids.ts'
import { createAdvisoryCodec } from '../../feature-api.ts'

export interface HotTablesMessage {
  readonly database: DatabaseId
  /** The names of the hot tables, without schemas. */
  readonly hot: readonly string[]
}

export const { encode: encodeMessage, decode: decodeMessage } = createAdvisoryCodec<HotTablesMessage>('hotRows')
