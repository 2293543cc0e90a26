/**
 * Table reservations for this node's schema changes (ADR 18). A reservation is requested through the journal, renewed
 * while the schema change runs, and then released.
 *
 * Correctness does not depend on a reservation. If none is granted, the schema change is attempted without one.
 *
 * @module
 */
import { deferred } from '../../core/deferred.ts'
import { databaseId, firstDatabase, type DatabaseId, type NodeId, type Position } from '../../core/ids.ts'
import type { ReservationScope, WritesetRecord } from '../../core/writeset.ts'
import { whenAborted } from '../../journal/cancel.ts'
import {
  exclusivePeriodMs,
  createReservationTracker,
  reservationExpiryMs,
  scopesOverlap,
  standingHash,
  type ReservationTracker,
  type RequestedScope,
} from './reservation-tracker.ts'
import type { CertifiedEntry } from './certification-loop.ts'
import type { Pending } from './pending.ts'
import { StandingReservation, writesUserTables } from './standing-reservation.ts'
import type { ReservationOptions, TableReservation } from '../contract.ts'
import type { LockReport } from '../util/lock-reports.ts'

/**
 * The maximum time in ms that a schema change waits for its reservation while other sessions and nodes have theirs. It
 * then proceeds without one.
 */
const waitMsMax = 10_000
/** The interval between renewals of a reservation, in ms. It leaves a margin for a busy journal. */
const renewMs = reservationExpiryMs / 3
/**
 * The default maximum duration of a reservation in ms, and so the longest it delays other nodes' writes to its tables.
 */
export const reservationMsMax = 30_000
/** The maximum number of tables in a request. A larger request reserves all tables. */
const tablesMax = 256

export interface ReservationManagerOptions {
  readonly node: NodeId
  readonly append: (scope: ReservationScope) => Promise<Position>
  readonly whenApplied: (position: Position, signal: AbortSignal) => Promise<void>
  /** Returns the hash of a table's key, or undefined if the name is not a table. */
  readonly tableHash: (name: string) => Uint8Array | undefined
  readonly isFree: ReservationTracker['isFree']
  /** Returns the time of a monotonic clock, in ms. */
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  /** Called when a reservation is released. `ms` is its duration, and so how long other nodes may have waited. */
  readonly onReleased: (tables: readonly string[], ms: number) => void
}

export interface ReservationManager {
  /**
   * Resolves when this node has the reservation and has applied all earlier entries. Resolves to undefined if it was
   * not granted in time.
   * @param database the tables' database, if a standing reservation may serve the request
   */
  take(
    tables: ReadonlySet<string>,
    signal: AbortSignal,
    options?: ReservationOptions,
    database?: DatabaseId,
  ): Promise<TableReservation | undefined>
  readonly standing: Pick<StandingReservation, 'see' | 'close'>
  /** Appends the node's current scope, even if it is empty. */
  publish(): void
  /** Lists the sessions that have a reservation or wait for one. */
  lockReports(ownersAgainst: ReservationTracker['ownersAgainst']): LockReport[]
  /** Receives the current reservation owners, as derived from the journal (reservation-tracker.ts). */
  changed(owners: readonly NodeId[], at: Position): void
}

type RecordOrigin = Pick<Pending, 'database' | 'hasClient'>

/** Combines both sides of table reservations: tracking those in the journal, and acquiring this node's own. */
export interface TableReservations {
  /** Like {@link ReservationManager.take}, for tables in the given database. */
  take(
    database: DatabaseId,
    tables: ReadonlySet<string>,
    signal: AbortSignal,
    options?: ReservationOptions,
  ): Promise<TableReservation | undefined>
  /** Processes a certified entry. Must be called for each one, in order. */
  see(certified: CertifiedEntry): void
  /** Returns whether a local record must wait. If it waits for a standing reservation, asks the owner to end that. */
  isHeld(record: WritesetRecord, origin?: RecordOrigin): boolean
  readonly hasRemoteReservation: ReservationTracker['hasRemoteReservation']
  /** Lists the sessions that have a reservation or wait for one, and the sessions of the delayed transactions. */
  lockReports(delayed: readonly Pending[]): LockReport[]
  /**
   * Reports whether sessions of this database hold cluster-wide table locks (ADR 55). A reservation's owner may be
   * waiting for those locks, so this node delays no transactions while they are held.
   */
  tablesLocked(database: DatabaseId, locked: boolean): void
  close(): void
}

export interface TableReservationsOptions extends Omit<ReservationManagerOptions, 'tableHash' | 'isFree'> {
  /** Returns the hash of a table's key, or undefined if the database has no table with this name. */
  readonly tableHash: (database: DatabaseId, table: string) => Uint8Array | undefined
  readonly listening: () => boolean
  /** Called when delayed transactions may be able to proceed. */
  readonly resume: () => void
}

