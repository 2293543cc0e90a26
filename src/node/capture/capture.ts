/**
 * The agent's replication connection. It reads the local server's logical decoding stream, and hands over each
 * transaction's changes when its capture message arrives.
 *
 * Contract
 * - `nonce()` creates a token, or accepts one that is equally unguessable. After the backend's capture call has
 *   returned a transaction ID, `captured(nonce)` resolves with all changes of that transaction. They are undefined if
 *   it made no replicated changes. The caller must then dispose of the change log. Alternatively, `discard(nonce)`
 *   abandons the capture, whether or not its message has arrived.
 * - The slot is temporary. It disappears with this connection, so it never retains WAL afterwards (TRAPS, Capture).
 * - The connection is never re-established, because the changes already streamed for running transactions would be
 *   missing. Its loss is fatal, and the agent restarts (`onLost`). Sessions that wait for changes then lose their
 *   connections, like all others.
 * - Some rows cannot be decoded, because their text form exceeds what PostgreSQL can send. `onUnreadable` receives
 *   their transaction before the loss is reported anywhere else, because a retry on the next node would take that node
 *   down too.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import type { Socket } from 'node:net'
import { join } from 'node:path'
import { receiveChunks } from '../../wire/direct-io.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import { rowSettings } from '../catalog/sql/value-settings.ts'
import { createMessageSplitter, standbyStatusUpdate } from '../../wire/pgoutput/copy-stream.ts'
import { parseErrorFields } from '../../wire/pgwire/errors.ts'
import { createDecoder, type StreamedTransaction } from './decoder.ts'
import type { ReadRelation } from './keys.ts'

/** The interval at which the slot's confirmed position advances, in ms. It bounds the retained WAL. */
const statusMs = 1_000

export interface Capture {
  /** An LSN that the stream has passed. Any transaction that starts later writes its WAL after it. */
  readonly passed: bigint
  nonce(given?: string): string
  discard(nonce: string): void
  captured(nonce: string): Promise<CapturedTransaction>
  /** Requests a reply, and resolves when anything arrives on the stream. Rejects if the connection is lost. */
  ping(): Promise<void>
  close(): void
}

export interface CapturedTransaction {
  readonly xid: bigint
  readonly changes: StreamedTransaction | undefined
  /** Set if the server has not streamed all of the changes. The transaction must not commit. */
  readonly incomplete?: true
  /** The tables that the transaction read, if it is SERIALIZABLE. */
  readonly reads: readonly ReadRelation[] | undefined
}

/** The slot of the first database, which is created before the node has clients. */
export const firstCaptureSlot = 'allwrite'

export interface CaptureOptions {
  /** An authenticated `replication=database` connection, ready for a query. */
  readonly socket: Socket
  readonly slot: string
  /** If set, the slot starts as a copy of another one, and the stream omits the commits before `lsn`. */
  readonly from?: { readonly slot: string; readonly lsn: string } | undefined
  readonly publication: string
  readonly spoolDir: string
  /** Returns Unix time in ms. Used only for the server's statistics. */
  readonly wallClock: () => number
  readonly onLost: (error: Error) => void
  /** Called if the server could not decode a change of this transaction. */
  readonly onUnreadable: (xid: number, error: Error) => Promise<void>
  readonly onTripwire: (what: string, xid: number) => void
  readonly onCommit: (transaction: StreamedTransaction) => void
  /** Receives {@link Capture.passed} after each read. */
  readonly onPassed?: (lsn: bigint) => void
  /** See the decoder's `onGrown` event. */
  readonly onGrown: (transaction: StreamedTransaction) => void
}

interface Watch {
  readonly promise: Promise<CapturedTransaction>
  readonly resolve: (captured: CapturedTransaction) => void
  readonly reject: (error: Error) => void
}

/**
 * Creates a generator of unguessable tokens, which are needed because any user can emit a logical message. Random bytes
 * are fetched in bulk, because each fetch costs more than formatting a token.
 */
const createTokens = (): (() => string) => {
  const tokenBytes = 12
  let pool = Buffer.alloc(0)
  let at = 0
  return () => {
    if (at + tokenBytes > pool.length) {
      pool = randomBytes(tokenBytes * 256)
      at = 0
    }
    at += tokenBytes
    return pool.toString('hex', at - tokenBytes, at)
  }
}

const queryMessage = (sql: string): Buffer => {
  const body = Buffer.from(`${sql}\0`)
  const head = Buffer.alloc(5)
  head.write('Q', 0)
  head.writeUInt32BE(4 + body.length, 1)
  return Buffer.concat([head, body])
}

