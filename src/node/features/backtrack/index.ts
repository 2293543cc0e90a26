/** Backtrack, undo and row history (backtrack.ts). */
import { position, type Position } from '../../../core/ids.ts'
import {
  losslessSetClauses,
  parsingSetClauses,
  sqlFile,
  type Feature,
  type Query,
  type ServingHooks,
  type ServingHost,
} from '../../feature-api.ts'
import { aboutPast, createBacktracks, requestTables } from './backtrack.ts'
import { createEarliestPointWatch } from './earliest-point.ts'
import { followRegions } from './old-rows.ts'

/** Returns the position from which the node retains all certification results, or undefined if no window is set. */
const windowStart = async (query: Query): Promise<Position | undefined> => {
  const [row] = await query('SELECT since::text FROM allwrite.backtrack_window')
  return row?.['since'] == null ? undefined : position(Number(row['since']))
}

const serve = (host: ServingHost): ServingHooks => {
  const backtracks = createBacktracks({
    ...host,
    since: () => windowStart(host.query),
    applied: () => host.nodeApi.applied(),
    connect: () => host.connect('backtracks', 'SET default_transaction_read_only = off; SET lock_timeout = 0'),
  })
  return { upcalls: ({ pid }) => [backtracks.enter(pid)] }
}

const setClauses = { setExact: losslessSetClauses, setParsing: parsingSetClauses }

export const backtrack: Feature = {
  sql: [
    sqlFile('features/backtrack/columns.sql'),
    sqlFile('features/backtrack/schema.sql', { aboutPast, ...setClauses }),
    sqlFile('features/backtrack/old-rows.sql'),
    sqlFile('features/backtrack/undo/conditional-writes.sql', setClauses),
    sqlFile('features/backtrack/undo/constraints.sql', { setParsing: parsingSetClauses }),
    sqlFile('features/backtrack/undo/undo.sql'),
    sqlFile('features/backtrack/undo/lost-changes.sql'),
  ].join(''),
  resetSql: [...requestTables, 'allwrite.written_row'].map((table) => `DELETE FROM ${table}`).join('; '),
  monitor({ journal, order, query, now, closing }) {
    const since = (): Promise<Position | undefined> => windowStart(query)
    const watch = createEarliestPointWatch({
      journal,
      order,
      since,
      applied: () => order.applied,
      now,
      signal: closing,
    })
    return {
      poll: () => watch.poll(),
      status: () => ({ earliest: watch.current && { position: watch.current.earliest, ms: watch.current.ms } }),
    }
  },
  open: (host) => ({ poll: followRegions(host), serve }),
}
