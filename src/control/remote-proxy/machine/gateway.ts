/**
 * Accepts the streams of remote proxies. It runs in the link, so that sessions do not depend on the supervisor.
 *
 * Contract
 * 1. A proxy reaches only the supervisor's proxy service, and the PostgreSQL protocol of the nodes.
 * 2. If a token is revoked, or the machine enters another history, the streams that depend on it are closed within a second.
 * 3. If a proxy is silent for {@link leaseMs}, all its streams are closed. The nodes then release its locks and claims.
 *
 * @module
 */
import { connect } from 'node:net'
import { join } from 'node:path'
import type { TLSSocket } from 'node:tls'
import * as v from 'valibot'
import { listOf, wholeNumber } from '../../../core/json-schema.ts'
import { rereading } from '../../../core/secrets.ts'
import { forwardToService, pipeSockets } from '../../../link/streams.ts'
import { hungMsMax } from '../../../liveness/silence.ts'
import { afterSilence, type SilenceWatch } from '../../../liveness/timers.ts'
import { createByteReader } from '../../../login/byte-reader.ts'
import { createPreAuthLimit } from '../../../login/pre-auth-limit.ts'
import { pathsOf } from '../../data-dir/cluster-dir.ts'
import { readJsonAs } from '../../json.ts'
import { acceptStream, readHello, refuseStream, writeMessage, type StreamRequest } from '../handshake.ts'
import type { Verifier } from '../../model/remote-proxies.ts'

const configSchema = v.object({
  verifiers: listOf(v.object({ name: v.string(), storedKey: v.string(), serverKey: v.string() })),
  /** The identity of the machine's journal, once that is known. A recovery and a regional failover each change it. */
  history: v.optional(v.string()),
  /** The supervisor's socket. */
  socket: v.string(),
  /** The loopback ports of all nodes. The link forwards those of other machines. */
  nodes: listOf(v.object({ node: wholeNumber, port: wholeNumber })),
})
export type GatewayConfig = v.InferOutput<typeof configSchema>

/** The supervisor writes this file once the cluster can have remote proxies. */
export const gatewayConfigPath = (dir: string): string => join(pathsOf(dir).run, 'proxy-gateway.json')

export const gatewayConfigReader = (dir: string): (() => GatewayConfig | undefined) =>
  rereading(() => readJsonAs(configSchema, gatewayConfigPath(dir)))

/** Twice the time after which a proxy gives up its streams to a silent machine. A client thus loses its session before its locks. */
const leaseMs = 2 * hungMsMax
const recheckEveryMs = 500
const preAuthMax = 2_000

interface Lease {
  readonly verifier: Verifier
  readonly silence: SilenceWatch
  readonly streams: Map<TLSSocket, StreamRequest>
}

export class Gateway implements Disposable {
  readonly #readConfig: () => GatewayConfig | undefined
  readonly #leases = new Map<string, Lease>()
  readonly #preAuth = createPreAuthLimit(preAuthMax)
  readonly #timer = setInterval(() => this.#recheck(), recheckEveryMs).unref()

  constructor(readConfig: () => GatewayConfig | undefined) {
    this.#readConfig = readConfig
  }

  readonly accept = (stream: TLSSocket): void => {
    stream.on('error', () => undefined)
    this.#serve(stream).catch(() => stream.destroy())
  }

  async #serve(stream: TLSSocket): Promise<void> {
    this.#preAuth.enter(stream)
    const { request, matches } = await readHello(stream).finally(() => this.#preAuth.leave(stream))
    const config = this.#readConfig()
    if (config === undefined) return refuseStream(stream, 'closed')
    const verifier = config.verifiers.find(matches)
    if (verifier === undefined) return refuseStream(stream, 'token')
    const { instance, target } = request
    const port = config.nodes.find(({ node }) => node === target?.node && config.history === target.history)?.port
    if (target !== undefined && port === undefined) return refuseStream(stream, 'target')
    acceptStream(stream, verifier)
    const { streams, silence } = this.#renewLease(verifier, instance)
    streams.set(stream, request)
    stream.once('close', () => streams.delete(stream))
    if (port !== undefined) return forwardToNode(stream, port)
    const supervisor = connect({ path: config.socket })
    writeMessage(supervisor, { instance, token: verifier.name, address: stream.remoteAddress ?? '' })
    pipeSockets(stream, supervisor)
    stream.on('data', () => silence.end())
  }

  /** While the supervisor is down, the proxy's attempts to reach it renew the lease. */
  #renewLease(verifier: Verifier, instance: string): Lease {
    const key = `${verifier.storedKey} ${instance}`
    const lease = this.#leases.get(key) ?? {
      verifier,
      streams: new Map(),
      silence: afterSilence(leaseMs, () => this.#endLease(key)),
    }
    this.#leases.set(key, lease)
    lease.silence.end()
    return lease
  }

  #endLease(key: string): void {
    const lease = this.#leases.get(key)
    this.#leases.delete(key)
    lease?.silence[Symbol.dispose]()
    for (const stream of lease?.streams.keys() ?? []) stream.destroy()
  }

  #recheck(): void {
    if (this.#leases.size === 0) return
    const config = this.#readConfig()
    for (const [key, { verifier, streams }] of this.#leases) {
      if (!config?.verifiers.some(({ storedKey }) => storedKey === verifier.storedKey)) this.#endLease(key)
      for (const [stream, { target }] of streams) if (target && target.history !== config?.history) stream.destroy()
    }
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer)
    for (const key of this.#leases.keys()) this.#endLease(key)
  }
}

/**
 * A node's port also serves HTTP, and would take the link for the cluster's owner. A start-up packet, a cancel request and a preamble
 * all begin with a zero byte, and no HTTP request does.
 */
async function forwardToNode(stream: TLSSocket, port: number): Promise<void> {
  const reader = createByteReader(stream)
  const [first] = await reader.peek(1)
  stream.unshift(reader.release())
  if (first === 0 && !stream.destroyed) forwardToService(stream, { port })
  else stream.destroy()
}
