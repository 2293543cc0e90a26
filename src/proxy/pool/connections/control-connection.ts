/**
 * The pool's control connection, which can go to any node. It looks up roles for authentication and resolves the
 * outcome of a lost connection's transactions. A standby connection to a second node is kept open, because the failed
 * node may be the control connection's own.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import type { EndpointRoutes, Target } from '../../contract.ts'
import { proxyRole, signProxyToken, proxyTokenParameter, type ProxyKeys } from '../../../login/proxy-token.ts'
import { loginToNode } from '../../../login/node-login.ts'
import type { InternalResponse } from '../messages/responses.ts'
import { ConnectionLost, ServerConnection } from './server-connection.ts'
import { createSharedRuns } from '../../../core/shared-runs.ts'
import { silentMsMax } from '../../../liveness/silence.ts'
import { afterSilence, silenceLimit } from '../../../liveness/timers.ts'

/**
 * The minimum delay before a closed connection's row is deleted, in ms. It is well after the last outcome query. Rows
 * are deleted in batches.
 */
const forgetMsDefault = 30_000
/** The timeout for the role lookup during a login, in ms. */
const roleMsMax = 10_000
/** While a node is serving, a lookup gets this many attempts. A failover on a busy machine can outlast one. */
const lookupsMax = 4
/** The retry interval while no node is reachable, in ms. */
const retryMs = 50

/** The SQLSTATE classes that a retry would not fix. */
const isLasting = /^(?:0A|22|28|3D|42|XX)/

/**
 * Returns true if the node is serving but rejected this login, usually because the database was dropped. The node stays
 * usable for other logins.
 */
const isRefusal = (thrown: unknown): boolean =>
  thrown instanceof AllwriteError && thrown.code === 'postgres' && isLasting.test(thrown.sqlState)

export interface ControlConnectionOptions {
  readonly routes: EndpointRoutes
  readonly database: string
  readonly keys: ProxyKeys
  /** @default {@link forgetMsDefault} */
  readonly forgetMs?: number
}

/** A value of `allwrite.consistency`. At `cluster`, a query sees all commits, even if its node is lagging. */
type Level = 'cluster' | 'session'

const levels = new WeakMap<ServerConnection, Level>()
const setLevel = (level: Level): string => `SET allwrite.consistency TO '${level}'`

/** Runs a query at a consistency level. A change of level is sent with it, so no other query comes between. */
async function runAt(level: Level, connection: ServerConnection, sql: string): Promise<InternalResponse> {
  if (levels.get(connection) === level) return connection.runInternal(sql)
  levels.set(connection, level)
  const [changed, answer] = await Promise.all([connection.queueInternal(setLevel(level)), connection.runInternal(sql)])
  if (changed.error !== undefined) throw new ConnectionLost()
  return answer
}

interface Link {
  readonly node: number
  /** Rejects if the connection cannot be opened. */
  readonly connection: Promise<ServerConnection>
}

