/**
 * An ordinary client session on a node, for the cluster's own processes. It can log in with SCRAM keys and a proxy token,
 * as a pool does. The `pg` driver cannot do that.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { bindUnnamed, executeUnnamed, textParameters } from '../wire/pgwire/batches.ts'
import { parseErrorFields } from '../wire/pgwire/errors.ts'
import { parse, sync, terminate } from '../wire/pgwire/messages.ts'
import type { ScramCredentials } from '../wire/pgwire/scram-client.ts'
import { ClosedError, createByteReader, type ByteReader } from './byte-reader.ts'
import { loginToNode, type NodeAddress, type NodeLogin } from './node-login.ts'
import { proxyRole, proxyTokenParameter, signProxyToken, type ProxyKeys } from './proxy-token.ts'

export interface SessionLogin {
  readonly user: string
  readonly credentials: ScramCredentials
  readonly database: string
  readonly applicationName: string
}

type NodePort = Omit<NodeAddress, 'preamble'>

/** These override the defaults of the role and the database. The search path keeps users' functions out of the queries. */
const settings = Object.entries({
  client_encoding: 'UTF8',
  search_path: 'pg_catalog, pg_temp',
  default_transaction_isolation: 'read committed',
  client_min_messages: 'notice',
  quote_all_identifiers: 'off',
  'allwrite.process_ids': 'cluster',
})

/** Ends each statement, so that monitoring can tell it from those of clients (core/activity/internal-sql.ts). */
const ownSqlComment = '\n/* allwrite.internal */'

const messageBytesMax = 64 * 1024 * 1024

export class NodeSession implements Disposable {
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
   * Logs in. The token tells the node that the caller has already applied pg_hba.conf.
   * @throws AllwriteError unavailable if the node accepts no session now; postgres if it rejects this login
   */
  static async open(node: NodePort, login: SessionLogin, vouchKey: Buffer): Promise<NodeSession> {
    const { user, credentials, database, applicationName } = login
    const parameters = [
      ['user', user],
      ['database', database],
      ['application_name', applicationName],
      [proxyTokenParameter, signProxyToken(vouchKey, { user, database, connection: '' }, Date.now())],
      ...settings,
    ] as const
    return new NodeSession(await loginToNode({ ...node, preamble: new Uint8Array() }, parameters, credentials))
  }

  /** Logs in with the proxies' role. */
  static openAsProxy(node: NodePort, database: string, { password, vouchKey }: ProxyKeys): Promise<NodeSession> {
    const credentials = { kind: 'password', password } as const
    return NodeSession.open(node, { user: proxyRole, credentials, database, applicationName: 'allwrite' }, vouchKey())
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
        Buffer.concat([
          parse('', sql + ownSqlComment),
          bindUnnamed('', textParameters(...bytes)),
          executeUnnamed,
          sync,
        ]),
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

  [Symbol.dispose](): void {
    this.close()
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
        throw new AllwriteError('too_large', 'the result is too large')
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
