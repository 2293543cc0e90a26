/**
 * The configuration that the supervisor passes to the link. It is a JSON file, named by the link's argv[2] and reread
 * on each SIGHUP.
 *
 * A node has the same local addresses on every machine, wherever it runs: the socket directory `n3/` and its port on
 * the loopback interface. Only the link therefore needs to know where a node runs.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Tunnel } from '../../link/client.ts'
import type { LinkService } from '../../link/streams.ts'
import { serverSocketIn } from '../../postgres/index.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { readJson } from '../json.ts'
import { nodePort } from '../config/options.ts'
import { directSocketOf, socketsIn } from '../data-dir/socket-dir.ts'
import { machineName } from './credentials.ts'
import { removedMachines, type Registry } from '../model/registry.ts'

export interface LinkConfig {
  /** The address on which the link accepts other machines. An empty string means all addresses. */
  readonly host: string
  readonly port: number
  /** The cluster directory, which contains the certificates. */
  readonly dir: string
  readonly offers: Readonly<Record<string, LinkService>>
  /** Where each of this machine's agents receives direct connections, by node. */
  readonly directSockets: Readonly<Record<number, string>>
  /** The tunnels. A link process of release 0.5.0 reads this name. */
  readonly ways: readonly Tunnel[]
  /** Names of the removed machines. */
  readonly revoked: readonly string[]
  /** A removed machine needs them to find its commits that a failover lost. */
  readonly epochs?: Registry['epochs']
}

/** The names of the services that a machine offers in addition to its nodes. */
export const serviceNames = { supervisor: 'supervisor', journal: 'journal', join: 'join' } as const

/**
 * Returns the path of a node's log of certification results. For a remote node, it is a socket that the link forwards.
 */
const verdictsIn = (directory: string): string => `${directory}/verdicts`

export interface LinkPlan {
  readonly dir: string
  readonly runtimeDir: string
  readonly basePort: number
  readonly host: string
  readonly port: number
  readonly machine: number
  readonly registry: Registry
  /** The history to which this machine's nodes belong (model/epochs.ts). */
  readonly history: string
}

export const linkConfig = (plan: LinkPlan): LinkConfig => {
  const { dir, runtimeDir, basePort, host, port, machine, registry, history } = plan
  const sockets = socketsIn(runtimeDir)
  const offers: Record<string, LinkService> = {
    [serviceNames.supervisor]: { socket: sockets.machine },
    [serviceNames.journal]: { socket: sockets.journal },
    [serviceNames.join]: { socket: sockets.join },
  }
  const tunnels: Tunnel[] = []
  const directSockets: Record<number, string> = {}
  for (const entry of registry.machines) {
    if (entry.machine === machine) continue
    const to = { name: machineName(entry.machine), host: entry.host, port: entry.port }
    tunnels.push({ at: { socket: sockets.supervisorOf(entry.machine) }, machine: to, name: serviceNames.supervisor })
    tunnels.push({ at: { socket: sockets.journalOf(entry.machine) }, machine: to, name: serviceNames.journal })
  }
  for (const { node, machine: owner } of registry.members) {
    // After a failover, a node of the old history must be neither a donor nor the target of a client.
    const name = history === '' ? `n${node}` : `n${node} ${history}`
    const names = { server: `server ${name}`, clients: `clients ${name}`, verdicts: `verdicts ${name}` }
    const directory = sockets.node(node)
    const port = nodePort(basePort, node)
    const entry = registry.machines.find((other) => other.machine === owner)
    if (owner === machine) {
      offers[names.server] = { socket: serverSocketIn(directory) }
      offers[names.clients] = { port }
      directSockets[node] = directSocketOf(directory)
      offers[names.verdicts] = { file: verdictsIn(pathsOf(dir).node(node)) }
    } else if (entry !== undefined) {
      const to = { name: machineName(owner), host: entry.host, port: entry.port }
      tunnels.push({ at: { socket: serverSocketIn(directory) }, machine: to, name: names.server })
      tunnels.push({ at: { port }, machine: to, name: names.clients })
      tunnels.push({ at: { socket: verdictsIn(directory) }, machine: to, name: names.verdicts })
    }
  }
  return {
    host,
    port,
    dir,
    offers,
    directSockets,
    ways: tunnels,
    revoked: removedMachines(registry).map(machineName),
    epochs: registry.epochs,
  }
}

/**
 * Reads the file without validating its shape, because a supervisor of the same version wrote it.
 * @throws AllwriteError configuration
 */
export const readLinkConfig = (path: string): LinkConfig => {
  const fields = readJson(path)
  if (fields === undefined) throw new AllwriteError('configuration', `link configuration file "${path}" does not exist`)
  const config: LinkConfig = JSON.parse(JSON.stringify(fields))
  return config
}