/**
 * Converts an ErrorResponse into an error.
 * @param start the offset of the message body
 */
const serverError = (bytes: Buffer, start: number, end: number): AllwriteError => {
  const { message, sqlState } = parseErrorFields(bytes.subarray(start, end))
  return new AllwriteError('postgres', `capture: ${message}`, { sqlState })
}

/**
 * Whether a WAL sender's error means that it cannot decode a change: `invalid memory alloc request size`, the string buffer
 * limit, out of memory, or a write between a speculative insertion and its confirmation.
 */
const isUnreadable = ({ sqlState }: AllwriteError): boolean => /^(?:XX000|54000|53200)$/.test(sqlState)

/** Parses the result of `allwrite.serializable_reads()`. The nonce proves that it is genuine. */
const parseReads = (json: string): readonly ReadRelation[] => JSON.parse(json) as readonly ReadRelation[]

/**
 * Parses the search path and omits the session's temporary schema, whose name belongs to a different session on another
 * server.
 */
const parseSearchPath = (hex: string): readonly string[] =>
  (JSON.parse(Buffer.from(hex, 'hex').toString()) as readonly string[]).filter((name) => !/^pg_temp(_|$)/.test(name))

/**
 * Parses the captured settings: the values of `rowSettings`, and then the custom settings that indexes read.
 * @returns those that differ from the settings of the agent's sessions
 */
const parseSettings = (hex: string): Readonly<Record<string, string>> => {
  const values = JSON.parse(Buffer.from(hex, 'hex').toString()) as readonly (string | Record<string, string> | null)[]
  const changed = Object.entries(rowSettings).flatMap(([name, usual], i) => {
    const value = values[i]
    return typeof value !== 'string' || value === usual ? [] : [[name, value] as const]
  })
  return { ...Object.fromEntries(changed), ...values.find((value) => typeof value === 'object') }
}

