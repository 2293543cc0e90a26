/**
 * Disables the subscriptions of a restored cluster. Their slots on the publishers belong to the original cluster, and
 * may have advanced past the restored data. If the restored cluster consumed changes from those slots, the original
 * cluster would miss them.
 *
 * @module
 */
import type { Database } from '../node/database/database.ts'
import { createInternalTransactions } from '../node/coordination/internal-transaction.ts'
import type { RunningNode } from '../node/node.ts'
import { queryOf } from '../node/server/server.ts'

const enabledSql = 'SELECT name FROM allwrite.subscription WHERE enabled ORDER BY name'

/**
 * Disables all subscriptions in journaled transactions. Call it before the node starts serving, because until then it
 * runs no subscriptions.
 *
 * @returns the names of the disabled subscriptions
 */
export const disableSubscriptions = async ({ databases, server }: RunningNode): Promise<readonly string[]> => {
  const disabled: string[] = []
  for (const database of databases.all) disabled.push(...(await disableIn(database, server)))
  return disabled
}

const disableIn = async (database: Database, server: RunningNode['server']): Promise<readonly string[]> => {
  const client = await server.connectSpare('restore', database.name)
  try {
    const found = (await queryOf(client)(enabledSql)).flatMap(({ name }) => name ?? [])
    if (found.length === 0) return []
    const { nodeApi } = await (await database.sessions()).serve()
    const [row] = await queryOf(client)('SELECT pg_backend_pid()::text AS pid')
    const transactions = createInternalTransactions(client, Number(row?.['pid']), nodeApi)
    await transactions.run('UPDATE allwrite.subscription SET enabled = false WHERE enabled')
    transactions.forget()
    return found
  } finally {
    await client.end()
  }
}
