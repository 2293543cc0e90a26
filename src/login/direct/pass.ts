/**
 * Passes the socket of a direct connection from the link to a session thread (protocol.ts). Anyone can send a header, so the link and
 * the agent's main thread keep only a bounded number of sockets, and only briefly.
 *
 * @module
 */
import { chmodSync, rmSync } from 'node:fs'
import type { Socket } from 'node:net'
import { DescriptorPipe } from '../../threads/descriptor-pipe.ts'
import { createByteReader } from '../byte-reader.ts'
import { decodeHeader, headerBytes } from './protocol.ts'

/** The maximum number of sockets that wait for one agent, which may hang. */
const queuedMax = 1_024

interface Agent {
  readonly pipe: Promise<DescriptorPipe>
  queued: number
}

/**
 * Returns the link's handler for a connection that does not begin with TLS. The link must limit its time.
 * @param pathOf returns the path at which a node's agent receives sockets, if the node is on this machine
 */
export function createSocketPasser(pathOf: (node: number) => string | undefined): (socket: Socket) => void {
  const agents = new Map<string, Agent>()
  const open = (path: string): Agent => {
    const agent: Agent = { pipe: DescriptorPipe.connect(path), queued: 0 }
    const forget = (): void => void agents.delete(path)
    agent.pipe.then((pipe) => pipe.onceClosed(forget), forget)
    agents.set(path, agent)
    return agent
  }
  const pass = async (socket: Socket): Promise<void> => {
    const reader = createByteReader(socket)
    const { node, id } = decodeHeader(await reader.read(headerBytes).finally(() => reader.release()))
    const path = pathOf(node)
    const agent = path === undefined ? undefined : (agents.get(path) ?? open(path))
    if (agent === undefined || agent.queued >= queuedMax) return
    agent.queued += 1
    await (await agent.pipe).send(socket, String(id))
    agent.queued -= 1
  }
  return (socket) => {
    const close = (): void => void socket.destroy()
    pass(socket).then(close, close)
  }
}

/** Receives the sockets that the link passes to this agent. A socket file left by a killed process is replaced. */
export async function receiveSockets(path: string, take: (socket: Socket, id: number) => void): Promise<Disposable> {
  rmSync(path, { force: true })
  const listener = await DescriptorPipe.listen(path, (socket, label) => socket && take(socket, Number(label)))
  chmodSync(path, 0o600)
  return listener
}
