/**
 * Presents the supervisor and the other machines to the console's server (console/server/cluster.ts).
 *
 * @module
 */
import type { EndpointInfo, NodeActionRequest } from '../../console/api.ts'
import type {
  Cluster,
  ClusterSnapshot,
  MachineSnapshot,
  NodeSnapshot,
  PoolCounters,
} from '../../console/server/cluster.ts'
import { connectFileJournal } from '../../journal/file/client.ts'
import { serverSocketPort, superuser } from '../../postgres/index.ts'
import type { ProxyStatus } from '../../proxy/index.ts'
import { appUser, database, listenHost, nodePort, type UpOptions } from '../config/options.ts'
import { ownEtcd, readSecrets, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import type { ControlTarget, ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import type { Machines } from '../machines/machines.ts'
import { quorumWarnings } from '../model/quorum.ts'
import type { ClusterStatus, MachineStatus } from '../model/status.ts'
import { backtrackOf, type MachineDetails, type NodeReport } from '../model/node-report.ts'

export interface ConsoleClusterParts extends Pick<Cluster, 'rules' | 'auditLog'> {
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly runtime: string
  readonly machines: Machines
  /** Forwards a command to the machine of its node. */
  readonly commands: ControlTarget
  /** Returns the nodes of all machines, in the same order as the status. */
  readonly nodes: () => readonly NodeReport[]
  readonly details: () => MachineDetails
}

export function createConsoleCluster(parts: ConsoleClusterParts): Cluster {
  const { cluster, options, runtime, rules } = parts
  return {
    snapshot: () => snapshotOf(parts),
    act: (request, onProgress) => act(parts, request, onProgress),
    async journalEnd(signal) {
      await using journal = connectFileJournal({ socketPath: socketsIn(runtime).journal })
      return (await journal.tail(signal)).last
    },
    rules,
    auditLog: parts.auditLog,
    agent: { user: superuser, secrets: () => cluster.secrets },
    // Read the file again, because an operator who changes the password writes the new one there.
    owner: () => ({ user: appUser, password: (readSecrets(cluster.dir) ?? cluster.secrets).appPassword }),
    database,
    backtrackWindowMs: options.backtrackMs,
    demo: options.demo,
  }
}

async function act(
  { commands, machines }: ConsoleClusterParts,
  request: NodeActionRequest,
  onProgress: ProgressCallback,
): Promise<void> {
  if (request.action === 'add') {
    const other = machines.others.find(({ entry }) => machineName(entry.machine) === request.machine)
    return other === undefined
      ? commands.addNodes(1, onProgress)
      : other.sendRequest({ command: 'add', count: 1 }, onProgress)
  }
  const id = Number(request.node.slice(1))
  const actions = {
    drain: () => commands.drainWithTerms(id, { sessions: 'end', onProgress }),
    undrain: () => commands.undrainNode(id),
    restart: () => commands.restartNodes([id], undefined, onProgress),
    start: () => commands.startNode(id, onProgress),
    'write-node': () => commands.moveWriteNode(id, undefined, { sessions: 'wait', onProgress }),
    kill: () => commands.killNode(id, onProgress),
  }
  return actions[request.action]()
}

const addressOf = (url: string): string => /([^@/]+)(?:\/[^/]*)?$/.exec(url.replace(/^\w+:\/\//, ''))?.[1] ?? ''

function snapshotOf(parts: ConsoleClusterParts): ClusterSnapshot {
  const { cluster, machines, commands, runtime } = parts
  const status = commands.status()
  const reports = parts.nodes()
  const local = machineName(cluster.file.machine ?? 1)
  const details = new Map(machines.others.map((other) => [machineName(other.entry.machine), other.details]))
  const own = parts.details()
  details.set(local, own)
  const members: readonly MachineStatus[] = status.machines ?? [
    { id: local, address: addressOf(status.http), state: 'up', release: machines.version.software.release },
  ]
  // If the journal moves to etcd, the machines of a secondary region do not record that.
  const primary = status.regions?.find(({ role }) => role === 'primary')
  const hasSeveralHolders = primary !== undefined && members.filter(({ region }) => region === primary.name).length > 1
  const journal = cluster.file.journal ?? (hasSeveralHolders ? ownEtcd : undefined)
  const leader = machines.etcdLeader === undefined ? null : machineName(machines.etcdLeader)
  const { backtrack } = backtrackOf(reports)
  const proxies = members.flatMap(({ id, state }) => (state === 'away' ? [] : (details.get(id)?.proxy ?? [])))
  return {
    state: status.state === 'starting' || status.state === 'stopping' ? status.state : 'up',
    paused: status.paused,
    clusterVersion: machines.version.status,
    ...(status.verification && { verification: status.verification }),
    dir: cluster.dir,
    endpoints: endpointsOf(status, proxies),
    machines: members.map(
      ({ id, address, zone = null, region, state, release = null, vote = null, etcd }): MachineSnapshot => {
        const { files, proxy, cpu } = details.get(id) ?? {}
        // A secondary region has no etcd members, and does not monitor those of the primary region.
        const member =
          journal === ownEtcd && etcd !== undefined ? { up: etcd === 'up', voter: vote, leader: id === leader } : null
        const info = {
          id,
          address,
          zone,
          ...(region !== undefined && { region }),
          state,
          release,
          isLocal: id === local,
          etcd: member,
          ...(state !== 'away' && cpu && { cpu }),
          ...(state !== 'away' && files?.disk && { disk: files.disk }),
        }
        return { info, files, pools: proxy && poolCountersOf(proxy) }
      },
    ),
    ...(status.regions && { regions: status.regions }),
    nodes: status.nodes.map((node): NodeSnapshot => {
      const { id, state, draining, position, lag, lagBytes, machine = local, note = null } = node
      const number = Number(id.slice(1))
      const word = reports.find((report) => report.id === number)?.agentStatus
      const sessions = state === 'down' ? 0 : node.sessions
      const writesOf = (status.writeNodes ?? []).flatMap((one) => (one.node === id ? one.database : []))
      const flags = { draining, stopped: node.stopped === true, isWriter: status.pinned?.node === id, writesOf }
      const version = word?.postgresVersion ? { postgresVersion: word.postgresVersion } : {}
      return {
        info: {
          id,
          machine,
          address: addressOf(node.url),
          state,
          ...flags,
          note,
          position,
          lag,
          lagBytes,
          sessions,
          ...version,
        },
        client: { node: number, host: listenHost, port: nodePort(cluster.file.basePort, number) },
        server: { host: socketsIn(runtime).node(number), port: serverSocketPort },
        counters: word && { pid: node.agentPid, uptimeMs: word.uptimeMs, databases: word.counts, load: word.load },
      }
    }),
    journal: {
      kind: journal === undefined ? 'file' : journal === ownEtcd ? 'etcd' : 'external-etcd',
      position: status.journalPosition,
      bytes: own.files.journalBytes,
      leader,
      problem: status.trouble ?? null,
    },
    quorumWarnings: quorumWarnings(status.machines ?? []),
    earliestBacktrackPoint: backtrack && {
      position: backtrack.earliestPosition,
      time: Date.parse(backtrack.earliestTime),
    },
  }
}

function endpointsOf(status: ClusterStatus, proxies: readonly ProxyStatus[]): readonly EndpointInfo[] {
  const standard = [
    { name: 'cluster', kind: 'cluster', url: status.cluster },
    { name: 'reader', kind: 'reader', url: status.reader },
    { name: 'pinned', kind: 'pinned', url: status.proxy },
  ] as const
  return [...standard, ...status.endpoints].map(({ name, kind, url }) => {
    const reports = proxies.flatMap(({ endpoints }) => endpoints.filter((endpoint) => endpoint.name === name))
    const counts = new Map<number, number>()
    for (const [node, count] of reports.flatMap(({ connections }) => connections))
      counts.set(node, (counts.get(node) ?? 0) + count)
    return {
      name,
      kind,
      address: addressOf(url),
      clients: sumOf(reports, ({ clients }) => clients),
      waiting: sumOf(reports, ({ waiting }) => waiting),
      connections: [...counts]
        .sort(([one], [other]) => one - other)
        .map(([node, count]) => ({ node: `n${node}`, count })),
    }
  })
}

function poolCountersOf({ endpoints }: ProxyStatus): PoolCounters {
  const pools = endpoints.flatMap(({ pool }) => pool ?? [])
  return {
    retried: sumOf(pools, ({ failovers }) => failovers.masked),
    failedReplays: sumOf(pools, ({ activity }) => activity.failedReplays),
    load: pools.flatMap(({ activity }) => activity.load),
    pinnedClients: pools.flatMap(({ activity }) => activity.pinnedClients),
    lost: sumOf(pools, ({ failovers }) => failovers.lost),
    affinities: pools.flatMap(({ balancing }) => balancing.homes),
  }
}

const sumOf = <Item>(items: readonly Item[], value: (item: Item) => number): number =>
  items.reduce((sum, item) => sum + value(item), 0)
