/**
 * The standing reservation of a database's only writer (ADR 76). During a run of migrations, the node keeps the whole
 * database reserved between transactions. They then wait neither for a grant nor for other nodes' records in flight.
 *
 * Contract
 * - It is requested once a run has lasted {@link quietMs} without a write or a reservation request from another node.
 * - It ends as soon as another node appends a write to the database, or any reservation entry. A node that has to delay a
 *   record appends such an entry. The node's reservation then covers only the tables that its sessions have named.
 * - It also ends {@link runGapMsMax} after the run's last request for a table.
 *
 * @module
 */
import { databaseOf } from '../../core/entry.ts'
import type { DatabaseId, NodeId } from '../../core/ids.ts'
import type { Entry, WritesetRecord } from '../../core/writeset.ts'
import { MessageType, parseRelationName } from '../../wire/pgoutput/messages.ts'
import { forEachMessage } from '../catalog/frames.ts'
import { standingDatabaseOf, standingExpiryMs } from './reservation-tracker.ts'

/** How long a run must be undisturbed before the standing reservation is requested, in ms. */
export const quietMs = 300
/** Replaces {@link quietMs} once another node has been active, so that its writers are rarely delayed. */
export const backOffMs = 10_000
/** A run ends if no transaction asks for a table for this many ms. */
export const runGapMsMax = 2_000
/** The time in ms for records that other nodes sent before they saw the reservation to reach the journal. */
export const drainMs = 200
const renewMs = standingExpiryMs / 4
/** The owner relies on a renewal for this many ms. The margin covers nodes that read the entry earlier. */
const trustedMs = standingExpiryMs - renewMs

export interface StandingReservationOptions {
  readonly node: NodeId
  /** Appends the node's current reservation scope. */
  readonly publish: () => void
  /** Returns the time of a monotonic clock, in ms. */
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
}

interface Run {
  readonly database: DatabaseId
  /** The earliest time at which the standing reservation may be requested. */
  notBefore: number
  stopTimer?: () => void
}

export class StandingReservation {
  readonly #options: StandingReservationOptions
  #run: Run | undefined
  /** Set while the standing reservation is requested. */
  #stopRenewing: (() => void) | undefined
  /** The times of the first and the latest confirmation in the journal, in a series without a gap. */
  #granted: { readonly firstAt: number; readonly lastAt: number } | undefined

  constructor(options: StandingReservationOptions) {
    this.#options = options
  }

  /** The database that the node's reservation requests must include, if any. */
  get database(): DatabaseId | undefined {
    return this.#stopRenewing && this.#run?.database
  }

  /** Returns true if other nodes delay all writes to this database, and have had time to append their earlier ones. */
  covers(database: DatabaseId | undefined): boolean {
    if (this.#granted === undefined || database !== this.database) return false
    const now = this.#options.now()
    return now - this.#granted.firstAt >= drainMs && now - this.#granted.lastAt < trustedMs
  }

  /** Records that an explicit transaction is about to request tables in this database. */
  extendRun(database: DatabaseId): void {
    const { now, after } = this.#options
    if (this.#run?.database !== database) this.#endRun()
    const run = (this.#run ??= { database, notBefore: now() + quietMs })
    run.stopTimer?.()
    run.stopTimer = after(runGapMsMax, () => this.#endRun())
    if (this.#stopRenewing === undefined && now() >= run.notBefore) this.#renewLater()
  }

  /** Processes a certified entry. @param isOwner returns whether this node has a reservation after the entry */
  see(entry: Entry, isOwner: () => boolean): void {
    const run = this.#run
    if (run === undefined) return
    const now = this.#options.now()
    if (entry.node === this.#options.node) {
      if (entry.kind !== 'hold') return
      const before = this.#granted
      const firstAt = before !== undefined && now - before.lastAt < trustedMs ? before.firstAt : now
      const isWhole = entry.scope === 'all' || standingDatabaseOf(entry.scope) === run.database
      this.#granted = isWhole && this.#stopRenewing && isOwner() ? { firstAt, lastAt: now } : undefined
    } else if (
      entry.kind === 'hold' ||
      (entry.kind === 'group' && databaseOf(entry) === run.database && entry.records.some(writesUserTables))
    ) {
      run.notBefore = now + backOffMs
      this.#withdraw()
    }
  }

  close(): void {
    this.#stopRenewing?.()
    this.#run?.stopTimer?.()
  }

  #renewLater(): void {
    this.#stopRenewing = this.#options.after(renewMs, () => {
      this.#renewLater()
      this.#options.publish()
    })
  }

  #withdraw(): void {
    if (this.#stopRenewing === undefined) return
    this.#stopRenewing()
    this.#stopRenewing = this.#granted = undefined
    this.#options.publish()
  }

  #endRun(): void {
    this.#withdraw()
    this.#run?.stopTimer?.()
    this.#run = undefined
  }
}

/** Returns false for a record that changes only the agent's own tables, such as the lease of a sequence range. */
export function writesUserTables({ schemaChange, changes }: WritesetRecord): boolean {
  if (schemaChange || changes.kind !== 'inline') return true
  let found = false
  forEachMessage(changes.bytes, (message) => {
    if (message[0] === MessageType.relation) found ||= parseRelationName(message.subarray(5)).schema !== 'allwrite'
  })
  return found
}
