/**
 * A logical replication client for tests. It runs replication commands and receives a change stream, and the test
 * decides how far to confirm it.
 *
 * @module
 */
import pg from 'pg'
import { standbyStatusUpdate } from '../wire/pgoutput/copy-stream.ts'
import { MessageType, parseRelation, parseRowChange } from '../wire/pgoutput/messages.ts'
import { until } from './wait.ts'

/** One row change from a pgoutput stream (protocol 1), with `schema.table` and the values as text. */
export interface Change {
  readonly kind: string
  readonly table: string
  readonly values: readonly (string | null)[]
}

export interface ReplicationClient extends AsyncDisposable {
  /** Runs a non-streaming command and returns its rows as text. */
  query(sql: string): Promise<readonly Readonly<Record<string, string | null>>[]>
  /** Starts streaming. A later error surfaces through `until` and `ended`. */
  start(command: string): void
  /** The XLogData payloads received so far, in order. */
  readonly payloads: readonly Buffer[]
  /** The LSN of the last payload received. */
  readonly lsn: bigint
  /** Confirms to the server that nothing up to this LSN needs to be sent again. */
  confirm(lsn: bigint): void
  /** Waits until `done` returns true. Throws if the stream fails first. */
  until(what: string, done: () => boolean): Promise<void>
  /** Resolves with the error that ended the stream, or the connection. */
  readonly ended: Promise<Error>
}

/** The part of node-postgres's underlying connection that carries CopyBoth messages. */
interface Wire {
  on(event: 'copyData', listener: (message: { readonly chunk: Buffer }) => void): void
  sendCopyFromChunk(chunk: Buffer): void
}

export interface ReplicationOptions {
  readonly user?: string
  readonly password?: string
  readonly options?: string
  readonly onData?: (lsn: bigint, data: Buffer) => void
  readonly onKeepalive?: (lsn: bigint) => void
}

/** Connects to a database for replication. */
export const connectReplication = async (url: string, login: ReplicationOptions = {}): Promise<ReplicationClient> => {
  const to = new URL(url)
  if (login.user !== undefined) to.username = login.user
  if (login.password !== undefined) to.password = login.password
  const config: pg.ClientConfig & { readonly replication: string } = {
    connectionString: to.href,
    replication: 'database',
    ...(login.options === undefined ? {} : { options: login.options }),
  }
  const client = new pg.Client(config)
  let onEnd: (error: Error) => void = () => undefined
  let failed: Error | undefined
  const ended = new Promise<Error>((resolve) => (onEnd = resolve))
  const fail = (error: Error): void => {
    failed ??= error
    onEnd(failed)
  }
  client.on('error', fail)
  client.on('end', () => fail(new Error('the connection ended')))
  await client.connect()
  const wire = (client as unknown as { readonly connection: Wire }).connection
  const payloads: Buffer[] = []
  let lsn = 0n
  wire.on('copyData', ({ chunk }) => {
    if (chunk[0] === 0x77) {
      payloads.push(Buffer.from(chunk.subarray(25)))
      lsn = chunk.readBigUInt64BE(1)
      login.onData?.(lsn, chunk.subarray(25))
    } else if (login.onKeepalive) login.onKeepalive(chunk.readBigUInt64BE(1))
    else if (chunk[17] === 1) confirm(0n)
  })
  // pg frames the chunk itself.
  const confirm = (at: bigint): void => wire.sendCopyFromChunk(standbyStatusUpdate(at, 0).subarray(5))
  return {
    async query(sql) {
      const { rows } = await client.query<Record<string, string | null>>(sql)
      return rows
    },
    start(command) {
      client.query(command).catch(fail)
    },
    payloads,
    get lsn() {
      return lsn
    },
    confirm,
    async until(what, done) {
      await until(what, () => done() || failed !== undefined)
      if (!done()) throw new Error(`before ${what}`, { cause: failed })
    },
    ended,
    async [Symbol.asyncDispose]() {
      await client.end().catch(() => undefined)
    },
  }
}

/** Returns true for an Origin message, which names a transaction's replication origin. */
export const isOrigin = (payload: Buffer): boolean => payload[0] === MessageType.origin

/** Extracts the row changes from a pgoutput stream (protocol 1). */
export const changesOf = (payloads: readonly Buffer[]): readonly Change[] => {
  const tables = new Map<number, string>()
  const changes: Change[] = []
  for (const payload of payloads) {
    const kind = String.fromCharCode(payload[0] ?? 0)
    if (payload[0] === MessageType.relation) {
      const relation = parseRelation(payload.subarray(5))
      tables.set(payload.readUInt32BE(1), `${relation.schema}.${relation.name}`)
    } else if ('IUD'.includes(kind)) {
      const change = parseRowChange(payload)
      const row = change.kind === 'delete' ? change.old : change.new
      const values = row.map((value) => (value == null ? null : Buffer.from(value).toString('utf8')))
      changes.push({ kind, table: tables.get(payload.readUInt32BE(1)) ?? '?', values })
    }
  }
  return changes
}
