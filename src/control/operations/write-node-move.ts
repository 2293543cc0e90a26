/**
 * Moves sessions to another node on an operator's request (ADR 97). The nodes and proxies carry out the move. This module names the
 * sessions that cannot move, and waits for them or ends them.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { handoverMsMax, type BlockerQuery, type MoveBlocker } from '../../core/write-nodes.ts'
import { requestBlockers, requestWriteNodeMove, type ClusterView, type NodeView } from '../../proxy/index.ts'
import type { MoveTerms } from '../control-socket/server.ts'

export interface MoveHost {
  readonly view: () => ClusterView
  /** The cluster's HTTP token. */
  readonly token: string
  readonly firstDatabase: string
}

type Blocker = MoveBlocker & { readonly node: number }

const timeoutMsDefault = 60_000
/** Operators also move the writes of an overloaded node. A request that has timed out may still take effect. */
const requestMsMax = 30_000
const pollMs = 200

// Names are quoted as JSON, so that none can control the operator's terminal.
const describe = ({ pid, node, role, database, client, reason }: Blocker): string =>
  `session ${pid} on n${node} (role ${JSON.stringify(role)}, database ${JSON.stringify(database)}, client ${client}): ${reason}`

async function blockersOn(
  host: MoveHost,
  nodes: readonly NodeView[],
  query: BlockerQuery,
  timeoutMs?: number,
): Promise<Blocker[]> {
  const asked = nodes.filter(({ state }) => state === 'serving')
  const lists = asked.map(async (node) =>
    (await requestBlockers(node, query, host.token, timeoutMs)).map((blocker) =>
      Object.assign({ node: node.id }, blocker),
    ),
  )
  return (await Promise.all(lists)).flat()
}

/** @throws AllwriteError unavailable if some remain after the timeout, or if the operator interrupts the command */
async function waitForBlockers(list: () => Promise<readonly Blocker[]>, terms: MoveTerms): Promise<void> {
  const deadline = performance.now() + (terms.timeoutMs ?? timeoutMsDefault)
  const operator = { isGone: false }
  void terms.gone?.then(() => (operator.isGone = true))
  let named = new Set<number>()
  for (let blockers = await list(); blockers.length > 0; blockers = await list()) {
    for (const one of blockers) if (!named.has(one.pid)) terms.onProgress(`waiting for ${describe(one)}`)
    named = new Set(blockers.map(({ pid }) => pid))
    await delay(pollMs)
    if (operator.isGone || performance.now() >= deadline)
      throw new AllwriteError('unavailable', 'some sessions cannot move, so nothing was changed', {
        detail: blockers.map(describe).join('\n'),
        hint: 'Wait longer with --timeout, or use --sessions end.',
      })
  }
}

function reportEnded(blockers: readonly Blocker[], { onProgress }: MoveTerms): void {
  for (const one of blockers) if (!one.isMovable) onProgress(`ending ${describe(one)}`)
}

function reportRunning(blockers: readonly Blocker[], { onProgress }: MoveTerms): void {
  for (const one of blockers)
    if (one.isMovable) onProgress(`still running, and may conflict with the others: ${describe(one)}`)
}

/** Polls for at most the time of a write node handover. */
async function waitBriefly(isDone: () => boolean | Promise<boolean>, everyMs: number): Promise<void> {
  const deadline = performance.now() + handoverMsMax
  while (!(await isDone()) && performance.now() < deadline) await delay(everyMs)
}

/** @param drain drains the node, which ends the sessions that cannot move */
export async function drainWithTerms(
  host: MoveHost,
  id: number,
  terms: MoveTerms,
  drain: () => Promise<void>,
): Promise<void> {
  if (terms.sessions === 'wait') await waitForBlockers(() => drainBlockers(host, [id]), terms)
  await namingEnded(host, [id], terms.onProgress, drain)
  reportRunning(await drainBlockers(host, [id]).catch(() => []), terms)
}

const drainBlockers = (host: MoveHost, ids: readonly number[]): Promise<Blocker[]> =>
  blockersOn(
    host,
    host.view().nodes.filter(({ id }) => ids.includes(id)),
    { ends: false },
  )

/** Runs an operation that drains these nodes, and then names the sessions that it has ended. */
export async function namingEnded(
  host: MoveHost,
  ids: readonly number[],
  onProgress: MoveTerms['onProgress'],
  operation: () => Promise<void>,
): Promise<void> {
  // A node that does not respond must not hold up the operation.
  const [blockers] = await Promise.all([drainBlockers(host, ids).catch(() => []), operation()])
  for (const one of blockers) if (!one.isMovable) onProgress(`ended ${describe(one)}`)
}

/**
 * Makes a node the write node of a database in its region.
 * @param database undefined stands for the first database and every other one that has a write node there
 * @throws AllwriteError if the node is not serving, the database does not exist, or the wait for sessions times out
 */
export async function moveWriteNode(
  host: MoveHost,
  id: number,
  database: string | undefined,
  terms: MoveTerms,
): Promise<void> {
  const node = host.view().nodes.find((one) => one.id === id)
  if (node === undefined) throw new AllwriteError('configuration', `the cluster has no node n${id}`)
  if (!node.serving || node.draining)
    throw new AllwriteError('unavailable', `n${id} is ${node.draining ? 'draining' : 'not serving'}`)
  const isMoved = (name: string): boolean => database === undefined || name === database
  const previous = () =>
    host
      .view()
      .nodes.filter((one) => one.id !== id && one.region === node.region && one.serving && one.writes.some(isMoved))
  const list = (ends = false) =>
    blockersOn(
      host,
      previous(),
      { databases: previous().flatMap(({ writes }) => writes.filter(isMoved)), ends },
      requestMsMax,
    )
  if (terms.sessions === 'wait') await waitForBlockers(list, terms)
  else {
    reportEnded(await list(true), terms)
    // Otherwise the handover would make all clients wait for these sessions.
    await waitBriefly(async () => (await list()).every(({ isMovable }) => isMovable), pollMs)
  }
  const epoch = await assign(host, node, database)
  await waitBriefly(() => (host.view().writeNodes?.epoch ?? 0) >= epoch && previous().length === 0, 10)
  const late = await list().catch(() => [])
  reportEnded(late, terms)
  reportRunning(late, terms)
}

/** Records the move in the journal. Returns the epoch of the resulting assignments. */
async function assign(host: MoveHost, node: NodeView, database: string | undefined): Promise<number> {
  const region = node.region ?? ''
  const request = (name: string) => requestWriteNodeMove(node, { database: name, region }, host.token, requestMsMax)
  let result = await request(database ?? host.firstDatabase)
  // That move has removed the databases that no longer exist.
  if (database === undefined)
    for (const one of result.assignments)
      if (one.region === region && one.node !== node.id) result = await request(one.database)
  return result.epoch
}
