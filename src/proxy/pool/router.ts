/**
 * Chooses the node for each transaction of a session (ADR 88).
 *
 * Contract
 * 1. Unless the session's routing is `balanced`, a transaction runs on its *write node*: that of the database, or that of the
 *    routing key. If its reads are `balanced`, what an agent accepts as a read runs on the session's own node.
 * 2. A request that an agent declines is sent to one more node for each of the two reasons.
 * 3. A request sees everything that its session has seen on other nodes, and every commit that the region has acknowledged.
 * 4. A `balanced` session that loses a conflict continues on the database's write node for {@link contendedMs} (ADR 44). It makes no
 *    claim there, and a pinned session stays on its connection.
 *
 * @module
 */
import { isTooLongForCommands } from '../../wire/sql-length.ts'
import { parseRouting, readsName, routingName, type Routing } from '../../core/routing.ts'
import type { ClientFrame, ClientInput } from '../../login/client-input.ts'
import { Status } from '../../wire/pgwire/messages.ts'
import { declinedStates, PlacementFlag } from '../../wire/pgwire/placement.ts'
import type { PoolKey } from './connections/connections.ts'
import type { ServerConnection } from './connections/server-connection.ts'
import { importBytesMax, recordedBytesMax } from './transaction/recording.ts'
import type { SessionContext } from './context.ts'
import type { SessionState } from './state/state.ts'
import { valueSetBy } from './statements/parse-tree.ts'
import { contendedMs } from './conflicts/contention.ts'
import { sqlOfFrame } from './state/frame-sql.ts'
import { executedBy, dependsOnNode, locksForWrite, predict, type Prediction } from './statements/read-prediction.ts'

const balanced: Routing = { by: 'balanced' }
const isolationName = 'default_transaction_isolation'

/** Asks for the defaults of a pool key's sessions that affect their routing. */
export const routingDefaultsQuery = `SELECT pg_catalog.current_setting('${routingName}', true) AS allwrite_routing, pg_catalog.current_setting('${isolationName}'), pg_catalog.current_setting('${readsName}', true)`

/** Implemented in session/session.ts. */
interface RoutedSession {
  readonly context: SessionContext
  readonly poolKey: PoolKey
  readonly state: SessionState
  readonly input: ClientInput
  readonly pinned: boolean
  readonly status: number
  /** The node that the session used last. */
  readonly node: number | undefined
}

interface Seen {
  readonly position: number
  readonly node: number
}

/** Where one transaction runs. At first, that is on the write node. */
class Route {
  /** The routing that the open transaction has set for itself. */
  own: Routing | undefined
  /** How the open transaction was predicted to begin, for as long as it runs as a read. */
  read: Exclude<Prediction, 'other'> | undefined
  /** The SQL of the first request, if that was predicted to be a query. */
  sql = ''
  /** True if the first request may move to another node once more because its node lags. */
  mayMove = false
  /** The node to which the transaction has moved for that reason. */
  ahead: number | undefined
  /** The placement flags that the transaction has sent to its current node. */
  sent = 0

  constructor(own?: Routing) {
    this.own = own
  }
}

export class SessionRouter {
  readonly #session: RoutedSession
  #route = new Route()
  /** The newest position that the session may have seen, and the node of its last transaction. */
  #seen: Seen = { position: 0, node: 0 }
  /** The same when the session last changed its node. */
  #carried = this.#seen
  /** False if the session may have seen more than `#seen`, because it has lost a connection. */
  #isSeenKnown = true
  /** The last conflict that the session has lost while it was `balanced`. It expires only between transactions. */
  #conflict: { readonly table: string; readonly untilMs: number } | undefined

  constructor(session: RoutedSession) {
    this.#session = session
  }

