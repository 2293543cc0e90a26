/**
 * A transaction for the apply worker whose only purpose is to advance its replication origin. An origin advances only
 * when a change commits (RULES 10).
 *
 * @module
 */
import type { NodeId, Position } from '../../core/ids.ts'
import { internalRelation, writeInternalRow } from './internal-rows.ts'
import type { ApplyBatch } from './publisher.ts'

const relation = internalRelation('heartbeat', [
  ['node', 'int4', 'key'],
  ['position', 'int8'],
])

/** Updates this node's row, which must exist. */
export const heartbeatBatch = (node: NodeId, position: Position): ApplyBatch => ({
  position,
  records: [],
  write: (out, names) => writeInternalRow(out, names, 'update', relation, [String(node), String(position)]),
})
