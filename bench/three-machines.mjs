/**
 * The usual production layout: three machines with one node each, and a remote proxy on a fourth host. The hosts are network namespaces
 * (src/testing/test-bed/network-namespaces.ts), so the calling program must have called `enterTestBed`. Every server syncs its WAL.
 */
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { processesOf, withDescendants } from '../dist/testing/processes.js'
import { createProxyArgs, startRemoteProxy } from '../dist/testing/remote-proxy.js'
import { makeEtcdLeader, waitForVotingMembers } from '../dist/testing/test-bed/machines.js'
import { createTestBed } from '../dist/testing/test-bed/network-namespaces.js'
import { targetOf } from './sysbench.mjs'

/** Where a client can enter. */
export const entries = ['write-machine', 'other-machine', 'remote-proxy']

const clustersMax = 3
let freeHosts

/** The first machine has the write node and the etcd leader. */
export const startThreeMachines = async (bin, entry) => {
  freeHosts ??= [...createTestBed(4 * clustersMax).hosts]
  const [proxyHost, ...hosts] = freeHosts.splice(0, 4)
  const machines = []
  for (const host of hosts) {
    const joins = machines[0]?.cluster
    const cluster = await startCluster({ host, bin, nodes: 1, room: 8, fsync: true, ...(joins && { joins }) })
    machines.push({ host, cluster, node: machines.length + 1 })
  }
  const [{ cluster: first }, { cluster: second }] = machines
  await waitForVotingMembers(machines)
  const proxy = await startRemoteProxy(await createProxyArgs(first, 'bench'), proxyHost, bin)
  await proxy.waitFor()
  await withClient(first.url, (client) => client.query('select'))
  await first.command(['write-node', 'n1'])
  await makeEtcdLeader(machines[0])
  const urls = { 'write-machine': first.url, 'other-machine': second.url, 'remote-proxy': proxy.urlFor(first) }
  return {
    url: urls[entry],
    targets: [targetOf(urls[entry])],
    targetsAt: (other) => [targetOf(urls[other])],
    processes: () => [
      ...machines.flatMap(({ cluster }) => processesOf(cluster.dir, [cluster.pid])),
      ...withDescendants([proxy.pid]),
    ],
    async stop() {
      await proxy[Symbol.asyncDispose]()
      for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
    },
  }
}
