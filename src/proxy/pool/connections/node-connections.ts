/**
 * Tracks the pool's connections to one node (open, free and being opened), and the clients waiting for one.
 *
 * Contract
 * 1. The number of connections, including those being opened, exceeds the limit only for a moving session or a login that the server must count.
 *    To make room for another connection,
 *    open or free, the one that has been free longest is closed.
 * 2. A free connection is kept for its _owner_, the session that used it last. Other sessions get it only under pressure: at a
 *    connection limit, after a failover, or if new connections take too long. Waiters with the same pool key are served in
 *    arrival order. A session never gets a connection that does not suit it, which is replaced if necessary.
 * 3. Under pressure, connections are opened one at a time, or two if the first is slow. When a node fails, many clients arrive on the
 *    others at once. A busy connection is released within one transaction's time. A new one is a PostgreSQL process
 *    with cold caches, and processes that start together slow down each other and the running transactions.
 * 4. The limits apply to all threads together (quota.ts). The order and the pace apply to each thread.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Target } from '../../contract.ts'
import { alone } from '../siblings.ts'
import { reclaimDelayMs, Quota } from './quota.ts'
import type { Borrower } from './server-connection.ts'

/** The parts of a connection that this module needs. */
export interface Lendable {
  readonly lost: boolean
  readonly borrower: Borrower | undefined
  /** The session that used it last, unless that has ended. */
  owner?: object | undefined
  destroy(): void
}

/** The result of a wait. Undefined means that the waiter must choose a node again. */
export type WaitResult<Connection> = Connection | OpenFailure | undefined

/** The connection that was being opened for a waiter failed. */
export class OpenFailure {
  readonly thrown: unknown

  constructor(thrown: unknown) {
    this.thrown = thrown
  }
}

interface Waiter<Connection, PoolKey> {
  readonly target: Target
  readonly poolKey: PoolKey
  readonly owner: object | undefined
  readonly isMoving: boolean
  readonly sinceMs: number
  readonly give: (given: WaitResult<Connection>) => void
}

export interface NodeConnectionsOptions<Connection, PoolKey> {
  /** @throws AllwriteError `unavailable` if another node may succeed; any other error goes to the client */
  readonly open: (target: Target, poolKey: PoolKey, canShare: () => boolean) => Promise<Connection>
  /** Called with a newly opened connection, which the callback must release to the pool. */
  readonly opened: (connection: Connection) => void
  /** Called when a connection has closed or failed to open. */
  readonly changed: () => void
  /** The maximum number of open connections. */
  readonly max: () => number
  /** The maximum number of free connections that are not kept for an owner. */
  readonly freeMax: () => number
  /** Returns false if sessions must share connections although the pool has room. @default true */
  readonly keeps?: () => boolean
  /** Returns true if the node itself is close to its limit. */
  readonly isCrowded?: () => boolean
  /** Returns false if the session must not use the connection. @default true */
  readonly suits?: (connection: Connection, owner: object | undefined, poolKey: PoolKey) => boolean
  /** By default, no other thread shares the limits. */
  readonly quota?: Quota
  /** @default {@link slowMsDefault} */
  readonly slowMs?: number
}

/** The maximum number of concurrent connection attempts, including slow ones: under pressure, and otherwise. */
const openingMax = { sharing: 2, keeping: 4 }
/** A connection attempt counts as slow after this many ms, so that a hung login does not block the others. */
const slowMsDefault = 500
/** The interval at which a thread that waits for a slot checks whether another thread has freed one, in ms. */
const slotPollMs = 10
/** How long a session waits for a connection of its own, and how long sessions share after a sign of pressure, in ms. */
const pressureMs = 1_000
/** The number of connections per pool key that are opened ahead for clients that keep using them up. */
const sparesMax = 2

export class NodeConnections<Connection extends Lendable, PoolKey> {
  readonly #options: NodeConnectionsOptions<Connection, PoolKey>
  readonly #poolKeys = new Map<Connection, PoolKey>()
  readonly #free = new Map<PoolKey, Connection[]>()
  readonly #opening: PoolKey[] = []
  /** The number of connection attempts that are slow. */
  #slow = 0
  /** Connections of an earlier generation, which are closed when they are released. */
  readonly #left = new WeakSet<Connection>()
  /** The free connections, in the order in which they were released. */
  readonly #idle = new Set<Connection>()
  #waiters: Waiter<Connection, PoolKey>[] = []
  #generation = 0
  readonly #quota: Quota
  #isPollingForSlot = false
  /** The free connections that count against `freeMax`, oldest first. */
  readonly #surplus = new Set<Connection>()
  /** The free connections that only their owners may take for now (time-slice.ts). */
  readonly #kept = new Map<Connection, NodeJS.Timeout>()
  #sharesUntilMs = 0
  /** The time before which another connection would probably be refused too. */
  #refusedUntilMs = 0

