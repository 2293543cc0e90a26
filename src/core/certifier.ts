/**
 * Certification: decides whether each record in the journal commits or aborts. The result depends only on the journal,
 * so it is the same on every node. The first committer wins: a record aborts if an earlier committed record, which its
 * transaction could not have seen or waited for, holds one of its keys in a conflicting mode. Modes conflict as
 * PostgreSQL's row-level locks do.
 *
 * This module is pure: it uses no clock, no I/O and no randomness. The caller must ensure the following:
 * 1. It passes every journal entry exactly once, in order and without gaps, including fences, chunks and `hold`
 *    entries. If an entry's results are already known (from a snapshot or a checkpoint), it calls `restore`; otherwise
 *    it calls `certify`. It never calls `restore` after `certify`.
 * 2. If the certifier does not start at position 1, the caller supplies the starting point (`after`) and the earlier
 *    fences (`fences`). Before the first `certify`, it passes as much of one window as the journal still stores to
 *    `restore`. If a record's read position precedes these entries, the certifier throws `position_trimmed` rather than
 *    guess (RULES 9).
 * 3. All nodes use the same window and version at the same position.
 *
 * For the entry at position P with window W, a record aborts for the first of these reasons that applies:
 * 1. *void*: the entry's incarnation is not that of its node's newest fence before P (RULES 1). A record that claims a
 *    read position of P or later is also void, because that claim cannot be true.
 * 2. *too_old*: the record has keys and its early position is below the window's low-water mark (`floor`), P − W. Its
 *    late position is never below its early position. The check uses the early position for every record, not only for
 *    those with early-flagged keys, because any key may conflict with an early-flagged *index entry*, and index entries
 *    below the low-water mark are evicted. For example, deleting a parent row conflicts with the KEY SHARE lock taken
 *    for a child row written on another node. Nodes stop retaining a large record's chunks one window after the newest, so
 *    its last chunk must be above the mark too. If the record does not have `isKeptAlive`, its first chunk must be.
 * 3. *certification*: for one of the record's keys, an earlier committed record holds the same key in a conflicting
 *    mode above the read position. The read position is the early one if the index entry is early-flagged, or if the
 *    key is early-flagged and not `locked`; otherwise it is the late one. The result names the first such key and the
 *    newest conflicting entry.
 *
 * Records in one group never conflict with each other, because they all held their locks at the same time on one
 * server. The certifier therefore certifies a whole group before it adds any of the group's keys to the index. It does
 * not add check-only keys or the keys of aborted records.
 *
 * A result depends only on fences and on the entries within (P − W, P): a read position is at least P − W, and only
 * entries above it count. A node that restores one window therefore gets the same results as a node that has read the
 * whole journal.
 *
 * A transaction may stay open for longer than the window. Its origin node has read every entry since the transaction
 * began and retains their keys (history-horizon.ts). That node applies the *certification* check to those entries locally, then
 * advances the record's read positions to the last entry checked (`renew`). The outcome is the same as with an
 * unbounded window. If the node no longer retains those keys, it reads the entries from the journal again (`recall`).
 *
 * The origin node uses the same means to keep its own transactions from conflicting (`exempt`, ADR 89). No result depends on
 * which entries a node counts as its own.
 *
 * @module
 */
import { AllwriteError, assert } from './errors.ts'
import { nodeId, position } from './ids.ts'
import type { Incarnation, NodeId, Position } from './ids.ts'
import { allOwn, createKeyIndex, Origin } from './key-index.ts'
import type { KeyIndex } from './key-index.ts'
import { retainedKeysMax, HistoryHorizon } from './history-horizon.ts'
import { keyBytes, KeyFlag, LockMode } from './writeset.ts'
import type { AppendId, Entry, GroupEntry, WritesetRecord } from './writeset.ts'

/** The version of the rules above. Any change to them needs a new version, which takes effect at a journal position. */
const certifierVersion = 1

/**
 * The default certification window: how many positions a record's read position may lag behind the record itself. At
 * 1,000 appends per second (a busy small cluster) it covers a minute, and a joiner reads it in about a second.
 */
export const windowDefault = 65_536
/** The largest allowed window, in positions. The journal cannot retain more just for certification. */
export const windowMax = 2 ** 24

/**
 * The reason a record aborted. The node resolves `keyIndex` to a table and key for the error's DETAIL
 * (node/capture/keys.ts).
 */
export interface CertificationConflict {
  readonly reason: 'certification' | 'too_old' | 'void'
  /** The index of the conflicting key in the record. Undefined unless the reason is `certification`. */
  readonly keyIndex: number | undefined
  /**
   * The node that holds the conflicting key. For `void`, this is the record's own node. Undefined for `too_old`, and if
   * the winning entry is older than the window.
   */
  readonly winner: NodeId | undefined
  /**
   * The position of the winning entry. For `too_old`, the window's low-water mark. For `void`, the position of the
   * newest fence, or 0 if there is none.
   */
  readonly position: Position
}

