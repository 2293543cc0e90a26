/** Makes a node differ from the others without its agent noticing. */
import { randomUUID } from 'node:crypto'
import type { Cluster } from '#testing/cluster.ts'
import { connectBypassingAgent } from '#testing/private-server.ts'

/** Runs `sql` on one node only. It uses a replication origin, because the agent does not decode such changes. */
export async function tamperWith(cluster: Cluster, node: number, sql: string): Promise<void> {
  const client = await connectBypassingAgent(cluster, node)
  const origin = [`tamper_${randomUUID()}`]
  try {
    await client.query('set default_transaction_read_only = off; set session_replication_role = replica')
    await client.query('select pg_replication_origin_create($1)', origin)
    await client.query('select pg_replication_origin_session_setup($1)', origin)
    await client.query(sql)
    await client.query('select pg_replication_origin_session_reset()')
    await client.query('select pg_replication_origin_drop($1)', origin)
  } finally {
    await client.end()
  }
}
