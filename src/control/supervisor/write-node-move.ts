/**
 * Moves write nodes on an operator's request (ADR 88). Open transactions finish on the previous write node.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { requestWriteNodeMove, type ClusterView } from '../../proxy/index.ts'

export interface MoveHost {
  readonly view: () => ClusterView
  /** The cluster's HTTP token. */
  readonly token: string
  readonly firstDatabase: string
}

/** How long to wait until the nodes have reported a move, in ms. */
const reportMsMax = 2_000

/**
 * Makes a node the write node of a database in its region.
 * @param database undefined stands for the first database and every other one that has a write node there
 * @throws AllwriteError if the node is not serving or the database does not exist
 */
export async function moveWriteNode(host: MoveHost, id: number, database: string | undefined): Promise<void> {
  const { nodes } = host.view()
  const node = nodes.find((one) => one.id === id)
  if (node === undefined) throw new AllwriteError('configuration', `the cluster has no node n${id}`)
  if (!node.serving || node.draining)
    throw new AllwriteError('unavailable', `n${id} is ${node.draining ? 'draining' : 'not serving'}`)
  const region = node.region ?? ''
  const request = (name: string) => requestWriteNodeMove(node, { database: name, region }, host.token)
  let result = await request(database ?? host.firstDatabase)
  // That move has removed the databases that no longer exist.
  if (database === undefined)
    for (const one of result.assignments)
      if (one.region === region && one.node !== id) result = await request(one.database)
  const deadline = performance.now() + reportMsMax
  while ((host.view().writeNodes?.epoch ?? 0) < result.epoch && performance.now() < deadline) await delay(10)
}
