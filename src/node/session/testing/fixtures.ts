/**
 * Shared fixtures for the session tests: a protocol client that records every message, a PostgreSQL server, and a fake
 * node.
 *
 * @module
 */
import { once, setMaxListeners } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { position, type Position } from '../../../core/ids.ts'
import { ensureOwned, initDatabase, locateBinaries, serverIdentity, startPostgres } from '../../../postgres/index.ts'
import { backendRules, FrameScanner } from '../../../wire/pgwire/frames.ts'
import { cancelRequest, startupMessage } from '../../../wire/pgwire/login-messages.ts'
import { query } from '../../../wire/pgwire/messages.ts'
import { runSession, type SessionFeatures, type Session } from '../session.ts'
import type { ProcedureServices } from '../procedures/services.ts'
import type { SessionOptions, UpcallRelay } from '../core/session-options.ts'
import type { Publishers } from '../../features/subscriptions/contract.ts'
import type { NodeApi, Outcome, Participant, Submission } from '../../contract.ts'
import type { SessionHost } from '../../feature.ts'
import type { KeyWriterLookup } from '../../features/unique-violations/key-writer.ts'
import { sequenceHooks, type SessionSequences } from '../../features/sequences/session.ts'
import { subscriptionHooks } from '../../features/subscriptions/change.ts'
import { replicaRoleHooks } from '../../features/replica-role/index.ts'
import { sharedObjectHooks } from '../../features/shared-objects/index.ts'
import { indexHooks } from '../../features/concurrent-indexes/index.ts'
import { databaseHooks } from '../../features/databases/index.ts'
import { uniqueViolationHooks } from '../../features/unique-violations/index.ts'

/** One message as a test compares it. */
export interface Message {
  readonly type: string
  readonly body: Buffer
}

const deadlineMs = 60_000

/** Polls until `look` returns a value other than undefined or false, and returns that value. */
export async function eventually<T extends object | string | number | bigint | boolean>(
  what: string,
  look: () => T | undefined | false | Promise<T | undefined | false>,
): Promise<T> {
  const until = Date.now() + deadlineMs
  for (;;) {
    const found = await look()
    if (found !== undefined && found !== null && found !== false) return found
    if (Date.now() > until) throw new Error(`timed out waiting until ${what}`)
    await new Promise((resolve) => setTimeout(resolve, 2))
  }
}

/** A client that speaks the bare protocol. */
export class RawClient {
  readonly socket: Socket
  readonly messages: Message[] = []
  readonly #scanner: FrameScanner
  #partial: Buffer[] = []
  #taken = 0
  #wake: (() => void) | undefined
  closed = false

  constructor(socket: Socket) {
    this.socket = socket
    this.#scanner = new FrameScanner(backendRules, (_type, buffer, start, end, part) => {
      this.#partial.push(Buffer.from(buffer.subarray(start, end)))
      if ((part & 2) === 0) return
      const whole = Buffer.concat(this.#partial)
      this.#partial = []
      this.messages.push({ type: String.fromCharCode(whole[0] ?? 0), body: whole.subarray(5) })
    })
    socket.on('data', (chunk: Buffer) => {
      this.#scanner.push(chunk)
      this.#wake?.()
    })
    socket.on('error', () => undefined)
    socket.on('close', () => {
      this.closed = true
      this.#wake?.()
    })
  }

  send(...bytes: Buffer[]): void {
    this.socket.write(Buffer.concat(bytes))
  }

  /** Returns the messages since the last call, up to the `count`-th of type `last` or until the connection closes. */
  async until(last: string, count = 1, msMax = deadlineMs): Promise<Message[]> {
    const deadline = AbortSignal.timeout(msMax)
    setMaxListeners(0, deadline)
    for (;;) {
      let seen = 0
      for (let index = this.#taken; index < this.messages.length; index++) {
        if (this.messages[index]?.type === last && ++seen === count) return this.#take(index + 1)
      }
      if (this.closed) return this.#take(this.messages.length)
      await new Promise<void>((resolve, reject) => {
        this.#wake = resolve
        deadline.addEventListener('abort', () =>
          reject(new Error(`no ${last}; got ${this.messages.slice(this.#taken).map(show).join(' | ')}`)),
        )
      })
    }
  }

  #take(end: number): Message[] {
    const found = this.messages.slice(this.#taken, end)
    this.#taken = end
    return found
  }

  /** Sends a Query and returns its response. */
  async query(sql: string): Promise<string[]> {
    this.send(query(sql))
    return (await this.until('Z')).map(show)
  }

  async end(): Promise<void> {
    this.socket.destroy()
    if (!this.closed) await once(this.socket, 'close')
  }
}