  constructor(options: NodeConnectionsOptions<Connection, PoolKey>) {
    this.#options = options
    this.#quota = options.quota ?? new Quota(alone(), 0)
  }

  /** Increases when sessions are moved off the node, which invalidates their `CurrentNode`. */
  get generation(): number {
    return this.#generation
  }

  /** The open connections and their pool keys. */
  get poolKeys(): ReadonlyMap<Connection, PoolKey> {
    return this.#poolKeys
  }

  get opening(): readonly PoolKey[] {
    return this.#opening
  }

  get counts(): { readonly open: number; readonly free: number; readonly waiting: number } {
    return { open: this.#poolKeys.size + this.#opening.length, free: this.#idle.size, waiting: this.#waiters.length }
  }

  get #isFull(): boolean {
    return this.#quota.open >= this.#options.max()
  }

  /** Returns true if a connection with this pool key is open. */
  serves(poolKey: PoolKey): boolean {
    for (const one of this.#poolKeys.values()) if (one === poolKey) return true
    return false
  }

  /** True if no connection should be opened only to avoid sharing one. */
  get #isAtLimit(): boolean {
    const { keeps, isCrowded } = this.#options
    return this.#isFull || keeps?.() === false || isCrowded?.() === true || performance.now() < this.#refusedUntilMs
  }

