/**
 * Collects the maintenance that one database's sessions have done, and announces it to the other nodes. It holds each
 * table at most once per action, so its size is bounded by the schema.
 *
 * @module
 */
import { createPoller, type PollerOptions, type Query } from '../../feature-api.ts'
import { actionKey, sizeOf, withoutFull, type Action, type Job } from './jobs.ts'

/** The delay before an announcement, in ms. A restore sets the statistics of a table with one call per column. */
const collectMs = 50
/** The size at which a message is complete, in bytes. */
const messageBytesMax = 256 * 1024
/** The other nodes analyze a table if its statistics are larger than this many bytes. */
const statisticsBytesMax = 1024 * 1024

export interface Outbox {
  /** For an `import`, the outbox reads the statistics itself. */
  add(oid: number, action: Action): void
  close(): void
}

export interface OutboxOptions extends Pick<PollerOptions, 'after' | 'onError'> {
  readonly query: Query
  readonly announce: (jobs: readonly Job[]) => Promise<unknown>
}

const tablesSql = `SELECT c.oid::text, format('%I.%I', n.nspname, c.relname) AS name, (n.nspname ~ '^(pg_|allwrite$)')::text AS internal
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY ($1::oid[])`

export const createOutbox = ({ query, announce, after, onError }: OutboxOptions): Outbox => {
  const pending = new Map<string, Omit<Job, 'table'>>()

  const exportStatistics = async (oid: number): Promise<Action> => {
    const json = (await query('SELECT allwrite.export_statistics($1)::text AS json', [oid]))[0]?.['json']
    return json == null || json.length > statisticsBytesMax ? { kind: 'analyze' } : { kind: 'import', json }
  }

  const flush = async (): Promise<void> => {
    const taken = [...pending.values()]
    pending.clear()
    const rows = await query(tablesSql, [taken.map(({ oid }) => oid)])
    const tables = new Map(rows.map((row) => [Number(row['oid']), row]))
    let [jobs, bytes]: [Job[], number] = [[], 0]
    for (const { oid, action: wanted } of taken) {
      const { name: table, internal } = tables.get(oid) ?? {}
      if (table == null) continue
      const action = wanted.kind === 'import' ? await exportStatistics(oid) : wanted
      // An exclusive lock on a catalog or on one of the agent's tables would block a whole node.
      const job = { table, oid, action: internal === 'true' ? withoutFull(action) : action }
      jobs.push(job)
      bytes += sizeOf(job)
      if (bytes < messageBytesMax) continue
      await announce(jobs)
      ;[jobs, bytes] = [[], 0]
    }
    if (jobs.length > 0) await announce(jobs)
  }

  const poller = createPoller({ after, intervalMs: collectMs, isNeeded: () => pending.size > 0, poll: flush, onError })
  return {
    add(oid, action) {
      pending.set(`${oid} ${actionKey(action)}`, { oid, action })
      poller.start()
    },
    close: poller.close,
  }
}