export class ControlConnection {
  readonly #options: ControlConnectionOptions
  /** The active connection and the standby. */
  #links: Link[] = []
  readonly #shareLookup = createSharedRuns<InternalResponse>()
  #closed = false
  /** The lost connections whose outcome has been requested. */
  #lost: {
    readonly connectionId: string
    readonly withinMs: number
    readonly resolve: (count: number | undefined) => void
  }[] = []
  #resolving = false
  /** The connections closed since the last deletion, and those closed before it. */
  #over: string[] = []
  #overLonger: string[] = []
  #forgetting: NodeJS.Timeout | undefined
  /** The number of queries in progress. */
  #asking = 0
  readonly #stopListening: () => void

  constructor(options: ControlConnectionOptions) {
    this.#options = options
    this.#stopListening = options.routes.listen((event) => {
      // A query to this node would only time out.
      if (event.type !== 'down' && event.type !== 'silent') return
      for (const link of this.#links) if (link.node === event.node) this.#drop(link)
    })
  }

  /** True if there is no connection and no running or scheduled query. */
  get idle(): boolean {
    return this.#links.length === 0 && this.#asking === 0 && this.#forgetting === undefined
  }

  /**
   * Runs a query that a login needs, and returns its single value. A secondary region admits readers even if it is cut
   * off, so their logins use the roles that its nodes have.
   * @throws AllwriteError unavailable
   */
  async lookup(sql: string): Promise<string | null | undefined> {
    return (await this.#shareLookup(sql, () => this.#lookUpWhileServing(sql))).rows[0]?.[0]
  }

  async #lookUpWhileServing(sql: string): Promise<InternalResponse> {
    const { routes } = this.#options
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#ask(sql, roleMsMax, () => this.#lookupLevel)
      } catch (thrown) {
        if (attempt === lookupsMax || routes.closed() || routes.any(new Set()) === undefined) throw thrown
        // The standby goes first.
        this.#links.reverse()
      }
    }
  }

  get #lookupLevel(): Level {
    const { routes } = this.#options
    return routes.isCutOff || (routes.isSecondary && routes.kind === 'reader') ? 'session' : 'cluster'
  }

  /**
   * Returns the number of write transactions that a connection committed, and prevents it from committing any more.
   * Returns undefined if that cannot be determined within `withinMs`.
   */
  outcome(connectionId: string, withinMs: number): Promise<number | undefined> {
    return new Promise((resolve) => {
      this.#lost.push({ connectionId, withinMs, resolve })
      void this.#resolveLost()
    })
  }

  /**
   * Resolves all waiting connections in one transaction, because a node failure loses all of its connections at once.
   */
  async #resolveLost(): Promise<void> {
    if (this.#resolving) return
    this.#resolving = true
    while (this.#lost.length > 0) {
      const lost = this.#lost.splice(0)
      const ids = lost.map(({ connectionId }) => connectionId).join(',')
      const withinMs = Math.max(...lost.map((one) => one.withinMs))
      const sql = `SELECT id, counted FROM allwrite.close_connections('{${ids}}')`
      const rows = await this.#ask(sql, withinMs).then(
        (answer) => answer.rows,
        () => [],
      )
      const counts = new Map(rows.map(([id, count]) => [id, Number(count)]))
      for (const { connectionId, resolve } of lost) resolve(counts.get(connectionId))
    }
    this.#resolving = false
  }

  /** Runs a query that may be repeated, and that sees all commits. @throws AllwriteError unavailable */
  query(sql: string, withinMs: number): Promise<InternalResponse> {
    return this.#ask(sql, withinMs)
  }

  /** Schedules the deletion of a closed connection's row. Its outcome is not needed once any failover has finished. */
  forget(connectionId: string): void {
    this.#over.push(connectionId)
    this.#forgetLater()
  }

  #forgetLater(): void {
    this.#forgetting ??= setTimeout(() => void this.#forget(), this.#options.forgetMs ?? forgetMsDefault).unref()
  }

  async #forget(): Promise<void> {
    this.#forgetting = undefined
    const ids = this.#overLonger
    this.#overLonger = this.#over
    this.#over = []
    if (this.#overLonger.length > 0) this.#forgetLater()
    // A row that is not deleted only wastes a few bytes.
    const sql = `SELECT allwrite.forget_connections('{${ids.join(',')}}')`
    if (ids.length > 0) await this.#ask(sql, silentMsMax).catch(() => undefined)
  }

  close(): void {
    this.#closed = true
    this.#stopListening()
    clearTimeout(this.#forgetting)
    for (const link of this.#links) this.#drop(link)
  }

  /**
   * @param level is called for each attempt, because the region can be cut off meanwhile
   * @throws AllwriteError unavailable
   */
  #ask(sql: string, withinMs: number, level = (): Level => 'cluster'): Promise<InternalResponse> {
    this.#asking++
    return this.#askSerially(sql, withinMs, level).finally(() => this.#asking--)
  }

  /** Tries one node after another until one answers, all serving nodes have refused, or the time is up. */
  async #askSerially(sql: string, withinMs: number, level: () => Level): Promise<InternalResponse> {
    using limit = silenceLimit(withinMs)
    const refusing = new Set<number>()
    let last: unknown
    let silenceTimeoutMs = silentMsMax
    while (!this.#closed && !limit.signal.aborted) {
      const link = this.#links[0] ?? this.#open(refusing)
      if (link === undefined && refusing.size > 0) break
      try {
        if (link === undefined) throw new AllwriteError('unavailable', 'no node is serving')
        const connection = await link.connection
        const answer = await unlessSilent(runAt(level(), connection, sql), silenceTimeoutMs)
        if (this.#links.length === 1) this.#open()
        if (answer.error === undefined) return answer
        last = answer.error.message
        // Other errors, such as a conflict or a node that is lagging or shutting down, are worth a retry.
        if (isLasting.test(answer.error.sqlState)) break
        // A node that is cut off fails each query at once.
        if (this.#options.routes.isCutOff) await delay(retryMs)
      } catch (thrown) {
        last = thrown
        // If all nodes are slow, more logins only add to their load.
        if (thrown instanceof ConnectionLost) silenceTimeoutMs = 2 * silentMsMax
        if (link) this.#drop(link)
        if (link && isRefusal(thrown)) refusing.add(link.node)
        if (this.#links.length > 0) continue
        await delay(retryMs)
      }
    }
    throw new AllwriteError('unavailable', 'could not query any node', { cause: last })
  }

  /** Opens a link to a node that has none yet. Returns undefined if there is no such node. */
  #open(refusing: Iterable<number> = []): Link | undefined {
    const avoided = new Set([...refusing, ...this.#links.map(({ node }) => node)])
    const target = this.#closed ? undefined : this.#options.routes.any(avoided)
    if (target === undefined) return undefined
    const link: Link = { node: target.node, connection: this.#connect(target, () => this.#drop(link)) }
    // A query that awaits this link gets the error. A failed standby is just dropped.
    link.connection.catch(() => this.#drop(link))
    this.#links.push(link)
    return link
  }

  async #connect(target: Target, onClosed: () => void): Promise<ServerConnection> {
    const { routes, database, keys } = this.#options
    const parameters = [
      ['user', proxyRole],
      ['database', database],
      ['application_name', 'allwrite pool'],
      ['client_encoding', 'UTF8'],
      ['search_path', 'pg_catalog, pg_temp'],
      [proxyTokenParameter, signProxyToken(keys.vouchKey(), { user: proxyRole, database, connection: '' }, Date.now())],
    ] as const
    try {
      const login = await loginToNode(target, parameters, { kind: 'password', password: keys.password })
      const connection: ServerConnection = new ServerConnection({
        ...login,
        target,
        id: undefined,
        database,
        onClosed,
      })
      const level = this.#lookupLevel
      if ((await connection.runInternal(setLevel(level))).error === undefined) levels.set(connection, level)
      if (this.#closed) connection.destroy()
      return connection
    } catch (thrown) {
      if (!isRefusal(thrown)) routes.failed(target)
      throw thrown
    }
  }

  #drop(link: Link): void {
    this.#links = this.#links.filter((one) => one !== link)
    link.connection.then(
      (open) => open.destroy(),
      () => undefined,
    )
  }
}

/** @throws ConnectionLost after `ms`, because the node may be hung */
function unlessSilent<T>(answer: Promise<T>, ms: number): Promise<T> {
  return new Promise((resolve, reject) => {
    const silence = afterSilence(ms, () => reject(new ConnectionLost()))
    answer.finally(() => silence[Symbol.dispose]()).then(resolve, reject)
  })
}
