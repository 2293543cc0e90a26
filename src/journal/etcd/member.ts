/**
 * A client for one etcd member. It implements the subset of gRPC over HTTP/2 that etcd's API needs (grpc.io/docs:
 * PROTOCOL-HTTP2).
 *
 * Contract: it connects on the first request, and reconnects after the connection is lost. Every request ends with a
 * response, with a rejection from etcd, or with {@link statusUnavailable} if the signal aborts or the connection
 * breaks. In the last case the request may still be executed.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { connect, constants } from 'node:http2'
import type { ClientHttp2Session, ClientHttp2Stream, IncomingHttpHeaders } from 'node:http2'
import { connect as connectTcp, isIP, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import type { EtcdAddress } from './address.ts'
import { hungMsMax } from '../../liveness/silence.ts'
import { afterSilence } from '../../liveness/timers.ts'

/** The gRPC status of a request that got no response. */
export const statusUnavailable = 14

const resourceExhausted = 8

/** An error from etcd or from the connection to it. */
export class EtcdError extends Error {
  /** The gRPC status code. */
  readonly status: number

  constructor(status: number, message: string) {
    super(message)
    this.status = status
  }

  /**
   * True if etcd's space quota is exhausted. An overloaded member returns the same status, so the message is checked
   * too.
   */
  get isFull(): boolean {
    return this.status === resourceExhausted && this.message.includes('space exceeded')
  }

  /** A learner rejected a request that only voters serve. The status is UNAVAILABLE up to etcd 3.5, and FAILED_PRECONDITION from 3.6. */
  get isFromLearner(): boolean {
    return this.message.includes('rpc not supported for learner')
  }
}

/**
 * The HTTP/2 flow-control window per request, from which the connection's is derived. A response with 32 entries should
 * not stall on it.
 */
const windowBytes = 8 * 1024 * 1024

/**
 * The TCP connect timeout, in ms. Even a busy machine accepts a connection within it. During a partition, the kernel
 * would retry after 1, 2, 4 … 64 seconds, and would notice late that the machine is back.
 */
const reachMsMax = 1_000

/**
 * A connection is replaced after this stream ID. IDs end at 2^31 (RFC 9113, 5.1.1), and Node.js then fails every request
 * without closing the connection.
 */
const streamIdMax = 2 ** 30

/** The size of the prefix before each message: u8 compression flag and u32 length. */
const prefixBytes = 5

interface Sent {
  readonly stream: ClientHttp2Stream
  readonly outcome: () => EtcdError | undefined
  readonly stop: () => void
}

export class Member {
  /** The member's address, as `HOST:PORT`. */
  readonly name: string
  readonly tls: EtcdAddress['tls']
  #session: ClientHttp2Session | undefined
  /** The current connection, and those that the member is closing gracefully. */
  readonly #sockets = new Map<ClientHttp2Session, Socket>()
  /** The ID of the connection's newest stream. */
  #streamId = 0

  constructor(name: string, tls: EtcdAddress['tls']) {
    this.name = name
    this.tls = tls
  }

