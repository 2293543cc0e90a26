/**
 * The cluster and the plain server. A _lane_ is a schema on both of these _sides_, and runs one script at a time.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Pool } from 'pg'
import { anyError, watchAgentErrors, type AgentErrors } from '../agent-errors.ts'
import type { Cluster } from '../cluster.ts'
import { describeDifference, Failure } from '../differential/failure.ts'
import { fieldsOf } from '../errors.ts'
import { startPair, type Pair } from '../pair.ts'
import { startProxy, type ProxyProcess } from '../proxy.ts'
import type { Profile } from './profiles.ts'
import { createRoles, createSchema, resetRows, resetShape } from './schema.ts'

export interface Side {
  readonly schema: string
  /** The time after which a missing response is a hang. */
  readonly hangMs: number
  urlOf(session: number): string
  /** Runs SQL outside the script's sessions, and returns the first column. */
  query(sql: string): Promise<string[]>
  /**
   * Runs a query on every server, and returns the sorted first column.
   * @throws Failure if the servers differ
   */
  readEverywhere(sql: string): Promise<string[]>
  /** Restores the schema's initial contents. */
  reset(): Promise<void>
  /** Makes the next reset also undo DDL. */
  markShapeUsed(): void
}

export interface Lane {
  readonly profile: Profile
  readonly plain: Side
  readonly cluster: Side
}

const smallPoolSize = 3
const queryMsMax = 180_000
const attemptsMax = 5

/** Returns a URL with the tester's role and the given setting. */
const loginOf = (server: string, setting?: string): string => {
  const url = Object.assign(new URL(server), { username: 'wire_app', password: 'wire' })
  url.search = 'application_name=wire&TimeZone=UTC'
  if (setting !== undefined) url.searchParams.set('options', `-c${setting}`)
  return url.href
}

export class Environment implements AsyncDisposable {
  readonly cluster: Cluster
  readonly errors: AgentErrors
  readonly #pair: Pair
  readonly #args: readonly string[]
  readonly #pools = new Map<string, Pool>()
  readonly #schemas = new Set<string>()
  /** The schemas whose shape a script may have changed, each with a server of its side. */
  readonly #usedShapes = new Set<string>()
  #smallPool: ProxyProcess | undefined

  private constructor(pair: Pair, args: readonly string[]) {
    this.#pair = pair
    this.#args = args
    this.cluster = pair.cluster
    this.errors = watchAgentErrors(pair.cluster.dir)
  }

  static async start(threads?: number): Promise<Environment> {
    const args = threads === undefined ? [] : ['--threads', String(threads)]
    // The run reports the agents' errors as findings.
    const options = { nodes: 2, args, expectedErrors: [anyError], readyMsMax: 300_000 }
    return new Environment(await startPair(options, () => Promise.resolve({ autovacuum: 'off' })), args)
  }

  /** Returns the lanes of a profile, and creates the schemas that do not exist yet. */
  async lanesOf(profile: Profile, hangMs: number): Promise<Lane[]> {
    const { bare, cluster } = this.#pair
    if (this.#schemas.size === 0) for (const { url } of [bare, cluster]) await this.#query(url, createRoles)
    const nodes = cluster.nodes.map(({ url }) => loginOf(url))
    const targets = (await this.#targetsOf(profile)).map((url) => loginOf(url, profile.setting))
    const writer = loginOf(profile.target === 'one node' ? cluster.urlOf(1) : cluster.url)
    const plain = loginOf(bare.url)
    const lanes: Lane[] = []
    while (lanes.length < profile.lanes) {
      const schema = `w${10 + lanes.length}`
      const lane = {
        profile,
        plain: { hangMs, ...this.#side(schema, [loginOf(bare.url, 'lock_timeout=200')], plain, [plain]) },
        cluster: { hangMs, ...this.#side(schema, targets, writer, nodes, profile.vacatesNodes) },
      }
      if (!this.#schemas.has(schema))
        await Promise.all([lane.plain.query(createSchema), lane.cluster.query(createSchema)])
      this.#schemas.add(schema)
      lanes.push(lane)
    }
    return lanes
  }

  /** Returns the agents' errors, and the protocol violations that the proxy has logged. A replay can hide both. */
  loggedErrors(): string[] {
    const lines = readFileSync(join(this.cluster.dir, 'proxy.log'), 'utf8').split('\n')
    return [...this.errors.unexpected(), ...lines.filter((line) => line.includes('violated the protocol'))]
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _ = this.#pair
    await this.#smallPool?.[Symbol.asyncDispose]()
    await Promise.all([...this.#pools.values()].map((pool) => pool.end()))
  }

  async #targetsOf({ target }: Profile): Promise<string[]> {
    const { cluster } = this
    if (target === 'endpoint') return [cluster.url]
    if (target === 'one node') return [cluster.urlOf(1)]
    if (target === 'all nodes') return cluster.nodes.map(({ url }) => url)
    this.#smallPool ??= await startProxy(cluster, 'cluster', [
      ...this.#args,
      '--pool',
      `nodeConnectionsMax=${smallPoolSize}`,
    ])
    return [this.#smallPool.url]
  }

  #side(
    schema: string,
    targets: readonly string[],
    writer: string,
    servers: readonly string[],
    vacates = false,
  ): Omit<Side, 'hangMs'> {
    const query = (sql: string, url = writer): Promise<string[]> => this.#query(url, sql.replaceAll('@', schema))
    const shape = `${schema} ${servers[0]}`
    return {
      schema,
      query,
      urlOf: (session) => targets[session % targets.length]!,
      markShapeUsed: () => void this.#usedShapes.add(shape),
      reset: async () => {
        for (const url of vacates ? servers : []) await query('update @.lists set items = items', url)
        await query(resetRows)
        if (this.#usedShapes.delete(shape)) await query(resetShape)
        for (const url of vacates ? servers : []) {
          await this.#pools.get(url)?.end()
          this.#pools.delete(url)
        }
      },
      async readEverywhere(sql) {
        const [first = [], ...others] = await Promise.all(servers.map((url) => query(sql, url)))
        const difference = others.map((rows) => describeDifference(first, rows, 'n2', 'n1')).join('')
        if (difference !== '') throw new Failure('the nodes differ', difference)
        return first.toSorted()
      },
    }
  }

  /** Retries after a conflict or deadlock with a session that is closing, and after a fault has ended the connection. */
  async #query(url: string, text: string): Promise<string[]> {
    const pool =
      this.#pools.get(url) ??
      new Pool({ connectionString: url, max: 3, query_timeout: queryMsMax }).on('error', () => undefined)
    this.#pools.set(url, pool)
    for (let attempt = 1; ; attempt++) {
      try {
        const results = [await pool.query<unknown[]>({ text, rowMode: 'array' })].flat()
        return results.flatMap(({ rows }) => rows.map(([value]) => String(value)))
      } catch (error) {
        if (attempt === attemptsMax || !/^(40|57P|08)/.test(fieldsOf(error).code ?? '')) throw error
      }
    }
  }
}
