/**
 * Direct access to a node's server, bypassing its agent, for tests that damage a node. Real clients have no such
 * access.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Client } from 'pg'
import { superuser } from '../postgres/data-dir.ts'
import { existingRuntimeDir } from '../postgres/index.ts'
import type { Cluster } from './cluster.ts'

/** Connects to the private server of node `number` with the agent's role. The caller must close the connection. */
export const connectBypassingAgent = async (cluster: Pick<Cluster, 'dir'>, number: number): Promise<Client> => {
  const runtime = existingRuntimeDir(cluster.dir)
  if (runtime === undefined) throw new Error('the cluster is not running')
  const secrets: { readonly agentSecret: string } = JSON.parse(readFileSync(join(cluster.dir, 'secret'), 'utf8'))
  const client = new Client({
    host: join(runtime, `n${number}`),
    port: 5432,
    user: superuser,
    password: secrets.agentSecret,
    database: 'postgres',
  })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

/**
 * Changes a node's data without its agent noticing, as a disk fault or a bug in apply would. The agent detects an ordinary
 * direct write, but its capture stream omits changes that have a replication origin.
 */
export const changeSilently = async (cluster: Pick<Cluster, 'dir'>, number: number, sql: string): Promise<void> => {
  const client = await connectBypassingAgent(cluster, number)
  try {
    await client.query(`select pg_replication_origin_create('silent')`)
    await client.query(`select pg_replication_origin_session_setup('silent');
      set session_replication_role = replica; set search_path = public`)
    await client.query(sql)
    await client.query(`select pg_replication_origin_session_reset(), pg_replication_origin_drop('silent')`)
  } finally {
    await client.end()
  }
}
