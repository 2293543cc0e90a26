/**
 * Tracks the pool's server connections on all nodes: which are open, which are free, and which clients are waiting.
 *
 * Clients share connections only if they have the same pool key: role, database, start-up parameters and login state. A connection's
 * defaults are therefore those of its client, also after RESET and DISCARD, and only later changes need to follow the
 * session.
 *
 * Contract
 * 1. The number of connections per node is bounded, and waiters are served in order (node-connections.ts).
 * 2. A released connection is closed unless it is clean. It ends with its client unless the pool can remove all of that client's traces.
 * 3. While a database is paused, none of its connections is lent, and released ones are closed.
 * 4. A request that is assigned to a node waits for that node. It never runs on another one.
 *
 * Failure cases: a borrow timeout gives 53300. If no node is available, the routes supply the error. If the node
 * rejects the login, its error is passed on.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { ClosedError } from '../../../login/byte-reader.ts'
import type { EndpointRoutes, Target } from '../../contract.ts'
import { noMembersResponse } from '../../rejections.ts'
import { delaysMs, limitHolderOf } from './connection-limit.ts'
import type { LoginState } from './login-check.ts'
import type { LoginDefaults } from './login-defaults.ts'
import { NodeConnections, OpenFailure, waitWithTimeout } from './node-connections.ts'
import type { Borrower, ServerConnection } from './server-connection.ts'
import { connectionsMax, idleConnectionsMax, keepsBackends, type PoolSettings } from '../settings.ts'
import type { DeclinedQueries } from '../statements/read-prediction.ts'
import { alone, type LoginNames, type Siblings } from '../siblings.ts'
import { Quota } from './quota.ts'
import type { Traffic } from '../traffic.ts'

/** A pool key and the state shared under it. All clients with the same key use the same object. */
export interface PoolKey {
  readonly user: string
  readonly database: string
  /** The client's start-up parameters. */
  readonly parameters: readonly (readonly [name: string, value: string])[]
  readonly login: LoginState
  readonly loginDefaults: LoginDefaults
  /** Opaque code has changed the session of one of its clients before (ADR 28). */
  codeChangesSessions: boolean
  /**
   * For programs that use several connections for one job (pg_restore -j), the node that was used last, or 0. On one node,
   * each connection immediately sees the others' changes.
   */
  readonly together: { node: number } | undefined
  /** The defaults of the settings that affect routing. Undefined unless its clients can be routed to write nodes. */
  defaults?: { readonly routing: string; readonly reads: string; readonly isolation: string }
  readonly declined: DeclinedQueries
  /** Set once a READ ONLY transaction has had to move after its start. From then on, they all run on the write node. */
  readsBlocksOnWriteNode?: boolean
  /** Set once a function has been found whose variables may depend on `search_path` (state/compiled-functions.ts). */
  functionsDependOnPath?: boolean
  /** Counters shared by all pool keys with this role and database. */
  readonly traffic: Traffic
}

/** A session's current node. It is valid until the node's generation changes. */
export interface CurrentNode {
  readonly node: number
  readonly generation: number
}

export interface BorrowRequest {
  readonly poolKey: PoolKey
  /** The session's current node, or undefined if any node will do. */
  readonly currentNode: CurrentNode | undefined
  /** Returns the node on which the transaction must run, if any. That node can change while the request waits. */
  readonly assigned?: () => number | undefined
  /** The session, whose own connection is reused if it is free. */
  readonly owner?: Borrower
  /** True if the session has had to leave another node, as many others probably have. */
  readonly isDisplaced?: boolean
  /** True for a pinned session that would end without a connection. It goes first, and ignores the pool's limit and a pause of the cluster. */
  readonly isMoving?: boolean
  /**
   * Called for each node that is tried, so that the session already counts as load there when the next request picks a
   * node.
   */
  readonly chosen: (target: Target) => void
  /** Present for a transaction that has not started, and may therefore have to wait for admission. */
  readonly gate?: { isOpen(node: number): boolean; wait(node: number, signal: AbortSignal): Promise<void> } | undefined
}

