/**
 * Tracks the cluster's table reservations from the requests (`hold` entries) in the journal. While a node has a
 * reservation, transactions that would abort its schema change wait on their origin nodes (ADR 18).
 *
 * Reservations are advisory, and certification does not depend on them. If one is missed or ends too early, the schema
 * change just needs another attempt. This module may therefore use a clock, which certification may not.
 *
 * Contract
 * - Reservations are granted one at a time, in journal order. Once a reservation has lasted {@link exclusivePeriodMs},
 *   reservations for other tables may begin alongside it.
 * - Each node has at most one reservation. A new request from a node replaces its previous one.
 * - A reservation ends on its release, on its owner's fence, or `reservationExpiryMs` after it began or was last renewed (by this
 *   node's clock). A schema change from the owner does not end it, because that may come from another session that
 *   needed no reservation.
 * - The owner's own records for the reserved tables never wait, because its schema change waits for their locks.
 * - A request may also name a whole database (standing-reservation.ts). Each such request restarts the reservation's
 *   age. Without a renewal, the database is released after {@link standingExpiryMs}, and the tables as usual.
 * - Requests that are read before the node serves clients (`listening`) are ignored.
 *
 * @module
 */
import { databaseId, type DatabaseId, type NodeId, type Position } from '../../core/ids.ts'
import type { ReservationScope, WritesetRecord } from '../../core/writeset.ts'
import { hashBytes, keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import type { CertifiedEntry } from './certification-loop.ts'

/**
 * A reservation expires after this many ms unless it is renewed. This bounds how long other nodes wait if its owner
 * dies.
 */
export const reservationExpiryMs = 2_000
/**
 * A long transaction can stall its agent for longer than that when it is captured, and would then lose all its work. So a reservation
 * that has lasted long expires only after this share of its age, up to a limit in ms.
 */
const leaseShareOfAge = 1 / 4
const longLeaseMsMax = 60_000
/**
 * A new reservation excludes all others for this many ms. A migration reserves its tables one at a time, and would
 * abort if a concurrent migration changed a table that it needs later. With this limit, short migrations do not
 * overlap, and a long one does not block all others.
 */
export const exclusivePeriodMs = 3_000
/** A standing reservation delays all writers of a database, so it expires sooner: after this many ms. */
export const standingExpiryMs = 1_000

/** In a scope, these four bytes and a database's ID stand for that database. Older releases take them for a table. */
const standingPrefix = 0xff_53_54_44

/** Returns the first element of a scope that includes a standing reservation. */
export const standingHash = (database: DatabaseId): Uint8Array => {
  const hash = Buffer.alloc(hashBytes)
  hash.writeUInt32BE(standingPrefix)
  hash.writeUInt32BE(database, 4)
  return hash
}

/** Returns the database of the standing reservation in a scope, if it includes one. */
export const standingDatabaseOf = (scope: ReservationScope): DatabaseId | undefined => {
  if (typeof scope === 'string' || scope.length < hashBytes) return undefined
  const view = new DataView(scope.buffer, scope.byteOffset)
  return view.getUint32(0) === standingPrefix ? databaseId(view.getUint32(4)) : undefined
}

export interface ReservationTrackerOptions {
  readonly node: NodeId
  /** Returns whether this node is serving clients. */
  readonly listening: () => boolean
  /** Monotonic, ms. */
  readonly now: () => number
  /** Calls `run` once after `ms`, and returns a function that cancels the call. */
  readonly after: (ms: number, run: () => void) => () => void
  /**
   * Called when a reservation begins, ends, is renewed or stops being exclusive. `at` is the position of the last entry
   * seen.
   */
  readonly onChange: (owners: readonly NodeId[], at: Position) => void
}

export interface ReservationTracker {
  /** Processes a certified entry. Must be called for each one, in order. */
  see(certified: CertifiedEntry): void
  /** Returns whether this local record must wait. */
  isHeld(record: WritesetRecord): boolean
  /** Returns the nodes whose reservations cover a table of this record. */
  ownersFor(record: WritesetRecord): readonly NodeId[]
  /** Returns the other node that has a standing reservation for this database, if there is one. */
  standingOwner(database: DatabaseId): NodeId | undefined
  /** Returns the nodes whose reservations keep a reservation for `scope` from beginning. */
  ownersAgainst(scope: RequestedScope): readonly NodeId[]
  /** Returns whether other nodes' reservations would allow a reservation for `scope` to begin. */
  isFree(scope: RequestedScope): boolean
  /** Returns whether another node has a reservation, or waits for one. */
  readonly hasRemoteReservation: () => boolean
  /** The nodes that currently have a reservation. */
  readonly owners: readonly NodeId[]
  close(): void
}

export type RequestedScope = Exclude<ReservationScope, 'none'>
/** The hashes of the tables' keys as strings, or undefined for all tables. */
type Tables = ReadonlySet<string> | undefined

interface Hold {
  readonly node: NodeId
  tables: Tables
  /** The database of its standing reservation. */
  standing?: DatabaseId | undefined
  state: 'waiting' | 'alone' | 'long'
  /** When it began. */
  since?: number
  stopEnding?: () => void
  stopAging?: () => void
  stopStanding?: () => void
}

const hasBegun = ({ state }: Hold): boolean => state !== 'waiting'
const keepsOff = (hold: Hold, tables: Tables): boolean => hold.state === 'alone' || meet(hold.tables, tables)

const stopClocks = (hold: Hold): void => {
  hold.stopEnding?.()
  hold.stopAging?.()
  hold.stopStanding?.()
}

export const createReservationTracker = (options: ReservationTrackerOptions): ReservationTracker => {
  // Active and waiting reservations, at most one per node.
  let queue: Hold[] = []
  let seen = 0 as Position

  const owners = (matches: (hold: Hold) => boolean = () => true): NodeId[] =>
    queue.filter((hold) => hasBegun(hold) && matches(hold)).map(({ node }) => node)
  const ownersFor = (record: WritesetRecord): NodeId[] =>
    owners(({ tables }) => tables === undefined || names(record.keys, tables))

  const prolong = (hold: Hold): void => {
    hold.stopEnding?.()
    const ageMs = options.now() - (hold.since ??= options.now())
    const leaseMs = Math.min(longLeaseMsMax, Math.max(reservationExpiryMs, ageMs * leaseShareOfAge))
    hold.stopEnding = options.after(leaseMs, () => end(hold.node))
    hold.stopStanding?.()
    if (hold.standing === undefined) return
    hold.stopStanding = options.after(standingExpiryMs, () => {
      hold.standing = undefined
      advance(hold)
    })
  }

  const begin = (hold: Hold): void => {
    hold.state = 'alone'
    hold.since = options.now()
    prolong(hold)
    hold.stopAging?.()
    hold.stopAging = options.after(exclusivePeriodMs, () => {
      hold.state = 'long'
      advance(hold)
    })
  }

  const mayBegin = (hold: Hold, at: number): boolean =>
    !hasBegun(hold) && !queue.some((other, place) => (place < at || hasBegun(other)) && keepsOff(other, hold.tables))

  /** Called after `changed` has changed. Starts the next eligible reservation and notifies the listener. */
  const advance = (changed: Hold): void => {
    const next = queue.find(mayBegin)
    if (next !== undefined) begin(next)
    if (next !== undefined || hasBegun(changed)) options.onChange(owners(), seen)
  }

  const end = (node: NodeId): void => {
    const ended = queue.find((hold) => hold.node === node)
    if (ended === undefined) return
    stopClocks(ended)
    queue = queue.filter((hold) => hold !== ended)
    advance(ended)
  }

  const ask = (node: NodeId, scope: RequestedScope): void => {
    let asked = queue.find((hold) => hold.node === node)
    if (asked === undefined) queue.push((asked = { node, tables: undefined, state: 'waiting' }))
    asked.tables = tablesOf(scope)
    asked.standing = standingDatabaseOf(scope)
    if (hasBegun(asked) && asked.standing !== undefined) begin(asked)
    else if (hasBegun(asked)) prolong(asked)
    advance(asked)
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
      const about = ownersFor(record)
      return about.length > 0 && !about.includes(options.node)
    },
    ownersFor,
    standingOwner: (database) =>
      queue.find((hold) => hold.standing === database && hold.node !== options.node && hasBegun(hold))?.node,
    ownersAgainst: (scope) => owners((hold) => keepsOff(hold, tablesOf(scope))),
    isFree: (scope) => !queue.some((hold) => hold.node !== options.node && keepsOff(hold, tablesOf(scope))),
    hasRemoteReservation: () => queue.some((hold) => hold.node !== options.node),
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

/** Returns whether two scopes have a table in common. */
export const scopesOverlap = (one: RequestedScope, other: RequestedScope): boolean =>
  meet(tablesOf(one), tablesOf(other))

const tablesOf = (packed: RequestedScope): Tables => {
  if (packed === 'all') return undefined
  const hashes = new Set<string>()
  for (let at = 0; at < packed.length; at += hashBytes) hashes.add(hashAt(packed, at))
  return hashes
}

/**
 * Returns whether a record's keys include one of the tables. A record has a key, not check-only, for each table whose
 * rows it writes or locks (capture/keys.ts, 6).
 */
const names = (keys: Uint8Array, tables: ReadonlySet<string>): boolean => {
  for (let at = 0; at < keys.length; at += keyBytes) {
    const entered = ((keys[at + hashBytes] ?? 0) & KeyFlag.checkOnly) === 0
    if (entered && tables.has(hashAt(keys, at))) return true
  }
  return false
}

/** Returns whether a record writes or locks rows of one of the tables with these hashes. */
export const writesAnyTable = (keys: Uint8Array, hashes: readonly Uint8Array[]): boolean =>
  names(keys, new Set(hashes.map((hash) => hashAt(hash, 0))))

/** Returns whether a record has the key of a whole table instead of the keys of its rows (capture/key-set.ts). */
export const locksWholeTable = (keys: Uint8Array, hash: Uint8Array): boolean => {
  const table = hashAt(hash, 0)
  for (let at = 0; at < keys.length; at += keyBytes)
    if (keys[at + hashBytes] === LockMode.update && hashAt(keys, at) === table) return true
  return false
}