/** Formats a message as text, without the parts that differ between two servers: source lines and OIDs. */
export function show({ type, body }: Message): string {
  if (type === 'E' || type === 'N') {
    const fields = body
      .toString('utf8')
      .split('\0')
      .filter((field) => field !== '' && !'FLR'.includes(field.charAt(0)) && field.charAt(0) !== 'S')
    return `${type} ${fields.sort().join('; ')}`
  }
  if (type === 'T') {
    const names: string[] = []
    for (let offset = 2; offset < body.length;) {
      const end = body.indexOf(0, offset)
      names.push(`${body.toString('utf8', offset, end)}:${body.readUInt32BE(end + 7)}`)
      offset = end + 19
    }
    return `T ${names.join(',')}`
  }
  if (type === 'D' || type === 'C' || type === 'Z' || type === 'd' || type === 'S' || type === 'A') {
    return `${type} ${JSON.stringify(body.toString('latin1'))}`
  }
  return type === 'V' || type === 't' || type === 'G' || type === 'H' ? `${type} ${body.toString('hex')}` : type
}

export interface TestServer extends AsyncDisposable {
  readonly socketPath: string
  connect(database: string, settings?: readonly (readonly [string, string])[]): Promise<LoggedIn>
}

export interface LoggedIn {
  readonly socket: Socket
  readonly pid: number
  readonly secret: Buffer
  readonly parameters: Map<string, string>
}

/** Starts a server in a temporary directory, with trust authentication on its socket. */
export async function testServer(): Promise<TestServer> {
  const binaries = await locateBinaries()
  const folder = mkdtempSync(join(tmpdir(), 'aw-session-'))
  ensureOwned(folder, serverIdentity())
  const dataDir = join(folder, 'data')
  await initDatabase({ binaries, dataDir, password: 'x', fsync: false })
  const server = await startPostgres({
    binaries,
    dataDir,
    socketDir: join(folder, 's'),
    port: 5432,
    logFile: join(folder, 'log'),
    hba: ['local all all trust'],
    settings: { fsync: 'off', max_prepared_transactions: '0' },
  })
  const socketPath = join(folder, 's', '.s.PGSQL.5432')
  return {
    socketPath,
    connect: (database, settings = []) => logIn(socketPath, database, settings),
    [Symbol.asyncDispose]: async () => {
      await server.stop('immediate')
      rmSync(folder, { recursive: true, force: true })
    },
  }
}

async function logIn(
  socketPath: string,
  database: string,
  settings: readonly (readonly [string, string])[],
): Promise<LoggedIn> {
  const socket = connect(socketPath)
  const client = new RawClient(socket)
  socket.write(startupMessage([['user', 'allwrite'], ['database', database], ...settings]))
  const messages = await client.until('Z')
  const key = messages.find((message) => message.type === 'K')?.body
  if (!key) throw new Error(messages.map(show).join('\n'))
  const parameters = new Map(
    messages
      .filter((message) => message.type === 'S')
      .map(({ body }) => body.toString().split('\0').slice(0, 2) as [string, string]),
  )
  socket.removeAllListeners('data')
  socket.removeAllListeners('close')
  socket.pause()
  return { socket, pid: key.readInt32BE(0), secret: key.subarray(4), parameters }
}

/** Connects a client directly to the server. */
export async function connectDirectly(server: TestServer, database: string): Promise<RawClient> {
  const { socket } = await server.connect(database)
  const client = new RawClient(socket)
  socket.resume()
  return client
}