export interface ConnectionsOptions {
  readonly routes: EndpointRoutes
  readonly settings: PoolSettings
  readonly siblings?: Siblings
  /** Returns true if transactions are queued for the node. More backends would then only cost CPU time. */
  readonly hasQueue?: (node: number) => boolean
  /**
   * Opens a connection. @throws AllwriteError `unavailable` if another node may succeed; any other error goes to the
   * client
   */
  readonly open: (target: Target, poolKey: PoolKey, canShare: () => boolean) => Promise<ServerConnection>
}

export interface NodeCounts {
  readonly node: number
  readonly open: number
  readonly free: number
  readonly waiting: number
}

/** The delay before retrying nodes that refused a connection, in ms. */
const retryMs = 50
/** How often a pool key that gets no connection asks the others to close one, in ms. Each time costs a new backend. */
const renewalIntervalMs = 250
/** How often a request that waits for a node checks whether the endpoint still has members, in ms. */
const refusalCheckMs = 1_000

/** How long to wait for a connection that is being opened once the borrow timeout has expired, in ms. */
const openMsMax = 5_000

/** From this share of a node's session limit, sessions share connections. Other proxies and endpoints need some too. */
const crowdedUsage = 0.8
/** From this share, the pool closes connections that have been free for {@link unusedMs}. */
const criticalUsage = 0.9
const unusedMs = 1_000
/** If two clients of a pool key use up a backend within this many ms, the pool opens the next ones ahead. */
const churnMs = 1_000

export class Connections {
  readonly #options: ConnectionsOptions
  readonly #siblings: Siblings
  readonly #nodes = new Map<number, NodeConnections<ServerConnection, PoolKey>>()
  /** Wakes the clients that are waiting for any node. */
  #nodeWaiters = new Set<() => void>()
  /** The paused databases. An undefined element means all databases. */
  readonly #held = new Set<string | undefined>()
  /** Connections to close when they are released. */
  readonly #stale = new Set<ServerConnection>()
  /** Called when a connection has closed or failed to open. */
  readonly #watchers = new Set<() => void>()
  readonly #nextRenewalMs = new WeakMap<PoolKey, number>()
  /** When a connection of the pool key last ended with its client. */
  readonly #usedUpAtMs = new WeakMap<PoolKey, number>()
  #stopListening: () => void
  #stopReports: () => void
  #closed = false

