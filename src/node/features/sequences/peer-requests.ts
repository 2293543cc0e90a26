/**
 * The questions about sequences that nodes ask each other directly, because the answers are not in the journal. A node that does not
 * respond counts as having answered no.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { clusterVersions } from '../../../core/cluster-version.ts'
import type { DatabaseId, NodeId } from '../../../core/ids.ts'
import type { NodeServices, ServingHost } from '../../feature-api.ts'

const requestType = 'sequences'
/** How long a session waits for the answer of a node that may be hung, in ms. */
const promptMs = 250

/** A database's answers. Each is about any of the given sequences. */
export interface Answers {
  isInUse(names: readonly string[]): boolean
  /** True if the node has an active range, but cannot hand it over because it has had no client. */
  isDormantOwner(names: readonly string[]): Promise<boolean>
  /** True if the node would answer a request for none of the sequences. */
  lacksRanges(names: readonly string[]): Promise<boolean>
  /** Starts the services that hand over ranges. */
  wake(): Promise<boolean>
}

interface Request {
  readonly question: keyof Answers
  readonly database: DatabaseId
  readonly names: readonly string[]
}

/** Returns the map to which each open database adds its answers. */
export const answerPeers = ({ peers }: NodeServices): Map<DatabaseId, Answers> => {
  const databases = new Map<DatabaseId, Answers>()
  peers.handle(requestType, async (body) => {
    const { question, database, names } = body as Request
    return (await databases.get(database)?.[question](names)) === true
  })
  return databases
}

const ask = async (
  host: ServingHost,
  node: NodeId,
  question: keyof Answers,
  names: readonly string[],
): Promise<boolean> => {
  const request: Request = { question, database: host.database, names }
  return (await host.peers.send(node, requestType, request).catch(() => false)) === true
}

const askPromptly: typeof ask = (...request) => Promise.race([ask(...request), delay(promptMs, false, { ref: false })])

const nearNodes = ({ topology, hasFailed }: ServingHost): readonly NodeId[] =>
  topology().others.filter((node) => topology().isNear(node) && !hasFailed(node))

/** Returns true if only a node that has failed can have these active ranges. A request for them would delay the failover. */
export const isOwnerLost = async (host: ServingHost, names: readonly string[]): Promise<boolean> => {
  const { others } = host.topology()
  const running = others.filter((node) => !host.hasFailed(node))
  if (running.length === others.length || host.clusterVersion() < clusterVersions['0.6.0']) return false
  return (await Promise.all(running.map((node) => ask(host, node, 'lacksRanges', names)))).every(Boolean)
}

export const isUsedElsewhere = async (host: ServingHost, name: string): Promise<boolean> =>
  host.nodeApi.isSecondary ||
  (await Promise.all(nearNodes(host).map((node) => askPromptly(host, node, 'isInUse', [name])))).includes(true)

export const wakeOwner = async (host: ServingHost, names: readonly string[]): Promise<boolean> => {
  const wake = async (node: NodeId): Promise<boolean> =>
    (await askPromptly(host, node, 'isDormantOwner', names)) && ask(host, node, 'wake', names)
  return (await Promise.all(nearNodes(host).map(wake))).includes(true)
}