/** A fake node that commits every submission by default. */
export class FakeNodeApi implements NodeApi {
  at = 1
  epoch = 0
  readonly participants = new Map<number, Participant>()
  readonly submissions: Submission[] = []
  readonly nonces = new Set<string>()
  readonly waits: number[] = []
  serving = true
  /** Handlers for the next submissions, in order. After they are used up, all submissions commit. */
  readonly plans: ((submission: Submission) => Promise<Outcome>)[] = []
  #counter = 0

  applied(): Position {
    return position(this.at)
  }

  visible(): Position {
    return this.committing()
  }

  committing(): Position {
    return position(this.at)
  }

  schemaEpoch(): number {
    return this.epoch
  }

  whenApplied(wanted: Position, signal?: AbortSignal): Promise<void> {
    this.waits.push(wanted)
    if (signal?.aborted) return Promise.reject(new Error('aborted'))
    if (wanted <= this.at) return Promise.resolve()
    if (this.catchesUp) {
      this.at = wanted
      return Promise.resolve()
    }
    return new Promise((_resolve, reject) => {
      signal?.addEventListener('abort', () => reject(new Error('aborted')))
    })
  }

  /** If true, the node reaches a position as soon as a session has waited for it more than briefly. */
  catchesUp = false

  waitBrieflyFor(wanted: Position): Promise<boolean> {
    this.waits.push(wanted)
    return Promise.resolve(wanted <= this.at)
  }

  paused = false
  isSecondary = false
  isCutOff = false
  /** Resolves immediately by default. */
  catchUp: (signal: AbortSignal) => Promise<void> = () => Promise.resolve()

  walPassed(): bigint {
    return 0n
  }

  captureNonce(): string {
    const nonce = `nonce${++this.#counter}`
    this.nonces.add(nonce)
    return nonce
  }

  countRetry(): void {}

  countAbort(): void {}

  commitWaitOf(): undefined {}

  discardNonce(nonce: string): void {
    if (!this.nonces.delete(nonce)) throw new Error(`no such nonce: ${nonce}`)
  }

  /** Reserves nothing by default. */
  createReservation: NodeApi['createReservation'] = () => ({
    acquire: () => undefined,
    isExhausted: false,
    waitForMigrations: () => Promise.resolve(),
    release: () => undefined,
  })

  writes(): void {}
  wrote(): void {}

  async submit(submission: Submission): Promise<Outcome> {
    this.submissions.push(submission)
    if (!this.nonces.delete(submission.nonce)) throw new Error('a submission without its nonce')
    const plan = this.plans.shift()
    return plan ? plan(submission) : this.commit(submission)
  }

  async commit(submission: Submission): Promise<Outcome> {
    const local = await submission.participant.commit()
    this.at++
    return { kind: 'committed', position: position(this.at), local }
  }

  register(participant: Participant): () => void {
    this.participants.set(participant.backendPid, participant)
    return () => {
      this.participants.delete(participant.backendPid)
    }
  }
}

export interface SessionConnection extends AsyncDisposable {
  readonly client: RawClient
  readonly session: Session
  readonly participant: Participant
  readonly pid: number
  /** The session's own connection to its backend. */
  readonly backend: Socket
}