  constructor(options: ConnectionsOptions) {
    this.#options = options
    this.#siblings = options.siblings ?? alone()
    this.#stopReports = options.routes.onReport(() => this.#followReport())
    this.#stopListening = options.routes.listen((event) => {
      if (event.type === 'available') this.#wakeNodeWaiters()
      else if (event.type === 'down') this.#leave(event.node)
      else if (event.type === 'silent') this.#leave(event.node, true)
      else if (event.type === 'draining') this.#drain(event.node)
      else {
        for (const node of this.#nodes.keys()) if (node !== event.node) this.#leave(node)
        this.#wakeNodeWaiters()
      }
    })
  }

  /** Returns the `CurrentNode` for a node, in its current generation. */
  currentNodeFor({ node }: Pick<Target, 'node'>): CurrentNode {
    return { node, generation: this.#node(node).generation }
  }

  /** Takes a free connection on the session's current node, if there is one. */
  take({ poolKey, currentNode, owner, gate }: BorrowRequest): ServerConnection | undefined {
    const { routes } = this.#options
    if (routes.paused || this.#holds(poolKey) || currentNode === undefined || !this.#stands(currentNode))
      return undefined
    // On a reader endpoint, the node may have exceeded the lag bound since the session arrived.
    const target = routes.at(currentNode.node, routes.kind !== 'reader')
    return target && gate?.isOpen(target.node) !== false
      ? this.#node(target.node).take(target, poolKey, owner)
      : undefined
  }

  /** Waits for a connection. @throws AllwriteError as described in the module comment, or the signal's reason */
  async borrow(request: BorrowRequest, signal: AbortSignal): Promise<ServerConnection> {
    const { settings, routes } = this.#options
    const { poolKey, owner } = request
    let giveUp = performance.now() + settings.ConnectionBorrowTimeout * 1000
    let { currentNode } = request
    let tried = new Set<number>()
    for (;;) {
      signal.throwIfAborted()
      const left = giveUp - performance.now()
      const assigned = request.assigned?.()
      const duringPause =
        routes.paused && request.isMoving && assigned !== undefined ? routes.find(assigned) : undefined
      if ((routes.paused && duringPause === undefined) || this.#holds(poolKey)) {
        if (left <= 0) throw timedOut()
        await this.#waitForNodes(left, signal)
        continue
      }
      const target =
        assigned === undefined
          ? (this.#stay(currentNode, tried) ?? this.#pick(request, tried))
          : (duringPause ?? routes.at(assigned, true))
      if (target === undefined) {
        const refusal = routes.refusal()
        if (left <= 0 || refusal === noMembersResponse) throw new NoNodeError(refusal)
        await this.#waitForNodes(Math.min(left, tried.size > 0 ? retryMs : refusalCheckMs), signal)
        tried = new Set()
        continue
      }
      const node = this.#node(target.node)
      currentNode = this.currentNodeFor(target)
      request.chosen(target)
      if (request.gate?.isOpen(target.node) === false) {
        await request.gate.wait(target.node, signal)
        giveUp = performance.now() + left
        continue
      }
      if (request.isDisplaced === true) node.share()
      const free = node.take(target, poolKey, owner)
      if (free) return free
      if (left <= 0 && !node.canGrow && request.isMoving !== true) throw timedOut()
      const given = await node.waitFor(target, poolKey, left > 0 ? left : openMsMax, signal, request)
      if (given === undefined) continue
      if (!(given instanceof OpenFailure)) return given
      this.#openFailed(given.thrown, target, poolKey)
      if (left <= 0 && limitHolderOf(given.thrown) !== undefined) throw timedOut()
      if (assigned === undefined) tried.add(target.node)
      else if (left <= 0) throw new NoNodeError(routes.refusal())
      else await this.nextReport(retryMs, signal)
    }
  }

  #stay(current: CurrentNode | undefined, tried: ReadonlySet<number>): Target | undefined {
    return current && this.#stands(current) && !tried.has(current.node)
      ? this.#options.routes.at(current.node)
      : undefined
  }

  /** @throws the error itself if a retry would not help */
  #openFailed(thrown: unknown, target: Target, poolKey: PoolKey): void {
    if (!(thrown instanceof AllwriteError && thrown.code === 'unavailable')) throw thrown
    const { routes } = this.#options
    // The limit of one role or database is no fault of the node.
    const holder = limitHolderOf(thrown) ?? 'node'
    if (holder === 'node') routes.failed(target)
    else if (!this.#node(target.node).serves(poolKey)) this.#requestRenewal(target.node, holder, poolKey)
    if (thrown.cause instanceof ClosedError && routes.hasWriteNodes) routes.unreachable(target.node)
  }

  /** Resolves at the next report of the cluster's state, after `ms`, or when the signal aborts. */
  async nextReport(ms: number, signal: AbortSignal): Promise<void> {
    await waitWithTimeout<undefined>(ms, signal, (give) => this.#options.routes.onReport(() => give(undefined)))
  }

  /** Leaves the previous write nodes, and makes room on the nodes that are nearly full. */
  #followReport(): void {
    const { routes } = this.#options
    for (const [number, node] of this.#nodes) {
      for (const connection of node.poolKeys.keys())
        if (connection.isLeaving || (connection.hasClaimed && routes.writes.hasMovedFrom(connection.database, number)))
          this.#retire(connection)
      if (routes.usage(number) >= criticalUsage) node.closeOne((_, { usedAt }) => performance.now() - usedAt > unusedMs)
    }
  }

  #drain(number: number): void {
    for (const connection of this.#nodes.get(number)?.leave() ?? []) this.#retire(connection)
  }

  #retire(connection: ServerConnection): void {
    connection.isLeaving = true
    this.#node(connection.target.node).retire(connection)
    // A pinned session does not release its connection, but may be able to move.
    connection.borrower?.wake()
  }

  /** Closes a free connection that is not needed now, because the client of another proxy may be waiting for its slot. */
  yieldSlot(connection: ServerConnection): void {
    const isUnused = connection.owner === undefined && performance.now() - connection.usedAt > unusedMs
    if (isUnused) this.#node(connection.target.node).closeOne((_, one) => one === connection)
  }

  /** Releases the connections of a session that has ended. Under a CONNECTION LIMIT, they would count as clients. */
  disown(owner: Borrower & { readonly poolKey: PoolKey }): void {
    const { poolKey } = owner
    const { isLimited } = poolKey.login
    for (const node of this.#nodes.values()) {
      const [closed] = node.disown(owner, ({ backend }) => backend.isReusable && !isLimited)
      if (closed === undefined || isLimited) continue
      const isChurning = performance.now() - (this.#usedUpAtMs.get(poolKey) ?? -Infinity) < churnMs
      this.#usedUpAtMs.set(poolKey, performance.now())
      const target = isChurning && !closed.isLeaving && this.#options.routes.at(closed.target.node)
      if (target && !this.#options.routes.paused && !this.#holds(poolKey)) void node.addSpares(target, poolKey)
    }
  }

  /**
   * Opens a backend for a login under a CONNECTION LIMIT. The server then counts this client together with those of other
   * proxies and of its node port.
   * @throws AllwriteError 53300 if the limit is reached
   */
  async countOn(target: Target, poolKey: PoolKey): Promise<void> {
    if (this.#options.routes.paused || this.#holds(poolKey)) return
    const node = this.#node(target.node)
    for (const ms of [...delaysMs, undefined]) {
      const { thrown } = (await node.add(target, poolKey)) ?? {}
      const holder = limitHolderOf(thrown)
      if (holder === undefined || holder === 'node') return
      // The agent's own connections count against a database's limit, so the pool's count of its clients is the better one.
      if (holder === 'database' && node.serves(poolKey)) return
      if (ms === undefined) throw (thrown as AllwriteError).cause
      const { user, database } = poolKey
      await this.#siblings.call('all', 'closeOneOf', target.node, holder, { user, database }, true)
      await delay(ms)
    }
  }

  /** Keeps the connection that {@link countOn} has opened for the session. */
  keepFor(owner: Borrower, target: Target, poolKey: PoolKey): void {
    const connection = this.#node(target.node).take(target, poolKey, owner)
    if (connection === undefined) return
    connection.lendTo(owner)
    connection.flush()
    this.release(connection)
  }

  /** Asks for a share of a limit that busy connections of other threads or pool keys have used up. */
  #requestRenewal(node: number, holder: keyof LoginNames, poolKey: PoolKey): void {
    if (performance.now() < (this.#nextRenewalMs.get(poolKey) ?? 0)) return
    this.#nextRenewalMs.set(poolKey, performance.now() + renewalIntervalMs)
    this.#siblings.notify('all', 'renewOneOf', node, holder, poolKey[holder])
  }

  /** Closes one matching connection when its transaction ends. */
  renewOne(node: number, concerns: (poolKey: PoolKey) => boolean): void {
    for (const [connection, poolKey] of this.#node(node).poolKeys) {
      if (connection.borrower?.pinned !== false || this.#stale.has(connection) || !concerns(poolKey)) continue
      this.#stale.add(connection)
      return
    }
  }

  /**
   * Prepares a node for an arriving session. Opens another connection if possible, so that the session does not take
   * one from the sessions already there. Returns false if the session cannot move now.
   */
  async prepare(target: Target, poolKey: PoolKey, isPaced = true): Promise<boolean> {
    if (this.#options.routes.paused || this.#holds(poolKey)) return false
    return this.#node(target.node).prepare(target, poolKey, isPaced)
  }

  /**
   * Picks a node. A session that comes from another node prefers one with open connections for its pool key, where it
   * waits for a transaction to end instead of for a new backend process.
   */
  #pick({ poolKey, currentNode }: BorrowRequest, tried: ReadonlySet<number>): Target | undefined {
    const { routes } = this.#options
    const best = routes.pick(tried)
    if (best === undefined || currentNode === undefined || routes.kind === 'pinned') return best
    const cold = new Set(tried)
    for (let next: Target | undefined = best; next; next = routes.pick(cold)) {
      if (this.#node(next.node).serves(poolKey)) return next
      cold.add(next.node)
    }
    return best
  }

  /** Returns a connection to the pool. @param keepMs see time-slice.ts */
  release(connection: ServerConnection, keepMs = 0): void {
    connection.borrower = undefined
    connection.usedAt = performance.now()
    connection.setPaused(false)
    if (connection.cancels.size > 0) {
      void Promise.all(connection.cancels).then(() => this.release(connection))
      return
    }
    const node = this.#node(connection.target.node)
    const poolKey = node.poolKeys.get(connection)
    if (poolKey === undefined) return
    // One that was still being opened when the pool closed would keep the process alive.
    if (this.#closed || !connection.clean || this.#stale.has(connection) || this.#holds(poolKey)) connection.destroy()
    else node.putBack(connection, keepMs)
  }

  /** Makes the requests that are waiting for a connection to the node pass their gates again. */
  redirectWaiters(node: number): void {
    this.#nodes.get(node)?.redirectWaiters(() => true)
  }

  /** See {@link NodeConnections.makeRoom}. */
  makeRoom(node: number): void {
    this.#nodes.get(node)?.makeRoom()
  }

  /** See {@link NodeConnections.closeOne}. */
  closeOne(node: number, concerns: (poolKey: PoolKey, connection: ServerConnection) => boolean): boolean {
    return this.#nodes.get(node)?.closeOne(concerns) ?? false
  }

  /** Closes the free connections of a pool key that has no clients. */
  closeFree(poolKey: PoolKey): void {
    for (const node of this.#nodes.values()) node.closeFree((one) => one === poolKey)
  }

  /** Closes the free connections of a database, or of all databases if `database` is undefined. */
  closeFreeOf(database: string | undefined): void {
    for (const node of this.#nodes.values()) node.closeFree((poolKey) => isOf(poolKey, database))
  }

  // --- admin operations; an undefined database means all databases ---

  get pausedDatabases(): ReadonlySet<string | undefined> {
    return this.#held
  }

  /** Makes new transactions wait. Resolves when no connection is open, or when the signal aborts. */
  async pause(database: string | undefined, signal: AbortSignal): Promise<void> {
    this.#held.add(database)
    this.closeFreeOf(database)
    for (const node of this.#nodes.values()) node.redirectWaiters((poolKey) => isOf(poolKey, database))
    await this.#until(
      () => ![...this.poolKeys.values(), ...this.opening].some((poolKey) => isOf(poolKey, database)),
      signal,
    )
  }

  /** Ends a pause. Returns false if the database was not paused. */
  resume(database: string | undefined): boolean {
    const was = this.#held.delete(database)
    if (was) this.#wakeNodeWaiters()
    return was
  }

  /** Closes each connection of the database as soon as it is free. */
  renew(database: string | undefined): void {
    this.closeFreeOf(database)
    for (const [connection, poolKey] of this.poolKeys) if (isOf(poolKey, database)) this.#stale.add(connection)
  }

  /** Resolves when all connections that `renew` marked are closed, or when the signal aborts. */
  async renewed(database: string | undefined, signal: AbortSignal): Promise<void> {
    const isLeft = (connection: ServerConnection): boolean => {
      const poolKey = this.#node(connection.target.node).poolKeys.get(connection)
      return poolKey !== undefined && isOf(poolKey, database)
    }
    await this.#until(() => ![...this.#stale].some(isLeft), signal)
  }

  #holds(poolKey: PoolKey): boolean {
    return this.#held.size > 0 && (this.#held.has(undefined) || this.#held.has(poolKey.database))
  }

  #until(condition: () => boolean, signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const poll = (): void => {
        if (!signal.aborted && !condition()) return
        this.#watchers.delete(poll)
        signal.removeEventListener('abort', poll)
        resolve()
      }
      this.#watchers.add(poll)
      signal.addEventListener('abort', poll)
      poll()
    })
  }

  /** The open connections and their pool keys. */
  get poolKeys(): ReadonlyMap<ServerConnection, PoolKey> {
    return new Map([...this.#nodes.values()].flatMap((node) => [...node.poolKeys]))
  }

  /** The pool keys of the connections being opened. */
  get opening(): readonly PoolKey[] {
    return [...this.#nodes.values()].flatMap((node) => node.opening)
  }

  get counts(): readonly NodeCounts[] {
    return [...this.#nodes].map(([node, connections]) => ({ node, ...connections.counts }))
  }

  /** The number of clients waiting for a connection or a node. */
  get waiting(): number {
    let count = this.#nodeWaiters.size
    for (const { counts } of this.#nodes.values()) count += counts.waiting
    return count
  }

  close(): void {
    this.#closed = true
    this.#stopListening()
    this.#stopReports()
    for (const connection of this.poolKeys.keys()) connection.destroy()
  }

  #node(number: number): NodeConnections<ServerConnection, PoolKey> {
    let node = this.#nodes.get(number)
    if (node === undefined) {
      const { settings, open, routes } = this.#options
      node = new NodeConnections<ServerConnection, PoolKey>({
        open,
        quota: new Quota(this.#closed ? alone() : this.#siblings, number),
        opened: (connection) => this.release(connection),
        changed: () => this.#changed(),
        max: () => connectionsMax(settings),
        keeps: () => keepsBackends(settings),
        isCrowded: () => routes.usage(number) >= crowdedUsage || this.#options.hasQueue?.(number) === true,
        suits,
        freeMax: () => idleConnectionsMax(settings),
      })
      this.#nodes.set(number, node)
    }
    return node
  }

  #stands(currentNode: CurrentNode): boolean {
    return this.#node(currentNode.node).generation === currentNode.generation
  }

  /** Moves sessions off a node. @param isStalled true if the node may recover */
  #leave(number: number, isStalled = false): void {
    for (const connection of this.#nodes.get(number)?.leave() ?? []) {
      connection.hasStalled ||= isStalled
      if (!isStalled || connection.borrower?.mayHoldLocks) connection.borrower?.abandon(connection)
    }
  }

  #changed(): void {
    for (const poll of this.#watchers) poll()
  }

  /** Must be called when a connection has closed. */
  closed(connection: ServerConnection): void {
    this.#stale.delete(connection)
    this.#node(connection.target.node).forget(connection)
  }

  #wakeNodeWaiters(): void {
    const waiting = this.#nodeWaiters
    this.#nodeWaiters = new Set()
    for (const wake of waiting) wake()
  }

  async #waitForNodes(ms: number, signal: AbortSignal): Promise<void> {
    await waitWithTimeout<undefined>(ms, signal, (give) => {
      const wake = (): void => give(undefined)
      this.#nodeWaiters.add(wake)
      return () => this.#nodeWaiters.delete(wake)
    })
  }
}

function suits({ backend }: ServerConnection, owner: object | undefined, poolKey: PoolKey): boolean {
  const { state } = (owner ?? {}) as Partial<Borrower>
  return backend.hasOnlyMarksOf(state) && (poolKey.functionsDependOnPath !== true || backend.hasOnlyPathsOf(state))
}

const isOf = (poolKey: PoolKey, database: string | undefined): boolean =>
  database === undefined || poolKey.database === database

/** Thrown when no node is available. It carries the error to send to the client. */
export class NoNodeError extends Error {
  readonly refusal: Buffer

  constructor(refusal: Buffer) {
    super('no node is available')
    this.name = 'NoNode'
    this.refusal = refusal
  }
}

/** Checks that the endpoint accepts new clients. @throws NoNode */
export const requireOpen = (routes: Pick<EndpointRoutes, 'closed'>): void => {
  const refusal = routes.closed()
  if (refusal !== undefined) throw new NoNodeError(refusal)
}

const timedOut = (): AllwriteError =>
  new AllwriteError('unavailable', 'timed out waiting for a connection', {
    sqlState: '53300',
    detail: 'All connections of the pool or of the node were in use for ConnectionBorrowTimeout.',
  })
