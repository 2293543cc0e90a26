/**
 * Returns the tables of a new cluster to a position before its base backup, with an ordinary backtrack.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { Position } from '../core/ids.ts'
import type { Database } from '../node/database/database.ts'
import { createInternalTransactions } from '../node/coordination/internal-transaction.ts'
import type { RunningNode } from '../node/node.ts'
import { queryOf } from '../node/server/server.ts'

/**
 * Backtracks all databases to `to`. Call it before the node starts serving. The journal must contain the entries from
 * that position on.
 *
 * @throws AllwriteError position_trimmed if the old rows were not kept, and any error of `allwrite.backtrack()`
 */
export const backtrackDatabases = async ({ databases, server }: RunningNode, to: Position): Promise<void> => {
  for (const database of databases.all) await goBackIn(database, server, to)
}

const goBackIn = async (database: Database, server: RunningNode['server'], to: Position): Promise<void> => {
  const client = await server.connectSpare('clone', database.name)
  const query = queryOf(client)
  try {
    const [window] = await query('SELECT since::text, pg_backend_pid()::text AS pid FROM allwrite.backtrack_window')
    if (window?.['since'] == null || Number(window['since']) > to)
      throw new AllwriteError('position_trimmed', `old row versions of database "${database.name}" were not retained`)
    const pid = Number(window['pid'])
    const { nodeApi, upcalls } = await (await database.sessions()).serve()
    const nothing = (): void => undefined
    const answers = upcalls({
      pid,
      end: nothing,
      connection: undefined,
      isInterrupted: () => false,
      admitExternalCall: () => Promise.resolve(undefined),
      handleCommitStep: () => Promise.resolve(false),
    })
    client.on('notice', ({ code = '', message = '', where }) => {
      answers.handleNotice({ severity: 'NOTICE', sqlState: code, message, ...(where === undefined ? {} : { where }) })
    })
    const transactions = createInternalTransactions(client, pid, nodeApi)
    const [range] = await transactions.run('SELECT earliest_position AS earliest FROM allwrite.backtrack_reach()')
    // If the earliest backtrack point is after `to`, the entries in between changed no rows.
    const target = Math.max(Number(range?.['earliest']), to)
    // DDL may have committed while the node was being copied.
    await transactions.run('SELECT FROM allwrite.clone_position($1)', [String(target)])
    await transactions.run('SELECT FROM allwrite.backtrack($1)', [String(target)])
    answers.closed()
    transactions.forget()
  } finally {
    await client.end()
  }
}
