/**
 * Cluster LSNs, and the labels that tie them to the transactions in a server's WAL (ADR 120). Pure.
 *
 * Each journal entry has 2^20 LSNs, which its committed records share in order. A record has two for each change, and
 * then one for its commit. They depend only on the journal, so they are equal on all nodes. A change gets the first of its
 * two, unless its node may list the record's changes differently than the others ({@link withOwnLsns}).
 *
 * A label is the text of a hidden logical message. It starts with a token that users do not know, and has one of these forms:
 *
 *     record RANK FIRST COMMIT ORIGIN XID MS              transactional: the record's changes follow
 *     record RANK FIRST COMMIT ORIGIN XID MS LOCAL_XID    not transactional: that local transaction will commit the record
 *     progress LSN                                        not transactional: all records before the LSN are earlier in the WAL
 *     message PREFIX CONTENT                              transactional: a user's non-transactional message, in hexadecimal
 *
 * One message can have several labels, each on its own line.
 *
 * @module
 */
import { createHmac } from 'node:crypto'
import { position as toPosition, type Position } from '../../../core/ids.ts'
import { permanentSecret, type ClusterSecrets } from '../../../core/secrets.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'

const entryBits = 20n
/** Only a row of a bulk load can be too small for two LSNs. Such rows may share one, as those of a COPY do in PostgreSQL. */
const bytesPerLsn = 2
/** Leaves a gap after each commit. A group has at most 1 MiB and 512 records, so they fit. */
const spareLsns = 8

/** Returns the first LSN after all records up to the position. */
export const lsnAfter = (position: number): bigint => BigInt(position + 1) << entryBits

/** Returns the position of the last entry that can have a record before the LSN. */
export const positionBefore = (lsn: bigint): Position => toPosition(Math.max(0, Number((lsn - 1n) >> entryBits)))

export const greatest = (...lsns: readonly bigint[]): bigint => lsns.reduce((one, other) => (other > one ? other : one))
export const least = (...lsns: readonly bigint[]): bigint => lsns.reduce((one, other) => (other < one ? other : one))

export interface RecordLabel {
  /** The number of labelled records that precede it in its entry. */
  readonly rank: number
  /** The LSN of its first change. */
  readonly first: bigint
  readonly commit: bigint
  /** The number of its origin node. */
  readonly origin: number
  /** The 32-bit ID of the transaction on that node. */
  readonly xid: number
  /** The Unix time at which this node executed it. */
  readonly ms: number
}

export type Label =
  | { readonly kind: 'record'; readonly record: RecordLabel; readonly localXid: number | undefined }
  | { readonly kind: 'progress'; readonly lsn: bigint }
  | { readonly kind: 'message'; readonly prefix: Buffer; readonly content: Buffer }

export const labelToken = (secrets: ClusterSecrets): string =>
  createHmac('sha256', permanentSecret(secrets)).update('allwrite labels').digest('hex').slice(0, 20)

/** @param records the entry's committed records that have changes */
export function labelRecords(
  position: Position,
  origin: number,
  records: readonly WritesetRecord[],
  ms: number,
): RecordLabel[] {
  let next = lsnAfter(position - 1)
  return records.map(({ changes, xid }, rank) => {
    // The changes of a large record use the LSNs of its chunks.
    const first = changes.kind === 'chunked' ? lsnAfter(changes.first - 1) : next
    const commit = next + BigInt(changes.kind === 'chunked' ? 1 : Math.ceil(changes.bytes.length / bytesPerLsn))
    next = commit + BigInt(spareLsns)
    return { rank, first, commit, origin, xid: Number(BigInt.asUintN(32, xid)), ms }
  })
}

/** Returns the LSN of a record's change. @param index 0 for the first change in the stream */
export function lsnOfChange({ first, commit }: RecordLabel, index: number): bigint {
  return first + 2n * least(BigInt(index), (commit - first - 1n) / 2n)
}

/**
 * Gives the record's changes LSNs that no other node uses. Debezium resumes inside a transaction only if it finds the LSN
 * of its last change, and otherwise takes the whole transaction again (WalPositionLocator).
 */
export const withOwnLsns = (label: RecordLabel): RecordLabel => ({ ...label, first: label.first + 1n })

export function formatLabel(token: string, label: Label): string {
  if (label.kind === 'progress') return `${token} progress ${label.lsn}`
  if (label.kind === 'message')
    return `${token} message ${label.prefix.toString('hex')} ${label.content.toString('hex')}`
  const { rank, first, commit, origin, xid, ms } = label.record
  return [token, 'record', rank, first, commit, origin, xid, ms, label.localXid ?? []].flat().join(' ')
}

/** Returns no label for a message of a user, or for one of the agent's other messages. */
export function parseLabels(token: string, content: Buffer): Label[] {
  if (content.toString('latin1', 0, token.length) !== token) return []
  return content
    .toString('latin1')
    .split('\n')
    .map((line): Label => {
      const [, kind, one = '', two = '', commit = '', origin, xid, ms, localXid] = line.split(' ')
      if (kind === 'progress') return { kind, lsn: BigInt(one) }
      if (kind === 'message') return { kind, prefix: Buffer.from(one, 'hex'), content: Buffer.from(two, 'hex') }
      const record = {
        rank: Number(one),
        first: BigInt(two),
        commit: BigInt(commit),
        origin: Number(origin),
        xid: Number(xid),
        ms: Number(ms),
      }
      return { kind: 'record', record, localXid: localXid === undefined ? undefined : Number(localXid) }
    })
}
