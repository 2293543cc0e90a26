/**
 * The Sessions page: the client sessions of all nodes, from the view `allwrite.activity`.
 *
 * @module
 */
import type { Access, SessionRow, Sessions, SessionsRequest, SignalRequest } from '../../api.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import { applicationName } from './connections.ts'
import type { Connections } from './connections.ts'
import { redactConstants } from './redact.ts'
import { SharedPoll } from './shared-poll.ts'

const reuseMs = 1_000
const blockersMax = 20

export interface Activity extends Omit<SessionRow, 'blockedBy' | 'blocks'> {
  readonly blockers: readonly number[]
}

const unixMs = (column: string): string => `floor(extract(epoch FROM ${column}) * 1000)`

const activitySql = `
  SELECT coalesce(json_agg(a), '[]') FROM (
    SELECT node, pid, usename AS role, datname AS database, coalesce(application_name, '') AS application, host(client_addr) AS client, state,
           CASE WHEN wait_event <> 'ClientRead' THEN wait_event_type || ': ' || wait_event END AS wait, coalesce(left(query, 1024), '') AS query,
           coalesce(${unixMs('backend_start')}, 0) AS "backendStart", ${unixMs('xact_start')} AS "transactionStart",
           ${unixMs('query_start')} AS "queryStart", coalesce(blocked_by, '{}') AS blockers
      FROM allwrite.activity) a`

const signalSql = (signal: SignalRequest['signal']): string => `
  WITH found AS MATERIALIZED (SELECT pid FROM allwrite.activity WHERE pid = $1::integer AND ${unixMs('backend_start')} = $2::bigint)
  SELECT to_json(coalesce(bool_or(pg_${signal}_backend(pid)), false)) FROM found`

export class SessionList {
  readonly #connections: Connections
  readonly #poll = new SharedPoll<{ readonly time: number; readonly rows: readonly SessionRow[] }>(reuseMs)

  constructor(connections: Connections) {
    this.#connections = connections
  }

  async list(identity: SqlIdentity, access: Access, request: Required<SessionsRequest>): Promise<Sessions> {
    const { time, rows } = await this.#poll.get(async () => {
      const activity = await this.#connections.poll<readonly Activity[]>(identity, identity.database, activitySql)
      return { time: Date.now(), rows: linkSessions(activity) }
    })
    return { time, ...selectSessions(rows, access, request) }
  }

  /** Returns false if the session no longer exists. */
  async signal(identity: SqlIdentity, { signal, pid, backendStart }: SignalRequest): Promise<boolean> {
    const isSignalled = await this.#connections.use(identity, identity.database, (connection) =>
      connection.query<boolean>(signalSql(signal), [String(pid), String(backendStart)]),
    )
    this.#poll.invalidate()
    return isSignalled
  }
}

/** Resolves the blockers, omits the console's own polls, and sorts the sessions as api.ts describes. */
export function linkSessions(activity: readonly Activity[]): readonly SessionRow[] {
  const nodes = new Map(activity.map(({ pid, node }) => [pid, node]))
  const waiters = new Map<number, number>()
  for (const { blockers } of activity)
    for (const pid of new Set(blockers)) waiters.set(pid, (waiters.get(pid) ?? 0) + 1)
  const rows = activity.map(({ blockers, ...row }) => ({
    ...row,
    blockedBy: [...new Set(blockers)].slice(0, blockersMax).map((pid) => ({ pid, node: nodes.get(pid) ?? null })),
    blocks: waiters.get(row.pid) ?? 0,
  }))
  // Any client can use the console's application name, so a session that does anything else is still shown.
  const isOwnPoll = ({ application, state, query, blocks }: SessionRow): boolean =>
    application === applicationName &&
    blocks === 0 &&
    (state === 'idle' || (state === 'active' && query === activitySql))
  return rows
    .filter((row) => !isOwnPoll(row))
    .sort(
      (one, other) =>
        rankOf(one) - rankOf(other) ||
        other.blocks - one.blocks ||
        startOf(one) - startOf(other) ||
        one.pid - other.pid,
    )
}

const isIdleInTransaction = ({ state }: SessionRow): boolean => state?.startsWith('idle in transaction') === true
const startOf = ({ transactionStart }: SessionRow): number => transactionStart ?? Number.MAX_SAFE_INTEGER

function rankOf(row: SessionRow): number {
  const isBlocked = row.blockedBy.length > 0
  if (row.blocks > 0) return isBlocked ? 1 : 0
  if (isBlocked) return 2
  return row.state === 'active' ? 3 : isIdleInTransaction(row) ? 4 : 5
}

/** Redacts before it searches, so that a search reveals no constant. */
export function selectSessions(
  all: readonly SessionRow[],
  access: Access,
  { show, node, search, offset, limit }: Required<SessionsRequest>,
): Omit<Sessions, 'time'> {
  const visibleQuery = ({ query }: SessionRow): string => (access === 'admin' ? query : redactConstants(query))
  const wanted = search.toLowerCase()
  const matches = (row: SessionRow): boolean =>
    [row.pid, row.role, row.database, row.application, row.client, visibleQuery(row)]
      .join('\n')
      .toLowerCase()
      .includes(wanted)
  const isShown = (row: SessionRow): boolean =>
    show === 'all' || row.blocks > 0 || row.blockedBy.length > 0 || (show === 'active' && row.state !== 'idle')
  const found = all.filter(
    (row) => isShown(row) && (node === '' || row.node === node) && (wanted === '' || matches(row)),
  )
  return {
    sessions: found.slice(offset, offset + limit).map((row) => ({ ...row, query: visibleQuery(row) })),
    total: found.length,
    counts: {
      all: all.length,
      active: all.filter(({ state }) => state === 'active').length,
      idleInTransaction: all.filter(isIdleInTransaction).length,
      blocked: all.filter(({ blockedBy }) => blockedBy.length > 0).length,
    },
  }
}
