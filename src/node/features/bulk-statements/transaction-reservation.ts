/**
 * The bulk reservations of one session's transaction. They last until the transaction ends, unless the transaction stops
 * making progress: a client that idles, or a statement that is blocked, must not keep the writers of all nodes waiting.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { QualifiedName } from '../../catalog/relations.ts'
import { renewMs } from '../../coordination/reservation.ts'
import type { Terms } from './messages.ts'
import type { OwnRequest, Requests } from './requests.ts'
import type { ReservedTables } from './reserved-tables.ts'

/** The reservations end if their transaction is idle or waits for a lock for this many ms. */
export const stalledMsMax = 10_000
/** The reservations end after this many ms in any case. */
const durationMsMax = 15 * 60_000

export interface ReservationServices {
  readonly requests: Requests
  readonly reserved: ReservedTables
  /** The backend of each of this node's requests, by its number. */
  readonly owners: Map<number, number>
  readonly blockersOf: (pid: number) => Promise<readonly number[]>
  readonly whenApplied: (position: Position) => Promise<void>
  readonly remoteWritesSettled: (tables: readonly QualifiedName[]) => Promise<void>
  /** Returns the last journal position that this node has read. */
  readonly read: () => Position
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
}

interface Held {
  readonly request: OwnRequest
  readonly tables: readonly QualifiedName[]
}

export class TransactionReservation {
  /** True while the session commits an explicit transaction. */
  committing = false
  readonly #services: ReservationServices
  readonly #pid: number
  #held: Held[] = []
  /** True if the reservations have ended early. The transaction then gets no new one. */
  #spent = false
  #sinceMs = 0
  #progressMs = 0
  #working = false
  #acquiring: Promise<void> | undefined
  #stopWatching: (() => void) | undefined

  constructor(services: ReservationServices, pid: number) {
    this.#services = services
    this.#pid = pid
  }

  /** The latest {@link acquire}, until it resolves. */
  get acquiring(): Promise<void> | undefined {
    return this.#acquiring
  }

  /** Records that the session has started or finished a request. */
  setWorking(working: boolean): void {
    this.#working = working
    if (this.#held.length > 0) this.#progressMs = this.#services.now()
  }

  /** Whether a request for the table would change nothing. */
  covers({ schema, name }: QualifiedName): boolean {
    return (
      this.#spent || this.#held.some(({ tables }) => tables.some((one) => one.schema === schema && one.name === name))
    )
  }

  /** Resolves when no other transaction can commit a write to the tables, and this node has applied all earlier ones. */
  acquire(tables: readonly QualifiedName[], terms: Terms): Promise<void> {
    const acquiring = this.#request(tables, terms).finally(() => {
      if (this.#acquiring === acquiring) this.#acquiring = undefined
    })
    return (this.#acquiring = acquiring)
  }

  async #request(wanted: readonly QualifiedName[], terms: Terms): Promise<void> {
    const { requests, reserved, owners, now, whenApplied } = this.#services
    const tables = wanted.filter((table) => !this.covers(table))
    if (tables.length === 0) return
    const request = requests.send({ tables, ...terms }, this.#held[0]?.request.number)
    owners.set(request.number, this.#pid)
    this.#progressMs = now()
    if (this.#held.push({ request, tables }) === 1) {
      this.#sinceMs = now()
      this.#watch()
    }
    await request.acknowledged
    await this.#services.remoteWritesSettled(tables)
    await whenApplied(this.#services.read())
    if (!this.#held.some((held) => held.request === request)) return
    await reserved.waitFor(this.#pid, reserved.delayingStatement({ pid: this.#pid }, tables))
  }

  /** Releases the reservations at the end of the transaction. */
  release(): void {
    this.#spent = false
    this.#acquiring = undefined
    if (this.#held.length === 0) return
    this.#stopWatching?.()
    this.#services.reserved.setBlockers(this.#pid, [])
    for (const { request } of this.#held) {
      request.release()
      this.#services.owners.delete(request.number)
    }
    this.#held = []
  }

  #watch(): void {
    const { after, now, blockersOf, reserved } = this.#services
    const held = this.#held
    const check = async (): Promise<void> => {
      const blockers = this.#working ? await blockersOf(this.#pid).catch(() => []) : []
      if (this.#held !== held) return
      reserved.setBlockers(this.#pid, blockers)
      if (this.#working && blockers.length === 0) this.#progressMs = now()
      if (now() - this.#progressMs < stalledMsMax && now() - this.#sinceMs < durationMsMax) return this.#watch()
      this.release()
      this.#spent = true
    }
    this.#stopWatching = after(renewMs, () => void check())
  }
}
