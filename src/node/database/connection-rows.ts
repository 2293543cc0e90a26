/**
 * Removes abandoned rows of `allwrite.connection` (catalog/sql/session/outcome.sql).
 *
 * The pool or agent that opened a connection removes its row afterwards, unless that process stops first or cannot reach a node. The node
 * that served the connection therefore removes the row once it has had no session for a whole interval. By then the owner has long
 * finished asking for the outcome; if it still asks, it reports the outcome as unknown.
 *
 * @module
 */
import { connectionIdPrefix } from '../../login/outcome.ts'
import type { InternalTransactions } from '../coordination/internal-transaction.ts'
import type { Query } from '../util/query.ts'

/** The time between two sweeps, ms. */
const sweepEveryMs = 10 * 60_000
/** The most rows that one sweep removes, which keeps its transaction small. */
const rowsMax = 4_000

const listSql = `SELECT i.id FROM allwrite.connection c, split_part(c.id, 'n', 1) AS i (id)
  WHERE starts_with(i.id, $1) AND i.id <> ALL ($2::text[]) ORDER BY i.id LIMIT $3`

export interface ConnectionRowsOptions {
  readonly node: number
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  /** Runs a function after a delay and returns a function that cancels it. */
  readonly after: (ms: number, run: () => void) => () => void
  /** A sweep failed. The next one tries again. */
  readonly onError: (error: unknown) => void
}

export interface ConnectionRows {
  /** Keeps the connection's row until the returned function is called. */
  keep(id: string): () => void
  close(): void
}

export const createConnectionRows = (options: ConnectionRowsOptions): ConnectionRows => {
  const live = new Set<string>()
  /** The rows that had no session at the previous sweep. */
  let abandoned: ReadonlySet<string> = new Set()
  let closed = false
  let cancel: () => void

  const sweep = async (): Promise<void> => {
    const rows = await options.query(listSql, [connectionIdPrefix(options.node), [...live], rowsMax])
    const ids = rows.flatMap((row) => row['id'] ?? [])
    const expired = ids.filter((id) => abandoned.has(id))
    abandoned = new Set(ids)
    if (expired.length > 0) await options.internal.run('SELECT allwrite.forget_connections($1)', [expired])
  }
  const schedule = (): void => {
    if (!closed) cancel = options.after(sweepEveryMs, () => void sweep().catch(options.onError).finally(schedule))
  }
  schedule()

  return {
    keep(id) {
      live.add(id)
      return () => void live.delete(id)
    },
    close() {
      closed = true
      cancel()
    },
  }
}
