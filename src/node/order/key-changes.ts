/**
 * Watches the journal for changes to an object that has a certification key. A change is reported as soon as its entry
 * is certified, and therefore before any later entry is applied.
 *
 * @module
 */
import { position, type Position } from '../../core/ids.ts'
import { hashBytes, keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import type { CertifiedEntry } from './certification-loop.ts'

export interface KeyChanges {
  /**
   * The packed key that makes a record depend on the object. The record aborts if the object has changed since its
   * transaction began.
   */
  readonly reads: Uint8Array
  /** The packed key that marks a record as changing the object. */
  readonly changes: Uint8Array
  /** Processes a certified entry. Must be called for each one, in order. */
  see(certified: CertifiedEntry): void
  /** The position of the newest committed change, or 0 if there has been none since this agent began certifying. */
  readonly at: Position
  /** Adds a listener, which is called synchronously on each change. */
  onChange(listener: () => void): void
}

/**
 * Creates a watcher for one key.
 * @param hash the hash of the certification key, {@link hashBytes} bytes
 */
export const createKeyChanges = (hash: Uint8Array): KeyChanges => {
  let at = position(0)
  const listeners: (() => void)[] = []
  return {
    reads: packed(hash, LockMode.update | KeyFlag.early | KeyFlag.checkOnly),
    changes: packed(hash, LockMode.update | KeyFlag.early),
    see({ entry, committed, position: here }) {
      if (entry.kind !== 'group') return
      if (!committed.some((index) => names(entry.records[index]?.keys, hash))) return
      at = here
      for (const listener of listeners) listener()
    },
    get at() {
      return at
    },
    onChange(listener) {
      listeners.push(listener)
    },
  }
}

const packed = (hash: Uint8Array, tag: number): Uint8Array => {
  const key = new Uint8Array(keyBytes)
  key.set(hash)
  key[hashBytes] = tag
  return key
}

/**
 * Returns whether a record's keys change the object. Table keys are the second-to-last section of the keys, so
 * searching from the end finds them quickly.
 */
const names = (keys: Uint8Array | undefined, hash: Uint8Array): boolean => {
  if (keys === undefined) return false
  for (let start = keys.length - keyBytes; start >= 0; start -= keyBytes) {
    // A record that only depends on the object also lists its key, but as check-only.
    if ((keys[start + hashBytes]! & KeyFlag.checkOnly) === 0 && same(keys, start, hash)) return true
  }
  return false
}

const same = (keys: Uint8Array, start: number, hash: Uint8Array): boolean => {
  for (let i = 0; i < hashBytes; i++) if (keys[start + i] !== hash[i]) return false
  return true
}

/** The set of all key watchers on a node. */
export interface KeyWatch {
  of(hash: Uint8Array): KeyChanges
  forget(changes: KeyChanges): void
  /** Passes a certified entry to every watcher. */
  see(certified: CertifiedEntry): void
}

export const createKeyWatch = (): KeyWatch => {
  const watched = new Set<KeyChanges>()
  return {
    of(hash) {
      const changes = createKeyChanges(hash)
      watched.add(changes)
      return changes
    },
    forget: (changes) => void watched.delete(changes),
    see(certified) {
      for (const changes of watched) changes.see(certified)
    },
  }
}
