/**
 * Makes pg_stat_statements show the clients' statements of all nodes in the region, including those of nodes that have failed. The
 * extension's functions are replaced (schema.sql), and the agents exchange their servers' entries (exchange.ts).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { AllwriteError } from '../../../core/errors.ts'
import { pause } from '../../../journal/cancel.ts'
import { connectOnDemand, sqlFile, type Feature, type NodeServices } from '../../feature-api.ts'
import { columnsSql } from './columns.ts'
import { statementKeyOf, type Entry } from './entries.ts'
import { StatisticsExchange } from './exchange.ts'
import { LocalServerStatistics } from './local-server.ts'

/** The first word of a backend's request, and the type of the local peer request as which it arrives (features/activity). */
const request = 'statement-statistics'
/** A crash loses the statistics of at most this period, in ms. */
const exchangeEveryMs = 5_000

const isLoadedSql = `SELECT FROM pg_settings WHERE name = 'pg_stat_statements.max'`
const readerSql = `SELECT oid::text, rolsuper::text, pg_has_role(oid, 'pg_read_all_stats', 'USAGE')::text AS reads_all
  FROM pg_roles WHERE rolname = $1`

/** As PostgreSQL does, hides the ID and the text of the statements that `mayRead` excludes. */
function rowsOf(entries: readonly Entry[], showsText: boolean, mayRead: (entry: Entry) => boolean): readonly object[] {
  return [...Map.groupBy(entries, statementKeyOf).values()].flatMap((group, statement) =>
    group.map((entry) => ({
      ...entry,
      statement,
      ...(!mayRead(entry) && { queryid: null, query: '<insufficient privilege>' }),
      ...(!showsText && { query: null }),
    })),
  )
}

/** Runs until the node stops. Without the library, it returns at once. */
async function serve(node: NodeServices): Promise<void> {
  const { peers, closing, log } = node
  if ((await node.query(isLoadedSql)).length === 0) return peers.handle(request, () => Promise.resolve([]))
  const query = connectOnDemand(node, 'statistics')
  const exchange = new StatisticsExchange(node, new LocalServerStatistics(query, node.node))
  // Any role can send any request.
  peers.handle(request, async (body) => {
    const { role, words } = body as { readonly role: string; readonly words: readonly string[] }
    const [reader] = await query(readerSql, [role])
    const mayRead = ({ userid }: Entry): boolean => reader?.['reads_all'] === 'true' || reader?.['oid'] === userid
    if (words[0] === 'read') return rowsOf(await exchange.collect(), words[1] === 'true', mayRead)
    if (reader?.['rolsuper'] !== 'true')
      throw new AllwriteError('configuration', 'only a superuser can reset statistics')
    const [, userid = '', dbid = '', queryid = '', minmaxOnly] = words
    const at = new Date(node.wallClock()).toISOString()
    await exchange.reset({ id: randomUUID(), at, userid, dbid, queryid, minmaxOnly: minmaxOnly === 't' })
    return at
  })
  // The first exchange starts before the node serves, because it repeats earlier resets on this server.
  for (; !closing.aborted; await pause(exchangeEveryMs, closing)) {
    await exchange.collect().catch((error: unknown) => {
      if (!closing.aborted) log.warn({ err: error }, 'could not read pg_stat_statements')
    })
  }
}

export const statementStatistics: Feature = {
  sql: sqlFile('features/statement-statistics/schema.sql', { ...columnsSql, request }),
  start(node) {
    serve(node).catch((error: unknown) => node.log.warn({ err: error }, 'could not look for pg_stat_statements'))
    return {}
  },
}
