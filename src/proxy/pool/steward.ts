/**
 * The pool's own questions to the cluster, on a connection of its own to any node: who may log in, and what became of the
 * transactions of a connection that was lost. A second one, to another node, stands by: it may be the first one's node that is lost.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { quoteString } from '../../core/quote.ts'
import { roleOf, roleRecordSql, type RoleRecord } from '../../login/authenticate.ts'
import type { EndpointRoutes, Target } from '../contract.ts'
import { proxyRole, vouch, vouchName, type ProxyKeys } from '../../login/vouching.ts'
import { loginAtNode } from '../../login/node-login.ts'
import type { HiddenAnswer } from './answers.ts'
import { ConnectionLost, ServerConnection } from './server-connection.ts'

/** How long a question may take before another node is asked, ms; then the node is passed over for this question. */
const answerMsMax = 2_000
/** Rows of connections that are over are removed together, each not before so long, ms: well behind the last question for it. */
const forgetMsDefault = 30_000
/** How long a client's login waits for the word on its role, ms. */
const roleMsMax = 10_000
/** Between two tries while no node can be asked, ms. */
const retryMs = 50

/** Classes of errors that another try meets as well. */
const isLasting = /^(?:0A|22|28|3D|42|XX)/

/** The node serves, but not this login: as a rule its database was dropped. That says nothing of it for others. */
const isRefusal = (thrown: unknown): boolean =>
  thrown instanceof AllwriteError && thrown.code === 'postgres' && isLasting.test(thrown.sqlState)

export interface StewardOptions {
  readonly routes: EndpointRoutes
  readonly database: string
  readonly keys: ProxyKeys
  /** @default {@link forgetMsDefault} */
  readonly forgetMs?: number
}

interface Link {
  readonly node: number
  /** Rejects if there is none to be had. */
  readonly connection: Promise<ServerConnection>
}

export class Steward {
  readonly #options: StewardOptions
  /** The one that is asked, and the one that stands by. */
  #links: Link[] = []
  #closed = false
  /** Connections whose outcome is asked for. */
  #lost: {
    readonly connectionId: string
    readonly giveUp: number
    readonly resolve: (count: number | undefined) => void
  }[] = []
  #resolving = false
  /** Connections that are over: since the last removal, and before it. */
  #over: string[] = []
  #overLonger: string[] = []
  #forgetting: NodeJS.Timeout | undefined
  /** Questions that are under way. */
  #asking = 0
  readonly #stopListening: () => void

  constructor(options: StewardOptions) {
    this.#options = options
    this.#stopListening = options.routes.listen((event) => {
      // It would be asked in vain, until its time is up.
      if (event.type !== 'down' && event.type !== 'silent') return
      for (const link of this.#links) if (link.node === event.node) this.#drop(link)
    })
  }

  /** It has no connection, and nothing to ask now or later. */
  get idle(): boolean {
    return this.#links.length === 0 && this.#asking === 0 && this.#forgetting === undefined
  }

  /** @throws AllwriteError unavailable */
  async lookupRole(name: string): Promise<RoleRecord | undefined> {
    const { rows } = await this.#ask(roleRecordSql(quoteString(name)), roleMsMax)
    return roleOf(rows[0]?.[0])
  }

  /**
   * How many transactions of a connection are committed and have written; none can be from now on. Undefined: not to be told within
   * `withinMs`.
   */
  outcome(connectionId: string, withinMs: number): Promise<number | undefined> {
    return new Promise((resolve) => {
      this.#lost.push({ connectionId, giveUp: performance.now() + withinMs, resolve })
      void this.#resolveLost()
    })
  }

  /** All that were lost meanwhile in one transaction: with a node, all of its connections are. */
  async #resolveLost(): Promise<void> {
    if (this.#resolving) return
    this.#resolving = true
    while (this.#lost.length > 0) {
      const lost = this.#lost.splice(0)
      const ids = lost.map(({ connectionId }) => connectionId).join(',')
      const left = Math.max(...lost.map(({ giveUp }) => giveUp)) - performance.now()
      const sql = `SELECT id, counted FROM allwrite.close_connections('{${ids}}')`
      const rows = await this.#ask(sql, left).then(
        (answer) => answer.rows,
        () => [],
      )
      const counts = new Map(rows.map(([id, count]) => [id, Number(count)]))
      for (const { connectionId, resolve } of lost) resolve(counts.get(connectionId))
    }
    this.#resolving = false
  }

  /** Nobody will ask for a connection's outcome any more, once what its loss has begun is done. */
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
    // What is not removed is some bytes that nobody misses.
    const sql = `SELECT allwrite.forget_connections('{${ids.join(',')}}')`
    if (ids.length > 0) await this.#ask(sql, answerMsMax).catch(() => undefined)
  }

  close(): void {
    this.#closed = true
    this.#stopListening()
    clearTimeout(this.#forgetting)
    for (const link of this.#links) this.#drop(link)
  }

  /** @throws AllwriteError unavailable */
  #ask(sql: string, withinMs: number): Promise<HiddenAnswer> {
    this.#asking++
    return this.#askInTurn(sql, withinMs).finally(() => this.#asking--)
  }

  /** Asks one node after the other, until all that serve have refused. */
  async #askInTurn(sql: string, withinMs: number): Promise<HiddenAnswer> {
    const giveUp = performance.now() + withinMs
    const refusing = new Set<number>()
    let last: unknown
    while (!this.#closed && performance.now() < giveUp) {
      const link = this.#links[0] ?? this.#open(refusing)
      if (link === undefined && refusing.size > 0) break
      try {
        if (link === undefined) throw new AllwriteError('unavailable', 'no node serves')
        const connection = await link.connection
        const answer = await within(connection.ask(sql), answerMsMax)
        if (this.#links.length === 1) this.#open()
        if (answer.error === undefined) return answer
        last = answer.error.message
        // A conflict, a node that is behind or about to go: as good as any time later.
        if (isLasting.test(answer.error.sqlState)) break
      } catch (thrown) {
        last = thrown
        if (link) this.#drop(link)
        if (link && isRefusal(thrown)) refusing.add(link.node)
        if (this.#links.length > 0) continue
        await new Promise((resolve) => setTimeout(resolve, retryMs))
      }
    }
    throw new AllwriteError('unavailable', 'no node could be asked', { cause: last })
  }

  /** To a node that it has none to. Undefined: there is no such node */
  #open(refusing: Iterable<number> = []): Link | undefined {
    const avoided = new Set([...refusing, ...this.#links.map(({ node }) => node)])
    const target = this.#closed ? undefined : this.#options.routes.any(avoided)
    if (target === undefined) return undefined
    const link: Link = { node: target.node, connection: this.#connect(target, () => this.#drop(link)) }
    // Whoever asks is told; one that stands by just is not there.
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
      [vouchName, vouch(keys.vouchKey, { user: proxyRole, database, connection: '' }, Date.now())],
    ] as const
    try {
      const login = await loginAtNode(target, parameters, { kind: 'password', password: keys.password })
      const connection: ServerConnection = new ServerConnection({
        ...login,
        target,
        id: undefined,
        database,
        onClosed,
      })
      // Another node's connections must have been heard of, whatever this one has applied.
      await connection.ask("SET allwrite.consistency TO 'cluster'")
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

/** @throws ConnectionLost when it takes too long: the node may hang */
async function within<T>(answer: Promise<T>, ms: number): Promise<T> {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_resolve, reject) => {
    timer = setTimeout(() => reject(new ConnectionLost()), ms)
  })
  try {
    return await Promise.race([answer, late])
  } finally {
    clearTimeout(timer)
  }
}
