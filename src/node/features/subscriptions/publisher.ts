/**
 * Connections to a subscription's publisher, for commands, the change stream and table copies. If the consumer stops
 * reading, the socket is paused, so buffers stay bounded.
 *
 * Failure: every operation rejects with an AllwriteError, which carries the publisher's message if there is one. An
 * unresponsive publisher causes a timeout. No message contains the connection string.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import { connect, settingsSql, type Login } from '../../../wire/libpq/connect.ts'
import { standbyStatusUpdate } from '../../../wire/pgoutput/copy-stream.ts'

/** The timeout for catalog queries, in ms. */
const answerMsMax = 90_000
/**
 * A stream that is silent for this many ms is dead. A reply is requested from the publisher every {@link
 * statusEveryMs}.
 */
const silentMsMax = 60_000
export const statusEveryMs = 10_000
/** The number of buffered bytes at which the socket is paused. A single message may be larger. */
const unreadBytesMax = 1024 * 1024

/** The low-level connection of a node-postgres client, which exposes the COPY messages. */
interface Wire {
  readonly stream: { pause(): void; resume(): void; destroy(): void }
  on(event: 'copyData', listener: (message: { readonly chunk: Buffer }) => void): void
  on(event: 'replicationStart', listener: () => void): void
  sendCopyFromChunk(chunk: Buffer): void
}

const asText: pg.CustomTypesConfig = { getTypeParser: () => (value: string) => value }

const wireOf = (client: pg.Client): Wire => (client as unknown as { readonly connection: Wire }).connection

/** Returns a query with a timeout. */
const bounded = (text: string): pg.QueryConfig =>
  ({ text, types: asText, query_timeout: answerMsMax }) as pg.QueryConfig

export interface Publisher {
  /**
   * Runs SQL or a replication command, and returns the rows in text format.
   * @throws AllwriteError with the publisher's SQLSTATE
   */
  query(sql: string): Promise<readonly Readonly<Record<string, string | null>>[]>
  /**
   * Like `query`, but without a timeout, for commands that wait for other sessions on the publisher. For example,
   * creating a slot waits for all open transactions. Only closing the connection interrupts it.
   */
  await(command: string): ReturnType<Publisher['query']>
  /**
   * Runs COPY … TO STDOUT and yields its output in pieces.
   * @throws the same errors as `query`
   */
  copyOut(sql: string): AsyncIterable<Buffer>
  /**
   * Runs START_REPLICATION and resolves when the stream has started. The connection cannot be used for anything else
   * afterwards.
   * @throws the same errors as `query`
   */
  stream(command: string): Promise<ChangeStream>
  /** Closes the connection and interrupts any running operation. */
  close(): void
}

export type StreamItem =
  | { readonly kind: 'change'; readonly bytes: Buffer }
  /** The publisher has sent everything up to this LSN. */
  | { readonly kind: 'keepalive'; readonly lsn: bigint }

export interface ChangeStream {
  /**
   * Returns the next item.
   * @throws AllwriteError if the stream has ended, or if nothing, not even a keepalive, arrived for {@link silentMsMax}
   */
  next(): Promise<StreamItem>
  /** Whether an item has arrived and has not been read yet. */
  readonly ready: boolean
  /** Tells the publisher that it need not resend changes before this LSN. */
  confirm(lsn: bigint): void
}

const fromPublisher = (thrown: unknown): AllwriteError => {
  if (thrown instanceof AllwriteError) return thrown
  const { message, code, detail, hint } = thrown as Error & Partial<Record<'code' | 'detail' | 'hint', string>>
  const sqlState = typeof code === 'string' && /^[0-9A-Z]{5}$/.test(code) ? code : '08006'
  return new AllwriteError('unavailable', message, { sqlState, detail, hint })
}

const lost = (why: string): AllwriteError => new AllwriteError('unavailable', why, { sqlState: '08006' })

interface PublisherLogin extends Login {
  /** Whether the server must request a password. */
  readonly needsPassword: boolean
}

/**
 * Connects to the first server that accepts the connection.
 * @throws AllwriteError from the last server that was tried
 */
export const connectPublisher = async (login: PublisherLogin): Promise<Publisher> => {
  if (login.needsPassword && login.conninfo.password === undefined) {
    throw new AllwriteError('unsupported', 'password is required', {
      sqlState: '2F003',
      detail: 'Non-superusers must provide a password in the connection string.',
    })
  }
  const { client, askedForPassword } = await connect({ ...login, replication: true }).catch((error: unknown) => {
    throw fromPublisher(error)
  })
  try {
    if (login.needsPassword && !askedForPassword) {
      throw new AllwriteError('unsupported', 'password is required', {
        sqlState: '2F003',
        detail: 'Non-superuser cannot connect if the server does not request a password.',
        hint: "Target server's authentication method must be changed, or set password_required=false in the subscription parameters.",
      })
    }
    await client.query(bounded(settingsSql))
    return publisherOf(client)
  } catch (error) {
    wireOf(client).stream.destroy()
    throw fromPublisher(error)
  }
}