/** Connects a client through a session. */
export async function connectThroughSession(
  server: TestServer,
  database: string,
  options: TestOptions & { readOnly?: boolean },
): Promise<SessionConnection> {
  const backend = await server.connect(database, [['default_transaction_read_only', 'on']])
  const listener = createServer()
  listener.listen(0, '127.0.0.1')
  await once(listener, 'listening')
  const accepted = once(listener, 'connection') as Promise<[Socket]>
  const address = listener.address()
  const socket = connect(typeof address === 'object' && address ? address.port : 0, '127.0.0.1')
  const [clientSide] = await accepted
  listener.close()
  clientSide.pause()
  const client = new RawClient(socket)
  const sendCancel = (): Promise<void> =>
    new Promise((resolve) => {
      const cancel = connect(server.socketPath)
      cancel.on('close', () => resolve())
      cancel.on('error', () => undefined)
      cancel.resume()
      cancel.write(cancelRequest(backend.pid, backend.secret))
    })
  let participant: Participant | undefined
  const session = runSession(
    {
      client: clientSide,
      clientLeftover: Buffer.alloc(0),
      backend: backend.socket,
      backendLeftover: Buffer.alloc(0),
      backendPid: backend.pid,
      user: 'allwrite',
      database,
      parameters: backend.parameters,
      requestedReadOnly: options.readOnly ?? false,
    },
    {
      ...options,
      // This postmaster is never stopped, so it always accepts a cancel before it closes the connection.
      cancelBackend: sendCancel,
      passCancel: sendCancel,
      nodeApi: {
        applied: () => options.nodeApi.applied(),
        committing: () => options.nodeApi.committing(),
        visible: () => options.nodeApi.visible(),
        schemaEpoch: () => options.nodeApi.schemaEpoch(),
        whenApplied: (at, signal) => options.nodeApi.whenApplied(at, signal),
        waitBrieflyFor: (at, signal) => options.nodeApi.waitBrieflyFor(at, signal),
        catchUp: (signal) => options.nodeApi.catchUp(signal),
        get paused() {
          return options.nodeApi.paused
        },
        isSecondary: false,
        get isCutOff() {
          return options.nodeApi.isCutOff
        },
        walPassed: () => options.nodeApi.walPassed(),
        captureNonce: () => options.nodeApi.captureNonce(),
        countRetry: () => undefined,
        countAbort: () => undefined,
        commitWaitOf: () => undefined,
        discardNonce: (nonce) => options.nodeApi.discardNonce(nonce),
        submit: (submission) => options.nodeApi.submit(submission),
        writes: (one) => options.nodeApi.writes(one),
        wrote: (one) => options.nodeApi.wrote(one),
        createReservation: (pid) => options.nodeApi.createReservation(pid),
        register: (one) => {
          participant = one
          return options.nodeApi.register(one)
        },
        serving: true,
      },
    },
    testFeatures(options),
  )
  if (!participant) throw new Error('a session must register synchronously')
  return {
    client,
    session,
    participant,
    pid: backend.pid,
    backend: backend.socket,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await session.closed
    },
  }
}

/** A stub that handles no upcalls. */
export const noUpcalls: UpcallRelay = {
  handleNotice: () => false,
  idle: () => undefined,
  closed: () => undefined,
  hasConditions: false,
}

/** Session options, and fakes of the services behind the features' hooks. */
export interface TestOptions extends SessionOptions, Partial<SessionHost> {
  readonly onSequenceExhausted?: SessionSequences['exhausted']
  readonly activeRanges?: Omit<SessionSequences, 'exhausted'>
  readonly keyTaken?: KeyWriterLookup
  readonly buildResult?: SessionHost['databaseResult']
  readonly sharedFacts?: () => Promise<string>
  readonly publishers?: Publishers
  readonly procedures?: ProcedureServices
}

const missing = (): Promise<never> => Promise.reject(new Error('the test provides no such service'))
const noNotices = () => Promise.resolve({ notices: [] })

/** Returns the features' real session hooks, connected to the test's fakes. */
export const testFeatures = (options: Partial<TestOptions>): SessionFeatures => ({
  hooks: (core) => [
    sequenceHooks(core, {
      ...(options.activeRanges ?? {
        wants: () => false,
        bring: () => Promise.resolve(true),
        switchedMs: () => -Infinity,
      }),
      exhausted: options.onSequenceExhausted ?? missing,
    }),
    subscriptionHooks(core, options.publishers ?? { prepare: noNotices, dropSlot: () => Promise.resolve() }),
    replicaRoleHooks(core),
    sharedObjectHooks(core, options.sharedFacts ?? (() => Promise.resolve('[]'))),
    indexHooks(core, {
      result: options.buildResult ?? noNotices,
      begun: () => Promise.resolve(undefined),
      clusterVersion: () => Infinity,
      isBuilding: () => Promise.resolve(false),
    }),
    databaseHooks(core, { databaseResult: noNotices, clearPools: () => () => undefined, ...options }),
    uniqueViolationHooks(core, options.keyTaken ?? (() => Promise.resolve(undefined))),
  ],
  procedures: options.procedures ?? { renewCopy: missing, areCurrent: missing, register: missing },
})