export const startCapture = async (options: CaptureOptions): Promise<Capture> => {
  const { socket } = options
  const watches = new Map<string, Watch>()
  const pending = new Map<string, Promise<CapturedTransaction>>()
  const randomToken = createTokens()
  let lastLsn = 0n
  let closing = false
  /** Once the capture is closed, the error with which all later requests are rejected. */
  let over: Error | undefined
  let pinged: PromiseWithResolvers<void> | undefined
  let onControl: ((type: number, bytes: Buffer, start: number, end: number) => void) | undefined

  const decoder = createDecoder(
    {
      onCapture({ nonce, xid, incomplete, reads, searchPath, settings }, changes) {
        const watch = watches.get(nonce)
        // Ignore an unknown nonce. Any user can emit a message with this prefix.
        if (watch === undefined) return
        watches.delete(nonce)
        if (changes !== undefined) {
          changes.sealed = true
          if (searchPath !== undefined) changes.searchPath = parseSearchPath(searchPath)
          if (settings !== undefined) changes.settings = parseSettings(settings)
        }
        watch.resolve({
          xid,
          changes,
          reads: reads === undefined ? undefined : parseReads(reads),
          ...(incomplete ? { incomplete } : {}),
        })
      },
      onCommit: options.onCommit,
      onGrown: options.onGrown,
      onTripwire: options.onTripwire,
    },
    (xid) => join(options.spoolDir, `spool.${xid}`),
  )

  const rejectAll = (error: Error): void => {
    for (const watch of watches.values()) watch.reject(error)
    watches.clear()
    pinged?.reject(error)
    pinged = undefined
  }

  const lost = (error: Error): void => {
    if (closing) return
    closing = true
    clearInterval(timer)
    socket.destroy()
    const { current } = decoder
    const reported =
      current !== undefined && error instanceof AllwriteError && isUnreadable(error)
        ? options.onUnreadable(current, error)
        : Promise.resolve()
    pinged?.reject(error)
    pinged = undefined
    void reported.finally(() => options.onLost(error))
  }

  const copyData = (bytes: Buffer, start: number, end: number): void => {
    if (pinged !== undefined) {
      pinged.resolve()
      pinged = undefined
    }
    if (bytes[start] === 0x77) {
      const at = bytes.readBigUInt64BE(start + 1)
      if (at > lastLsn) lastLsn = at
      decoder.message(bytes, start + 25, end, Number(at))
    } else if (bytes[start] === 0x6b) {
      const at = bytes.readBigUInt64BE(start + 1)
      if (at > lastLsn) lastLsn = at
      if (bytes[start + 17] === 1) socket.write(standbyStatusUpdate(lastLsn, options.wallClock()))
    }
  }

  const cut = createMessageSplitter((type, bytes, start, end) => {
    if (type === 0x64) return copyData(bytes, start, end)
    if (onControl !== undefined) return onControl(type, bytes, start, end)
    if (type === 0x45) throw serverError(bytes, start, end)
  })
  receiveChunks(socket, (chunk) => {
    try {
      cut(chunk)
      options.onPassed?.(lastLsn)
    } catch (error) {
      lost(error as Error)
    }
  })
  socket.on('error', (error) => lost(error))
  socket.on('close', () => lost(new AllwriteError('postgres', 'the server closed the capture connection')))

  /** Runs a command and waits for the message type that ends it: ReadyForQuery or CopyBothResponse. */
  const command = async (sql: string, endType: number): Promise<void> => {
    const { promise, resolve, reject } = Promise.withResolvers<void>()
    onControl = (type, bytes, start, end) => {
      if (type === 0x45) reject(serverError(bytes, start, end))
      else if (type === endType) resolve()
    }
    socket.write(queryMessage(sql))
    const closed = (): void => reject(new AllwriteError('postgres', 'the server closed the capture connection'))
    socket.once('close', closed)
    try {
      await promise
    } finally {
      socket.removeListener('close', closed)
      onControl = undefined
    }
  }

  const timer = setInterval(() => {
    if (lastLsn > 0n) socket.write(standbyStatusUpdate(lastLsn, options.wallClock()))
  }, statusMs)

  const stop = (): void => {
    closing = true
    clearInterval(timer)
    socket.destroy()
  }

  const readyForQuery = 0x5a
  const copyBoth = 0x57
  const begin = async (): Promise<void> => {
    // The socket shows if the agent dies, and a timeout would depend on the wall clock, which may jump. Use the
    // maximum, 24 days, instead of disabling it. Without a timeout, the server checks for replies after every message
    // that it sends (WalSndWriteData).
    await command('SET wal_sender_timeout = 2147483647', readyForQuery)
    // A session-level setting for this connection only (TRAPS). Each change is streamed as soon as its WAL is flushed.
    await command('SET debug_logical_replication_streaming = immediate', readyForQuery)
    const { slot, from, publication } = options
    // A new slot waits for the open write transactions of all databases. A copy does not, and belongs to its creator's database.
    await command(
      from === undefined
        ? `CREATE_REPLICATION_SLOT "${slot}" TEMPORARY LOGICAL pgoutput (SNAPSHOT 'nothing')`
        : `SELECT FROM pg_catalog.pg_copy_logical_replication_slot('${from.slot}', '${slot}', true)`,
      readyForQuery,
    )
    await command(
      `START_REPLICATION SLOT "${slot}" LOGICAL ${from?.lsn ?? '0/0'} (proto_version '4', publication_names '"${publication}"', ` +
        `streaming 'on', messages 'true', origin 'none')`,
      copyBoth,
    )
  }

  socket.resume()
  try {
    await begin()
  } catch (error) {
    // Report a startup failure to the caller. `onLost` is only for later failures.
    stop()
    throw error
  }

  return {
    get passed() {
      return lastLsn
    },
    nonce(nonce = randomToken()) {
      const { promise, resolve, reject } = Promise.withResolvers<CapturedTransaction>()
      // A session that has ended may never await this promise, so its rejection must not be unhandled.
      promise.catch(() => undefined)
      if (over === undefined) watches.set(nonce, { promise, resolve, reject })
      else reject(over)
      pending.set(nonce, promise)
      return nonce
    },
    discard(nonce) {
      watches.delete(nonce)
      const promise = pending.get(nonce)
      pending.delete(nonce)
      // If the message has already arrived, no other code will dispose of the log.
      promise?.then(
        ({ changes }) => changes?.log.dispose(),
        () => undefined,
      )
    },
    captured(nonce) {
      const promise = pending.get(nonce)
      assert(promise !== undefined, 'each nonce has at most one waiter')
      pending.delete(nonce)
      return promise
    },
    ping() {
      if (pinged === undefined) {
        pinged = Promise.withResolvers()
        if (closing) pinged.reject(new AllwriteError('unavailable', 'the capture connection was closed'))
        else socket.write(standbyStatusUpdate(lastLsn, options.wallClock(), true))
      }
      return pinged.promise
    },
    close() {
      stop()
      over = new AllwriteError('unavailable', 'the capture connection was closed')
      rejectAll(over)
    },
  }
}
