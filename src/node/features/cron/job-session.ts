/**
 * The session in which a job runs: an ordinary client session on this node's port, as the job's role.
 *
 * The agent does not know the role's password. It therefore issues itself a receipt for a random one, and the login continues as for a
 * pool whose password has changed (ADR 96).
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../../core/errors.ts'
import { ClosedError, createByteReader, type ByteReader } from '../../../login/byte-reader.ts'
import { loginToNode, type NodeLogin } from '../../../login/node-login.ts'
import { deriveVouchKey, proxyTokenParameter, signProxyToken } from '../../../login/proxy-token.ts'
import { deriveReceiptKey, receiptParameter, signReceipt } from '../../../login/receipt.ts'
import { parseErrorFields, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { copyFail, query, Status, terminate } from '../../../wire/pgwire/messages.ts'
import { verifierOfPassword } from '../../../wire/pgwire/scram-client.ts'
import type { NodeServices } from '../../feature-api.ts'

/** The result of a run, in the words of `cron.job_run_details`. */
export interface Outcome {
  readonly status: 'succeeded' | 'failed'
  readonly message: string
}

export interface JobLogin {
  readonly role: string
  readonly roleOid: number
  readonly database: string
}

/** A message is read in parts of this many bytes, and only its first part is kept. */
const partBytes = 64 * 1024

/** DISCARD ALL removes neither custom settings nor the state of libraries such as dblink. */
const isCleanSql = `SELECT NOT (allwrite.has_unnamed_settings('{}')
  OR EXISTS (SELECT FROM allwrite.left_in_session() WHERE kind OPERATOR(pg_catalog.=) 'p'))`

const errorText = ({ severity, message, detail, hint, where }: ErrorFields): string =>
  Object.entries({ [severity]: message, DETAIL: detail, HINT: hint, CONTEXT: where })
    .flatMap(([label, text]) => (text === undefined ? [] : `${label}:  ${text}\n`))
    .join('')

export class JobSession {
  readonly #socket: NodeLogin['socket']
  readonly #reader: ByteReader
  #isIdle = true
  /** The first column of the latest row. */
  #value = ''
  /** The backend's PID on this server. */
  pid = 0

  private constructor({ socket, leftover }: NodeLogin) {
    this.#socket = socket
    socket.unshift(leftover)
    this.#reader = createByteReader(socket)
    socket.resume()
  }

  /** @throws AllwriteError unavailable if the node accepts no session now; postgres if it rejects this login */
  static async open(node: NodeServices, { role: user, roleOid: oid, database }: JobLogin): Promise<JobSession> {
    const { agentSecret } = node.secrets()
    const password = randomBytes(24).toString('hex')
    const verifier = verifierOfPassword(password, randomBytes(16), 1)
    const token = signProxyToken(deriveVouchKey(agentSecret), { user, database, connection: '' }, Date.now())
    const parameters = [
      ...Object.entries({ user, database, application_name: 'pg_cron', client_encoding: 'UTF8' }),
      receiptParameter(signReceipt(deriveReceiptKey(agentSecret), user, { oid, verifier })),
      [proxyTokenParameter, token] as const,
    ]
    const session = new JobSession(await loginToNode(node.ownAddress(), parameters, { kind: 'password', password }))
    const { status, message } = await session.run('SELECT allwrite.cron_enter()')
    session.pid = Number(session.#value)
    if (status === 'succeeded') return session
    session.close()
    throw new AllwriteError('unavailable', message)
  }

  /** False if the node has ended the session. */
  get isUsable(): boolean {
    return !this.#reader.gone.aborted && this.#reader.unread === 0
  }

  /** Runs SQL as one simple query, and discards its rows. Never rejects because of the command or the connection. */
  async run(sql: string): Promise<Outcome> {
    this.#socket.write(query(sql))
    let outcome: Outcome = { status: 'succeeded', message: '' }
    let rows: number | undefined
    try {
      for (;;) {
        const { type, body } = await this.#readMessage()
        if (type === 'T') rows = 0
        else if (type === 'D') {
          rows = (rows ?? 0) + 1
          this.#value = body.toString('utf8', 6, 32)
        } else if (type === 'C') {
          const message =
            rows === undefined ? body.toString('utf8', 0, body.length - 1) : `${rows} row${rows === 1 ? '' : 's'}`
          outcome = { status: 'succeeded', message }
          rows = undefined
        } else if (type === 'G') this.#socket.write(copyFail('COPY not supported'))
        else if (type === 'E') outcome = { status: 'failed', message: errorText(parseErrorFields(terminated(body))) }
        else if (type === 'Z') {
          this.#isIdle = body[0] === Status.idle
          return outcome
        }
      }
    } catch (thrown) {
      if (!(thrown instanceof ClosedError)) throw thrown
      return outcome.status === 'failed' ? outcome : { status: 'failed', message: 'connection lost' }
    }
  }

  /** Returns true if the session is again in the state of a new one. */
  async reset(): Promise<boolean> {
    const succeeds = async (sql: string): Promise<boolean> => (await this.run(sql)).status === 'succeeded'
    return this.#isIdle && (await succeeds('DISCARD ALL')) && (await succeeds(isCleanSql)) && this.#value === 't'
  }

  /** Disconnects. The node cancels a statement that is still running. */
  close(): void {
    this.#socket.end(terminate, () => this.#socket.destroy())
  }

  async #readMessage(): Promise<{ readonly type: string; readonly body: Buffer }> {
    const head = await this.#reader.read(5)
    const length = head.readUInt32BE(1) - 4
    const body = await this.#reader.read(Math.min(length, partBytes))
    for (let left = length - partBytes; left > 0; left -= partBytes) await this.#reader.read(Math.min(left, partBytes))
    return { type: head.toString('latin1', 0, 1), body }
  }
}

/** Completes the fields of an error whose end has been cut off. */
const terminated = (body: Buffer): Buffer =>
  body.length < partBytes ? body : Buffer.concat([body.subarray(0, -1), Buffer.from('…\0\0')])