export type CertificationResult =
  | { readonly kind: 'commit' }
  | { readonly kind: 'abort'; readonly conflict: CertificationConflict }

/** A node's newest fence. Every snapshot includes these, because a fence stays in effect beyond the window. */
export interface Fence {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly position: Position
}

export interface CertifierOptions {
  /** The size of the certification window, in positions. @default windowDefault */
  readonly window?: number
  /** @default certifierVersion */
  readonly version?: number
  /** The position just before the first entry that the caller will pass. @default 0 */
  readonly after?: Position
  /**
   * Each node's newest fence before the first entry passed to `certify`. Fences that `restore` will see may be omitted.
   */
  readonly fences?: Iterable<Fence>
  /** Returns the early positions of this node's open transactions, so that the history `renew` needs is retained. */
  readonly open?: () => readonly Position[]
  /** Returns true for an entry that this agent has appended. */
  readonly isOwn?: (entry: AppendId) => boolean
  /** Receives each other record with DDL that `certify` commits. Returns true if {@link OrderedKeys.includesTracked} covers it. */
  readonly track?: (position: Position, entry: GroupEntry, record: WritesetRecord) => boolean
  /** @default keptMax */
  readonly keptMax?: number
}

/** The result of `renew`: the record to append, or the conflict that has already aborted it. */
export type RenewalResult =
  | { readonly kind: 'append'; readonly record: WritesetRecord }
  | Extract<CertificationResult, { kind: 'abort' }>

/** The keys of a record for which its server has ordered it with the node's other transactions. */
export interface OrderedKeys {
  /** The length of the leading keys that may count. Check-only keys do not, because they stand for no lock. */
  readonly bytes: number
  /** True if the tables that a SERIALIZABLE transaction has read count too. */
  readonly includesReads: boolean
  /** True if the record is known to be independent of the node's DDL. Its check-only schema keys then count too. */
  readonly includesDdl?: boolean
  /** True if the record is known to be independent of the records that {@link CertifierOptions.track} has accepted. */
  readonly includesTracked?: boolean
}

/** The keys that one record needs from entries before the history horizon. */
export interface RecalledKeys extends Pick<KeyIndex, 'conflict'> {
  /** The position of the last entry added. At first it is the record's early position. */
  readonly through: Position
  /** Adds the next entry. An aborted record that is missing from `abortedIndexes` can only cause a false conflict. */
  add(position: Position, entry: Entry, abortedIndexes: readonly number[]): void
}

export interface Certifier {
  /** Certifies an entry. Returns one result per record of a group, and an empty list for other entries. */
  certify(position: Position, entry: Entry): readonly CertificationResult[]
  /** Adds an entry whose results are already known. `abortedIndexes` lists all aborted records, including void ones. */
  restore(position: Position, entry: Entry, abortedIndexes: Iterable<number>): void
  /**
   * Certifies a long local transaction's record before its append and advances its read positions. Returns the record
   * unchanged if it is recent, or if it is older than the retained and recalled history.
   */
  renew(record: WritesetRecord, recalled?: RecalledKeys): RenewalResult
  /**
   * Advances a local record's read positions to the last entry if it conflicts only with this agent's own row changes and locks.
   * Otherwise returns it unchanged. The caller must know that the server has ordered the transaction with each of those.
   */
  exempt(record: WritesetRecord, ordered: OrderedKeys, recalled?: RecalledKeys): WritesetRecord
  /** Returns whether the keys of all entries after this position are retained. */
  retains(after: Position): boolean
  /** Begins to collect the uses of these packed keys after a record's early position. Memory depends only on the keys. */
  recall(keys: Uint8Array, early: Position): RecalledKeys
  /** The position of the last entry passed to `certify` or `restore`. */
  readonly position: Position
  /** The lowest early position with which a record of the *next* entry can still commit. */
  readonly lowWaterMark: Position
  /** Returns each node's newest fence, sorted by node, for snapshots and checkpoints. */
  fences(): readonly Fence[]
  /** Returns the size of the key index, for metrics. */
  size(): { readonly slots: number; readonly bytes: number }
}

/**
 * Creates a certifier that has not yet seen any entry.
 * @throws AllwriteError unsupported: this agent does not know the requested version of the rules
 */
