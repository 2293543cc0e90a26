/**
 * The Statements page: `pg_stat_statements`, summed over the nodes.
 *
 * @module
 */
import { internalSqlPattern, isStatementOf } from '../../../core/activity/internal-sql.ts'
import { quantileMs } from '../../../core/latency.ts'
import type { Access, ApiError, StatementRow, Statements, StatementsRequest } from '../../api.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { Cluster, NodeSnapshot } from '../cluster.ts'
import { statusOf } from '../http/errors.ts'
import type { Catalog } from './catalog.ts'
import type { Connections } from './connections.ts'
import { redactConstants } from '../../../core/activity/redact.ts'
import { SharedPoll } from './shared-poll.ts'

/** Reading the view loads all query texts from a file on every node, so it is polled less often than the sessions. */
const reuseMs = 5_000
const searchReuseMs = 10_000
/** Allwrite's functions change only with an upgrade. */
const sourcesReuseMs = 600_000
/** Each node reports this many statements for each sort order. */
const statementsPerOrder = 250

/** One node's totals for a statement. */
export interface NodeStatement extends Pick<
  StatementRow,
  'database' | 'role' | 'query' | 'calls' | 'totalMs' | 'maxMs' | 'rows'
> {
  /** Distinguishes statements whose truncated texts are equal. */
  readonly hash: string
  readonly blocksHit: number
  readonly blocksRead: number
}

interface Location {
  readonly database: string
  /** Quoted as in SQL. */
  readonly schema: string
}

type Poll = Pick<Statements, 'unavailable' | 'statements' | 'missingNodes'>

// The schema's owner could rename it and put another view in its place, which would then run with the viewer's
// privileges. The extension is therefore used only in a schema that a superuser owns.
const locationSql = `
  SELECT json_build_object('isLoaded', EXISTS (SELECT FROM pg_settings WHERE name = 'pg_stat_statements.max'),
                           'schema', (
    SELECT n.oid::regnamespace FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace JOIN pg_database d ON d.datname = current_database()
      JOIN pg_roles r ON r.oid = CASE WHEN n.nspowner = 'pg_database_owner'::regrole THEN d.datdba ELSE n.nspowner END
     WHERE e.extname = 'pg_stat_statements' AND r.rolsuper))`

// Query IDs depend on OIDs, which can differ between nodes, so statements are identified by their text. The agents' own
// statements are omitted: those of their role, and those that they run in clients' sessions.
const statementsSql = (schema: string): string => `
  WITH sums AS (
    SELECT d.datname AS database, r.rolname AS role, md5(s.query) AS hash, min(left(s.query, 1024)) AS query, sum(s.calls) AS calls,
           sum(s.total_exec_time) AS "totalMs", max(s.max_exec_time) AS "maxMs", sum(s.rows) AS rows,
           sum(s.shared_blks_hit) AS "blocksHit", sum(s.shared_blks_read) AS "blocksRead"
      FROM ${schema}.pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid JOIN pg_roles r ON r.oid = s.userid
     WHERE s.calls > 0 AND r.rolname NOT IN ('allwrite', 'allwrite_proxy') AND s.query !~* $1
     GROUP BY 1, 2, 3)
  SELECT coalesce(json_agg(t), '[]') FROM (
    ${['"totalMs"', '"totalMs" / calls', 'calls', 'rows'].map((order) => `(SELECT * FROM sums ORDER BY ${order} DESC LIMIT ${statementsPerOrder})`).join(' UNION ')}) t`

const sourcesSql = `
  SELECT coalesce(json_agg(prosrc), '[]') FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
   WHERE p.pronamespace = 'allwrite'::regnamespace AND l.lanname IN ('sql', 'plpgsql')`

const createHint = 'Run CREATE EXTENSION pg_stat_statements in the database "postgres".'
const notLoaded: ApiError = {
  message: 'pg_stat_statements is not loaded',
  hint: `Add pg_stat_statements to shared_preload_libraries with "allwrite config set". ${createHint}`,
}
const notCreated: ApiError = {
  message: 'pg_stat_statements is loaded, but its extension is in no schema that a superuser owns',
  hint: createHint,
}

export class StatementStatistics {
  readonly #cluster: Cluster
  readonly #catalog: Catalog
  readonly #connections: Connections
  readonly #poll = new SharedPoll<Poll>(reuseMs)
  readonly #search = new SharedPoll<Location | undefined>(searchReuseMs)
  readonly #sources = new SharedPoll<readonly string[]>(sourcesReuseMs)

  constructor(cluster: Cluster, catalog: Catalog, connections: Connections) {
    this.#cluster = cluster
    this.#catalog = catalog
    this.#connections = connections
  }

  async list(identity: SqlIdentity, access: Access, request: Required<StatementsRequest>): Promise<Statements> {
    const { statements, ...poll } = await this.#poll.get(() => this.#read(identity))
    return { ...poll, ...selectStatements(statements, access, request) }
  }

