/**
 * The receiving side of reservations: the tables that transactions on any node have reserved, and the local writers
 * that must wait for them.
 *
 * Contract
 * 1. A reservation first *drains*: new statements on its tables wait, while transactions that were already open go on.
 *    Once those have ended, or after {@link drainMsMax}, it is *closed*: commits on its tables wait too. The node then
 *    acknowledges it. A reservation for DDL waits without that limit, except for transactions that wait for a lock themselves.
 * 2. A transaction that has a reservation waits only for reservations that precede its first one in the journal, so
 *    reservations never wait for each other in a cycle.
 * 3. On the owner's node, the server's locks order the writers (ADR 89). There, a reservation delays only commits, and only while
 *    its owner commits.
 * 4. Migrations take turns. One that reserves its first table waits up to {@link exclusivePeriodMs} for those that began before it.
 * 5. A reservation ends when this node has applied its release, when its origin node restarts, or when it expires.
 *
 * @module
 */
import type { NodeId, Position } from '../../core/ids.ts'
import type { ObjectName } from '../catalog/renames.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import { renewMs, requestExpiryMs } from '../coordination/advisory-requests.ts'
import { writesAnyTable } from '../order/table-keys.ts'
import type { LockReport } from '../util/lock-reports.ts'
import type { Request, RequestId } from './messages.ts'

/** The longest time for which open transactions may delay a reservation, in ms. */
export const drainMsMax = 5_000
/**
 * A migration reserves its tables one at a time, and would abort if a concurrent migration changed a table that it needs later.
 * With this limit in ms, short migrations do not overlap, and a long one does not block all others.
 */
export const exclusivePeriodMs = 3_000
const drainPollMs = 10
/** A statement that was sent just before the reservation may get its lock, or begin its transaction, this many ms later. */
const inFlightMs = 30
/** Capturing a large transaction can stall its agent, so an old reservation expires later, up to this many ms. */
const expiryMsMax = 15_000
const expiryShareOfAge = 1 / 4

/** A local transaction that writes or locks rows of a table. */
export interface Writer {
  readonly pid: number
  /** The age of its transaction, in ms. */
  readonly ageMs: number
  /** Whether it waits for a lock, or for a reservation of its own. */
  readonly waitsForLock?: boolean
}

export interface ReservedTablesOptions {
  readonly node: NodeId
  /** Returns the table's hash, and the names of all tables that share it through partitioning. */
  readonly familyOf: (table: QualifiedName) => { hash: Uint8Array; members: readonly QualifiedName[] } | undefined
  readonly writersOf: (tables: readonly QualifiedName[]) => Promise<readonly Writer[]>
  /** Returns true if no local session is in a transaction. */
  readonly isIdle: () => boolean
  /** Returns the backend of one of this node's own requests. */
  readonly ownerOf: (number: number) => number | undefined
  readonly isHeldBack: (pid: number) => boolean
  readonly isCommitting: (pid: number) => boolean
  /** Resolves when the commits that have passed {@link ReservedTables.delayingCommit} are in the journal. */
  readonly whenAppended: () => Promise<unknown>
  readonly whenApplied: (position: Position) => Promise<void>
  readonly respond: (of: RequestId, say: 'have' | 'wait') => void
  /** Called when a reservation has begun or ended. */
  readonly onChange?: () => void
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  readonly onError: (error: unknown) => void
}

export interface Reservation {
  readonly id: RequestId
  /** The position of the transaction's first request. */
  readonly priority: Position
  /** The owner's backend, if it is on this node. */
  readonly owner: number | undefined
  readonly tables: readonly QualifiedName[]
  readonly hashes: readonly Uint8Array[] | 'all'
  readonly sinceMs: number
  readonly isForDdl: boolean
  state: 'draining' | 'closed' | 'acknowledged'
  stopExpiring: () => void
}

/** A local session that may have to wait. */
export interface Waiter {
  readonly pid: number
  /** When its transaction began, on the clock of {@link ReservedTablesOptions.now}. Undefined if it has none. */
  readonly beganMs?: number | undefined
}

const keyOf = ({ node, incarnation, number }: RequestId): string => `${node} ${incarnation} ${number}`

const hasAny = ({ tables }: Reservation, names: readonly ObjectName[]): boolean =>
  tables.some((table) =>
    names.some(({ schema = table.schema, name }) => schema === table.schema && name === table.name),
  )

