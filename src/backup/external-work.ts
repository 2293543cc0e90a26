/**
 * Stops a restored or cloned cluster from continuing the original cluster's work with other systems. A regional failover
 * disables the subscriptions too. Call these functions before the node starts serving, because until then it does no
 * such work. Their changes are journaled.
 *
 * @module
 */
import type { Database } from '../node/database/database.ts'
import { createInternalTransactions } from '../node/coordination/internal-transaction.ts'
import type { RunningNode } from '../node/node.ts'
import { queryOf } from '../node/server/server.ts'

/**
 * Disables all subscriptions. Their slots on the publishers belong to the original cluster, and may have advanced past
 * the restored data. If the restored cluster consumed changes from those slots, the original cluster would miss them.
 *
 * @returns the names of the disabled subscriptions
 */
export const disableSubscriptions = async (node: RunningNode): Promise<readonly string[]> => {
  const names = await updateAll(node, {
    table: 'allwrite.subscription',
    set: 'enabled = false',
    where: 'enabled',
    result: 'array_agg(name::text ORDER BY name)',
  })
  return names.flat().map(String)
}

/** Marks all cluster slots as lost. Their consumers may have seen commits that this cluster lacks, and whose LSNs it uses again. */
export const invalidateSlots = async (node: RunningNode): Promise<readonly string[]> => {
  const names = await updateAll(node, {
    table: 'allwrite.slot',
    set: 'is_lost = true',
    where: 'NOT is_lost',
    result: 'array_agg(name::text ORDER BY name)',
  })
  return names.flat().map(String)
}

/** Holds the undelivered Lambda events, which the original cluster may deliver or may have delivered. Returns their number. */
export const holdLambdaEvents = async (node: RunningNode): Promise<number> => {
  const counts = await updateAll(node, {
    table: 'allwrite.lambda_event',
    set: 'held = true',
    where: 'NOT held',
    result: 'count(*)',
  })
  return counts.reduce((sum: number, count) => sum + Number(count), 0)
}

/** The clauses of an UPDATE. `result` is an aggregate over the updated rows. */
type Update = Readonly<Record<'table' | 'set' | 'where' | 'result', string>>

/** Returns one result for each database that has matching rows. */
const updateAll = async ({ databases, server }: RunningNode, update: Update): Promise<readonly unknown[]> => {
  const results: unknown[] = []
  for (const database of databases.all) results.push(...(await updateIn(database, server, update)))
  return results
}

const updateIn = async (
  database: Database,
  server: RunningNode['server'],
  { table, set, where, result }: Update,
): Promise<readonly unknown[]> => {
  const client = await server.connectSpare('restore', database.name)
  try {
    const [found] = await queryOf(client)(`SELECT pg_backend_pid()::text AS pid FROM ${table} WHERE ${where} LIMIT 1`)
    if (found === undefined) return []
    const { nodeApi } = await (await database.sessions()).serve()
    const transactions = createInternalTransactions(client, Number(found['pid']), nodeApi)
    const rows = await transactions.run(
      `WITH updated AS (UPDATE ${table} SET ${set} WHERE ${where} RETURNING *) SELECT ${result} AS result FROM updated`,
    )
    transactions.forget()
    return rows.map((row) => row['result'])
  } finally {
    await client.end()
  }
}