  async #read(identity: SqlIdentity): Promise<Poll> {
    const { isLoaded, location: here } = await this.#lookIn(identity, identity.database)
    const location = isLoaded ? (here ?? (await this.#search.get(() => this.#searchOthers(identity)))) : undefined
    if (location === undefined)
      return { unavailable: isLoaded ? notCreated : notLoaded, statements: [], missingNodes: [] }
    const { nodes } = this.#connections
    const results = await Promise.allSettled(
      nodes.map(async (node) => {
        const sql = statementsSql(location.schema)
        const rows = await this.#connections.poll<readonly NodeStatement[]>(
          identity,
          location.database,
          sql,
          [internalSqlPattern],
          node,
        )
        return [node.info.id, [...rows, ...commitsOf(node)]] as const
      }),
    )
    const byNode = new Map(results.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : [])))
    if (byNode.size === 0 && results[0]?.status === 'rejected') throw results[0].reason
    const missingNodes = this.#cluster.snapshot().nodes.flatMap(({ info }) => (byNode.has(info.id) ? [] : [info.id]))
    const sources = await this.#sources.get(() => this.#connections.poll(identity, identity.database, sourcesSql))
    const statements = sumStatements(byNode).filter(({ query }) => !isStatementOf(sources, query))
    return { unavailable: null, statements, missingNodes }
  }

  async #lookIn(identity: SqlIdentity, database: string) {
    const { isLoaded, schema } = await this.#connections.poll<{ isLoaded: boolean; schema: string | null }>(
      identity,
      database,
      locationSql,
    )
    return { isLoaded, location: schema === null ? undefined : { database, schema } }
  }

  /** The view shows the statements of all databases, so any database that has the extension will do. */
  async #searchOthers(identity: SqlIdentity): Promise<Location | undefined> {
    await this.#catalog.refreshDatabases()
    for (const database of this.#catalog.databases.filter((name) => name !== identity.database)) {
      try {
        const { location } = await this.#lookIn(identity, database)
        if (location !== undefined) return location
      } catch (thrown) {
        // Skip a database to which this role may not connect.
        if (statusOf(thrown) === 503) throw thrown
      }
    }
    return undefined
  }
}

/** Returns a node's commits as its agent has timed them. The server times only their last step. */
const commitsOf = ({ counters }: NodeSnapshot): NodeStatement[] =>
  (counters?.databases ?? []).flatMap(({ database, committed: calls, latency }) => {
    if (latency === undefined || calls === 0) return []
    const times = { totalMs: latency.sumMs, maxMs: quantileMs(latency.buckets, 1) ?? 0 }
    return { database, role: '', query: 'COMMIT', hash: '', calls, ...times, rows: 0, blocksHit: 0, blocksRead: 0 }
  })

export function sumStatements(byNode: ReadonlyMap<string, readonly NodeStatement[]>): readonly StatementRow[] {
  const groups = new Map<string, [first: NodeStatement, parts: (NodeStatement & { readonly node: string })[]]>()
  for (const [node, statements] of byNode) {
    for (const statement of statements) {
      const key = JSON.stringify([statement.database, statement.role, statement.hash])
      const group = groups.get(key) ?? [statement, []]
      group[1].push({ ...statement, node })
      groups.set(key, group)
    }
  }
  return [...groups.values()].map(([{ database, role, query }, parts]) => {
    const sumOf = (field: 'calls' | 'totalMs' | 'rows' | 'blocksHit' | 'blocksRead'): number =>
      parts.reduce((sum, part) => sum + part[field], 0)
    const blocks = sumOf('blocksHit') + sumOf('blocksRead')
    return {
      database,
      role,
      query,
      calls: sumOf('calls'),
      totalMs: sumOf('totalMs'),
      meanMs: sumOf('totalMs') / sumOf('calls'),
      maxMs: Math.max(...parts.map(({ maxMs }) => maxMs)),
      rows: sumOf('rows'),
      cacheHitRatio: blocks === 0 ? null : sumOf('blocksHit') / blocks,
      callsByNode: parts.map(({ node, calls }) => ({ node, calls })),
    }
  })
}

/** Redacts before it searches, so that a search reveals no constant. PostgreSQL does not normalize all statements. */
export function selectStatements(
  all: readonly StatementRow[],
  access: Access,
  { sort, search, offset, limit }: Required<StatementsRequest>,
): Pick<Statements, 'statements' | 'total' | 'totalMs'> {
  const visible = access === 'admin' ? all : all.map((row) => ({ ...row, query: redactConstants(row.query) }))
  const wanted = search.toLowerCase()
  const found = visible.filter(({ query, role, database }) =>
    `${query}\n${role}\n${database}`.toLowerCase().includes(wanted),
  )
  return {
    statements: found.sort((one, other) => other[sort] - one[sort]).slice(offset, offset + limit),
    total: found.length,
    totalMs: all.reduce((sum, { totalMs }) => sum + totalMs, 0),
  }
}
