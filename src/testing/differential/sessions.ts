/**
 * The client sessions of one history on one side, which is either the cluster or the plain server.
 *
 * @module
 */
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import pg from 'pg'
import { from as copyFrom, to as copyTo } from 'pg-copy-streams'
import { fieldsOf } from '../errors.ts'
import type { Port, Statement, Step } from './history.ts'

/** The time after which a request counts as hung, ms. */
const requestMsMax = 120_000

/** Opens a session that sees every earlier commit, and that returns all values as text. */
export const connect = async (url: string): Promise<pg.Client> => {
  const client = new pg.Client({
    connectionString: url,
    options: '-c allwrite.consistency=cluster -c search_path=h -c jit=off',
    query_timeout: requestMsMax,
    types: { getTypeParser: () => (text: string) => text },
  })
  // The next request reports a lost connection.
  client.on('error', () => undefined)
  await client.connect()
  return client
}

/** Returns the rows of a query. NULL becomes ''. */
export const rowsOf = async (client: pg.Client, text: string): Promise<string[][]> =>
  (await client.query<(string | null)[]>({ text, rowMode: 'array' })).rows.map((row) => row.map((value) => value ?? ''))

/** A request with the data of its COPY. */
export interface Request extends Statement {
  readonly input?: Buffer
}

/** Adds the data to a COPY request. If an earlier failure has left the data's types missing, the data is empty. */
export const withInput = async (client: pg.Client, statement: Statement): Promise<Request> => {
  if (statement.data === undefined) return statement
  const stream = client.query(copyTo(statement.data))
  const input = await buffer(stream).catch(() => Buffer.alloc(0))
  // This stream never calls the callback that stops the client's timer, which would keep the process alive.
  Reflect.get(stream, 'callback')?.()
  return { ...statement, input }
}

export interface Outcome {
  /** `ok`, or the SQLSTATE. */
  readonly code: string
  readonly message: string
  /** The command tags and the rows. */
  readonly lines: readonly string[]
  readonly changedRows: boolean
}

const send = async (client: pg.Client, { sql, input }: Request, extended: boolean): Promise<Outcome> => {
  try {
    if (input !== undefined) {
      const copy = client.query(copyFrom(sql))
      await pipeline(Readable.from([input]), copy)
      return { code: 'ok', message: '', lines: [`COPY ${copy.rowCount}`], changedRows: copy.rowCount > 0 }
    }
    const query = { text: sql, rowMode: 'array' as const, ...(extended ? { queryMode: 'extended' } : {}) }
    const results = [await client.query(query)].flat()
    const lines = results.flatMap(({ command, rowCount, rows }, i) =>
      [`${command} ${rowCount ?? ''}`, ...rows.map((row) => JSON.stringify(row))].map((line) => `${i + 1}: ${line}`),
    )
    return {
      code: 'ok',
      message: '',
      lines,
      changedRows: results.some(({ command, rowCount }) => command !== 'SELECT' && (rowCount ?? 0) > 0),
    }
  } catch (thrown) {
    const { code, message, detail } = fieldsOf(thrown)
    return { code: code || 'no response', message: `${message} ${detail}`.trim(), lines: [], changedRows: false }
  }
}

export class Sessions implements AsyncDisposable {
  readonly #urlOf: (port: Port) => string
  readonly #settings: readonly Statement[]
  readonly #clients = new Map<string, pg.Client>()

  constructor(urlOf: (port: Port) => string, settings: readonly Statement[]) {
    this.#urlOf = urlOf
    this.#settings = settings
  }

  /** Returns the session of one of a step's clients, which is opened on first use. */
  async clientOf({ port, admin }: Pick<Step, 'port' | 'admin'>, number = 0): Promise<pg.Client> {
    const key = `${port} ${admin ? 'admin' : number}`
    const known = this.#clients.get(key)
    if (known !== undefined) return known
    const client = await connect(this.#urlOf(port))
    this.#clients.set(key, client)
    if (!admin) for (const { sql } of this.#settings) await client.query(sql)
    return client
  }

  /** Sends each client's requests in order, with all clients at once. Returns the outcomes in the order of `requests`. */
  async run(step: Step, requests: readonly Request[]): Promise<Outcome[]> {
    const numbers = [...new Set(requests.map(({ client }) => client))]
    const clients: pg.Client[] = []
    for (const number of numbers) clients.push(await this.clientOf(step, number))
    const outcomes: Outcome[] = []
    await Promise.all(
      clients.map(async (client, at) => {
        for (const [i, request] of requests.entries())
          if (request.client === numbers[at]) outcomes[i] = await send(client, request, step.form === 'extended')
      }),
    )
    return outcomes
  }

  /** Closes the sessions of one port. */
  async leave(port: Port): Promise<void> {
    for (const [key, client] of this.#clients)
      if (key.startsWith(`${port} `) && this.#clients.delete(key)) await client.end()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#clients.values()].map((client) => client.end()))
  }
}
