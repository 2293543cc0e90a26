/**
 * Kills a node while an application is using it.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { Cluster } from '#testing/cluster.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { sessionNames, type ApplicationFault } from './usage.ts'

/** The number of transcript lines to wait for. By then the workload has begun, and most of it remains. */
const linesBefore = 5

/** Returns the nodes on which each process has sessions. */
const placesOf = async (cluster: Cluster, database: string): Promise<Map<string, Set<string>>> => {
  const places = new Map(sessionNames.map((name): [string, Set<string>] => [name, new Set()]))
  for (const { id } of cluster.nodes) {
    const client = await cluster.connect(Number(id.slice(1)))
    const { rows } = await client.query<{ name: string }>(
      'select distinct application_name as name from allwrite.activity where datname = $1 and node = $2',
      [database, id],
    )
    await client.end()
    for (const { name } of rows) places.get(name)?.add(id)
  }
  return places
}

/** @returns the fault to run during the main workload, with `told`, which describes what it did */
export const killNode = (cluster: Cluster): ApplicationFault & { readonly told: () => string } => {
  let told = 'no node was killed'
  return {
    told: () => told,
    async areTogether(database) {
      const places = [...(await placesOf(cluster, database)).values()]
      return places.every(({ size }) => size === 1) && new Set(places.flatMap((nodes) => [...nodes])).size === 1
    },
    run: async (database, lines) => {
      await until('the work is under way', () => lines() >= linesBefore)
      const [first = new Set(), second = new Set()] = (await placesOf(cluster, database)).values()
      const inUse = cluster.nodes.filter(({ id }) => first.has(id))
      // Prefer a node whose failure spares the second process. Table affinity may have moved both to the same node.
      const victim = inUse.find(({ id }) => [...second].some((other) => other !== id)) ?? inUse[0]
      assert(victim, 'the first process has a session on a node')
      const before = lines()
      const began = performance.now()
      signal(victim.agentPid, 'SIGKILL')
      await until('the work goes on', () => lines() > before + 1)
      const seconds = ((performance.now() - began) / 1000).toFixed(1)
      told = `${victim.id} was killed behind line ${before}, the next two took ${seconds} s; one process was at ${[...first].join(', ')}, one at ${[...second].join(', ')}`
    },
  }
}
