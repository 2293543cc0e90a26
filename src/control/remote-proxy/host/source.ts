/**
 * Presents one history of a remote cluster to the proxy's endpoints. Each node appears as a socket in a private directory. A loopback
 * port would let the host's other users bypass pg_hba.conf.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { noWriteNodes, parseWriteNodes } from '../../../core/write-nodes.ts'
import { pipeSockets } from '../../../link/streams.ts'
import { hungMsMax } from '../../../liveness/silence.ts'
import { silenceLimit } from '../../../liveness/timers.ts'
import { createByteReader } from '../../../login/byte-reader.ts'
import { directRequest } from '../../../login/direct/protocol.ts'
import type { ClusterSource, ClusterView, NodeView, ViewListener } from '../../../proxy/index.ts'
import { parsePin } from '../../../proxy/view.ts'
import type { Report } from '../protocol.ts'
import type { Upstream } from './upstream.ts'

export interface SourceOptions {
  readonly upstream: Upstream
  readonly history: string
  readonly dir: string
  readonly zone: string | undefined
  readonly log: (text: string) => void
}

const againMs = 250

const asDown = (node: NodeView): NodeView => ({ ...node, state: 'down', serving: false, alive: false })

/** Leaves the socket paused, with all of its bytes unread. */
async function requestsDirect(socket: Socket): Promise<boolean> {
  const reader = createByteReader(socket)
  const first = await reader.peek(directRequest.length).catch(() => undefined)
  const unread = reader.release()
  if (socket.readable) socket.unshift(unread)
  return first?.equals(directRequest) === true
}

export class RemoteSource implements ClusterSource, Disposable {
  view: ClusterView | undefined
  readonly #options: SourceOptions
  readonly #tunnels = new Map<number, Server>()
  #listener: ViewListener | undefined
  #report: Report | undefined

  constructor(options: SourceOptions) {
    this.#options = options
    this.update()
  }

  /** False once the cluster has entered another history. */
  get isCurrent(): boolean {
    return this.#options.upstream.history === this.#options.history
  }

  watch(listener: ViewListener): () => void {
    this.#listener = listener
    if (this.view !== undefined) listener.onView(this.view)
    return () => (this.#listener = undefined)
  }

  /** Call it after each change of the upstream. */
  update(): void {
    const { feed, isReachable } = this.#options.upstream
    if (!this.isCurrent || !isReachable) {
      if (this.view?.nodes.some(({ alive }) => alive))
        this.#publish({ ...this.view, nodes: this.view.nodes.map(asDown) })
    } else if (feed === undefined)
      this.#listener?.onLost(new AllwriteError('unavailable', 'no supervisor is responding'))
    else if (feed.report !== this.#report) this.#adopt((this.#report = feed.report))
  }

  #publish(view: ClusterView): void {
    this.view = view
    this.#listener?.onView(view)
  }

  #adopt({ view, machines }: Report): void {
    const { zone, upstream } = this.#options
    for (const [node, server] of this.#tunnels) {
      if (view.nodes.some(({ id }) => id === node)) continue
      server.close()
      this.#tunnels.delete(node)
    }
    const localize = (node: NodeView): NodeView => ({
      ...node,
      host: this.#openTunnel(node.id),
      link: view.acceptsDirect ? upstream.directRouteTo(node.id)?.address : undefined,
      far: zone !== undefined && zone !== machines.find(({ nodes }) => nodes.includes(node.id))?.zone,
    })
    this.#publish({ ...view, hasOneProxy: false, machine: undefined, nodes: view.nodes.map(localize) })
  }

  /** Returns the path of the node's socket. */
  #openTunnel(node: number): string {
    const path = join(this.#options.dir, `n${node}`)
    // A cleaner of temporary files may have deleted the socket.
    if (this.#tunnels.has(node) && existsSync(path)) return path
    this.#tunnels.get(node)?.close()
    const server = createServer((socket) => void this.#forward(socket, node))
    server.on('error', ({ message }) => {
      this.#options.log(`could not open a tunnel to n${node}: ${message}`)
      if (!server.listening) this.#tunnels.delete(node)
    })
    this.#tunnels.set(node, server.listen({ path, backlog: 4096 }))
    return path
  }

  /** Keeps trying if no machine is reachable, because the pool would take a prompt close for the failure of the node. */
  async #forward(socket: Socket, node: number): Promise<void> {
    const { upstream, history } = this.#options
    socket.on('error', () => undefined)
    if (await requestsDirect(socket)) {
      // The tunnel's silence must be that of the node's machine, so no other machine may relay it.
      const stream = await upstream
        .directRouteTo(node)
        ?.connect({ node, history })
        .catch(() => undefined)
      if (stream !== undefined && !socket.destroyed) return pipeSockets(socket, stream)
      stream?.destroy()
      return void socket.destroy()
    }
    using limit = silenceLimit(hungMsMax)
    for (; this.isCurrent && !limit.signal.aborted; await delay(againMs)) {
      for (const contact of upstream.routesTo(node)) {
        const stream = await contact.connect({ node, history }).catch(() => undefined)
        if (socket.destroyed) return void stream?.destroy()
        if (stream !== undefined) return pipeSockets(socket, stream)
      }
    }
    socket.destroy()
  }

  async #call(method: string, body: object): Promise<unknown> {
    const { feed } = this.#options.upstream
    if (feed === undefined || !this.isCurrent) throw new AllwriteError('unavailable', 'no supervisor is responding')
    return feed.channel.call(method, body)
  }

  readonly takeWriter: ClusterSource['takeWriter'] = async ({ id }, epoch) =>
    parsePin(await this.#call('pin', { node: id, epoch }))

  readonly takeWrites: ClusterSource['takeWrites'] = async ({ id }, move) =>
    parseWriteNodes(await this.#call('write-node', { node: id, ...move })) ?? noWriteNodes

  async forwardCancel(pid: number, secret: Buffer): Promise<void> {
    await this.#call('cancel', { pid, secret: secret.toString('hex') }).catch(() => undefined)
  }

  [Symbol.dispose](): void {
    for (const server of this.#tunnels.values()) server.close()
  }
}
