/**
 * Reads a cluster slot's changes from a server that has them, which may be another node's. The reader decodes through a
 * temporary copy of that server's slot, so it never moves the original.
 *
 * Failure: the generator throws the server's error, or 57P03 if the server is gone or silent.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../../core/errors.ts'
import { quoteIdentifier, quoteString } from '../../../core/quote.ts'
import { withAgentPassword, type ClusterSecrets } from '../../../core/secrets.ts'
import { timeLimit } from '../../../journal/cancel.ts'
import { createMessageSplitter, standbyStatusUpdate } from '../../../wire/pgoutput/copy-stream.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { frame, query } from '../../../wire/pgwire/messages.ts'
import {
  agentRole,
  captureSettings,
  connectBackend,
  createChangeFilter,
  errorOfResponse,
  slotCopyPrefix,
  type CommandOptions,
} from '../../feature-api.ts'
import type { Origins } from './comparison.ts'
import type { Lease, Source } from './contract.ts'
import { dialectOf } from './dialects.ts'
import { labelToken } from './labels.ts'
import { Translator, UnlabelledChangeError, type StreamEvent } from './translator.ts'

/** The interval at which the server is asked for a reply, and may release the WAL that it has sent, in ms. */
const statusEveryMs = 5_000
/** A server that has sent nothing for this many intervals is dead. */
const silentIntervalsMax = 6
const loginMsMax = 10_000
/** The bytes of an XLogData message before the plugin's output. */
const headerBytes = 25

/** A notice is a complete message of the server. */
export type ReadEvent = StreamEvent | { readonly kind: 'notice'; readonly message: Buffer }

export interface ReaderOptions {
  readonly lease: Lease
  readonly start: bigint
  readonly database: string
  readonly options: CommandOptions
  /** The client's settings that affect the text of values, as hexadecimal JSON (`allwrite.output_settings()`). */
  readonly settings: string
  readonly secrets: ClusterSecrets
  readonly admit: (lsn: bigint, origins: Origins) => Promise<void>
  readonly discard: (source: Source) => Promise<void>
  readonly signal: AbortSignal
}

function commandsOf({ slot, source }: Lease, options: CommandOptions): Buffer {
  const name = `${slotCopyPrefix}reader_${randomBytes(8).toString('hex')}`
  const copied = [source.copy, name, 'true', slot.plugin].map(quoteString).join()
  const list = Array.from(options, ([key, value]) => `${quoteIdentifier(key)} ${value && quoteString(value)}`)
  return Buffer.concat([
    query(`SELECT FROM pg_catalog.pg_copy_logical_replication_slot(${copied})`),
    query(`START_REPLICATION SLOT ${name} LOGICAL ${source.skipTo} (${list.join()})`),
  ])
}

const unavailable = ({ node }: Source, cause?: unknown): AllwriteError =>
  new AllwriteError('unavailable', `lost the connection to node n${node}, which has the slot's changes`, { cause })

async function connectTo({ lease: { source }, database, settings, secrets, signal }: ReaderOptions) {
  const output = Object.entries(JSON.parse(Buffer.from(settings, 'hex').toString()) as Record<string, string>)
  using login = timeLimit(signal, loginMsMax)
  return await withAgentPassword(secrets, (password) =>
    connectBackend({
      socketPath: source.socketPath,
      user: agentRole,
      database,
      credentials: { kind: 'password', password },
      // The client's backpressure must not time the server out. The maximum is faster than no timeout (capture.ts).
      settings: [...captureSettings, ...output, ['wal_sender_timeout', '2147483647']],
      signal: login.signal,
    }),
  )
}

/** Yields the events of each piece that the server sends. The first yield shows that the stream has started. */
export async function* readChanges(options: ReaderOptions): AsyncGenerator<readonly ReadEvent[], void> {
  const { lease, start, secrets, signal } = options
  const dialect = dialectOf(lease.slot.plugin, options.options)
  let events: ReadEvent[] = []
  const origins = new Map<number, bigint>()
  const translator = new Translator({
    dialect,
    isVisible: createChangeFilter(lease.slot.plugin),
    token: labelToken(secrets),
    start,
    emit(event) {
      events.push(event)
      if (event.kind !== 'progress' && event.origin > 0) origins.set(event.origin, event.commit)
    },
  })
  let isStreaming = false
  let received = 0n
  const split = createMessageSplitter((type, bytes, at, end) => {
    if (type === typeByte('E')) throw errorOfResponse(bytes.subarray(at, end))
    if (type === typeByte('W')) isStreaming = true
    if (type === typeByte('N') && translator.hasStarted)
      events.push({ kind: 'notice', message: frame('N', bytes.subarray(at, end)) })
    if (type !== typeByte('d')) return
    if (bytes[at] === typeByte('w')) translator.push(Buffer.from(bytes.subarray(at + headerBytes, end)))
    const lsn = bytes.readBigUInt64BE(at + 1)
    if (lsn > received) received = lsn
  })

  const { socket } = await connectTo(options)
  /** Undefined while the caller, and not the server, is slow. */
  let silentIntervals: number | undefined = 0
  const close = (): void => void socket.destroy()
  const timer = setInterval(() => {
    if (silentIntervals !== undefined && ++silentIntervals > silentIntervalsMax) close()
    else if (isStreaming && !socket.writableNeedDrain) socket.write(standbyStatusUpdate(received, Date.now(), true))
  }, statusEveryMs)
  signal.addEventListener('abort', close)
  try {
    signal.throwIfAborted()
    socket.write(commandsOf(lease, dialect.options))
    for await (const chunk of socket as AsyncIterable<Buffer>) {
      silentIntervals = undefined
      split(chunk)
      const last = events.findLast((event) => event.kind !== 'notice')
      if (last !== undefined) await options.admit(last.lsn, origins)
      if (isStreaming) yield events
      events = []
      silentIntervals = 0
    }
    throw unavailable(lease.source)
  } catch (error) {
    if (error instanceof UnlabelledChangeError) await options.discard(lease.source)
    if (signal.aborted) return
    throw error instanceof AllwriteError ? error : unavailable(lease.source, error)
  } finally {
    clearInterval(timer)
    signal.removeEventListener('abort', close)
    close()
  }
}
