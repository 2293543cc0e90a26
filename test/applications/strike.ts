/**
 * Kills the write node while an application is using it.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { withClient } from '#testing/client.ts'
import type { Cluster } from '#testing/cluster.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { sessionNames, type ApplicationFault } from './usage.ts'

/** The number of transcript lines to wait for. By then the workload has begun, and most of it remains. */
const linesBefore = 5

/** Returns the database's write node, and the application names of its sessions in that database. */
const writeNodeOf = (cluster: Cluster, database: string): Promise<{ node: string; names: string[] }> =>
  withClient(Object.assign(new URL(cluster.url), { pathname: database }).href, async (client) => {
    const { rows } = await client.query<{ node: string; names: string[] }>(
      `select node, array_agg(application_name) as names from allwrite.activity where datname = current_database()
       group by node having bool_or(pid = pg_backend_pid())`,
    )
    return rows[0] ?? assert.fail('the session is not listed')
  })

/** @returns the fault to run during the main workload, with `told`, which describes what it did */
export const killNode = (cluster: Cluster): ApplicationFault & { readonly told: () => string } => {
  let told = 'no node was killed'
  return {
    told: () => told,
    run: async (database, lines) => {
      await until('the work is under way', () => lines() >= linesBefore)
      const { node, names } = await writeNodeOf(cluster, database)
      const victim = cluster.nodes.find(({ id }) => id === node)
      assert(victim && names.includes(sessionNames[0]), 'the first process has a session on the write node')
      const before = lines()
      const began = performance.now()
      signal(victim.agentPid, 'SIGKILL')
      await until('the work goes on', () => lines() > before + 1)
      const seconds = ((performance.now() - began) / 1000).toFixed(1)
      told = `${victim.id} was killed behind line ${before}, the next two took ${seconds} s`
    },
  }
}
