/**
 * Collects the certification keys of one record. It removes duplicates, limits the keys per table, and packs them at
 * the end.
 *
 * If a key is added several times, the strongest mode is kept. A row may be both locked (a key with the `early` flag,
 * from FOR UPDATE or a foreign key) and written (a key without the flag). It then gets one key with the strongest mode
 * and no flag. This is safe, because applying the write waits for other locks on that row, like any write. With the
 * flag, every waiter for a hot row would be certified against its early position and abort (RULES 11). A coarse key
 * represents many rows, and the written and locked rows may differ, so both keys are kept. The same applies to table
 * keys.
 *
 * @module
 */
import { keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import type { HashWords } from '../../core/hash.ts'

/** The maximum number of row keys per table in a record, which take 36 KB. Beyond it, the table's key replaces them. */
export const rowKeysMax = 4096

/** A table's identity for certification. A root table and all its partitions share one hash. */
export interface TableKey {
  readonly hash: HashWords
}

interface TableState {
  readonly key: TableKey
  readonly number: number
  rows: number
  /** A bit mask with bit `1 << tag` set for each tag with which the table was added. */
  tags: number
  /** Whether the table had too many row keys, so that its table key replaces them. */
  escalated: boolean
}

/** V8 allocates a typed array of up to 64 bytes on its heap, which is much faster. */
const initialKeys = 4
const modeMask = 0x03
/** A flag beside the tag, in memory only, that marks a key that represents a single row. */
const oneRow = 0x100
/** The bits that distinguish two keys with the same hash. */
const flagMask = ~modeMask
/** The flags of a lock-only key, which determine the records that it is compared with. */
const lockMask = KeyFlag.early | KeyFlag.locked

/**
 * The keys of one record. It is a class, like everything that is created per transaction, because V8 discards the
 * compiled code of closures that have been collected.
 */
export class KeySet {
  readonly #tables = new Map<TableKey, TableState>()
  readonly #states: TableState[] = []
  /** Four words per key: hash high, hash low, tag (with `oneRow`), table number. */
  #keys: Uint32Array = new Uint32Array(initialKeys * 4)
  #count = 0
  /**
   * An open-addressing hash table of key number + 1, with 0 for a free slot. Its size is at least twice the number of
   * keys.
   */
  #places: Uint32Array = new Uint32Array(initialKeys * 4)

  /**
   * Adds the key of a row or of a coarse index, and the table's intention lock. The tag consists of the mode and flags.
   */
  row(table: TableKey, hash: HashWords, plainTag: number, index?: { readonly coarse: boolean }): void {
    const tag = plainTag | (index?.coarse === false ? oneRow : 0)
    const state = this.#stateOf(table)
    const flags = tag & lockMask
    state.tags |= 1 << (LockMode.keyShare | flags)
    if (state.escalated) {
      state.tags |= 1 << (LockMode.update | flags)
      return
    }
    const found = this.#find(hash[0]!, hash[1]!, tag)
    if (found >= 0) {
      if ((this.#keys[found + 2]! & modeMask) < (tag & modeMask)) this.#keys[found + 2] = tag
      return
    }
    if (state.rows === rowKeysMax) {
      this.#escalate(state)
      state.tags |= 1 << (LockMode.update | flags)
      return
    }
    state.rows++
    const at = this.#count * 4
    this.#keys[at] = hash[0]!
    this.#keys[at + 1] = hash[1]!
    this.#keys[at + 2] = tag
    this.#keys[at + 3] = state.number
    this.#places[-1 - found] = ++this.#count
    if (at + 4 === this.#keys.length) this.#grow()
  }

  /**
   * Adds the table's own key. Every row writer holds it in KEY SHARE mode as an intention lock, and UPDATE mode
   * conflicts with all of them.
   */
  table(table: TableKey, tag: number): void {
    this.#stateOf(table).tags |= 1 << tag
  }

  #stateOf(key: TableKey): TableState {
    let state = this.#tables.get(key)
    if (state === undefined) {
      state = { key, number: this.#states.length, rows: 0, tags: 0, escalated: false }
      this.#tables.set(key, state)
      this.#states.push(state)
    }
    return state
  }

  #grow(): void {
    const larger = allocateWords(this.#keys.length * 2)
    larger.set(this.#keys)
    this.#keys = larger
    const places = allocateWords(this.#places.length * 2).fill(0)
    for (let i = 0; i < this.#count; i++) {
      let at = larger[i * 4 + 1]! & (places.length - 1)
      while (places[at] !== 0) at = (at + 1) & (places.length - 1)
      places[at] = i + 1
    }
    this.#places = places
  }

  /** Returns the key's offset in `#keys`. If it is absent, returns -1 minus its free slot in `#places`. */
  #find(high: number, low: number, tag: number): number {
    const keys = this.#keys
    const places = this.#places
    let at = low & (places.length - 1)
    for (; places[at] !== 0; at = (at + 1) & (places.length - 1)) {
      const i = (places[at]! - 1) * 4
      if (keys[i] === high && keys[i + 1] === low && ((keys[i + 2]! ^ tag) & flagMask) === 0) return i
    }
    return -1 - at
  }

  /**
   * Replaces a table's row keys with its table key. The existing row keys stay in memory but are not packed, and no
   * more are added.
   */
  #escalate(state: TableState): void {
    state.escalated = true
    for (let i = 0; i < this.#count * 4; i += 4) {
      if (this.#keys[i + 3] === state.number) state.tags |= 1 << (LockMode.update | (this.#keys[i + 2]! & lockMask))
    }
  }

  /** Returns the mode in which a row key is packed, or undefined if it is merged into the write key of the same row. */
  #modeOf(i: number): number | undefined {
    const keys = this.#keys
    const tag = keys[i + 2]!
    const mode = tag & modeMask
    if ((tag & oneRow) === 0) return mode
    const isLock = (tag & KeyFlag.early) !== 0
    const sameRow = this.#find(keys[i]!, keys[i + 1]!, oneRow | (isLock ? 0 : KeyFlag.early))
    if (sameRow < 0) return mode
    return isLock ? undefined : Math.max(mode, keys[sameRow + 2]! & modeMask)
  }

  /**
   * Packs the row keys, then the table keys, then `last`. The most specific keys come first, because the first
   * conflicting key is the one reported.
   */
  pack(last: { readonly hash: HashWords; readonly tag: number }): Uint8Array {
    const packed = Buffer.allocUnsafe((this.#count + this.#states.length * 8 + 1) * keyBytes)
    let at = 0
    for (let i = 0; i < this.#count * 4; i += 4) {
      if (this.#states[this.#keys[i + 3]!]!.escalated) continue
      const mode = this.#modeOf(i)
      if (mode === undefined) continue
      at = put(packed, at, this.#keys[i]!, this.#keys[i + 1]!, mode | (this.#keys[i + 2]! & lockMask))
    }
    for (const { key, tags } of this.#states)
      for (const tag of strongest(tags)) at = put(packed, at, key.hash[0]!, key.hash[1]!, tag)
    return new Uint8Array(packed.buffer, packed.byteOffset, put(packed, at, last.hash[0]!, last.hash[1]!, last.tag))
  }
}

/** Takes uninitialized memory from the pool of small buffers, because an ArrayBuffer of its own costs more than a transaction's keys. */
const allocateWords = (count: number): Uint32Array => {
  const { buffer, byteOffset } = Buffer.allocUnsafe(count * Uint32Array.BYTES_PER_ELEMENT)
  return new Uint32Array(buffer, byteOffset, count)
}

/** Writes a key and returns the offset of the next. */
const put = (packed: Buffer, at: number, high: number, low: number, tag: number): number => {
  packed.writeUInt32BE(high, at)
  packed.writeUInt32BE(low, at + 4)
  packed[at + 8] = tag
  return at + keyBytes
}

/** Returns the strongest tag in a set for each kind of key: written, locked, referenced and check-only. */
const strongest = (tags: number): number[] => {
  const chosen: number[] = []
  for (const flags of [0, KeyFlag.early, lockMask, KeyFlag.early | KeyFlag.checkOnly, KeyFlag.checkOnly]) {
    for (let mode: number = LockMode.update; mode >= LockMode.keyShare; mode--) {
      if ((tags & (1 << (mode | flags))) === 0) continue
      chosen.push(mode | flags)
      break
    }
  }
  return chosen
}