  get #routing(): Routing {
    const { context, poolKey, state } = this.#session
    if (poolKey.defaults === undefined || !context.routes.hasWriteNodes) return balanced
    const value = state.settings.get(routingName) || poolKey.defaults.routing
    return (
      this.#route.own ??
      (value === '' ? undefined : parseRouting(value)) ??
      parseRouting(context.settings.routing) ??
      balanced
    )
  }

  /** Undefined if the session's writes are balanced, or no node is eligible. */
  get #writeNode(): number | undefined {
    const { routes } = this.#session.context
    const { database } = this.#session.poolKey
    const routing = this.#routing
    if (routing.by === 'database' || this.isRedirected) return routes.writeNode(database)
    if (routing.by === 'balanced') return undefined
    return routes.keyNode(`${database}\0${routing.key}`)
  }

  /** True if the session's writes are spread over the nodes. */
  get isBalanced(): boolean {
    return this.#routing.by === 'balanced'
  }

  get #mayRedirect(): boolean {
    const { context, poolKey, pinned } = this.#session
    const isEnabled = context.settings.conflictBalancing && context.routes.hasWriteNodes
    return isEnabled && !pinned && poolKey.together === undefined && this.isBalanced
  }

  /** True if the session is `balanced`, but runs on the write node because of a conflict. */
  get isRedirected(): boolean {
    return this.#conflict !== undefined && this.#mayRedirect
  }

  /** Records that the session has lost a conflict with a transaction on another node. */
  lostConflict(table = ''): void {
    if (!this.#mayRedirect) return
    this.#conflict = { table, untilMs: performance.now() + contendedMs }
    this.#toWriteNode()
  }

  /** Counts an explicit lock as a conflict: its client expects to wait, and a replay would read other values. Returns true if it did. */
  #recordLock(sql: string): boolean {
    if (!this.#mayRedirect || !locksForWrite(sql)) return false
    this.lostConflict(this.#conflict?.table)
    return true
  }

  /** Counts a transaction that has ended. In a contended database, a write counts as a conflict that the agent has retried. */
  countTransaction(node: number, hasWritten: boolean): void {
    if (!this.#mayRedirect) return
    const { context, poolKey } = this.#session
    if (this.#conflict && node === this.#writeNode)
      context.contention.recordRedirect(poolKey.database, this.#conflict.table, node)
    const table = hasWritten ? context.contention.recordCommit(poolKey.database) : undefined
    if (table !== undefined) this.lostConflict(table)
  }

  /** True if the session's transactions run on its database's write node. */
  get followsDatabase(): boolean {
    return this.#routing.by === 'database'
  }

  get #spreadsReads(): boolean {
    const { context, poolKey, state } = this.#session
    if (context.routes.isSecondary) return false
    return (state.settings.get(readsName) || poolKey.defaults?.reads || context.settings.reads) === 'balanced'
  }

  /** The node on which the open transaction must run. Undefined if it runs on the session's own node. */
  get node(): number | undefined {
    if (this.#route.ahead !== undefined && this.#session.context.routes.at(this.#route.ahead)) return this.#route.ahead
    return this.#route.read === undefined ? this.#writeNode : undefined
  }

  /** Returns true if the connection must be claimed before the transaction runs on it (claim.ts). */
  needsClaim({ hasClaimed, isClaimFinal, database, target }: ServerConnection): boolean {
    if (isClaimFinal || !this.followsDatabase) return false
    const { writes } = this.#session.context.routes
    return writes.isWriteNode(database, target.node) && !(hasClaimed && writes.isShared(database, target.node))
  }

  #mayWriteOn(server: ServerConnection): boolean {
    return server.target.node === this.#writeNode && !this.needsClaim(server)
  }

  /** Returns true if the connection's node may not know of a commit that the region has acknowledged (ADR 111). */
  #needsLatest(server: ServerConnection): boolean {
    const { routes } = this.#session.context
    if (routes.isCutOff) return false
    if (routes.kind === 'reader') return !routes.isIsolated
    return !server.isClaimFinal || server.isLeaving || routes.isIsolated
  }

  /** Analyzes the first message of a transaction, before a connection is borrowed for it. */
  begin(first: ClientFrame): void {
    const { context, poolKey, state, input } = this.#session
    if (context.routes.kind === 'pinned') return
    if (this.#conflict && this.#conflict.untilMs <= performance.now()) this.#conflict = undefined
    const executes = executedBy(first, input, context.settings.replay ? recordedBytesMax : importBytesMax)
    this.#route.mayMove = executes !== undefined
    if (poolKey.defaults === undefined) return
    const sql = sqlOfFrame(first, state)
    this.#recordRouting(sql)
    this.#recordLock(sql)
    if (this.isBalanced) return
    const prediction = !this.#spreadsReads || executes === undefined || executes === 0 ? 'other' : predict(sql)
    const isRead =
      prediction === 'query'
        ? executes === 1 && !poolKey.declined.has(sql, performance.now())
        : prediction === 'block' &&
          (executes ?? 0) <= 2 &&
          poolKey.readsBlocksOnWriteNode !== true &&
          !dependsOnNode(sql)
    // The connections of one pg_dump or pg_restore share snapshots and locks.
    const isTied =
      poolKey.together !== undefined ||
      (state.settings.get(isolationName) ?? poolKey.defaults.isolation) === 'serializable'
    this.#route.read = isRead && !isTied && prediction !== 'other' ? prediction : undefined
    this.#route.sql = sql
    this.#route.mayMove &&= this.#route.read !== undefined
  }

  /**
   * Analyzes a request of a transaction that has run only BEGIN, SET and SAVEPOINT so far.
   * @returns true if the transaction should move to {@link node} first
   */
  reroutes(next: ClientFrame, current: number): boolean {
    const sql = sqlOfFrame(next, this.#session.state)
    const isRerouted = this.#recordRouting(sql) || this.#recordLock(sql)
    if (this.#route.read === undefined ? !isRerouted : !dependsOnNode(sql)) return false
    this.#toWriteNode()
    return (this.node ?? current) !== current
  }

  /** The same for a later request of a transaction. Its replay may fail, so later blocks of this pool key do not risk one. */
  reroutesLate(next: ClientFrame, current: number): boolean {
    if (this.#route.read !== 'block' || !dependsOnNode(sqlOfFrame(next, this.#session.state))) return false
    this.#session.poolKey.readsBlocksOnWriteNode = true
    this.#toWriteNode()
    return (this.node ?? current) !== current
  }

  /** Finds a SET of the routing in the transaction itself. The session's state shows it only afterwards, if at all. */
  #recordRouting(sql: string): boolean {
    if (
      isTooLongForCommands(sql) ||
      !/allwrite"?\."?routing/i.test(sql) ||
      this.#session.poolKey.defaults === undefined
    )
      return false
    const routing = parseRouting(valueSetBy(sql, routingName) ?? '')
    this.#route.own = routing ?? this.#route.own
    return routing !== undefined
  }

  #toWriteNode(): void {
    this.#route = new Route(this.#route.own)
  }

  /** Returns true if the transaction is one query, and the agent of this connection runs it only if it is provably read-only. */
  isProvenOn({ target }: ServerConnection): boolean {
    return this.#route.read === 'query' && target.node !== this.#writeNode
  }

  /** Returns true if the connection's node must first catch up with the whole cluster. Call it before the session uses the connection. */
  needsCatchUp({ target }: ServerConnection): boolean {
    const { node } = this.#session
    return node !== undefined && node !== target.node && !this.#isSeenKnown
  }

  /** Sends what must precede a request: the positions that it needs, and its conditions. */
  place(server: ServerConnection, measures: boolean): void {
    const { node } = server.target
    let flags: number = this.#needsLatest(server) ? PlacementFlag.latest : 0
    if (server.status === Status.idle) {
      if (this.#route.read !== undefined && !this.#mayWriteOn(server)) flags |= PlacementFlag.onlyReads
      const ahead = this.#route.mayMove && !this.isRedirected ? this.#nodeAhead(node) : undefined
      if (ahead !== undefined && ahead !== node && this.#session.context.routes.at(ahead))
        flags |= PlacementFlag.mayMove
      if (measures) flags |= PlacementFlag.measures
      this.#route.sent = flags
    }
    server.place(flags, this.#seenBefore(node).position)
  }

  /** Sends the positions that the later statements of a request need. */
  placeAgain(server: ServerConnection): void {
    const flags = this.#needsLatest(server) ? PlacementFlag.latest : 0
    server.place(flags, this.#seenBefore(server.target.node).position)
  }

  /** Returns what the session has seen on other nodes than this one. */
  #seenBefore(node: number): Seen {
    return node === this.#seen.node ? this.#carried : this.#seen
  }

  /** Returns a node that has everything that the session may miss on this one. */
  #nodeAhead(node: number): number {
    const { progress } = this.#session.context
    const writeNode = this.#writeNode
    if (writeNode !== undefined) return writeNode
    const seen = this.#seenBefore(node)
    return seen.position > progress.position ? seen.node : progress.node
  }

  /** Returns true if an error is an agent's declining of the transaction, which must then move to {@link node}. */
  follows(sqlState: string): boolean {
    if (sqlState === declinedStates.mayWrite && (this.#route.sent & PlacementFlag.onlyReads) !== 0) {
      const { poolKey, status } = this.#session
      if (this.#route.read === 'query') poolKey.declined.add(this.#route.sql, performance.now())
      else if (status !== Status.idle) poolKey.readsBlocksOnWriteNode = true
      this.#toWriteNode()
      return true
    }
    if (sqlState !== declinedStates.behind || (this.#route.sent & PlacementFlag.mayMove) === 0) return false
    this.#route.ahead = this.#nodeAhead(this.#session.node ?? 0)
    this.#route.mayMove = false
    this.#route.sent = 0
    return true
  }

  /** Records that the session has lost a connection, whose last results came without a report. The transaction continues on the write node. */
  lost(): void {
    this.#isSeenKnown = false
    this.#toWriteNode()
  }

  /** Clears the state of a transaction. @param server its connection, unless that has been lost */
  ended(server: ServerConnection | undefined): void {
    this.#route = new Route()
    if (server === undefined) return
    this.#isSeenKnown = true
    const { visible, target } = server
    if (target.node !== this.#seen.node) this.#carried = this.#seen
    if (visible > this.#seen.position || target.node !== this.#seen.node)
      this.#seen = { position: Math.max(visible, this.#seen.position), node: target.node }
  }
}
