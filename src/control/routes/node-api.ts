/**
 * A node's HTTP API: health checks for load balancers, metrics, verification, and taking over as a write node or as the writer of
 * the single-writer endpoints. It is served on the same port as the PostgreSQL protocol. Any client that can reach the node can therefore
 * reach the API, and a hung node does not respond.
 *
 * @module
 */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import {
  parseBlockerQuery,
  parseWriteNodeMove,
  type BlockerQuery,
  type MoveBlocker,
  type WriteNodeMove,
  type WriteNodes,
} from '../../core/write-nodes.ts'
import { peerPathPrefix } from '../../login/node-login.ts'
import type { Pin } from '../../proxy/index.ts'
import { healthCode } from '../model/health.ts'
import type { HttpAccess } from '../http/http-access.ts'
import { sendJson, isReadRequest, send, serveWriteRequest, targetOf } from '../http/http.ts'
import type { AgentStatus } from '../ipc/messages.ts'
import { metricsType, nodeMetrics } from './metrics.ts'

export interface NodeApiOptions extends HttpAccess {
  /** The node's name, such as `n1`. */
  readonly name: string
  readonly status: () => AgentStatus
  /** Tries to make this node the writer that succeeds `epoch`. Returns the resulting writer. */
  readonly take: (epoch: number) => Promise<Pin>
  /** Tries to make this node a write node. Returns the resulting assignments. */
  readonly takeWrites?: (move: WriteNodeMove) => Promise<WriteNodes>
  /** Lists the sessions that cannot leave this node now. */
  readonly blockers?: (query: BlockerQuery) => Promise<readonly MoveBlocker[]>
  /** Starts, polls or cancels a verification (core/verification.ts). */
  readonly verify?: (command: object) => Promise<object>
  /** Serves the requests of other agents, and authenticates them itself. */
  readonly peers?: { serve(request: IncomingMessage, response: ServerResponse): void }
}

/** The limit on concurrent HTTP connections, so that monitoring cannot crowd out database clients. */
const connectionsMax = 64
/** The idle timeout of a connection, in ms. */
const silentMsMax = 10_000
/** The same once the request has been read. A busy node may need that long, and its callers wait for it. */
const workMsMax = 60_000

/** @returns a handler for a connection that was identified as HTTP */
export function createNodeApi(options: NodeApiOptions): (socket: Socket) => void {
  const served = new WeakSet<Socket>()
  const server = createServer((request, response) => {
    // One request per connection: a pass-through endpoint forwards a GET, and a POST must not be able to follow it (proxy/first-packet.ts).
    if (served.has(request.socket)) return
    request.once('end', () => response.setTimeout(workMsMax))
    // A connection that begins with a POST has not come through such an endpoint. Nodes keep theirs open.
    if (request.method !== 'POST' || !targetOf(request).path.startsWith(peerPathPrefix)) {
      served.add(request.socket)
      response.setHeader('connection', 'close')
    }
    serve(request, response, options)
  })
  server.timeout = silentMsMax
  let open = 0
  return (socket) => {
    if (open >= connectionsMax) {
      socket.destroy()
      return
    }
    open++
    socket.once('close', () => open--)
    server.emit('connection', socket)
    // The socket arrives paused, and adding a listener does not resume it.
    socket.resume()
  }
}

function serve(request: IncomingMessage, response: ServerResponse, options: NodeApiOptions): void {
  const { path, query } = targetOf(request)
  const { name } = options
  if (path === '/pinned' && request.method === 'POST') {
    return serveWriteRequest(response, options, async ({ epoch }) => {
      if (typeof epoch === 'number' && Number.isSafeInteger(epoch) && epoch >= 0) return options.take(epoch)
      throw new AllwriteError('configuration', 'invalid request: the epoch is missing or invalid')
    })
  }
  const { takeWrites, blockers } = options
  if (takeWrites && path === '/write-node' && request.method === 'POST') {
    return serveWriteRequest(response, options, async (body) => {
      const move = parseWriteNodeMove(body)
      if (move !== undefined) return takeWrites(move)
      throw new AllwriteError('configuration', 'invalid request: the database or the region is missing or invalid')
    })
  }
  if (blockers && path === '/move-blockers' && request.method === 'POST') {
    return serveWriteRequest(response, options, async (body) => {
      const wanted = parseBlockerQuery(body)
      if (wanted !== undefined) return blockers(wanted)
      throw new AllwriteError('configuration', 'invalid request: a member is missing or invalid')
    })
  }
  if (options.verify && path === '/verify' && request.method === 'POST')
    return serveWriteRequest(response, options, options.verify)
  if (options.peers && path.startsWith(peerPathPrefix) && request.method === 'POST')
    return options.peers.serve(request, response)
  if (!isReadRequest(request)) return sendJson(response, 405, { message: 'method not allowed' })
  const status = options.status()
  const lag = Math.max(status.journalPosition - status.position, 0)
  if (path === '/metrics') return send(response, 200, metricsType, nodeMetrics([{ name, lag, ...status }]))
  const code = healthCode(path, query, { ...status, lag })
  if (code === undefined) return sendJson(response, 404, { message: 'not found' })
  const { state, draining, position, sessions, pinned } = status
  return sendJson(response, code, { node: name, role: 'primary', state, draining, position, lag, sessions, pinned })
}