/** Qualifies a table name with its database, because a reservation spans all of a node's databases. */
const nameIn = (database: DatabaseId, table: string): string => `${database} ${table}`

/** The inverse of {@link nameIn}. */
const parseName = (name: string): { readonly database: DatabaseId; readonly table: string } => {
  const end = name.indexOf(' ')
  return { database: databaseId(Number(name.slice(0, end))), table: name.slice(end + 1) }
}

export const createTableReservations = (options: TableReservationsOptions): TableReservations => {
  const manager = createReservationManager({
    ...options,
    isFree: (scope) => holds.isFree(scope),
    tableHash(name) {
      const { database, table } = parseName(name)
      return options.tableHash(database, table)
    },
    onReleased: (names, ms) =>
      options.onReleased(
        names.map((name) => parseName(name).table),
        ms,
      ),
  })
  const holds: ReservationTracker = createReservationTracker({
    ...options,
    onChange(owners, at) {
      manager.changed(owners, at)
      options.resume()
    },
  })
  const locking = new Set<DatabaseId>()
  /** True if this node has asked for the end of a standing reservation since its last renewal. */
  let hasAsked = false
  const isOwner = (): boolean => holds.owners.includes(options.node)
  /** A client's record conflicts with DDL even if it only locks rows. The agent's bookkeeping does not. */
  const standingOwnerFor = (record: WritesetRecord, origin: RecordOrigin): NodeId | undefined => {
    const owner = holds.standingOwner(origin.database ?? firstDatabase)
    return owner !== undefined && (origin.hasClient || writesUserTables(record)) ? owner : undefined
  }
  return {
    see(certified) {
      const { entry } = certified
      if (entry.kind === 'hold' && entry.node !== options.node) hasAsked = false
      holds.see(certified)
      manager.standing.see(entry, isOwner)
    },
    isHeld(record, origin = {}) {
      if (locking.size > 0) return false
      if (standingOwnerFor(record, origin) === undefined) return holds.isHeld(record)
      if (!hasAsked) manager.publish()
      hasAsked = true
      return true
    },
    hasRemoteReservation: holds.hasRemoteReservation,
    lockReports: (delayed) => [
      ...manager.lockReports((scope) => holds.ownersAgainst(scope)),
      ...delayed.map((pending): LockReport => {
        const standing = standingOwnerFor(pending.record, pending)
        const nodes = standing === undefined ? holds.ownersFor(pending.record) : [standing]
        return { kind: 'reservation wait', pid: pending.participant.backendPid, nodes }
      }),
    ],
    tablesLocked(database, locked) {
      if (locked === locking.has(database)) return
      if (!locked) locking.delete(database)
      else {
        locking.add(database)
        options.resume()
      }
    },
    async take(database, tables, signal, how) {
      const named = (some: ReadonlySet<string>): ReadonlySet<string> =>
        new Set([...some].map((table) => nameIn(database, table)))
      const reservation = await manager.take(named(tables), signal, how, how?.mayStand && database)
      if (reservation === undefined) return undefined
      return {
        get over() {
          return reservation.over
        },
        get spent() {
          return reservation.spent
        },
        get isStanding() {
          return reservation.isStanding === true
        },
        widen: (more) => reservation.widen(named(more)),
        release: () => reservation.release(),
      }
    },
    close() {
      holds.close()
      manager.standing.close()
    },
  }
}

/** One session's reservation request. */
interface Asked {
  tables: ReadonlySet<string>
  /** The time at which the reservation began, or Infinity if it has not begun. */
  since: number
  /** The reservation's maximum duration, in ms. */
  readonly msMax: number
  readonly pid: number | undefined
  /** Set if a standing reservation for this database may serve the request. */
  readonly database: DatabaseId | undefined
}

/**
 * Creates the node's reservation manager. In the journal, a node has a single reservation that covers the tables of all
 * its sessions. Locally, the sessions queue by the same rules as nodes do in reservation-tracker.ts.
 */
