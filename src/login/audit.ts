/**
 * The audit trail of logins. The process that authenticates a client logs its login and logout, or its rejection. The
 * server cannot do that: it sees only a Unix socket, and a pool's backends do not correspond to clients.
 *
 * The messages are constant, and text from the client appears only in fields, so a client cannot forge a log line.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../core/errors.ts'
import { plainAddress } from '../wire/hba/address.ts'
import type { StartupMessage } from '../wire/pgwire/startup.ts'
import { ClosedError } from './byte-reader.ts'
import { CertificateError } from './tls.ts'

export type AuditLog = (fields: object, message: string) => void

/** How a client has authenticated. */
export interface Proof {
  readonly method: 'scram-sha-256' | 'md5' | 'cert' | 'ldap' | 'iam' | 'link'
  /** The distinguished name, after a login by certificate or LDAP. */
  readonly identity?: string | undefined
}

/** PostgreSQL truncates an application name at this length. */
const nameLengthMax = 63
/** An error may quote the client's start-up message. */
const errorLengthMax = 1_000

/** Logs one client. Only the first call of `accepted` or `failed` has an effect. */
export class LoginAudit {
  readonly #log: AuditLog
  #fields: object
  #isAuthenticated = false
  #isDecided = false
  #acceptedAtMs: number | undefined

  /** @param port the client's port */
  constructor(log: AuditLog, endpoint: string, address: string | undefined, port?: number) {
    this.#log = log
    this.#fields = { endpoint, host: plainAddress(address ?? '?'), port }
  }

  named(login: Pick<StartupMessage, 'user' | 'database'> & Partial<StartupMessage>, tls: boolean): void {
    const { user, database, settings = [], replication } = login
    const application = settings.findLast(([name]) => name === 'application_name')?.[1].slice(0, nameLengthMax)
    this.#fields = {
      ...this.#fields,
      user,
      database,
      application,
      replication: replication?.slice(0, nameLengthMax),
      tls,
    }
  }

  authenticated({ method, identity }: Proof): void {
    this.#fields = { ...this.#fields, method, identity }
    this.#isAuthenticated = true
  }

  accepted(): void {
    if (this.#isDecided) return
    this.#isDecided = true
    this.#acceptedAtMs = performance.now()
    this.#log(this.#fields, 'connection authorized')
  }

  /** Like {@link accepted}, and calls {@link ended} when the client's socket closes. */
  acceptedUntilClose(socket: Socket): void {
    this.accepted()
    if (socket.closed) this.ended()
    else socket.once('close', () => this.ended())
  }

  /**
   * As in PostgreSQL, a client that disconnects before it has tried its credentials is not logged. psql does that to
   * prompt for a password, and so do health checks.
   */
  failed(thrown: unknown): void {
    if (this.#isDecided) return
    this.#isDecided = true
    const isClosed = thrown instanceof ClosedError
    if (isClosed && !this.#isAuthenticated && !(thrown instanceof CertificateError)) return
    const { message, sqlState, cause } = AllwriteError.from(thrown)
    const detail = cause instanceof Error ? cause.message : typeof cause === 'string' ? cause : undefined
    const error = message.slice(0, errorLengthMax)
    const reason = isClosed ? { error } : { error, sqlState, detail: detail?.slice(0, errorLengthMax) }
    this.#log({ ...this.#fields, ...reason }, 'connection rejected')
  }

  /** Logs the logout, if the login was accepted. */
  ended(): void {
    if (this.#acceptedAtMs === undefined) return
    const seconds = Math.round(performance.now() - this.#acceptedAtMs) / 1_000
    this.#acceptedAtMs = undefined
    this.#log({ ...this.#fields, seconds }, 'disconnection')
  }
}