interface Queue {
  push(item: Buffer): void
  take(): Buffer | undefined
  readonly ready: boolean
  arrived(): Promise<void>
}

const publisherOf = (client: pg.Client): Publisher => {
  const wire = wireOf(client)
  let ended: AllwriteError | undefined
  const onEnded = new Set<() => void>()
  const end = (error: AllwriteError): void => {
    ended ??= error
    for (const listener of onEnded) listener()
  }
  client.on('error', (error: Error) => end(fromPublisher(error)))
  client.on('end', () => end(lost('publisher closed the connection')))

  /** Creates a FIFO queue that pauses the socket while it is full. */
  const queueOf = (): Queue => {
    let items: Buffer[] = []
    /** The oldest items, in reverse order. `shift` would move all items of a long array. */
    let oldest: Buffer[] = []
    let bytes = 0
    let wake: () => void = () => undefined
    onEnded.add(() => wake())
    return {
      push(item) {
        items.push(item)
        bytes += item.length
        if (bytes > unreadBytesMax) wire.stream.pause()
        wake()
      },
      take() {
        if (oldest.length === 0) [oldest, items] = [items.toReversed(), []]
        const item = oldest.pop()
        if (item === undefined) return undefined
        bytes -= item.length
        if (bytes <= unreadBytesMax) wire.stream.resume()
        return item
      },
      get ready() {
        return oldest.length + items.length > 0
      },
      arrived: () => new Promise((resolve) => (wake = resolve)),
    }
  }

  const run = async (config: pg.QueryConfig) => {
    try {
      return (await client.query<Record<string, string | null>>(config)).rows
    } catch (error) {
      throw fromPublisher(error)
    }
  }

  return {
    query: (sql) => run(bounded(sql)),
    await: (text) => run({ text, types: asText }),
    async *copyOut(sql) {
      const queue = queueOf()
      wire.on('copyData', ({ chunk }) => queue.push(Buffer.from(chunk)))
      let over = false
      let failed: unknown
      void client
        .query(sql)
        .catch((error: unknown) => (failed = error))
        .then(() => {
          over = true
          // Wake up the consumer.
          queue.push(Buffer.alloc(0))
        })
      for (;;) {
        const piece = queue.take()
        if (piece !== undefined) {
          if (piece.length > 0) yield piece
          continue
        }
        if (failed !== undefined) throw fromPublisher(failed)
        if (over) return
        if (ended !== undefined) throw ended
        if (!(await withinMs(queue.arrived(), silentMsMax))) throw lost('publisher did not respond')
      }
    },
    async stream(command) {
      const queue = queueOf()
      let receivedMs = performance.now()
      let confirmed = 0n
      const sendStatus = (reply: boolean): void =>
        // pg frames the chunk itself.
        wire.sendCopyFromChunk(standbyStatusUpdate(confirmed, Date.now(), reply).subarray(5))
      wire.on('copyData', ({ chunk }) => {
        receivedMs = performance.now()
        // The keepalive requests a reply.
        if (chunk[0] === 0x6b && chunk[17] === 1) sendStatus(false)
        queue.push(Buffer.from(chunk))
      })
      const started = new Promise<void>((resolve) => wire.on('replicationStart', resolve))
      const failed = client.query(command).then(
        () => end(lost('publisher ended the replication stream')),
        (error: unknown) => end(fromPublisher(error)),
      )
      await Promise.race([started, failed])
      if (ended !== undefined) throw ended
      const timer = setInterval(() => {
        if (ended !== undefined) return clearInterval(timer)
        sendStatus(true)
        if (performance.now() - receivedMs > silentMsMax) {
          end(lost('publisher did not respond'))
          wire.stream.destroy()
        }
      }, statusEveryMs)
      onEnded.add(() => clearInterval(timer))
      return {
        get ready() {
          return queue.ready
        },
        async next() {
          for (;;) {
            const piece = queue.take()
            if (piece !== undefined) {
              if (piece[0] === 0x77) return { kind: 'change', bytes: piece.subarray(25) }
              if (piece[0] === 0x6b) return { kind: 'keepalive', lsn: piece.readBigUInt64BE(1) }
              continue
            }
            if (ended !== undefined) throw ended
            await queue.arrived()
          }
        },
        confirm(lsn) {
          if (lsn <= confirmed) return
          confirmed = lsn
          sendStatus(false)
        },
      }
    },
    close() {
      end(lost('the connection to the publisher was closed'))
      // Do not wait for the server's response.
      void client.end().catch(() => undefined)
      setTimeout(() => wire.stream.destroy(), 1_000).unref()
    },
  }
}

const withinMs = async (work: Promise<void>, msMax: number): Promise<boolean> => {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<false>((resolve) => (timer = setTimeout(() => resolve(false), msMax)))
  try {
    return await Promise.race([work.then(() => true), late])
  } finally {
    clearTimeout(timer)
  }
}
