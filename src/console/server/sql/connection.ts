/**
 * An ordinary client session on a node, under a viewer's role. It logs in with the viewer's SCRAM keys, as a pool does,
 * so the console stores no passwords. The `pg` driver cannot do that.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { ClosedError, createByteReader, type ByteReader } from '../../../login/byte-reader.ts'
import { loginToNode, type NodeLogin } from '../../../login/node-login.ts'
import { proxyTokenParameter, signProxyToken } from '../../../login/proxy-token.ts'
import { bindUnnamed, executeUnnamed, textParameters } from '../../../wire/pgwire/batches.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { parse, sync, terminate } from '../../../wire/pgwire/messages.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { NodeSnapshot } from '../cluster.ts'

export const applicationName = 'allwrite console'

/** These override the defaults of the role and the database. The search path keeps users' functions out of the queries. */
const settings = Object.entries({
  application_name: applicationName,
  client_encoding: 'UTF8',
  search_path: 'pg_catalog, pg_temp',
  default_transaction_isolation: 'read committed',
  client_min_messages: 'notice',
  quote_all_identifiers: 'off',
  'allwrite.process_ids': 'cluster',
})

const messageBytesMax = 64 * 1024 * 1024

export class Connection {
  readonly #socket: NodeLogin['socket']
  readonly #reader: ByteReader
  /** The messages of the notices from the latest query. */
  notices: readonly string[] = []

  private constructor({ socket, leftover }: NodeLogin) {
    this.#socket = socket
    socket.unshift(leftover)
    this.#reader = createByteReader(socket)
    socket.resume()
  }

  /**
   * Logs in. The token tells the node that pg_hba.conf was already applied to the browser's address.
   * @throws AllwriteError unavailable if the node accepts no session now; postgres if it rejects this login
   */
  static async open(
    node: NodeSnapshot,
    { user, credentials }: SqlIdentity,
    database: string,
    vouchKey: Buffer,
  ): Promise<Connection> {
    const token = signProxyToken(vouchKey, { user, database, connection: '' }, Date.now())
    const parameters = [['user', user], ['database', database], [proxyTokenParameter, token], ...settings] as const
    return new Connection(await loginToNode({ ...node.client, preamble: new Uint8Array() }, parameters, credentials))
  }

  /** False if the connection is closed, or if the node has sent a message while it was idle, such as a FATAL error. */
  get isUsable(): boolean {
    return !this.#reader.gone.aborted && this.#reader.unread === 0
  }

  /**
   * Runs a statement that returns one JSON value. Only one query may run at a time.
   * @param signal closes the connection when it aborts
   * @throws AllwriteError postgres with the server's error; unavailable if the connection is lost
   */
  async query<Result>(sql: string, values: readonly string[], signal?: AbortSignal): Promise<Result> {
    const abort = (): void => void this.#socket.destroy()
    signal?.addEventListener('abort', abort)
    if (signal?.aborted) abort()
    try {
      const bytes = values.map((value) => Buffer.from(value).toString('latin1'))
      this.#socket.write(
        Buffer.concat([parse('', sql), bindUnnamed('', textParameters(...bytes)), executeUnnamed, sync]),
      )
      return JSON.parse(await this.#readResult()) as Result
    } catch (thrown) {
      if (!(thrown instanceof ClosedError)) throw thrown
      throw new AllwriteError('unavailable', 'the node did not respond', { sqlState: '08006' })
    } finally {
      signal?.removeEventListener('abort', abort)
    }
  }

  close(): void {
    this.#socket.end(terminate, () => this.#socket.destroy())
  }

  async #readResult(): Promise<string> {
    const notices: string[] = []
    this.notices = notices
    let value = 'null'
    let error: AllwriteError | undefined
    for (;;) {
      const head = await this.#reader.read(5)
      const length = head.readUInt32BE(1) - 4
      if (length > messageBytesMax) {
        this.#socket.destroy()
        throw new AllwriteError('too_large', 'the result is too large for the console')
      }
      const body = await this.#reader.read(length)
      const type = head.toString('latin1', 0, 1)
      if (type === 'D' && body.readInt32BE(2) >= 0) value = body.toString('utf8', 6)
      if (type === 'N') notices.push(parseErrorFields(body).message)
      if (type === 'E') {
        const { severity, message, sqlState, detail, hint } = parseErrorFields(body)
        error = new AllwriteError('postgres', message, { sqlState, detail, hint })
        if (severity !== 'ERROR') throw error
      }
      if (type !== 'Z') continue
      if (error !== undefined) throw error
      return value
    }
  }
}
