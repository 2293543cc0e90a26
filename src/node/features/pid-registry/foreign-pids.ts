/**
 * Tells the other nodes which process IDs this node's sessions have brought along. The registry has them too, but each database has its
 * own, and an ID must be unique among all.
 *
 * @module
 */
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import { callLater, createPoller, heartbeatMs, type NodeServices } from '../../feature-api.ts'

const request = 'foreign-pids'

interface Message {
  readonly node: number
  readonly pids: readonly number[]
}

/** Repeats the message while there are such IDs, for nodes that restart. Returns the function to call when one has been added. */
export function shareForeignPids({ node, pids, peers, topology, closing }: NodeServices): () => void {
  const expiries = new Map<number, () => void>()
  peers.handle(request, async (body) => {
    const message = body as Message
    expiries.get(message.node)?.()
    pids.elsewhere.set(message.node, new Set(message.pids))
    // If that node has failed, its sessions need this long to arrive on another.
    expiries.set(
      message.node,
      callLater(lockLeaseMs, () => pids.elsewhere.delete(message.node)),
    )
    return null
  })
  let hasSent = false
  const send = async (): Promise<void> => {
    const message: Message = { node, pids: pids.foreign }
    hasSent = message.pids.length > 0
    await Promise.allSettled(topology().others.map((other) => peers.send(other, request, message)))
  }
  const onError = (): undefined => undefined
  const poller = createPoller({
    after: callLater,
    intervalMs: heartbeatMs,
    isNeeded: () => hasSent,
    poll: send,
    onError,
  })
  closing.addEventListener('abort', poller.close)
  return () => {
    void send()
    poller.start()
  }
}
