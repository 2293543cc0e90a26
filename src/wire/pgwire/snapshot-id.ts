/**
 * Identifiers of exported snapshots. PostgreSQL's form is `process-transaction-count`, and two servers can produce the
 * same one. The identifiers that clients see keep that form, but their last field also contains the node's number.
 *
 * @module
 */

/** The factor of the node's number in the last field. It bounds the snapshots that one transaction can export. */
export const snapshotsPerNode = 1_000_000

export interface SnapshotId {
  /** The node that exported the snapshot. */
  readonly node: number
  /** The identifier on that node's server. */
  readonly local: string
}

/** Returns undefined if the identifier names no node, like that of a snapshot that a replication slot has exported. */
export function parseSnapshotId(id: string): SnapshotId | undefined {
  const [, prefix, digits] = /^([\dA-F]{8}-[\dA-F]{8}-)(\d{7,11})$/.exec(id) ?? []
  const node = Math.floor(Number(digits) / snapshotsPerNode)
  return node > 0 ? { node, local: `${prefix}${Number(digits) % snapshotsPerNode}` } : undefined
}
