/**
 * The certifier's index of where each key was last written or locked. It maps a key's hash to the newest journal
 * position per class, where a class is a lock mode with or without {@link KeyFlag.early}. The caller's own entries have
 * slots of their own, so that a lookup can ignore them. The index knows nothing about records or certification results.
 *
 * Layout: 256 shards, selected by the hash's top byte. Each shard is one `Int32Array` of 16-byte slots with linear
 * probing. The arrays contain no pointers, so the garbage collector never has to traverse ten million keys. Shards grow
 * independently, so an insertion rehashes at most one shard. All classes of a hash share one probe chain, so one pass
 * finds them all.
 *
 * Eviction: a slot at or below the low-water mark (`floor`) is dead. It stays in its chain until an insertion reuses it
 * or its shard is rebuilt. Until then it cannot affect a lookup, because every read position passed in is at least
 * `floor`.
 *
 * @module
 */
import { assert } from './errors.ts'
import { KeyFlag, LockMode } from './writeset.ts'

/**
 * Bit `m` of element `n` is set if mode `n` conflicts with mode `m`. See "Conflicting Row-Level Locks" in the
 * PostgreSQL manual (13.3.2).
 */
const conflictsWith: readonly number[] = (() => {
  const { keyShare, share, noKeyUpdate, update } = LockMode
  const bits = (...modes: LockMode[]): number => modes.reduce((sum: number, mode) => sum | (1 << mode), 0)
  const table = [0, 0, 0, 0]
  table[keyShare] = bits(update)
  table[share] = bits(noKeyUpdate, update)
  table[noKeyUpdate] = bits(share, noKeyUpdate, update)
  table[update] = bits(keyShare, share, noKeyUpdate, update)
  return table
})()

/** Returns whether two lock modes on the same key conflict. The relation is symmetric. */
export const modesConflict = (a: LockMode, b: LockMode): boolean => ((conflictsWith[a]! >> b) & 1) === 1

/**
 * A packed key's tag: the mode in bits 0–1 and the early flag in bit 2. {@link KeyFlag.locked} affects only lookups and
 * is not stored.
 */
export type KeyClass = number
const modeMask = 0x03
const classMask = modeMask | KeyFlag.early

/**
 * The words of a slot: hash high, hash low, position low, and `position high << 6 | origin | used | class`. An unused slot is
 * all zero.
 */
const slotWords = 4
const used = 0x08

/** Who has entered a key, as far as {@link KeyIndex.conflict} distinguishes it. */
export const Origin = { other: 0x00, own: 0x10, ownDdl: 0x20, tracked: 0x30 } as const
export type Origin = (typeof Origin)[keyof typeof Origin]
const originMask = Origin.own | Origin.ownDdl
/** Makes {@link KeyIndex.conflict} ignore the entries of both own origins. */
export const allOwn = originMask | used

const shardCount = 256
/**
 * The initial size of a shard. With 64 slots of 16 bytes, all shards total 256 KiB, which is negligible on an idle
 * node.
 */
const shardSlotsMin = 64
/**
 * The load factor above which a shard is rebuilt. Longer probe chains would cost more than the saved memory is worth.
 */
const fullMax = 0.6
/** The maximum load factor after a rebuild, low enough to amortize the next rebuild over many insertions. */
const fullAfterRebuild = 0.35

interface Shard {
  slots: Int32Array
  /** The number of slots in use, including dead ones. */
  filled: number
}

export interface KeyIndex {
  /**
   * Returns the newest position at which the key is held in a conflicting mode, or 0 if there is none. If the index
   * entry is early-flagged, or `keyClass` is early-flagged and not `locked`, positions above `early` count. Otherwise
   * positions above `late` count.
   * @param exempt a set of origins. `own` entries in it are ignored, and `ownDdl` entries in it count as not early-flagged.
   * @param skipsTracked whether `tracked` entries are ignored. Otherwise they count like `other` ones.
   */
  conflict(
    high: number,
    low: number,
    keyClass: KeyClass,
    early: number,
    late: number,
    exempt?: number,
    skipsTracked?: boolean,
  ): number
  /**
   * Records the key at `position`, which must not be lower than any position entered before. Slots at or below `floor`
   * may be evicted.
   */
  enter(high: number, low: number, keyClass: KeyClass, position: number, lowWaterMark: number, origin?: Origin): void
  /** Returns the number of slots in use (including dead ones) and the total bytes of all shards, for metrics. */
  size(): { readonly slots: number; readonly bytes: number }
}