export const createCertifier = (options: CertifierOptions = {}): Certifier => {
  const { window = windowDefault, version = certifierVersion, after = position(0) } = options
  if (version !== certifierVersion) {
    throw new AllwriteError('unsupported', `unsupported certification rules version ${version}`, {
      hint: `This agent supports version ${certifierVersion}. Upgrade the agent.`,
    })
  }
  assert(Number.isInteger(window) && window >= 1 && window <= windowMax, 'the window is 1 to 2^24 positions')
  const index = createKeyIndex()
  const fences = new Map<NodeId, Fence>()
  for (const fence of options.fences ?? []) fences.set(fence.node, fence)
  // The node that appended each entry in the window, so that the index does not have to store it with every key.
  const nodes = new Uint16Array(window)
  const horizon = new HistoryHorizon({
    window,
    after,
    open: options.open ?? (() => []),
    keptMax: options.keptMax ?? retainedKeysMax,
  })
  let current = after
  let judging = false

  const lowWaterMarkAt = (at: number): Position => position(Math.max(0, at - window))

  const begin = (at: Position, entry: Entry): void => {
    assert(at === current + 1, 'entries are certified in journal order, without a gap')
    current = at
    horizon.advance(at)
    nodes[at % window] = entry.node
    if (entry.kind !== 'fence') return
    const newest = fences.get(entry.node)
    if (newest !== undefined && newest.incarnation >= entry.incarnation) return
    fences.set(entry.node, { node: entry.node, incarnation: entry.incarnation, position: at })
  }

  const certify = (record: WritesetRecord, known: KnownKeys): CertificationResult => {
    const lost = firstConflict(known, record)
    if (lost === undefined) return commit
    const winner = lost.position > lowWaterMarkAt(current) ? nodeId(nodes[lost.position % window]!) : undefined
    return abort('certification', lost.keyIndex, winner, lost.position)
  }

  const originOf = (record: WritesetRecord, entry: GroupEntry): Origin => {
    if (options.isOwn?.(entry) === true) return ownOrigin(record)
    const isTracked = judging && record.schemaChange && options.track?.(current, entry, record) === true
    return isTracked ? Origin.tracked : Origin.other
  }

  const enter = (record: WritesetRecord, entry: GroupEntry): void => {
    enterKeys(index, record, current, horizon.from, originOf(record, entry))
    horizon.countKeys(record.keys.length / keyBytes)
  }

  const certifyGroup = (group: GroupEntry): CertificationResult[] => {
    const lowWaterMark = lowWaterMarkAt(current)
    const fence = fences.get(group.node)
    if (fence === undefined || fence.incarnation !== group.incarnation) {
      const result = abort('void', undefined, group.node, fence?.position ?? position(0))
      return group.records.map(() => result)
    }
    const results = group.records.map((record): CertificationResult => {
      if (record.early > record.late || record.late >= current)
        return abort('void', undefined, group.node, fence.position)
      const oldest = beforeChunks(record, record.early)
      if ((record.keys.length > 0 && oldest < lowWaterMark) || hasExpired(record, lowWaterMark))
        return abort('too_old', undefined, undefined, lowWaterMark)
      if (record.keys.length > 0 && oldest < after) throw unjudgeable(current, oldest, after)
      return certify(record, index)
    })
    group.records.forEach((record, i) => {
      if (results[i]!.kind === 'commit') enter(record, group)
    })
    return results
  }

  /** Returns a record that has been checked against all entries so far. */
  const advanced = (record: WritesetRecord): WritesetRecord => {
    return {
      ...record,
      early: position(Math.max(record.early, current)),
      late: position(Math.max(record.late, current)),
    }
  }

  const retains = (after: Position): boolean => after >= horizon.from

  return {
    certify(at, entry) {
      begin(at, entry)
      judging = true
      return entry.kind === 'group' ? certifyGroup(entry) : []
    },
    restore(at, entry, abortedIndexes) {
      assert(!judging, 'no entry is restored after an entry has been certified')
      begin(at, entry)
      if (entry.kind !== 'group') return
      const aborted = new Set(abortedIndexes)
      entry.records.forEach((record, i) => {
        if (!aborted.has(i)) enter(record, entry)
      })
    },
    renew(record, recalled) {
      // Leave half of the window as a margin for the time the record takes to reach the journal.
      if (record.early >= current - window / 2 || !retains(recalled?.through ?? record.early))
        return { kind: 'append', record }
      const result = certify(record, withRecalled(index, recalled))
      return result.kind === 'abort' ? result : { kind: 'append', record: advanced(record) }
    },
    exempt(record, ordered, recalled) {
      const isCheckable = retains(recalled?.through ?? record.early) && record.early < current
      const known = withRecalled(index, recalled)
      if (!isCheckable || firstConflict(known, record) === undefined) return record
      return firstConflict(known, record, ordered) === undefined ? advanced(record) : record
    },
    retains,
    recall: (keys, early) => createRecalledKeys(keys, early, options.isOwn),
    get position() {
      return current
    },
    get lowWaterMark() {
      return lowWaterMarkAt(current + 1)
    },
    fences: () => [...fences.values()].sort((a, b) => a.node - b.node),
    size: () => index.size(),
  }
}

