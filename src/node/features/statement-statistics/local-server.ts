/**
 * Reads the entries of this node's server that belong to clients. The agent also runs statements in clients' sessions, so only the
 * text tells them apart (core/activity/internal-sql.ts).
 *
 * @module
 */
import { isStatementOf, mayBeInternalSql } from '../../../core/activity/internal-sql.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import { agentRole, type Query } from '../../feature-api.ts'
import { columns } from './columns.ts'
import type { Entry, Reset } from './entries.ts'

/** A longer statement is truncated to this many characters. */
const textLengthMax = 64 * 1024
/** The number of entries that the agent reads and classifies without yielding. */
const batchSize = 500

const keySql = `concat_ws(' ', userid, dbid, toplevel, queryid, extract(epoch FROM stats_since))`

const countsSql = `SELECT coalesce(json_object_agg(${keySql}, calls + plans), '{}')::text AS counts FROM allwrite.local_statements(false)
  WHERE userid NOT IN ('${agentRole}'::regrole, '${proxyRole}'::regrole)`

const entriesSql = `SELECT ${keySql} AS key, json_build_object('node', $1::integer, 'userid', userid, 'dbid', dbid, 'toplevel', toplevel,
    'queryid', queryid::text, 'since', stats_since, 'minmaxSince', minmax_stats_since, 'query', left(query, ${textLengthMax}),
    'counters', json_build_array(${columns.join(', ')}))::text AS entry
  FROM allwrite.local_statements(true) WHERE ${keySql} IN (SELECT unnest($2::text[]))`

const sourcesSql = `SELECT p.prosrc FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
  WHERE l.lanname IN ('sql', 'plpgsql') AND p.oid >= 16384 AND p.proowner = '${agentRole}'::regrole`

export class LocalServerStatistics {
  readonly #query: Query
  readonly #node: number
  /** The number of calls and plans of each entry at its latest read. Null marks one of Allwrite's own statements. */
  #counts = new Map<string, number | null>()
  #sources: readonly string[] | undefined

  constructor(query: Query, node: number) {
    this.#query = query
    this.#node = node
  }

  /** Returns the entries that have changed since the previous call. Calls must not overlap. */
  async readChanged(): Promise<readonly Entry[]> {
    const sources = (this.#sources ??= (await this.#query(sourcesSql)).map((row) => row['prosrc'] ?? ''))
    const before = this.#counts
    const current = Object.entries(
      JSON.parse((await this.#query(countsSql))[0]?.['counts'] ?? '{}') as Record<string, number>,
    )
    const counts = new Map(current.map(([key, count]) => [key, before.get(key) === null ? null : count]))
    const changed = [...counts.keys()].filter((key) => counts.get(key) !== before.get(key))
    const entries: Entry[] = []
    for (let start = 0; start < changed.length; start += batchSize) {
      for (const row of await this.#query(entriesSql, [this.#node, changed.slice(start, start + batchSize)])) {
        const [key, entry] = [row['key'] ?? '', JSON.parse(row['entry'] ?? '') as Entry]
        const text = entry.query ?? ''
        if (!before.has(key) && (mayBeInternalSql(text) || isStatementOf(sources, text))) counts.set(key, null)
        else entries.push(entry)
      }
    }
    this.#counts = counts
    return entries
  }

  async reset({ userid, dbid, queryid, minmaxOnly }: Reset): Promise<void> {
    await this.#query('SELECT allwrite.reset_local_statements($1, $2, $3, $4)', [userid, dbid, queryid, minmaxOnly])
  }
}
