/**
 * The tables that one backend has reserved. They stay reserved until the release, unless the backend stops making progress:
 * a client that idles, or a statement that is blocked, must not keep the writers of all nodes waiting.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import type { ReservationTerms, ReservedScope, TableReservation } from '../contract.ts'
import { renewMs } from '../coordination/advisory-requests.ts'
import type { OwnRequest, Requests } from './requests.ts'
import type { ReservedTables } from './reserved-tables.ts'

/** A reservation ends if its backend is idle or waits for a lock for this many ms. */
export const stalledMsMax = 10_000
/** A reservation for DDL survives an idle client for longer, because a migration tool works between its statements. */
export const idleDdlMsMax = 30_000
/** A reservation ends after this many ms in any case. */
export const durationMsMax = 15 * 60_000

export interface ReservationServices {
  readonly requests: Pick<Requests, 'send'>
  readonly reserved: Pick<
    ReservedTables,
    'delayingStatement' | 'finished' | 'setBlockers' | 'waitFor' | 'waitForMigrations'
  >
  /** The backend of each of this node's requests, by its number. */
  readonly owners: Map<number, number>
  /** The reservations that are being acquired, and their backends. */
  readonly acquiring: Map<Promise<void>, number>
  readonly findTable: (name: string) => QualifiedName | undefined
  /** Returns true if the cluster has no other node. */
  readonly isAlone: () => boolean
  /** Returns since when the backend's client has been idle, or undefined while it waits for a response. */
  readonly idleSince: (pid: number) => number | undefined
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
  readonly tables: ReadonlySet<string> | 'all'
  readonly isForDdl: boolean
}

export class BackendReservation implements TableReservation {
  isExhausted = false
  readonly #services: ReservationServices
  readonly #pid: number
  readonly #mayStall: boolean
  #held: Held[] = []
  #acquiring: Promise<void> | undefined
  #stopWatching: (() => void) | undefined

  constructor(services: ReservationServices, pid: number, mayStall = false) {
    this.#services = services
    this.#pid = pid
    this.#mayStall = mayStall
  }

  acquire(scope: ReservedScope, terms: ReservationTerms): Promise<void> | undefined {
    const isForDdl = terms.ddl === true
    if (this.isExhausted || (isForDdl && this.#services.isAlone())) return undefined
    const held = this.#held.filter((one) => one.isForDdl || !isForDdl)
    const covers = (name?: string): boolean =>
      held.some(({ tables }) => tables === 'all' || (name !== undefined && tables.has(name)))
    const missing = scope === 'all' ? scope : scope.filter((name) => !covers(name))
    if (missing === 'all' ? covers() : missing.length === 0) return this.#acquiring
    const acquiring = this.#request(missing, terms).finally(() => {
      this.#services.acquiring.delete(acquiring)
      if (this.#acquiring === acquiring) this.#acquiring = undefined
    })
    this.#services.acquiring.set(acquiring, this.#pid)
    return (this.#acquiring = acquiring)
  }

  async #request(scope: ReservedScope, terms: ReservationTerms): Promise<void> {
    const { requests, reserved, owners, findTable, now, whenApplied } = this.#services
    const pid = this.#pid
    const isAll = scope === 'all'
    const tables = isAll
      ? []
      : scope.flatMap((one) => findTable(one) ?? []).map(({ schema, name }) => ({ schema, name }))
    // A retried statement has a reservation of its own. All requests of a backend share one priority, or one could wait for another.
    const [first] = [...owners].find(([, owner]) => owner === pid) ?? []
    const request = requests.send({ tables, ...(isAll && { all: true }), ...terms }, first)
    owners.set(request.number, pid)
    // An earlier reservation that is draining must not wait for this statement, which is about to wait for it.
    reserved.finished(pid)
    const held: Held = { request, tables: isAll ? scope : new Set(scope), isForDdl: terms.ddl === true }
    if (this.#held.push(held) === 1) this.#watch(now(), now())
    await request.acknowledged
    await this.#services.remoteWritesSettled(tables)
    await whenApplied(this.#services.read())
    if (this.#held.includes(held)) await reserved.waitFor(pid, reserved.delayingStatement({ pid }, tables))
  }

  async waitForMigrations(): Promise<void> {
    if (this.#held.length === 1) await this.#services.reserved.waitForMigrations(this.#pid)
  }

  release(): void {
    this.isExhausted = false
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

  /** @param progressMs when the backend was last seen working */
  #watch(sinceMs: number, progressMs: number): void {
    const { after, now, blockersOf, idleSince, reserved } = this.#services
    const held = this.#held
    const check = async (): Promise<void> => {
      const idleMs = idleSince(this.#pid)
      const blockers = idleMs === undefined ? await blockersOf(this.#pid).catch(() => []) : []
      if (this.#held !== held) return
      reserved.setBlockers(this.#pid, blockers)
      const latestMs = blockers.length > 0 ? progressMs : (idleMs ?? now())
      const limitMs = idleMs !== undefined && held.some(({ isForDdl }) => isForDdl) ? idleDdlMsMax : stalledMsMax
      const isStalled = !this.#mayStall && now() - latestMs >= limitMs
      if (!isStalled && now() - sinceMs < durationMsMax) return this.#watch(sinceMs, idleMs ? now() : latestMs)
      this.release()
      this.isExhausted = true
    }
    this.#stopWatching = after(renewMs, () => void check())
  }
}
