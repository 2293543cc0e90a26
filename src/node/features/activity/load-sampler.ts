/**
 * Samples this node's active sessions once a second, for the console's Load page (ADR 63). The agent knows which
 * sessions are active, and its own waits. It queries the server only if a backend is running a statement.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { compactRows, normalizeStatement, ownWaitType, type LoadRow } from '../../../core/activity/load.ts'
import type { NodeServices, Query, SessionActivity } from '../../feature-api.ts'
import { clientQuery, describeClients } from './snapshot.ts'

const sampleEveryMs = 1_000
/** If the server takes longer to respond, the sample has no wait events for its backends. */
const queryMsMax = 900

// During a function call of the agent, the server still shows the preceding statement.
const backendsSql = `SELECT pid::text, wait_event_type || ': ' || wait_event AS wait, CASE state WHEN 'active' THEN left(query, 1023) END AS query
  FROM pg_stat_get_activity(NULL) WHERE state IN ('active', 'fastpath function call')`

/** The running backends by PID. Undefined if the server has not responded. */
type Backends = ReadonlyMap<number, Awaited<ReturnType<Query>>[number]> | undefined

function rowOf(pid: number, activity: SessionActivity, backends: Backends): LoadRow {
  const { role, database, wait } = activity
  const backend = wait ? undefined : backends?.get(pid)
  const statement = normalizeStatement(clientQuery(backend?.['query'] ?? activity.statement, activity))
  const serverWait = backends === undefined ? '' : (backend?.['wait'] ?? 'CPU')
  return { wait: wait ? `${ownWaitType}: ${wait.event}` : serverWait, statement, role, database, count: 1 }
}

/** Samples until the node closes. Returns a function that returns the latest sample. */
export function startLoadSampler({ clients, closing }: NodeServices, query: Query): () => readonly LoadRow[] {
  let latest: readonly LoadRow[] = []
  let reading: Promise<Backends> | undefined

  const readBackends = (): Promise<Backends> => {
    // Queries must not pile up on a server that hangs.
    if (reading !== undefined) return Promise.resolve(undefined)
    reading = query(backendsSql)
      .then(
        (rows) => new Map(rows.map((row) => [Number(row['pid']), row])),
        () => undefined,
      )
      .finally(() => (reading = undefined))
    return Promise.race([reading, delay(queryMsMax, undefined, { ref: false })])
  }

  const sample = async (): Promise<void> => {
    const active = [...(await describeClients(clients))].flatMap(([pid, { activity }]) =>
      activity && activity.client !== 'internal' && (activity.wait || activity.isBackendBusy) ? { pid, activity } : [],
    )
    const backends = active.some(({ activity }) => !activity.wait) ? await readBackends() : undefined
    latest = compactRows(active.map(({ pid, activity }) => rowOf(pid, activity, backends)))
  }

  const timer = setInterval(() => void sample(), sampleEveryMs).unref()
  closing.addEventListener('abort', () => clearInterval(timer))
  return () => latest
}
