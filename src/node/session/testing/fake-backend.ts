/**
 * A scripted backend, and a session on top of it, for testing code paths that a real server takes very rarely.
 *
 * It models only as much transaction status as a session inspects: BEGIN opens a transaction, COMMIT and ROLLBACK end
 * it, an error fails it, and a failed transaction rejects Parse. It executes nothing in the extended protocol, which it
 * supports only for testing prepare-only messages and rejections.
 *
 * @module
 */
import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { FrameScanner, frontendRules } from '../../../wire/pgwire/frames.ts'
import {
  bindComplete,
  closeComplete,
  commandComplete,
  parseComplete,
  readBind,
  readParse,
  readQuery,
  readTarget,
  readyForQuery,
} from '../../../wire/pgwire/messages.ts'
import { noUpcalls, type TestOptions, testFeatures, RawClient } from './fixtures.ts'
import type { SessionOptions } from '../core/session-options.ts'
import { runSession, type Session } from '../session.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { createStatementClassifier, loadParser, emptyCatalogFacts } from '../../statement/index.ts'
import { statementRules } from '../../features.ts'

/**
 * Decides the backend's response to one request, or returns undefined for the default. A request is `capture`, `count`,
 * the SQL of a Query, or one of the extended-protocol forms `parse NAME TEXT`, `bind NAME`, `execute`, `close NAME` and
 * `sync`.
 */
export type Script = (request: string, backend: FakeBackend) => Buffer | 'silence' | 'die' | undefined

/** The requests that stand for calls of SQL functions. A function's fake OID is its index, or 1,000 for all others. */
const calls = [
  ['capture', 'capture'],
  ['capture_locking', 'capture'],
  ['capture_skipping', 'capture'],
  ['capture_weak_locks', 'capture'],
  ['count_transaction', 'count'],
  ['pg_my_temp_schema', 'temporary schema'],
] as const
const functions = (name: string): number => {
  const index = calls.findIndex(([known]) => known === name)
  return index < 0 ? 1_000 : index
}
const calledBy = (oid: number): string => calls[oid]?.[1] ?? 'call'

class FakeBackend {
  readonly requests: string[] = []
  script: Script = () => undefined
  readonly #socket: Socket
  #status: 'I' | 'T' | 'E' = 'I'
  /** True while messages are skipped, from an error up to Sync. */
  #skips = false

  constructor(socket: Socket) {
    this.#socket = socket
    const scanner = new FrameScanner(frontendRules, (type, buffer, start, end) => {
      const frame = buffer.subarray(start, end)
      if (type === 0x51) this.#request(readQuery(frame).toString())
      else if (type === 0x46) this.#request(calledBy(frame.readInt32BE(5)))
      else this.#extended(String.fromCharCode(type), frame)
    })
    socket.on('data', (chunk: Buffer) => scanner.push(chunk))
    socket.on('error', () => undefined)
  }

  /** Sends the response to a request for which the script returned `silence`. */
  answer(bytes: Buffer): void {
    this.#socket.write(bytes)
  }

  die(): void {
    this.#socket.destroy()
  }

  /** Returns CommandComplete and ReadyForQuery. */
  done(tag: string, status: 'I' | 'T' | 'E' = this.#status): Buffer {
    this.#status = status
    return Buffer.concat([commandComplete(tag), readyForQuery(status.charCodeAt(0))])
  }

  failed(sqlState: string, status: 'I' | 'E' = this.#status === 'I' ? 'I' : 'E'): Buffer {
    this.#status = status
    const error = errorResponse({ severity: 'ERROR', sqlState, message: 'scripted' })
    return Buffer.concat([error, readyForQuery(status.charCodeAt(0))])
  }

