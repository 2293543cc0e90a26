/**
 * The configuration that the supervisor passes to an agent. It is a JSON file, named by the agent's argv[2] and
 * readable only by its owner.
 *
 * @module
 */
import { oldestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId, type NodeId } from '../../core/ids.ts'
import { fieldsOf, readerOf, readJson } from '../json.ts'
import { defaultRegion } from '../regions/epochs.ts'
import { hostAt, parseLogFormat, type LogFormat } from './options.ts'

export interface AgentConfig {
  readonly node: NodeId
  /** The highest member number at the time of this start. A new sequence reserves a range for each number up to it. */
  readonly nodes: number
  /** The number of members on this machine, which share its memory. */
  readonly nodesHere: number
  /** The number of this machine. It is 1 in a single-machine cluster. */
  readonly machine: number
  /** The supervisor rewrites the file when the version rises. */
  readonly clusterVersion: number
  /** This node's region. */
  readonly region: string
  /** The region that holds the journal. The supervisor rewrites the file when it changes. */
  readonly primaryRegion: string
  /** True after a failover: the agent disables all subscriptions before it serves. */
  readonly mustDisableSubscriptions: boolean
  /** The agent's directory, `DIR/n<i>`, which holds its logs, certification results and incarnation. */
  readonly nodeDir: string
  /** The server's data directory. If it is missing, it is copied from `templateDir`, or from a peer if that is null. */
  readonly pgDataDir: string
  readonly templateDir: string | null
  /** The directory for the server's socket, inside the cluster's private runtime directory. */
  readonly runtimeDir: string
  readonly journalSocket: string
  /** The other nodes. The supervisor rewrites this list whenever the membership changes. */
  readonly peers: readonly PeerConfig[]
  /** The maximum rate at which this node copies from a donor, in bytes per second. */
  readonly copyRate: number
  readonly slotWal: number
  /** How long old row versions are kept for backtrack, in ms. If null, none are kept. */
  readonly backtrackWindow: number | null
  /** The interval between scheduled verifications, in ms. If null, this node starts none. */
  readonly verifyEvery: number | null
  readonly listenHost: string
  /** The address on which the node port also accepts clients (`--listen-nodes`), or null. */
  readonly publicHost: string | null
  readonly listenPort: number
  /**
   * The directory of the user's own PostgreSQL binaries. If null, the agent uses the binaries that Allwrite installs.
   */
  readonly pgBin: string | null
  /** The default role for clients. It appears to them as a superuser. */
  readonly appUser: string
  readonly appPassword: string
  /** The password of the superuser `allwrite`. The agents also derive their other secrets from it. */
  readonly agentSecret: string
  readonly database: string
  /** If false, the node is declared disposable. */
  readonly fsync: boolean
  /** Paths of PEM files. Either both are set or both are null. */
  readonly tlsCert: string | null
  readonly tlsKey: string | null
  readonly logLevel: string
  readonly logFormat: LogFormat
}

export interface PeerConfig {
  readonly node: NodeId
  readonly region: string
  /** The port on `listenHost` where the peer accepts clients. */
  readonly listenPort: number
  readonly runtimeDir: string
  readonly nodeDir: string
}

/** Returns the addresses to bind. The cluster's own processes always connect to `listenHost`, which a wildcard includes. */
export const nodeBindAddresses = ({
  listenHost,
  publicHost,
}: Pick<AgentConfig, 'listenHost' | 'publicHost'>): { host: string; secondHost: string | undefined } =>
  publicHost === null || hostAt(publicHost) === listenHost
    ? { host: publicHost ?? listenHost, secondHost: undefined }
    : { host: listenHost, secondHost: publicHost }

/**
 * Reads and validates an agent's configuration.
 * @throws AllwriteError configuration, naming the invalid field
 */
export function readAgentConfig(path: string): AgentConfig {
  const fields = readJson(path)
  if (!fields) throw new AllwriteError('configuration', `agent configuration file "${path}" does not exist`)
  const reader = readerOf(fields, path)
  return {
    node: nodeId(reader.number('node')),
    nodes: reader.number('nodes'),
    nodesHere: reader.number('nodesHere'),
    machine: fields['machine'] == null ? 1 : reader.number('machine'),
    clusterVersion: fields['clusterVersion'] == null ? oldestClusterVersion : reader.number('clusterVersion'),
    region: reader.textOrNull('region') ?? defaultRegion,
    primaryRegion: reader.textOrNull('primaryRegion') ?? defaultRegion,
    mustDisableSubscriptions: fields['mustDisableSubscriptions'] === true,
    nodeDir: reader.text('nodeDir'),
    pgDataDir: reader.text('pgDataDir'),
    templateDir: reader.textOrNull('templateDir'),
    runtimeDir: reader.text('runtimeDir'),
    journalSocket: reader.text('journalSocket'),
    peers: reader.list('peers').map((peer) => {
      const of = readerOf(fieldsOf(peer), path)
      return {
        node: nodeId(of.number('node')),
        region: of.textOrNull('region') ?? defaultRegion,
        listenPort: of.number('listenPort'),
        runtimeDir: of.text('runtimeDir'),
        nodeDir: of.text('nodeDir'),
      }
    }),
    copyRate: reader.number('copyRate'),
    slotWal: reader.number('slotWal'),
    backtrackWindow: fields['backtrackWindow'] == null ? null : reader.number('backtrackWindow'),
    verifyEvery: fields['verifyEvery'] == null ? null : reader.number('verifyEvery'),
    listenHost: reader.text('listenHost'),
    publicHost: fields['publicHost'] == null ? null : reader.text('publicHost'),
    listenPort: reader.number('listenPort'),
    pgBin: reader.textOrNull('pgBin'),
    appUser: reader.text('appUser'),
    appPassword: reader.text('appPassword'),
    agentSecret: reader.text('agentSecret'),
    database: reader.text('database'),
    fsync: reader.flag('fsync'),
    tlsCert: reader.textOrNull('tlsCert'),
    tlsKey: reader.textOrNull('tlsKey'),
    logLevel: reader.text('logLevel'),
    logFormat: parseLogFormat(reader.text('logFormat')),
  }
}
