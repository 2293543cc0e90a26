/**
 * The configuration that the supervisor passes to an agent. It is a JSON file, named by the agent's argv[2] and
 * readable only by its owner.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId } from '../../core/ids.ts'
import { lenient, listOf, text, wholeNumber } from '../../core/json-schema.ts'
import { capBytesDefault } from '../../journal/file/retention.ts'
import { segmentBytesDefault } from '../../journal/file/segment.ts'
import { readJsonAs } from '../json.ts'
import { defaultRegion } from '../model/epochs.ts'
import { hostAt, parseLogFormat } from '../config/options.ts'

const node = v.pipe(wholeNumber, v.transform(nodeId))
const region = v.nullish(text, defaultRegion)

const peerSchema = v.object({
  node,
  region,
  /** The port on `listenHost` where the peer accepts clients. */
  listenPort: wholeNumber,
  runtimeDir: text,
  nodeDir: text,
})

export const agentConfigSchema = v.object({
  node,
  /** The highest member number at the time of this start. A new sequence reserves a range for each number up to it. */
  nodes: wholeNumber,
  /** The number of members on this machine, which share its memory. */
  nodesHere: wholeNumber,
  /** The number of session threads. */
  threads: wholeNumber,
  /** The number of this machine. It is 1 in a single-machine cluster. */
  machine: wholeNumber,
  /** The supervisor rewrites the file when the version rises. */
  clusterVersion: wholeNumber,
  /** This node's region. */
  region,
  /** The region that holds the journal. The supervisor rewrites the file when it changes. */
  primaryRegion: region,
  /** The number of branches in the journal's history (backup/history). */
  history: v.optional(wholeNumber, 1),
  /** True after a failover: the agent disables all subscriptions before it serves. */
  mustDisableSubscriptions: lenient.flag,
  /** The agent's directory, `DIR/n<i>`, which holds its logs, certification results and incarnation. */
  nodeDir: text,
  /** The server's data directory. If it is missing, it is copied from `templateDir`, or from a peer if that is null. */
  pgDataDir: text,
  templateDir: v.nullish(text, null),
  /** The directory for the server's socket, inside the cluster's private runtime directory. */
  runtimeDir: text,
  journalSocket: text,
  /** The other nodes. The supervisor rewrites this list whenever the membership changes. */
  peers: listOf(peerSchema),
  /** The maximum rate at which this node copies from a donor, in bytes per second. */
  copyRate: wholeNumber,
  slotWal: wholeNumber,
  /** The journal's maximum size on this machine, and that of a segment, in bytes. A supervisor of release 0.5.0 omits them. */
  journalCap: v.optional(wholeNumber, capBytesDefault),
  journalSegment: v.optional(wholeNumber, segmentBytesDefault),
  /** How long old row versions are kept for backtrack, in ms. If null, none are kept. */
  backtrackWindow: v.nullish(wholeNumber, null),
  /** The interval between scheduled verifications, in ms. If null, this node starts none. */
  verifyEvery: v.nullish(wholeNumber, null),
  listenHost: text,
  /** The address on which the node port also accepts clients (`--listen-nodes`), or null. */
  publicHost: v.nullish(text, null),
  listenPort: wholeNumber,
  /**
   * The directory of the user's own PostgreSQL binaries. If null, the agent uses the binaries that Allwrite installs.
   */
  pgBin: v.nullish(text, null),
  /** The default role for clients. It appears to them as a superuser. */
  appUser: text,
  appPassword: text,
  /** The cluster's secrets (core/secrets.ts). The supervisor rewrites the file in each phase of a rotation. */
  agentSecret: text,
  otherSecret: v.optional(text),
  originalSecret: v.optional(text),
  database: text,
  /** If false, the node is declared disposable. */
  fsync: v.boolean(),
  /** Paths of PEM files. Either both are set or both are null. */
  tlsCert: v.nullish(text, null),
  tlsKey: v.nullish(text, null),
  logLevel: text,
  logFormat: v.pipe(text, v.transform(parseLogFormat)),
})

export type PeerConfig = Readonly<v.InferOutput<typeof peerSchema>>
export type AgentConfig = Readonly<v.InferOutput<typeof agentConfigSchema>>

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
  const config = readJsonAs(agentConfigSchema, path)
  if (!config) throw new AllwriteError('configuration', `agent configuration file "${path}" does not exist`)
  return config
}
