/**
 * The Statements page: `pg_stat_statements`, summed over the nodes.
 *
 * @module
 */
import { quantileMs } from '../../../core/latency.ts'
import type { Access, ApiError, StatementRow, Statements, StatementsRequest } from '../../api.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { NodeSnapshot } from '../cluster.ts'
import type { Connections } from './connections.ts'
import { redactConstants } from '../../../core/activity/redact.ts'
import { SharedPoll } from './shared-poll.ts'

/** The nodes exchange their statistics for each read, so they are polled less often than the sessions. */
const reuseMs = 5_000
/** The number of statements that are read for each sort order. */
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

type Poll = Pick<Statements, 'unavailable' | 'statements'>

const isLoadedSql = `SELECT to_json(EXISTS (SELECT FROM pg_settings WHERE name = 'pg_stat_statements.max'))`

const topSql = (order: string): string =>
  `(SELECT database, role, hash FROM sums GROUP BY 1, 2, 3 ORDER BY ${order} DESC LIMIT ${statementsPerOrder})`

const statementsSql = `
  WITH sums AS (
    SELECT s.node, d.datname AS database, r.rolname AS role, md5(s.query) AS hash, min(left(s.query, 1024)) AS query,
           sum(s.calls) AS calls, sum(s.total_exec_time) AS "totalMs", max(s.max_exec_time) AS "maxMs", sum(s.rows) AS rows,
           sum(s.shared_blks_hit) AS "blocksHit", sum(s.shared_blks_read) AS "blocksRead"
      FROM allwrite.statements_by_node() s JOIN pg_database d ON d.oid = s.dbid JOIN pg_roles r ON r.oid = s.userid
     WHERE s.calls > 0 GROUP BY 1, 2, 3, 4)
  SELECT coalesce(json_agg(sums ORDER BY length(node), node), '[]') FROM sums WHERE (database, role, hash) IN (
    ${['sum("totalMs")', 'sum("totalMs") / sum(calls)', 'sum(calls)', 'sum(rows)'].map(topSql).join(' UNION ')})`

const notLoaded: ApiError = {
  message: 'pg_stat_statements is not loaded',
  hint: 'Add pg_stat_statements to shared_preload_libraries with "allwrite config set".',
}

export class StatementStatistics {
  readonly #connections: Connections
  readonly #poll = new SharedPoll<Poll>(reuseMs)

  constructor(connections: Connections) {
    this.#connections = connections
  }

  async list(identity: SqlIdentity, access: Access, request: Required<StatementsRequest>): Promise<Statements> {
    const { statements, ...poll } = await this.#poll.get(() => this.#read(identity))
    return { ...poll, ...selectStatements(statements, access, request) }
  }

  async #read(identity: SqlIdentity): Promise<Poll> {
    const poll = <Result>(sql: string): Promise<Result> => this.#connections.poll(identity, identity.database, sql)
    if (!(await poll<boolean>(isLoadedSql))) return { unavailable: notLoaded, statements: [] }
    const rows = await poll<readonly (NodeStatement & { readonly node: string })[]>(statementsSql)
    const byNode: Map<string, readonly NodeStatement[]> = Map.groupBy(rows, ({ node }) => node)
    for (const node of this.#connections.nodes)
      byNode.set(node.info.id, [...(byNode.get(node.info.id) ?? []), ...commitsOf(node)])
    return { unavailable: null, statements: sumStatements(byNode) }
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