export const createKeyIndex = (): KeyIndex => {
  const shards: Shard[] = Array.from({ length: shardCount }, () => emptyShard(shardSlotsMin))

  const conflict: KeyIndex['conflict'] = (high, low, keyClass, early, late, exempt = 0, skipsTracked = false) => {
    const { slots } = shards[high >>> 24]!
    const mask = slots.length - 1
    const conflicting = conflictsWith[keyClass & modeMask]!
    const read = (keyClass & (KeyFlag.early | KeyFlag.locked)) === KeyFlag.early ? early : late
    const ignored = exempt & (exempt === allOwn ? originMask : Origin.own)
    let newest = 0
    for (let at = (low * slotWords) & mask; slots[at + 3] !== 0; at = (at + slotWords) & mask) {
      if (slots[at] !== (high | 0) || slots[at + 1] !== (low | 0)) continue
      let tag = slots[at + 3]!
      if ((tag & originMask) === Origin.tracked) {
        if (skipsTracked) continue
        tag &= ~originMask
      }
      if (((conflicting >> (tag & modeMask)) & 1) === 0 || (tag & ignored) !== 0) continue
      const position = positionAt(slots, at)
      const isEarly = (tag & KeyFlag.early) !== 0 && (tag & exempt & originMask) === 0
      if (position > (isEarly ? early : read) && position > newest) newest = position
    }
    return newest
  }

  const enter: KeyIndex['enter'] = (high, low, keyClass, position, lowWaterMark, origin = Origin.other) => {
    const tag = (keyClass & classMask) | origin
    const shard = shards[high >>> 24]!
    const slots = shard.slots
    const mask = slots.length - 1
    let free = -1
    let at = (low * slotWords) & mask
    for (; slots[at + 3] !== 0; at = (at + slotWords) & mask) {
      if (
        slots[at] === (high | 0) &&
        slots[at + 1] === (low | 0) &&
        (slots[at + 3]! & (classMask | originMask)) === tag
      ) {
        put(slots, at, high, low, tag, position)
        return
      }
      // Reusing a dead slot does not break a chain, because the slot stays in use. Keep probing, though: the key itself
      // may come later in the chain.
      if (free < 0 && positionAt(slots, at) <= lowWaterMark) free = at
    }
    put(slots, free < 0 ? at : free, high, low, tag, position)
    if (free >= 0) return
    shard.filled++
    if (shard.filled > (slots.length / slotWords) * fullMax) rebuild(shard, lowWaterMark)
  }

  const size = (): { slots: number; bytes: number } => {
    let slots = 0
    let bytes = 0
    for (const shard of shards) {
      slots += shard.filled
      bytes += shard.slots.byteLength
    }
    return { slots, bytes }
  }

  return { conflict, enter, size }
}

const emptyShard = (slots: number): Shard => ({ slots: new Int32Array(slots * slotWords), filled: 0 })

const positionAt = (slots: Int32Array, at: number): number => (slots[at + 3]! >>> 6) * 2 ** 32 + (slots[at + 2]! >>> 0)

const put = (slots: Int32Array, at: number, high: number, low: number, tag: number, position: number): void => {
  slots[at] = high
  slots[at + 1] = low
  slots[at + 2] = position
  slots[at + 3] = (Math.floor(position / 2 ** 32) << 6) | used | tag
}

/** Copies the slots above `floor` into a new array sized to fit them, which may be larger or smaller. */
const rebuild = (shard: Shard, lowWaterMark: number): void => {
  const old = shard.slots
  let live = 0
  for (let at = 0; at < old.length; at += slotWords) if (old[at + 3] !== 0 && positionAt(old, at) > lowWaterMark) live++
  let capacity = shardSlotsMin
  while (live > capacity * fullAfterRebuild) capacity *= 2
  const slots = new Int32Array(capacity * slotWords)
  const mask = slots.length - 1
  for (let from = 0; from < old.length; from += slotWords) {
    if (old[from + 3] === 0 || positionAt(old, from) <= lowWaterMark) continue
    let at = (old[from + 1]! * slotWords) & mask
    while (slots[at + 3] !== 0) at = (at + slotWords) & mask
    // Copy word by word, because creating a view per slot would cost more than the copy.
    for (let word = 0; word < slotWords; word++) slots[at + word] = old[from + word]!
  }
  assert(live < capacity, 'a shard always has an empty slot, so that probing terminates')
  shard.slots = slots
  shard.filled = live
}