export class ReservedTables {
  readonly #options: ReservedTablesOptions
  readonly #all = new Map<string, Reservation>()
  /** The local backends that each local owner is waiting for. They must not wait for it in turn. */
  readonly #blockers = new Map<number, readonly number[]>()
  /** The backends whose running statement was let through to a draining table. It may have no lock yet. */
  readonly #admitted = new Set<number>()
  #admissions = 0
  readonly #waits = new Set<{ readonly pid: number; readonly reservations: readonly Reservation[] }>()
  #change: PromiseWithResolvers<void> = Promise.withResolvers()

  constructor(options: ReservedTablesOptions) {
    this.#options = options
  }

  get isEmpty(): boolean {
    return this.#all.size === 0
  }

  get hasRemote(): boolean {
    return !this.isEmpty && [...this.#all.values()].some((one) => !this.#isLocal(one))
  }

  /** Handles a new or renewed request. */
  request(id: RequestId, { first, tables, all = false, drain, ddl = false }: Request, position: Position): void {
    const { now, after, respond } = this.#options
    let reservation = this.#all.get(keyOf(id))
    if (reservation === undefined) {
      const isLocal = id.node === this.#options.node
      const families = (isLocal && ddl ? [] : tables).flatMap((table) => this.#options.familyOf(table) ?? [])
      reservation = {
        id,
        priority: this.#all.get(keyOf({ ...id, number: first }))?.priority ?? position,
        owner: isLocal ? this.#options.ownerOf(id.number) : undefined,
        tables: families.flatMap(({ members }) => members),
        hashes: all && !isLocal ? 'all' : families.map(({ hash }) => hash),
        sinceMs: now(),
        isForDdl: ddl,
        state: drain && !isLocal ? 'draining' : 'closed',
        stopExpiring: () => undefined,
      }
      this.#all.set(keyOf(id), reservation)
      this.#options.onChange?.()
      this.#close(reservation).catch(this.#options.onError)
    } else if (reservation.state !== 'acknowledged') respond(id, 'wait')
    reservation.stopExpiring()
    const expiryMs = Math.min(expiryMsMax, Math.max(requestExpiryMs, (now() - reservation.sinceMs) * expiryShareOfAge))
    reservation.stopExpiring = after(expiryMs, () => this.#end(id))
  }

  /** Ends a reservation once the node has applied the transaction that precedes its release. */
  release(id: RequestId, position: Position): void {
    this.#all.get(keyOf(id))?.stopExpiring()
    this.#options.whenApplied(position).then(() => this.#end(id), this.#options.onError)
  }

  /** Ends the reservations of a node that has restarted, or all of them. */
  forget(node?: NodeId): void {
    for (const { id } of this.#all.values()) if (node === undefined || id.node === node) this.#end(id)
  }

  /** Records which local backends block a local owner. */
  setBlockers(owner: number, pids: readonly number[]): void {
    if (pids.length === 0) return void this.#blockers.delete(owner)
    this.#blockers.set(owner, pids)
    this.#wake()
  }

  /** Returns whether the SQL string may name a reserved table. */
  mayName(sql: string): boolean {
    const lower = sql.toLowerCase()
    return [...this.#all.values()].some(({ tables }) => tables.some(({ name }) => lower.includes(name.toLowerCase())))
  }

  /** Returns the reservations for which a statement on these tables must wait. */
  delayingStatement({ pid, beganMs = Infinity }: Waiter, names: readonly ObjectName[]): Reservation[] {
    return this.#applyingTo(pid).filter(
      (one) => !this.#isLocal(one) && (one.state !== 'draining' || beganMs > one.sinceMs) && hasAny(one, names),
    )
  }

  /** Records that a statement on these tables starts. A reservation that is draining waits for {@link finished}. */
  started(pid: number, names: readonly ObjectName[]): void {
    if (!this.#applyingTo(pid).some((one) => hasAny(one, names))) return
    this.#admitted.add(pid)
    this.#admissions += 1
  }

  finished(pid: number): void {
    this.#admitted.delete(pid)
  }

  /**
   * Returns the reservations for which a record with these keys must wait.
   * @param isInternal true if the transaction is the agent's, and writes only Allwrite's own tables
   */
  delayingCommit(pid: number, keys: Uint8Array, isInternal = false): Reservation[] {
    const isClosed = (one: Reservation): boolean =>
      this.#isLocal(one) ? this.#options.isCommitting(one.owner ?? 0) : one.state !== 'draining'
    return this.#applyingTo(pid).filter(
      (one) => isClosed(one) && (one.hashes === 'all' ? !isInternal : writesAnyTable(keys, one.hashes)),
    )
  }

  /** Resolves when none of the reservations delays the backend any more, or when `limit` resolves. */
  async waitFor(pid: number, reservations: readonly Reservation[], limit?: Promise<void>): Promise<void> {
    const wait = { pid, reservations }
    this.#waits.add(wait)
    void limit?.then(() => this.#waits.delete(wait) && this.#wake())
    while (this.#waits.has(wait) && this.#applyingTo(pid).some((one) => reservations.includes(one)))
      await this.#change.promise
    this.#waits.delete(wait)
  }

  /** Resolves when the earlier reservations for DDL have ended, or are older than {@link exclusivePeriodMs}. */
  async waitForMigrations(pid: number): Promise<void> {
    const restOf = ({ sinceMs }: Reservation): number => sinceMs + exclusivePeriodMs - this.#options.now()
    const earlier = this.#applyingTo(pid).filter((one) => one.isForDdl && restOf(one) > 0)
    if (earlier.length > 0) await this.waitFor(pid, earlier, this.#pause(Math.max(...earlier.map(restOf))))
  }

  /** Lists the local backends that have a reservation or wait for one. */
  lockReports(): LockReport[] {
    const owners = new Set([...this.#all.values()].flatMap(({ owner }) => owner ?? []))
    return [
      ...[...owners].map((pid): LockReport => ({ kind: 'reservation', pid })),
      ...[...this.#waits].map(({ pid, reservations }): LockReport => ({
        kind: 'reservation wait',
        pid,
        nodes: reservations.map(({ id }) => id.node),
      })),
    ]
  }

  #isLocal({ id }: Reservation): boolean {
    return id.node === this.#options.node
  }

  #applyingTo(pid: number): Reservation[] {
    const all = [...this.#all.values()]
    const own = Math.min(...all.filter(({ owner }) => owner === pid).map(({ priority }) => priority))
    return all.filter(
      ({ priority, owner }) =>
        priority < own && (owner === undefined || this.#blockers.get(owner)?.includes(pid) !== true),
    )
  }

  async #close(reservation: Reservation): Promise<void> {
    if (reservation.state === 'draining') await this.#drain(reservation).catch(this.#options.onError)
    reservation.state = 'closed'
    await Promise.race([this.#options.whenAppended(), this.#pause(renewMs)])
    reservation.state = 'acknowledged'
    if (this.#all.has(keyOf(reservation.id))) this.#options.respond(reservation.id, 'have')
  }

  async #drain({ id, priority, tables, isForDdl }: Reservation): Promise<void> {
    const { now, writersOf, isHeldBack } = this.#options
    // The writers that wait for an earlier reservation go first, so that a series of bulk statements cannot starve them.
    // Without such writers, the transactions of one node are left to its server, which can also detect a deadlock.
    const goesFirst = (one: Reservation): boolean =>
      one.priority < priority && hasAny(one, tables) && (one.id.node !== id.node || (!isForDdl && this.#waits.size > 0))
    while ([...this.#all.values()].some(goesFirst)) await this.#change.promise
    if (isForDdl && this.#options.isIdle()) return
    const sinceMs = now()
    await this.#pause(inFlightMs)
    while (this.#all.has(keyOf(id))) {
      const isOverdue = now() - sinceMs >= drainMsMax
      if (isOverdue && !isForDdl) return
      const passedMs = now() - sinceMs - inFlightMs
      const admissions = this.#admissions
      const writers = this.#admitted.size > 0 && !isOverdue ? undefined : await writersOf(tables)
      // Later writers are those whose statements do not name the table. They would never stop coming.
      // One that waits for a lock may be waiting for the reservation's owner.
      const isDone = ({ pid, ageMs, waitsForLock = false }: Writer): boolean =>
        ageMs < passedMs || isHeldBack(pid) || (isOverdue && waitsForLock)
      if (writers?.every(isDone) === true && admissions === this.#admissions) return
      await this.#pause(isOverdue ? 10 * drainPollMs : drainPollMs)
    }
  }

  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => void this.#options.after(ms, resolve))
  }

  #end(id: RequestId): void {
    this.#all.get(keyOf(id))?.stopExpiring()
    if (!this.#all.delete(keyOf(id))) return
    this.#options.onChange?.()
    this.#wake()
  }

  #wake(): void {
    this.#change.resolve()
    this.#change = Promise.withResolvers()
  }
}