export const createReservationManager = (options: ReservationManagerOptions): ReservationManager => {
  const sessions = new Set<Asked>()
  /** The requests that have not been granted yet, including those that have not been sent. */
  const waiting = new Set<Asked>()
  /** The position at which the journal last confirmed this node's reservation, or undefined if it has none. */
  let oursAt: Position | undefined
  let change = deferred<void>()

  const wake = (): void => {
    change.resolve()
    change = deferred()
  }
  const ageOf = ({ since }: Asked): number => options.now() - since
  const unspent = (): Asked[] => [...sessions].filter((asked) => ageOf(asked) <= asked.msMax)

  const scopeOf = (...wanted: readonly Asked[]): RequestedScope => {
    const each = wanted.map(({ tables }) => [...tables].flatMap((name) => options.tableHash(name) ?? []))
    const hashes = each.flat()
    if (each.some(({ length }) => length === 0) || hashes.length > tablesMax) return 'all'
    return pack(hashes)
  }

  /** The scope of the latest request. */
  let requested: ReservationScope = 'none'
  const append = (wanted = unspent()): Promise<Position> => {
    const { database } = standing
    requested = wanted.length === 0 && database === undefined ? 'none' : scopeOf(...wanted)
    if (database !== undefined && typeof requested !== 'string') requested = pack([standingHash(database), requested])
    return options.append(requested)
  }
  /**
   * Appends the current scope without waiting. If the journal is full, the request fails and no reservation is granted.
   * Any other failure stops the agent.
   */
  const publish = (): void => void append().catch(() => undefined)
  const standing: StandingReservation = new StandingReservation({ ...options, publish })

  /**
   * Returns whether a session may send its request now. A session that joins the node's existing reservation bypasses
   * the journal's queue, so it must check other nodes' reservations here.
   */
  const mayAsk = (asked: Asked): boolean => {
    const scope = scopeOf(asked)
    return unspent().every(
      (other) => ageOf(other) >= exclusivePeriodMs && !scopesOverlap(scopeOf(other), scope) && options.isFree(scope),
    )
  }

  const leave = (asked: Asked): boolean => {
    if (!sessions.delete(asked)) return false
    // Send the update even if the reservation has expired, because a renewal may be in flight. A standing reservation
    // is renewed soon anyway, but 'all' would delay other databases until then.
    if (!standing.covers(asked.database) || requested === 'all') publish()
    wake()
    return true
  }

  const hold = (asked: Asked): TableReservation => {
    asked.since = options.now()
    const renew = (): void => {
      // A backtrack cannot ask again while it runs, so its reservation is renewed even after it has expired.
      if ((oursAt === undefined && asked.msMax <= reservationMsMax) || ageOf(asked) > asked.msMax) return
      publish()
      stopRenewing = options.after(renewMs, renew)
    }
    let stopRenewing = options.after(renewMs, renew)
    return {
      get over() {
        return oursAt === undefined || !unspent().includes(asked)
      },
      get spent() {
        return ageOf(asked) > asked.msMax
      },
      get isStanding() {
        return standing.covers(asked.database)
      },
      widen(more) {
        asked.tables = new Set([...asked.tables, ...more])
        if (asked.database !== undefined) standing.extendRun(asked.database)
        publish()
      },
      release() {
        stopRenewing()
        if (leave(asked)) options.onReleased([...asked.tables], ageOf(asked))
      },
    }
  }

  return {
    standing,
    publish,
    async take(tables, signal, { msMax, pid } = {}, database) {
      const asked: Asked = { tables, since: Infinity, msMax: msMax ?? reservationMsMax, pid, database }
      waiting.add(asked)
      const limit = new AbortController()
      const giveUp = (): void => limit.abort()
      const stopClock = options.after(waitMsMax, giveUp)
      signal.addEventListener('abort', giveUp, { once: true })
      if (signal.aborted) giveUp()
      try {
        // A backtrack sets its own time limit, and must not wait for the reservation that its own retry holds
        // (session/transaction/reservation-after-conflicts.ts).
        if (msMax === undefined) while (!mayAsk(asked)) await unless(limit.signal, change.promise)
        limit.signal.throwIfAborted()
        if (database !== undefined) standing.extendRun(database)
        sessions.add(asked)
        if (standing.covers(database)) {
          // The tables are still named, so that they stay reserved if the standing reservation expires.
          publish()
          return hold(asked)
        }
        const askedAt = await unless(limit.signal, append())
        while (oursAt === undefined || oursAt < askedAt) await unless(limit.signal, change.promise)
        await options.whenApplied(oursAt, limit.signal)
        return hold(asked)
      } catch {
        leave(asked)
        return undefined
      } finally {
        waiting.delete(asked)
        stopClock()
        signal.removeEventListener('abort', giveUp)
      }
    },
    lockReports: (ownersAgainst) =>
      [...new Set([...unspent(), ...waiting])].flatMap((asked): LockReport | [] => {
        const { pid } = asked
        if (pid === undefined) return []
        if (!waiting.has(asked)) return { kind: 'reservation', pid }
        return { kind: 'reservation wait', pid, nodes: ownersAgainst(scopeOf(asked)) }
      }),
    changed(owners, at) {
      oursAt = owners.includes(options.node) ? at : undefined
      wake()
    },
  }
}

const pack = (hashes: readonly Uint8Array[]): Uint8Array => Uint8Array.from(Buffer.concat(hashes))

/** Returns the result of `wanted`, or rejects if the signal aborts first. */
const unless = <T>(signal: AbortSignal, wanted: Promise<T>): Promise<T> =>
  new Promise((resolve, reject) => {
    const stop = whenAborted(signal, reject)
    if (stop !== undefined) wanted.then(resolve, reject).finally(stop)
  })