  #request(request: string): void {
    this.requests.push(request)
    const answer = this.script(request, this) ?? this.usual(request)
    if (answer === 'die') this.die()
    else if (answer !== 'silence') this.#socket.write(answer)
  }

  /** Returns a FunctionCallResponse with this value, and ReadyForQuery. */
  returned(text: string | null): Buffer {
    const value = Buffer.from(text ?? '')
    const body = Buffer.alloc(9)
    body.write('V', 'latin1')
    body.writeUInt32BE(8 + value.length, 1)
    body.writeInt32BE(text === null ? -1 : value.length, 5)
    return Buffer.concat([body, value, readyForQuery(this.#status.charCodeAt(0))])
  }

  /** Returns an error, and skips further messages up to Sync. */
  refused(sqlState: string): Buffer {
    this.#skips = true
    if (this.#status === 'T') this.#status = 'E'
    return errorResponse({ severity: 'ERROR', sqlState, message: 'scripted' })
  }

  #extended(type: string, frame: Buffer): void {
    if (type === 'S') {
      this.#skips = false
      this.#request('sync')
    } else if (this.#skips) return
    else if (type === 'P') {
      const { name, sql } = readParse(frame)
      this.#request(`parse ${name} ${sql.toString()}`)
    } else if (type === 'B') this.#request(`bind ${readBind(frame).statement}`)
    else if (type === 'E') this.#request('execute')
    else if (type === 'C') this.#request(`close ${readTarget(frame).name}`)
  }

  /** Returns the default response to a request. */
  usual(request: string): Buffer {
    if (request === 'sync') return readyForQuery(this.#status.charCodeAt(0))
    if (request.startsWith('parse ')) return this.#status === 'E' ? this.refused('25P02') : parseComplete
    if (request.startsWith('bind ')) return bindComplete
    if (request.startsWith('close ')) return closeComplete
    if (request === 'execute') return commandComplete('DONE')

    if (request === 'capture') return this.returned('740')
    if (request === 'count') return this.returned('3')
    if (request === 'temporary schema') return this.returned('0')
    if (request.startsWith('ROLLBACK TO')) return this.failed('3B001')
    const word = /^\w+/.exec(request)?.[0].toUpperCase() ?? ''
    if (word === 'BEGIN') return this.done('BEGIN', 'T')
    if (word === 'COMMIT' && request.endsWith('CHAIN')) return this.done('COMMIT', 'T')
    if (word === 'COMMIT' || word === 'ROLLBACK') return this.done(word, 'I')
    return this.done(word === 'UPDATE' ? 'UPDATE 1' : word)
  }
}

export interface FakeSession extends AsyncDisposable {
  readonly client: RawClient
  readonly backend: FakeBackend
  readonly session: Session
  /** The messages that were logged as errors. */
  readonly errors: string[]
}

/** Returns the two ends of a new connection. */
async function pair(): Promise<[Socket, Socket]> {
  const listener = createServer()
  listener.listen(0, '127.0.0.1')
  await once(listener, 'listening')
  const address = listener.address()
  const accepted = once(listener, 'connection') as Promise<[Socket]>
  const near = connect(typeof address === 'object' && address ? address.port : 0, '127.0.0.1')
  const [far] = await accepted
  listener.close()
  near.pause()
  return [near, far]
}

/** Marks writes as retryable and not opaque, although the classifier knows nothing about this server's functions. */
const harmlessToRepeat = (statement: ClassifiedStatement): ClassifiedStatement =>
  statement.kind === 'write' ? { ...statement, retryable: true, opaque: false } : statement

/** Starts a session between a raw client and a scripted backend. */
export async function fakeSession(
  options: Pick<SessionOptions, 'nodeApi'> & Partial<TestOptions>,
  pooled?: string,
): Promise<FakeSession> {
  await loadParser()
  const classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: {
      ...emptyCatalogFacts,
      mayActOutside: () => false,
      mayTakeLocks: () => false,
      maySkipWrites: () => false,
    },
    cacheBytesMax: 1e5,
  })
  const [backendSocket, served] = await pair()
  const [clientSocket, sessionSide] = await pair()
  sessionSide.pause()
  const client = new RawClient(clientSocket)
  clientSocket.resume()
  const backend = new FakeBackend(served)
  const errors: string[] = []
  const session = runSession(
    {
      client: sessionSide,
      clientLeftover: Buffer.alloc(0),
      backend: backendSocket,
      backendLeftover: Buffer.alloc(0),
      backendPid: 1,
      user: 'u',
      database: 'd',
      parameters: new Map(),
      requestedReadOnly: false,
      pooled,
    },
    {
      classify: (text, facts) => ({ statements: classifier.classify(text, facts).statements.map(harmlessToRepeat) }),
      catalogState: () => classifier.state,
      catalogFacts: () => classifier.catalogFacts,
      functions,
      journalSecret: '',
      watchCatalog: () => () => undefined,
      hasDeferrable: () => false,
      cancelBackend: () => Promise.resolve(),
      passCancel: () => Promise.resolve(),
      terminateBackend: () => {
        backend.die()
        return Promise.resolve()
      },
      committed: () => Promise.resolve(false),
      upcalls: noUpcalls,
      log: { warn: () => undefined, error: (_fields, text) => errors.push(text) },
      ...options,
    },
    testFeatures(options),
  )
  return {
    client,
    backend,
    session,
    errors,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await session.closed
      served.destroy()
    },
  }
}