/** Returns `at`, or the position before the first chunk of a record without `isKeptAlive` if that is earlier. */
const beforeChunks = ({ changes }: WritesetRecord, at: Position): Position =>
  changes.kind === 'chunked' && !changes.isKeptAlive ? position(Math.min(at, changes.first - 1)) : at

/** Returns whether nodes may have stopped retaining the chunks of a record with `isKeptAlive`. */
const hasExpired = ({ changes }: WritesetRecord, lowWaterMark: Position): boolean =>
  changes.kind === 'chunked' && changes.isKeptAlive === true && changes.last <= lowWaterMark

type KnownKeys = Pick<KeyIndex, 'conflict'>

const withRecalled = (index: KeyIndex, recalled: RecalledKeys | undefined): KnownKeys =>
  recalled === undefined ? index : { conflict: (...key) => index.conflict(...key) || recalled.conflict(...key) }

const createRecalledKeys = (keys: Uint8Array, early: Position, isOwn: CertifierOptions['isOwn']): RecalledKeys => {
  const wanted = new Set<number>()
  for (let at = 0; at < keys.length; at += keyBytes) wanted.add(halfAt(keys, at + 4))
  const index = createKeyIndex()
  const filtered: Pick<KeyIndex, 'enter'> = {
    enter(high, low, tag, at, lowWaterMark, origin) {
      if (wanted.has(low)) index.enter(high, low, tag, at, lowWaterMark, origin)
    },
  }
  let through = early
  return {
    get through() {
      return through
    },
    conflict: (...key) => index.conflict(...key),
    add(at, entry, abortedIndexes) {
      assert(at === through + 1, 'entries are recalled in journal order, without a gap')
      through = at
      if (entry.kind !== 'group') return
      for (const [i, record] of entry.records.entries()) {
        const origin = isOwn?.(entry) === true ? ownOrigin(record) : Origin.other
        if (!abortedIndexes.includes(i)) enterKeys(filtered, record, at, early, origin)
      }
    },
  }
}

const ownOrigin = (record: WritesetRecord): Origin => (record.schemaChange ? Origin.ownDdl : Origin.own)

const commit: CertificationResult = { kind: 'commit' }

const abort = (
  reason: CertificationConflict['reason'],
  keyIndex: number | undefined,
  winner: NodeId | undefined,
  position: Position,
): CertificationResult => ({ kind: 'abort', conflict: { reason, keyIndex, winner, position } })

/**
 * Builds the error for a record that depends on entries this node has not read. Other nodes read them and may have
 * found a conflict, so guessing could make this node diverge.
 */
const unjudgeable = (at: Position, early: Position, after: Position): AllwriteError =>
  new AllwriteError('position_trimmed', `cannot certify position ${at} on this node: its read position is ${early}`, {
    detail: `This node has read only the journal entries after position ${after}.`,
    hint: 'The node must be rebuilt from a copy of another node.',
  })

const readTag = LockMode.update | KeyFlag.early | KeyFlag.checkOnly
const noOrderedKeys: OrderedKeys = { bytes: 0, includesReads: false }

const firstConflict = (
  index: KnownKeys,
  record: WritesetRecord,
  { bytes, includesReads, includesDdl = false, includesTracked = false } = noOrderedKeys,
): { keyIndex: number; position: Position } | undefined => {
  const { keys, early, late } = record
  const own = record.schemaChange ? Origin.own : Origin.own | Origin.ownDdl
  const exempt = includesDdl ? allOwn : own
  for (let at = 0; at < keys.length; at += keyBytes) {
    const tag = keys[at + 8]!
    const isOrdered = at < bytes && ((tag & KeyFlag.checkOnly) === 0 || (tag === readTag ? includesReads : includesDdl))
    const newest = index.conflict(
      halfAt(keys, at),
      halfAt(keys, at + 4),
      tag,
      early,
      late,
      isOrdered ? exempt : 0,
      isOrdered && includesTracked,
    )
    if (newest !== 0) return { keyIndex: at / keyBytes, position: position(newest) }
  }
  return undefined
}

const enterKeys = (
  index: Pick<KeyIndex, 'enter'>,
  record: WritesetRecord,
  position: Position,
  lowWaterMark: Position,
  origin: Origin,
): void => {
  const { keys } = record
  for (let at = 0; at < keys.length; at += keyBytes) {
    const tag = keys[at + 8]!
    if ((tag & KeyFlag.checkOnly) === 0)
      index.enter(halfAt(keys, at), halfAt(keys, at + 4), tag, position, lowWaterMark, origin)
  }
}

/**
 * Reads half of a packed hash as a signed 32-bit integer. The index only compares bits, and V8 is fastest with small
 * signed integers.
 */
const halfAt = (keys: Uint8Array, at: number): number =>
  (keys[at]! << 24) | (keys[at + 1]! << 16) | (keys[at + 2]! << 8) | keys[at + 3]!
