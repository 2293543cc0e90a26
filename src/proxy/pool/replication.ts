/**
 * Connects a replication client to a node, and then passes bytes between them. The slot belongs to the cluster (ADR 120), so
 * if the node fails, the connection ends and the client resumes on a new one, as after a failover of PostgreSQL.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import type { NodeLogin } from '../../login/node-login.ts'
import { takeAgentGreeting } from '../../wire/pgwire/agent-greeting.ts'
import type { EndpointRoutes, Target } from '../contract.ts'
import { NoNodeError } from './connections/connections.ts'

export interface NodeConnection extends NodeLogin {
  readonly target: Target
}

const notUpgradedError = (): AllwriteError =>
  new AllwriteError(
    'unsupported',
    'cannot open a replication connection through an endpoint before the upgrade has finished',
    {
      hint: "Finish the upgrade, or connect to a node's port.",
    },
  )

/**
 * Tries the preferred node, and then the others. It skips a node of release 0.5.0, which would create a slot of its own.
 * @throws NoNodeError; AllwriteError 0A000 if only such nodes respond; a node's refusal of this client
 */
export async function connectForReplication(
  routes: EndpointRoutes,
  preferred: Target | undefined,
  login: (target: Target) => Promise<NodeLogin>,
): Promise<NodeConnection> {
  const tried = new Set<number>()
  let hasOldNode = false
  for (let target = preferred ?? routes.pick(tried); target !== undefined; target = routes.pick(tried)) {
    tried.add(target.node)
    try {
      const node = await login(target)
      const parameters = new Map(node.parameters)
      if (takeAgentGreeting(parameters)?.reportsTraces === true) return { ...node, parameters, target }
      hasOldNode = true
      node.socket.destroy()
    } catch (thrown) {
      if (!(thrown instanceof AllwriteError && thrown.code === 'unavailable')) throw thrown
    }
  }
  throw hasOldNode ? notUpgradedError() : new NoNodeError(routes.refusal())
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
