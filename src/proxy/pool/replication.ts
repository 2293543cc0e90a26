/**
 * Connects a replication client to a node, and then passes bytes between them. The slot belongs to the cluster (ADR 120), so
 * if the node fails, the connection ends and the client resumes on a new one, as after a failover of PostgreSQL.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import type { NodeLogin } from '../../login/node-login.ts'
import type { EndpointRoutes, Target } from '../contract.ts'
import { NoNodeError } from './connections/connections.ts'

export interface NodeConnection extends NodeLogin {
  readonly target: Target
}

/** Tries the preferred node, and then the others. @throws NoNodeError, or a node's refusal of this client */
export async function connectForReplication(
  routes: EndpointRoutes,
  preferred: Target | undefined,
  login: (target: Target) => Promise<NodeLogin>,
): Promise<NodeConnection> {
  const tried = new Set<number>()
  for (let target = preferred ?? routes.pick(tried); target !== undefined; target = routes.pick(tried)) {
    tried.add(target.node)
    try {
      return { ...(await login(target)), target }
    } catch (thrown) {
      if (!(thrown instanceof AllwriteError && thrown.code === 'unavailable')) throw thrown
    }
  }
  throw new NoNodeError(routes.refusal())
}

/** Takes over both sockets. @param leftover what the client has sent after its login */
export function relayReplication(routes: EndpointRoutes, client: Socket, leftover: Buffer, node: NodeConnection): void {
  const { socket, target } = node
  const stopListening = routes.listen((event) => {
    if ((event.type === 'down' || event.type === 'silent') && event.node === target.node) socket.destroy()
  })
  const stopCounting = routes.opened(target, 0)
  socket.on('error', () => undefined)
  socket.once('close', () => {
    stopListening()
    stopCounting()
    client.destroySoon()
  })
  // The client's last message may be a confirmation.
  client.once('close', () => socket.destroySoon())
  client.write(node.leftover)
  socket.write(leftover)
  client.pipe(socket).pipe(client)
  if (client.destroyed) socket.destroy()
}