  get #isSharing(): boolean {
    return this.#isAtLimit || performance.now() < this.#sharesUntilMs
  }

  /** Takes a free connection: the owner's, or one that has no owner, or under pressure another session's. */
  take(target: Target, poolKey: PoolKey, owner?: object): Connection | undefined {
    const free = this.#free.get(poolKey) ?? []
    let connection =
      free.findLast((one) => one.owner === owner) ??
      free.findLast((one) => one.owner === undefined && this.#suits(one, owner))
    const isShared = connection === undefined
    if (isShared && this.#isSharing) connection = free.find((one) => !this.#kept.has(one) && this.#suits(one, owner))
    if (connection === undefined) return undefined
    this.#removeFree(connection, poolKey)
    if (isShared && !this.#isAtLimit) this.#relieve(target, poolKey)
    return connection
  }

  #suits(connection: Connection, owner: object | undefined): boolean {
    return this.#options.suits?.(connection, owner, this.#poolKeys.get(connection) as PoolKey) !== false
  }

  /** Opens connections in the background for the next clients of a pool key, unless the node is short of them. */
  async addSpares(target: Target, poolKey: PoolKey): Promise<void> {
    const spares = (): number => this.#free.get(poolKey)?.filter((one) => one.owner === undefined).length ?? 0
    for (let round = 0; round < sparesMax && spares() < sparesMax; round++) {
      if (!this.#mayOpen || this.#isAtLimit || !this.#quota.reserve(this.#options.max())) return
      if ((await this.#openFor({ target, poolKey }, () => true)) !== true) return
    }
  }

  /** Opens another connection, which is closed again if the pool is full. If the node refuses it, closes no other one and returns the failure. */
  async add(target: Target, poolKey: PoolKey): Promise<OpenFailure | undefined> {
    this.#quota.reserve(Infinity)
    const result = await this.#openFor({ target, poolKey }, () => true)
    return result instanceof OpenFailure ? result : undefined
  }

  /** Opens another connection in the background. Sessions keep sharing until each has its own. */
  #relieve(target: Target, poolKey: PoolKey): void {
    this.#sharesUntilMs = performance.now() + pressureMs
    if (
      this.#mayOpen &&
      this.#waiters.every((one) => one.poolKey === poolKey) &&
      this.#quota.reserve(this.#options.max())
    )
      void this.#openFor({ target, poolKey })
  }

  /** Lets sessions use each other's connections, until the pool has opened enough. */
  share(): void {
    const wasSharing = performance.now() < this.#sharesUntilMs
    this.#sharesUntilMs = performance.now() + pressureMs
    if (!wasSharing) this.#serveWaiters()
  }

  #serveWaiters(): void {
    for (const { target, poolKey, owner, give } of this.#waiters) {
      if (this.#idle.size === this.#kept.size) return
      const connection = this.take(target, poolKey, owner)
      if (connection) give(connection)
    }
  }

  /** Makes the connections of a session that has ended available to others, or closes them. Returns those that it closes. */
  disown(owner: object, isReusable: (connection: Connection, poolKey: PoolKey) => boolean = () => true): Connection[] {
    const closed: Connection[] = []
    for (const [connection, poolKey] of this.#poolKeys) {
      if (connection.owner !== owner) continue
      connection.owner = undefined
      if (!isReusable(connection, poolKey)) closed.push(connection)
      else if (this.#removeFree(connection, poolKey)) this.putBack(connection)
    }
    for (const connection of closed) this.retire(connection)
    return closed
  }

  /** True if another connection can be opened. */
  get canGrow(): boolean {
    return !this.#isFull || this.#quota.free > 0
  }

  /**
   * Provides a connection for an arriving session, so that it does not compete with existing ones. Returns false if
   * that is not possible now.
   * @param isPaced false if the caller limits its concurrent attempts itself
   */
  async prepare(target: Target, poolKey: PoolKey, isPaced = true): Promise<boolean> {
    if ((this.#free.get(poolKey)?.length ?? 0) > 0) return true
    if (this.#isFull) return this.serves(poolKey)
    return (
      (this.#mayOpen || !isPaced) &&
      this.#quota.reserve(this.#options.max()) &&
      (await this.#openFor({ target, poolKey })) === true
    )
  }

  /** Waits for a connection. Resolves with undefined if none is available within `ms`. */
  waitFor(
    target: Target,
    poolKey: PoolKey,
    ms: number,
    signal: AbortSignal,
    { owner, isMoving = false }: { readonly owner?: object; readonly isMoving?: boolean } = {},
  ): Promise<WaitResult<Connection>> {
    return waitWithTimeout<WaitResult<Connection>>(ms, signal, (give) => {
      const waiter = { target, poolKey, owner, isMoving, give, sinceMs: performance.now() }
      const timer = setTimeout(() => this.share(), pressureMs)
      if (isMoving) this.#waiters.unshift(waiter)
      else this.#waiters.push(waiter)
      this.#grow()
      return () => {
        clearTimeout(timer)
        this.#waiters = this.#waiters.filter((one) => one !== waiter)
      }
    })
  }

  /** Makes a connection available for lending again. */
  putBack(connection: Connection, keepMs = 0): void {
    const poolKey = this.#poolKeys.get(connection)
    if (poolKey === undefined) return
    if (this.#left.has(connection)) {
      connection.destroy()
      return
    }
    const isExcess = this.#owesSlot || this.#quota.open > this.#options.max()
    if (isExcess && this.#waiters[0]?.isMoving !== true) return this.#drop(connection)
    if (this.#mustReplace(connection, poolKey)) {
      this.#drop(connection)
      return this.#grow()
    }
    const free = this.#free.get(poolKey)
    if (free) free.push(connection)
    else this.#free.set(poolKey, [connection])
    this.#idle.add(connection)
    this.#quota.countFree(1)
    if (keepMs > 0 && this.#waiters.length > 0) {
      const expire = (): void => void (this.#removeFree(connection, poolKey) && this.putBack(connection))
      return void this.#kept.set(connection, setTimeout(expire, keepMs))
    }
    // Hand it over now, so that a new arrival cannot overtake a waiter.
    this.#serveWaiters()
    if (!this.#idle.has(connection)) return
    if (this.#waiters.length > 0 && this.#isFull) return this.#grow()
    if (connection.owner !== undefined && this.#options.keeps?.() !== false) return
    this.#surplus.add(connection)
    this.#quota.countSurplus(1)
    if (this.#closeSurplus(Math.ceil)) this.#quota.askForRoom()
  }

  /** Returns true if the first waiter needs the connection's slot. Later waiters would otherwise keep overtaking it. */
  #mustReplace(connection: Connection, poolKey: PoolKey): boolean {
    const [first] = this.#waiters
    if (first?.poolKey !== poolKey || !this.#mayOpen || this.#suits(connection, first.owner)) return false
    return this.#isFull || performance.now() < this.#refusedUntilMs
  }

  /** Closes the free connections that keep another thread from having one. */
  makeRoom(): void {
    const [oldest] = this.#idle
    if (oldest !== undefined && this.#owesSlot) this.#drop(oldest)
    this.#closeSurplus(Math.floor)
  }

  get #owesSlot(): boolean {
    return this.#quota.isNeededElsewhere(this.#waiters[0]?.sinceMs) && this.#isFull
  }

  /** Closes free connections beyond the limit, but keeps this thread's share of it. Returns true if too many remain. */
  #closeSurplus(round: (share: number) => number): boolean {
    const freeMax = this.#options.freeMax()
    for (const oldest of this.#surplus) {
      if (this.#surplus.size <= round(freeMax / this.#quota.threads) || this.#quota.surplus <= freeMax) break
      this.#drop(oldest)
    }
    return this.#quota.surplus > freeMax
  }

  closeFree(concerns: (poolKey: PoolKey) => boolean): void {
    for (const [connection, poolKey] of this.#poolKeys)
      if (this.#idle.has(connection) && concerns(poolKey)) this.#drop(connection)
  }

  /** Closes the matching connection that has been free longest. Returns false if there is none. */
  closeOne(concerns: (poolKey: PoolKey, connection: Connection) => boolean): boolean {
    const oldest = [...this.#idle].find((connection) => concerns(this.#poolKeys.get(connection) as PoolKey, connection))
    if (oldest !== undefined) this.#drop(oldest)
    return oldest !== undefined
  }

  /** Must be called when a connection has closed. */
  forget(connection: Connection): void {
    if (!this.#remove(connection)) return
    this.#quota.release()
    this.#grow()
    this.#options.changed()
  }

  /** Makes the matching waiters choose a node again. */
  redirectWaiters(concerns: (poolKey: PoolKey) => boolean): void {
    for (const { poolKey, give } of this.#waiters) if (concerns(poolKey)) give(undefined)
  }

  /**
   * Moves sessions off the node. Free connections are closed now, and the others when they are released.
   * @returns the connections that are in use
   */
  leave(): Connection[] {
    this.#generation++
    this.redirectWaiters(() => true)
    const inUse: Connection[] = []
    for (const connection of this.#poolKeys.keys())
      if (connection.borrower === undefined) connection.destroy()
      else {
        this.#left.add(connection)
        inUse.push(connection)
      }
    return inUse
  }

  /** Closes a connection now if it is free, and otherwise when it is released. */
  retire(connection: Connection): void {
    this.#left.add(connection)
    if (!this.#idle.has(connection)) return
    this.#drop(connection)
    this.#grow()
  }

  #grow(): void {
    while (this.#mayOpen) {
      const waiter = this.#unserved()
      if (waiter === undefined) break
      const hasSlot = this.#takeSlot(waiter.sinceMs) || (waiter.isMoving && this.#quota.reserve(Infinity))
      if (!hasSlot) return this.#waitForSlot(waiter.sinceMs)
      void this.#openFor(waiter)
    }
    this.#quota.setWaiting(undefined)
  }

  #waitForSlot(sinceMs: number): void {
    const quota = this.#quota
    if (quota.threads === 1) return
    quota.setWaiting(sinceMs)
    if (this.#isPollingForSlot) return
    this.#isPollingForSlot = true
    setTimeout(() => {
      this.#isPollingForSlot = false
      this.#grow()
      if (quota.free > 0 && performance.now() - sinceMs >= reclaimDelayMs) quota.askForRoom()
    }, slotPollMs)
  }

  get #mayOpen(): boolean {
    const { length } = this.#opening
    return this.#isSharing ? length === this.#slow && length < openingMax.sharing : length < openingMax.keeping
  }

  /** Returns the first waiter for which no connection is being opened. */
  #unserved(): Waiter<Connection, PoolKey> | undefined {
    const unclaimed = new Map<PoolKey, number>()
    for (const poolKey of this.#opening) unclaimed.set(poolKey, (unclaimed.get(poolKey) ?? 0) + 1)
    return this.#waiters.find(({ poolKey }) => {
      const count = unclaimed.get(poolKey) ?? 0
      unclaimed.set(poolKey, count - 1)
      return count <= 0
    })
  }

  /** Returns true if another connection may be opened. At the limit, closes a free connection with another pool key. */
  #takeSlot(sinceMs: number): boolean {
    if (this.#quota.isNeededElsewhere(sinceMs)) return false
    if (this.#quota.reserve(this.#options.max())) return true
    const oldest = [...this.#idle].find((one) => !this.#kept.has(one))
    if (oldest === undefined) return false
    // Take over its slot, so that no other thread gets it in between.
    this.#drop(oldest, true)
    return true
  }

  /** Opens a connection in a slot that has been taken. Returns false if it was lost or is no longer needed. */
  async #openFor(
    { target, poolKey }: Pick<Waiter<Connection, PoolKey>, 'target' | 'poolKey'>,
    canShare = (): boolean => this.#refused(poolKey),
  ): Promise<boolean | OpenFailure> {
    const generation = this.#generation
    this.#opening.push(poolKey)
    let isSlow = false
    const timer = setTimeout(() => {
      isSlow = true
      this.#slow++
      this.#grow()
    }, this.#options.slowMs ?? slowMsDefault)
    timer.unref()
    let connection: Connection | undefined
    let failure: OpenFailure | undefined
    try {
      connection = await this.#options.open(target, poolKey, canShare)
    } catch (thrown) {
      failure = new OpenFailure(thrown)
    }
    clearTimeout(timer)
    if (isSlow) this.#slow--
    this.#opening.splice(this.#opening.indexOf(poolKey), 1)
    let isOpen = false
    if (generation !== this.#generation) connection?.destroy()
    else if (connection && !connection.lost) {
      isOpen = true
      this.#poolKeys.set(connection, poolKey)
      this.#options.opened(connection)
    } else this.#fail(poolKey, failure ?? new OpenFailure(lostAtOnce()))
    if (!isOpen) this.#quota.release()
    this.#serveWaiters()
    this.#grow()
    this.#options.changed()
    return failure ?? isOpen
  }

  /** Shares the open connections, because a new one was refused. Returns true if no session with the pool key is still waiting. */
  #refused(poolKey: PoolKey): boolean {
    this.#refusedUntilMs = performance.now() + pressureMs
    this.#serveWaiters()
    return !this.#waiters.some((one) => one.poolKey === poolKey)
  }

  #fail(poolKey: PoolKey, failure: OpenFailure): void {
    if (this.serves(poolKey)) this.#refused(poolKey)
    const waiters = this.#waiters.filter((one) => one.poolKey === poolKey)
    if (waiters.length === 0 && !(failure.thrown instanceof AllwriteError)) throw failure.thrown
    for (const { give } of waiters) give(failure)
  }

  /** Closes a free connection. It counts as closed immediately, so that its slot can be reused in the same tick. */
  #drop(connection: Connection, keepsSlot = false): void {
    this.#remove(connection)
    if (!keepsSlot) this.#quota.release()
    connection.destroy()
    this.#options.changed()
  }

  /** Stops tracking a connection. Returns false if it was not tracked. */
  #remove(connection: Connection): boolean {
    const poolKey = this.#poolKeys.get(connection)
    if (poolKey === undefined) return false
    this.#poolKeys.delete(connection)
    this.#removeFree(connection, poolKey)
    if (this.#free.get(poolKey)?.length === 0) this.#free.delete(poolKey)
    return true
  }

  /** Returns false if the connection was not free. */
  #removeFree(connection: Connection, poolKey: PoolKey): boolean {
    if (!this.#idle.delete(connection)) return false
    clearTimeout(this.#kept.get(connection))
    this.#kept.delete(connection)
    const free = this.#free.get(poolKey)
    free?.splice(free.lastIndexOf(connection), 1)
    this.#quota.countFree(-1)
    if (this.#surplus.delete(connection)) this.#quota.countSurplus(-1)
    return true
  }
}

const lostAtOnce = (): AllwriteError =>
  new AllwriteError('unavailable', 'the connection was lost immediately after it was opened')

/**
 * Resolves with the value passed to `give`, or with undefined after `ms` or when the signal aborts. The waiter is then
 * unregistered.
 */
export function waitWithTimeout<T>(
  ms: number,
  signal: AbortSignal,
  enter: (give: (what: T | undefined) => void) => () => void,
): Promise<T | undefined> {
  return new Promise((resolve) => {
    const give = (what: T | undefined): void => {
      clearTimeout(timer)
      signal.removeEventListener('abort', stop)
      leave()
      resolve(what)
    }
    const stop = (): void => give(undefined)
    const timer = setTimeout(stop, Math.max(0, ms))
    signal.addEventListener('abort', stop)
    const leave = enter(give)
  })
}