  /**
   * Sends a unary request and returns the response.
   * @throws EtcdError
   */
  request(method: string, request: Buffer, signal: AbortSignal): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      const { stream, outcome, stop } = this.#send(method, request, signal)
      stream.end()
      const chunks: Buffer[] = []
      stream.on('data', (chunk: Buffer) => void chunks.push(chunk))
      stream.once('close', () => {
        stop()
        const error = outcome()
        if (error === undefined) resolve(Buffer.concat(chunks).subarray(prefixBytes))
        else reject(error)
      })
    })
  }

  /**
   * Sends a streaming request, and yields messages until the member ends the stream.
   * @throws EtcdError
   */
  async *listen(method: string, request: Buffer, signal: AbortSignal): AsyncGenerator<Buffer> {
    const { stream, outcome, stop } = this.#send(method, request, signal)
    try {
      yield* messagesOf(stream)
    } catch {
      // `outcome` reports the error.
    } finally {
      stop()
      stream.close(constants.NGHTTP2_CANCEL)
    }
    const error = outcome()
    if (error !== undefined) throw error
  }

  /**
   * Sends a request. After the stream has ended, `outcome` returns its error, if any. `stop` detaches the abort signal.
   */
  #send(method: string, request: Buffer, signal: AbortSignal): Sent {
    // The callers of the requests that are still open repeat them, as after any lost connection.
    if (this.#streamId > streamIdMax) this.disconnect()
    const stream = this.#open(method)
    this.#streamId = stream.id ?? 0
    let status: number = statusUnavailable
    let message = `${this.name} did not respond`
    const readStatus = ({ 'grpc-status': code, 'grpc-message': text }: IncomingHttpHeaders): void => {
      if (code !== undefined) status = Number(code)
      if (typeof text === 'string') message = text
    }
    stream.on('response', readStatus)
    stream.on('trailers', readStatus)
    stream.on('error', (error) => (message = `${this.name}: ${wordsOf(error)}`))
    // close() waits for the TLS handshake, which a hung member never completes.
    const give = (): void => (stream.pending ? void stream.destroy() : stream.close(constants.NGHTTP2_CANCEL))
    signal.addEventListener('abort', give, { once: true })
    if (signal.aborted) give()
    const prefix = Buffer.alloc(prefixBytes)
    prefix.writeUInt32BE(request.length, 1)
    stream.cork()
    stream.write(prefix)
    stream.write(request)
    process.nextTick(() => stream.uncork())
    return {
      stream,
      outcome: () => (status === 0 ? undefined : new EtcdError(status, message)),
      stop: () => signal.removeEventListener('abort', give),
    }
  }

  /**
   * Call after a timeout. Pings the member, and closes the connection if it is dead. The next request then reconnects.
   */
  probe(): void {
    const session = this.#session
    if (session === undefined || session.destroyed || session.connecting) return
    const timer = afterSilence(hungMsMax, () => this.#destroy(session))
    session.ping(() => timer[Symbol.dispose]())
  }

  disconnect(): void {
    for (const session of this.#sockets.keys()) this.#destroy(session)
  }

  /** A destroyed session only ends its socket. If the member is unreachable, that socket would stay open for minutes. */
  #destroy(session: ClientHttp2Session): void {
    session.destroy()
    this.#sockets.get(session)?.destroy()
  }

  #open(method: string): ClientHttp2Stream {
    try {
      return this.#connected().request({
        ':method': 'POST',
        ':path': `/etcdserverpb.${method}`,
        'content-type': 'application/grpc',
        te: 'trailers',
        // Makes a member that has lost the quorum end its watches.
        hasleader: 'true',
      })
    } catch (error) {
      throw new EtcdError(statusUnavailable, `${this.name}: ${wordsOf(error)}`)
    }
  }

  #connected(): ClientHttp2Session {
    if (this.#session !== undefined && !this.#session.closed && !this.#session.destroyed) return this.#session
    const url = new URL(`${this.tls === undefined ? 'http' : 'https'}://${this.name}`)
    const socket = openSocket(url, this.tls)
    const session = connect(url, {
      settings: { initialWindowSize: windowBytes, enablePush: false },
      createConnection: () => socket,
    })
    this.#sockets.set(session, socket)
    // Each open request receives the error too.
    session.on('error', () => {})
    session.on('connect', () => {
      // The event also fires for a session that was destroyed in the meantime.
      if (!session.destroyed) session.setLocalWindowSize(2 * windowBytes)
    })
    const timer = afterSilence(reachMsMax, () => this.#destroy(session))
    socket.once('connect', () => timer[Symbol.dispose]())
    socket.once('close', () => {
      timer[Symbol.dispose]()
      this.#sockets.delete(session)
    })
    this.#session = session
    return session
  }
}

const openSocket = ({ hostname, port }: URL, tls: EtcdAddress['tls']): Socket => {
  const host = hostname.replace(/^\[(.*)\]$/, '$1')
  // A URL omits the default port of its scheme.
  if (tls === undefined) return connectTcp({ host, port: Number(port || 80) })
  const name = isIP(host) === 0 && { servername: host }
  return connectTls({ host, port: Number(port || 443), ALPNProtocols: ['h2'], ...name, ...readTlsFiles(tls) })
}

/** Reads the TLS files. They are reread for each connection, because certificates are renewed. */
export const readTlsFiles = ({
  ca,
  cert,
  key,
}: NonNullable<EtcdAddress['tls']>): Record<'ca' | 'cert' | 'key', Buffer | undefined> => {
  const file = (path: string | undefined): Buffer | undefined => (path === undefined ? undefined : readFileSync(path))
  return { ca: file(ca), cert: file(cert), key: file(key) }
}

/**
 * Returns the root cause. A stream's own error says only that its connection failed, and OpenSSL's message is in
 * `reason`.
 */
const wordsOf = (thrown: unknown): string => {
  if (!(thrown instanceof Error)) return String(thrown)
  if (thrown.cause instanceof Error) return wordsOf(thrown.cause)
  return 'reason' in thrown && typeof thrown.reason === 'string' ? thrown.reason : thrown.message
}

/** Splits a stream into messages. A message that lies within one chunk is not copied. */
async function* messagesOf(stream: ClientHttp2Stream): AsyncGenerator<Buffer> {
  let chunks: Buffer[] = []
  let length = 0
  let needed = prefixBytes
  for await (const chunk of stream as AsyncIterable<Buffer>) {
    chunks.push(chunk)
    length += chunk.length
    // Concatenate only when a message is complete. Doing so for each chunk would take quadratic time.
    if (length < needed) continue
    let bytes = chunks.length === 1 ? chunk : Buffer.concat(chunks)
    for (;;) {
      needed = prefixBytes + (bytes.length < prefixBytes ? 0 : bytes.readUInt32BE(1))
      if (bytes.length < needed) break
      yield bytes.subarray(prefixBytes, needed)
      bytes = bytes.subarray(needed)
    }
    chunks = [bytes]
    length = bytes.length
  }
}
