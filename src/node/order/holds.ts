/**
 * Whose schema change has its turn, as the journal tells it: what it would lose to waits at its own node until then (ADR 18).
 *
 * Advice only. No verdict depends on it: a hold that is missed, or over too early, costs the schema change another attempt. So it may
 * look at a clock, which certification may not.
 *
 * Contract
 * - Turns come one after another, in the order of the journal. Beside one that has lasted {@link aloneMs}, those for other tables begin.
 * - One per node: a node that asks again replaces what it asked for.
 * - A turn ends with its release or its owner's fence; else `holdMsMax` after it began or was last asked for, by this node's clock. Not with a schema
 *   change of its owner: that may be another session's, which needed no turn.
 * - The owner's own records of its tables never wait: its schema change waits for their locks.
 * - What is read before the node serves (`listening`) is history.
 *
 * @module
 */
import type { NodeId, Position } from '../../core/ids.ts'
import type { HoldScope, WritesetRecord } from '../../core/writeset.ts'
import { hashBytes, keyBytes, KeyFlag } from '../../core/writeset.ts'
import type { Judged } from './judge.ts'

/** A turn lasts no longer than this unless it is asked for again, ms: what the death of its owner costs the others. */
export const holdMsMax = 2_000
/**
 * For so long a turn is the only one, ms. A migration names its tables one by one, and would lose to one beside it that has changed a later one of them:
 * so short ones don't overlap, and a long one does not stop all others.
 */
export const aloneMs = 3_000

export interface HoldsOptions {
  readonly node: NodeId
  /** Does this node serve? */
  readonly listening: () => boolean
  /** Calls back once, after `ms`; the answer takes it back. */
  readonly after: (ms: number, run: () => void) => () => void
  /** A turn began, ended, was asked for again, or is alone no longer. `at`: the last entry seen. */
  readonly onChange: (owners: readonly NodeId[], at: Position) => void
}

export interface Holds {
  /** Sees each judged entry, in order. */
  see(judged: Judged): void
  /** Has this record of the own node to wait? */
  isHeld(record: WritesetRecord): boolean
  /** Would the turns of other nodes let one for this begin? */
  isFree(scope: Wanted): boolean
  /** Whose turns it is. */
  readonly owners: readonly NodeId[]
  close(): void
}

export type Wanted = Exclude<HoldScope, 'none'>
/** Hashes of the tables' keys as text; undefined: every table. */
type Tables = ReadonlySet<string> | undefined

interface Hold {
  readonly node: NodeId
  tables: Tables
  state: 'waiting' | 'alone' | 'long'
  stopEnding?: () => void
  stopAging?: () => void
}

const hasBegun = ({ state }: Hold): boolean => state !== 'waiting'
const keepsOff = (hold: Hold, tables: Tables): boolean => hold.state === 'alone' || meet(hold.tables, tables)

const stopClocks = (hold: Hold): void => {
  hold.stopEnding?.()
  hold.stopAging?.()
}

export const createHolds = (options: HoldsOptions): Holds => {
  // At most one per node.
  let queue: Hold[] = []
  let seen = 0 as Position

  const owners = (): NodeId[] => queue.filter(hasBegun).map(({ node }) => node)

  const prolong = (hold: Hold): void => {
    hold.stopEnding?.()
    hold.stopEnding = options.after(holdMsMax, () => end(hold.node))
  }

  const mayBegin = (hold: Hold, at: number): boolean =>
    !hasBegun(hold) && !queue.some((other, place) => (place < at || hasBegun(other)) && keepsOff(other, hold.tables))

  /** Behind a change of this one. */
  const goOn = (changed: Hold): void => {
    const next = queue.find(mayBegin)
    if (next !== undefined) {
      next.state = 'alone'
      prolong(next)
      next.stopAging = options.after(aloneMs, () => {
        next.state = 'long'
        goOn(next)
      })
    }
    if (next !== undefined || hasBegun(changed)) options.onChange(owners(), seen)
  }

  const end = (node: NodeId): void => {
    const ended = queue.find((hold) => hold.node === node)
    if (ended === undefined) return
    stopClocks(ended)
    queue = queue.filter((hold) => hold !== ended)
    goOn(ended)
  }

  const ask = (node: NodeId, scope: Wanted): void => {
    let asked = queue.find((hold) => hold.node === node)
    if (asked === undefined) queue.push((asked = { node, tables: undefined, state: 'waiting' }))
    asked.tables = tablesOf(scope)
    if (hasBegun(asked)) prolong(asked)
    goOn(asked)
  }

  return {
    see({ position, entry }) {
      seen = position
      switch (entry.kind) {
        case 'hold':
          if (entry.scope === 'none') end(entry.node)
          else if (options.listening()) ask(entry.node, entry.scope)
          return
        case 'fence':
          return end(entry.node)
        case 'group':
        case 'chunk':
        case 'note':
      }
    },
    isHeld(record) {
      if (queue.length === 0) return false
      const about = queue.filter(
        (hold) => hasBegun(hold) && (hold.tables === undefined || names(record.keys, hold.tables)),
      )
      return about.length > 0 && about.every(({ node }) => node !== options.node)
    },
    isFree: (scope) => !queue.some((hold) => hold.node !== options.node && keepsOff(hold, tablesOf(scope))),
    get owners() {
      return owners()
    },
    close() {
      queue.forEach(stopClocks)
      queue = []
    },
  }
}

const hashAt = (bytes: Uint8Array, at: number): string =>
  Buffer.from(bytes.buffer, bytes.byteOffset + at, hashBytes).toString('latin1')

const meet = (one: Tables, other: Tables): boolean =>
  one === undefined || other === undefined || [...one].some((table) => other.has(table))

/** Have they a table in common? */
export const scopesMeet = (one: Wanted, other: Wanted): boolean => meet(tablesOf(one), tablesOf(other))

const tablesOf = (packed: Wanted): Tables => {
  if (packed === 'all') return undefined
  const hashes = new Set<string>()
  for (let at = 0; at < packed.length; at += hashBytes) hashes.add(hashAt(packed, at))
  return hashes
}

/** A record enters the key of each table that it writes or locks rows of (capture/keys.ts, 6). */
const names = (keys: Uint8Array, tables: ReadonlySet<string>): boolean => {
  for (let at = 0; at < keys.length; at += keyBytes) {
    const entered = ((keys[at + hashBytes] ?? 0) & KeyFlag.checkOnly) === 0
    if (entered && tables.has(hashAt(keys, at))) return true
  }
  return false
}
