/**
 * Direct requests from one agent to another, for state that is not in the journal (ADR 69). A request is an HTTP POST to the other node's port, with a JSON
 * body. Between machines, that port is a TLS tunnel.
 *
 * Contract
 * 1. A request settles within {@link responseMsMax}. If it times out, the other node may still execute it.
 * 2. While a node has an overdue request, further requests to it fail immediately and are not sent.
 * 3. Only a sender that knows the cluster's secret gets a response.
 *
 * @module
 */
import { createHash, createHmac, timingSafeEqual } from 'node:crypto'
import { Agent, request as httpRequest, type IncomingMessage, type ServerResponse } from 'node:http'
import { json } from 'node:stream/consumers'
import { AllwriteError, assert } from '../../core/errors.ts'
import { acceptedSecrets, type ClusterSecrets } from '../../core/secrets.ts'
import { peerPathPrefix, type NodeAddress } from '../../login/node-login.ts'

/** How long a sender waits for a response, in ms. */
const responseMsMax = 2_000
/** How long an overdue request stays open, in ms. After that, the next request waits for the node again. */
const overdueMsMax = 30_000
/** An idle connection is closed after this many ms, before the other node closes it. */
const idleMsMax = 4_000

export interface PeerRequests {
  /** Registers the handler for a type of request. Its argument and its result are sent as JSON. */
  handle(type: string, handler: (body: unknown) => Promise<unknown>): void
  /**
   * Sends a request to another node.
   * @throws AllwriteError unavailable if the node is unreachable, too slow, or fails to execute the request
   */
  send(node: number, type: string, body: unknown): Promise<unknown>
  /** Calls this node's own handler for a type of request. */
  call(type: string, body: unknown): Promise<unknown>
  /** Serves an HTTP request whose path starts with {@link peerPathPrefix}. */
  serve(request: IncomingMessage, response: ServerResponse): void
}

export interface PeerRequestsOptions {
  readonly secrets: () => ClusterSecrets
  readonly addresses: () => readonly NodeAddress[]
  /** Calls `run` once after `ms`, and returns a function that cancels the call. */
  readonly after: (ms: number, run: () => void) => () => void
}

const digest = (text: string): Buffer => createHash('sha256').update(text).digest()

const authorizationOf = (secret: string): string =>
  `Bearer ${createHmac('sha256', secret).update('allwrite peer requests').digest('base64url')}`

export const createPeerRequests = ({ secrets, addresses, after }: PeerRequestsOptions): PeerRequests => {
  // Between machines, a new connection costs a TLS handshake.
  const agent = new Agent({ keepAlive: true, timeout: idleMsMax })
  const handlers = new Map<string, (body: unknown) => Promise<unknown>>()
  const overdue = new Set<{ readonly node: number }>()

  const post = async ({ host, port }: NodeAddress, type: string, body: unknown): Promise<unknown> => {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const path = peerPathPrefix + type
      const signal = AbortSignal.timeout(overdueMsMax)
      const authorization = authorizationOf(secrets().agentSecret)
      httpRequest({ host, port, path, method: 'POST', headers: { authorization }, agent, signal }, resolve)
        .on('error', reject)
        .end(JSON.stringify(body))
    })
    const result = await json(response)
    if (response.statusCode !== 200) throw new Error(`HTTP status ${response.statusCode}: ${JSON.stringify(result)}`)
    return result
  }

  const execute = async (request: IncomingMessage): Promise<readonly [status: number, result: unknown]> => {
    const sent = digest(request.headers.authorization ?? '')
    if (!acceptedSecrets(secrets()).some((secret) => timingSafeEqual(sent, digest(authorizationOf(secret)))))
      return [401, { message: 'authentication is required' }]
    const handler = handlers.get(request.url?.slice(peerPathPrefix.length) ?? '')
    if (handler === undefined) return [404, { message: 'not found' }]
    return [200, await handler(await json(request))]
  }

  return {
    handle: (type, handler) => void handlers.set(type, handler),
    async call(type, body) {
      const handler = handlers.get(type)
      assert(handler !== undefined, 'a local request has a handler')
      return handler(body)
    },
    send: (node, type, body) =>
      new Promise((resolve, reject) => {
        const fail = (cause?: unknown): void =>
          reject(new AllwriteError('unavailable', `node ${node} did not respond`, { cause }))
        const address = addresses().find((other) => other.node === node)
        if (address === undefined || [...overdue].some((late) => late.node === node)) return fail()
        const pending = { node }
        const stopTimer = after(responseMsMax, () => {
          overdue.add(pending)
          fail()
        })
        void post(address, type, body)
          .finally(() => {
            stopTimer()
            overdue.delete(pending)
          })
          .then(resolve, fail)
      }),
    serve(request, response) {
      const respond = ([status, result]: readonly [number, unknown]): void =>
        void response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(result))
      execute(request).then(respond, (error: unknown) => respond([503, { message: AllwriteError.from(error).message }]))
    },
  }
}
