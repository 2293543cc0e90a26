/**
 * Looks up roles and databases. It connects directly to a node's PostgreSQL server as the agents' superuser, so it works
 * before a login and needs no session slot. It therefore runs only the fixed catalog queries in this file.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import { withAgentPassword } from '../../../core/secrets.ts'
import { roleOf } from '../../../login/authenticate.ts'
import type { ConsoleRole } from '../access/authenticator.ts'
import type { Cluster, NodeSnapshot } from '../cluster.ts'
import { SharedPoll } from './shared-poll.ts'

const answerMsMax = 3_000
const idleMs = 30_000
/** How long a lookup waits for a node to apply the acknowledged commits, in ms. A node's own login waits as long. */
const catchUpMsMax = 1_000
const catchUpPollMs = 25
const databasesReuseMs = 5_000
/** Logins need a lookup before they are authenticated, so the queue must be bounded. */
const waitingMax = 256

const roleSql = `
  SELECT (to_jsonb(r) || jsonb_build_object('oid', a.oid::int8))::text AS record,
         pg_has_role(a.oid, 'pg_monitor'::name, 'USAGE') AS monitor,
         allwrite.logs_in_by_token($1::text) AS token
    FROM allwrite.role_record($1::text) r, pg_roles a WHERE a.rolname::text = $1::text`
const databasesSql = `SELECT datname FROM pg_database WHERE datallowconn AND datname NOT IN ('template0', 'template1') ORDER BY 1`

/** Returns the serving nodes, those on this machine first. */
export function servingNodes(cluster: Pick<Cluster, 'snapshot'>): readonly NodeSnapshot[] {
  const { nodes, machines } = cluster.snapshot()
  const local = machines.find(({ info }) => info.isLocal)?.info.id
  return nodes
    .filter(({ info }) => info.state === 'serving')
    .toSorted((one, other) => Number(other.info.machine === local) - Number(one.info.machine === local))
}

export const noNodeError = (cause?: unknown): AllwriteError =>
  new AllwriteError('unavailable', 'no node is available', {
    detail: cause instanceof Error ? cause.message : undefined,
    hint: 'Try again when a node is serving.',
    cause,
  })

export class Catalog {
  readonly #cluster: Cluster
  /** One connection for each node that was queried recently. */
  readonly #pools = new Map<string, pg.Pool>()
  readonly #databasesPoll = new SharedPoll<void>(databasesReuseMs)
  #databases: readonly string[]
  #isClosed = false

  constructor(cluster: Cluster) {
    this.#cluster = cluster
    this.#databases = [cluster.database]
  }

  /** @throws AllwriteError unavailable */
  async lookupRole(name: string, isCurrent: boolean): Promise<ConsoleRole | undefined> {
    const nodes = isCurrent ? await this.#caughtUpNodes() : servingNodes(this.#cluster)
    const [row] = await this.#query<{ record: string; monitor: boolean; token: boolean }>(nodes, roleSql, [name])
    const role = roleOf(row?.record)
    return role && { ...role, isMonitor: row?.monitor === true, logsInByToken: row?.token === true }
  }

  /** Returns the last known databases, and refreshes them in the background. */
  get databases(): readonly string[] {
    void this.refreshDatabases()
    return this.#databases
  }

  /** Never rejects. If no node responds, the list stays as it is. */
  refreshDatabases(): Promise<void> {
    return this.#databasesPoll.get(async () => {
      const rows = await this.#query<{ datname: string }>(servingNodes(this.#cluster), databasesSql, []).catch(() => [])
      if (rows.length > 0) this.#databases = rows.map(({ datname }) => datname)
    })
  }

  close(): void {
    this.#isClosed = true
    for (const pool of this.#pools.values()) pool.end().catch(() => undefined)
    this.#pools.clear()
  }

  /** Returns the serving nodes that have applied the whole journal. After the timeout, returns all, most current first. */
  async #caughtUpNodes(): Promise<readonly NodeSnapshot[]> {
    const timeout = AbortSignal.timeout(catchUpMsMax)
    const end = await this.#cluster.journalEnd(timeout).catch(() => Infinity)
    for (;;) {
      const nodes = servingNodes(this.#cluster)
      const caughtUp = nodes.filter(({ info }) => info.position >= end)
      if (caughtUp.length > 0) return caughtUp
      if (timeout.aborted || end === Infinity)
        return nodes.toSorted((one, other) => other.info.position - one.info.position)
      await delay(catchUpPollMs)
    }
  }

  /** Returns the result from the first of the nodes that responds. */
  async #query<Row extends object>(
    nodes: readonly NodeSnapshot[],
    sql: string,
    values: string[],
  ): Promise<readonly Row[]> {
    for (const node of nodes) {
      try {
        const rows = await withAgentPassword(this.#cluster.agent.secrets(), async (password) => {
          const pool = await this.#poolOf(node, password)
          return pool.waitingCount < waitingMax ? (await pool.query<Row>(sql, values)).rows : undefined
        })
        if (rows !== undefined) return rows
      } catch {
        // Try the next node. The caller may not be logged in, so it does not get the reason.
      }
    }
    throw noNodeError()
  }

  async #poolOf({ info, server }: NodeSnapshot, password: string): Promise<pg.Pool> {
    // Loaded on first use, because most supervisors never serve a console.
    const { Pool } = await import('pg')
    if (this.#isClosed) throw noNodeError()
    const { agent, database } = this.#cluster
    let pool = this.#pools.get(info.id)
    if (pool !== undefined && pool.options.password !== password) {
      pool.end().catch(() => undefined)
      pool = undefined
    }
    if (pool === undefined) {
      pool = new Pool({
        ...server,
        user: agent.user,
        password,
        database,
        ssl: false,
        application_name: 'allwrite console',
        options: '-c search_path=pg_catalog',
        max: 1,
        idleTimeoutMillis: idleMs,
        connectionTimeoutMillis: answerMsMax,
        query_timeout: answerMsMax,
      })
      // The pool discards a connection that fails while it is idle.
      pool.on('error', () => undefined)
      this.#pools.set(info.id, pool)
    }
    return pool
  }
}
