/**
 * A cluster whose machines are the hosts of a test bed (network-namespaces.ts), with one node each, and the invariants to check after
 * it has recovered from faults.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { fetchMemberStatus, moveLeader } from '../../etcd/index.ts'
import type { EtcdAddress } from '../../journal/etcd/address.ts'
import type { Host, TestBed } from './network-namespaces.ts'
import { connectEventual } from '../cluster-client.ts'
import { startCluster } from '../cluster.ts'
import type { Cluster } from '../cluster.ts'
import { assertAllEqual } from '../equality.ts'
import type { Comparable } from '../equality.ts'
import { waitForAllServing } from '../convergence.ts'
import { lostRows } from '../load.ts'
import type { Load } from '../load.ts'
import { until } from '../wait.ts'

export interface Machine {
  readonly host: Host
  readonly cluster: Cluster
  readonly node: number
  /** A read-only endpoint that routes only to this machine's node. */
  readonly nodeUrl: string
}

const ownEndpointPort = 15_500

/** Like `loadTable`, but without a primary key, so that a row written twice shows up as a duplicate. */
export const loadTableWithoutKey =
  'create table load (id text not null, node int not null, at timestamptz not null default now())'

/**
 * Starts a machine with one node.
 *
 * @param node the number that its node will get
 * @param args extra command-line arguments
 * @param disks see `ClusterOptions.disks`
 */
export const startMachine = async (
  host: Host,
  node: number,
  joins?: Machine,
  args: readonly string[] = [],
  disks: Readonly<Record<string, number>> = {},
): Promise<Machine> => {
  const cluster = await startCluster({
    host,
    nodes: 1,
    room: 8,
    fsync: true,
    disks,
    args: ['--endpoint', `own=reader@${ownEndpointPort}:n${node}`, ...args],
    ...(joins && { joins: joins.cluster }),
  })
  const url = new URL(cluster.url)
  url.port = String(ownEndpointPort)
  return { host, cluster, node, nodeUrl: url.href }
}

/** Returns the machine whose etcd member is the leader. */
export const leaderOf = (machines: readonly Machine[]): Promise<Machine> =>
  until('the etcd has a leader', async () => {
    for (const machine of machines) if (await leads(machine)) return machine
    return undefined
  })

/** Waits until the etcd members of all these machines are running and know the leader. */
export const waitForEtcdLeader = (machines: readonly Machine[]): Promise<true> =>
  until('all members of the etcd know its leader', async () =>
    (await Promise.all(machines.map(memberOf))).every(({ leader }) => leader !== 0n),
  )

const leads = async (machine: Machine): Promise<boolean> => {
  const { id, leader } = await memberOf(machine)
  return id === leader && leader !== 0n
}

/** Returns the address of a machine's etcd member. */
export const etcdAddressOf = ({ host, cluster }: Machine): EtcdAddress => {
  const file = (name: string): string => `${cluster.dir}/tls/${name}`
  const members = [`${host.address}:${Number(new URL(cluster.url).port) + 8}`]
  return { members, tls: { ca: file('ca.crt'), cert: file('machine.crt'), key: file('machine.key') } }
}

const memberOf = (machine: Machine): Promise<typeof noStatus> =>
  fetchMemberStatus(etcdAddressOf(machine), AbortSignal.timeout(1_000)).catch(() => noStatus)

/** Moves the etcd leader to a machine. */
export const makeEtcdLeader = (machine: Machine): Promise<true> =>
  until('the machine has the etcd leader', async () => {
    await moveLeader(etcdAddressOf(machine), (await memberOf(machine)).id).catch(() => undefined)
    return leads(machine)
  })

const noStatus = { id: 0n, leader: 0n }

/** Returns a view for comparing all nodes, in which each node is queried on its own host. */
export const comparableCluster = (machines: readonly Machine[]): Comparable => {
  const nodes = machines.map(({ node, nodeUrl, cluster }) => {
    const info = cluster.nodes.find(({ id }) => id === `n${node}`)
    assert(info, `n${node} is on this machine`)
    return { ...info, url: nodeUrl }
  })
  return {
    nodes,
    connect: (number, database) => connectEventual(nodes.find(({ id }) => id === `n${number}`)?.url ?? '', database),
    status: () => machines[0]!.cluster.status(),
  }
}

/**
 * Waits until there are as many voting members as machines given. With three, the cluster then survives the loss of any
 * one.
 */
export const waitForVotingMembers = (machines: readonly Pick<Machine, 'cluster'>[]): Promise<true> =>
  until(
    'all machines have a vote',
    async () => {
      const status: { readonly machines: readonly { readonly vote?: boolean }[] } = JSON.parse(
        await machines[0]!.cluster.command(['status', '--json']),
      )
      return status.machines.filter(({ vote }) => vote).length === machines.length
    },
    { msMax: 120_000, everyMs: 500 },
  )

/** Waits until every machine reports that all nodes are serving. */
export const waitForAllMachinesServing = async (machines: readonly Machine[]): Promise<void> => {
  for (const { cluster } of machines) await waitForAllServing(cluster)
}

/** Waits until all nodes serve and all etcd members run, so that the cluster survives the next loss. */
export const waitForFullHealth = async (machines: readonly Machine[]): Promise<void> => {
  await waitForAllMachinesServing(machines)
  await waitForEtcdLeader(machines)
}

/** Starts a cluster on the first three hosts. The stack disposes of it. */
export const startThreeMachines = async (bed: TestBed, stack: AsyncDisposableStack): Promise<readonly Machine[]> => {
  const machines: Machine[] = []
  for (const host of bed.hosts.slice(0, 3)) {
    machines.push(await startMachine(host, host.number, machines[0]))
    stack.use(machines.at(-1)!.cluster)
  }
  stack.defer(() => bed.heal())
  await waitForVotingMembers(machines)
  await waitForFullHealth(machines)
  return machines
}

/** Disconnects a machine and kills its processes, so that none of its connections is closed. */
export const powerOff = (bed: TestBed, { host, cluster }: Machine): Promise<void> => {
  bed.unplug(host)
  return cluster.killEverything()
}

export const powerOn = (bed: TestBed, { cluster }: Machine): Promise<void> => {
  bed.heal()
  return cluster.restart()
}

/** Asserts that all nodes are equal, and that each has every acknowledged row of the load, without duplicates. */
export const assertWrittenExactlyOnce = async (machines: readonly Machine[], load: Load): Promise<void> => {
  const all = comparableCluster(machines)
  await assertAllEqual(all, 120_000)
  for (const { node } of machines) {
    const client = await all.connect(node)
    assert.deepEqual(await lostRows(load, client), [], `acknowledged rows missing at n${node}`)
    const { rows } = await client.query('select id from load group by id having count(*) > 1')
    assert.deepEqual(rows, [], `rows written twice at n${node}`)
    await client.end()
  }
}
