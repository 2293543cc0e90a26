/**
 * Chooses a node for a viewer's SQL, and reuses connections between polls.
 *
 * @module
 */
import { LRUCache } from 'lru-cache'
import { consoleApplicationName } from '../../../core/activity/internal-sql.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { NodeSession } from '../../../login/node-session.ts'
import { proxyKeys } from '../../../login/proxy-token.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { Cluster, NodeSnapshot } from '../cluster.ts'
import { HttpError } from '../http/errors.ts'
import { noNodeError, servingNodes } from './catalog.ts'

const idleMs = 10_000
const idleConnectionsMax = 32
/** Limits the session slots that one role can occupy through the console. A poll of 16 nodes needs 16. */
const busyPerRoleMax = 24
const pollMsMax = 10_000

export class Connections {
  readonly #cluster: Cluster
  readonly #busy = new Set<NodeSession>()
  readonly #busyCounts = new Map<string, number>()
  readonly #idle = new LRUCache<string, NodeSession>({
    max: idleConnectionsMax,
    ttl: idleMs,
    ttlAutopurge: true,
    dispose: (connection) => void (this.#busy.has(connection) || connection.close()),
  })

  #isClosed = false

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  /** Returns the nodes that accept sessions, those on this machine first. */
  get nodes(): readonly NodeSnapshot[] {
    return servingNodes(this.#cluster).filter(({ info }) => !info.draining)
  }

  /**
   * Calls `work` with a new connection, which sees every commit that was acknowledged before the call.
   * @throws AllwriteError
   */
  use<Result>(
    identity: SqlIdentity,
    database: string,
    work: (connection: NodeSession) => Promise<Result>,
  ): Promise<Result> {
    return this.#limited(identity, database, async () => {
      const connection = await this.#open(identity, database, this.nodes)
      this.#busy.add(connection)
      try {
        return await work(connection)
      } finally {
        this.#busy.delete(connection)
        connection.close()
      }
    })
  }

  /**
   * Runs a short read-only query that returns one JSON value, on any node.
   * @throws AllwriteError
   */
  poll<Result>(identity: SqlIdentity, database: string, sql: string, values: readonly string[] = []): Promise<Result> {
    return this.#limited(identity, database, async () => {
      const { nodes } = this
      const key = JSON.stringify([identity.user, database, nodes[0]?.info.id])
      const connection = this.#takeIdle(key) ?? (await this.#open(identity, database, nodes))
      this.#busy.add(connection)
      let isReusable = false
      try {
        const result = await connection.query<Result>(sql, values, AbortSignal.timeout(pollMsMax))
        // An idle connection to any other database would make DROP DATABASE fail.
        isReusable = database === this.#cluster.database && !this.#isClosed
        return result
      } finally {
        this.#busy.delete(connection)
        if (isReusable) this.#idle.set(key, connection)
        else connection.close()
      }
    })
  }

  close(): void {
    this.#isClosed = true
    this.#idle.clear()
    for (const connection of this.#busy) connection.close()
  }

  #takeIdle(key: string): NodeSession | undefined {
    const connection = this.#idle.get(key)
    if (connection?.isUsable === true) this.#busy.add(connection)
    this.#idle.delete(key)
    return connection?.isUsable === true ? connection : undefined
  }

  async #limited<Result>(
    { user, checkDatabase }: SqlIdentity,
    database: string,
    work: () => Promise<Result>,
  ): Promise<Result> {
    checkDatabase(database)
    const count = (change: number): void => {
      const busy = (this.#busyCounts.get(user) ?? 0) + change
      if (busy === 0) this.#busyCounts.delete(user)
      else this.#busyCounts.set(user, busy)
    }
    if ((this.#busyCounts.get(user) ?? 0) >= busyPerRoleMax)
      throw new HttpError(503, 'too many queries are in progress', 'Try again later.')
    count(1)
    try {
      return await work()
    } finally {
      count(-1)
    }
  }

  /** Connects to the first of the nodes that accepts a session. */
  async #open(identity: SqlIdentity, database: string, nodes: readonly NodeSnapshot[]): Promise<NodeSession> {
    const { vouchKey } = proxyKeys(this.#cluster.agent.secrets)
    let failure: unknown
    for (const node of nodes) {
      try {
        return await NodeSession.open(
          node.client,
          { ...identity, database, applicationName: consoleApplicationName },
          vouchKey(),
        )
      } catch (thrown) {
        const error = AllwriteError.from(thrown)
        if (error.sqlState === '28P01' && identity.credentials.kind === 'password')
          throw outdatedPassword(identity.user)
        if (error.code !== 'unavailable') throw error
        failure = error.cause
      }
    }
    throw noNodeError(failure)
  }
}

const outdatedPassword = (user: string): HttpError =>
  new HttpError(
    403,
    `the stored password of role "${user}" is outdated`,
    'Log in with a role and its password, or write the new password to the file "secret" in the data directory as appPassword.',
  )
