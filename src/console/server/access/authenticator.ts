/**
 * Logs browsers in, and decides what each request may do.
 *
 * Contract
 * 1. A role logs in under the same pg_hba.conf rules and login throttle as a database client, by the browser's address.
 * 2. Each request checks the role and the rules again. The session ends if the role was dropped, lost its rights or
 *    LOGIN, or if its password changed or expired.
 * 3. If no node can look up the role, its session keeps only the `status` level. That level shows little more than
 *    `/status` and `/metrics` show without a login, and it is needed most when the nodes are down.
 * 4. A one-time link comes from the control socket, so its session has the rights of the cluster's owner.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../../core/errors.ts'
import { LoginAudit, type Proof } from '../../../login/audit.ts'
import type { RoleRecord } from '../../../login/authenticate.ts'
import { hostNameOf } from '../../../login/host-name.ts'
import { admittingRule, hasWrongCertificate, identifyByPassword, type Peer } from '../../../login/identify.ts'
import { proxyKeys } from '../../../login/proxy-token.ts'
import { createThrottle } from '../../../login/throttle.ts'
import type { HbaRule } from '../../../wire/hba/rules.ts'
import type { ScramCredentials } from '../../../wire/pgwire/scram-client.ts'
import type { Access } from '../../api.ts'
import type { Cluster } from '../cluster.ts'
import { HttpError, statusOf } from '../http/errors.ts'
import { SecretStore } from './secret-store.ts'

export interface ConsoleRole extends RoleRecord {
  /** True if the role has the privileges of `pg_monitor`. */
  readonly isMonitor: boolean
  /** True for a member of `rds_iam`, which cannot log in with a password. */
  readonly logsInByToken?: boolean
}

/** The role under which the console runs SQL for a viewer. */
export interface SqlIdentity {
  readonly user: string
  /** The database that the viewer logged in to. */
  readonly database: string
  readonly credentials: ScramCredentials
  /** @throws AllwriteError 28000 if pg_hba.conf does not admit the viewer to this database */
  readonly checkDatabase: (database: string) => void
}

/** The sender of an authorized request. */
export interface Viewer {
  /** Null after a login by link. */
  readonly role: string | null
  readonly access: Access
  readonly identity: () => SqlIdentity
}

/** `status`: the cluster's state. `read`: data from SQL, without row values. `admin`: row values and actions. */
export type Level = 'status' | 'read' | 'admin'

export interface AuthenticatorOptions extends Pick<Cluster, 'rules' | 'owner' | 'database' | 'agent' | 'auditLog'> {
  /**
   * Returns a role, or undefined if it does not exist.
   * @param isCurrent true if the result must reflect every commit that was acknowledged before the call
   */
  readonly lookupRole: (name: string, isCurrent: boolean) => Promise<ConsoleRole | undefined>
  /** Logs in to a node once, so that PostgreSQL applies its own checks, such as the CONNECT privilege. */
  readonly tryLogin: (identity: SqlIdentity) => Promise<void>
  /** A monotonic clock, in ms. */
  readonly now: () => number
}

interface RoleSession extends Omit<SqlIdentity, 'checkDatabase'> {
  /** As of the last successful check. */
  role: ConsoleRole
  readonly method: Proof['method']
  /** The rule that applied to the login. */
  readonly rule: HbaRule
}

interface Session {
  readonly audit: LoginAudit
  /** Undefined after a login by link. */
  readonly login: RoleSession | undefined
}

interface PasswordLogin {
  readonly user: string
  readonly password: string
  readonly database: string
}

const minuteMs = 60_000
export const linkLifetimeMs = 10 * minuteMs
export const sessionLifetimeMs = 12 * 60 * minuteMs
/** An open console keeps its session in use. */
export const sessionIdleMs = 60 * minuteMs
const sessionsMax = 256
const linksMax = 64
/** How long a request at the `status` level waits for the role lookup, in ms. A hung node must not delay the overview. */
const statusLookupMsMax = 500

const accessOf = ({ superuser, isMonitor }: ConsoleRole): Access | undefined =>
  superuser ? 'admin' : isMonitor ? 'monitor' : undefined

/** Returns true if the session has passed the check that the rule requires. The caller checks the certificate. */
const hasPassed = ({ method, rule: first }: RoleSession, rule: HbaRule): boolean => {
  if (rule.method === 'ldap') return isDeepStrictEqual(rule.ldap, first.ldap)
  return rule.method === 'cert' || rule.method === method || (rule.method === 'md5' && method === 'scram-sha-256')
}

const notLoggedIn = (): HttpError => new HttpError(401, 'you are not logged in')

export class Authenticator {
  readonly #options: AuthenticatorOptions
  readonly #throttle = createThrottle()
  readonly #links: SecretStore<true>
  readonly #sessions: SecretStore<Session>

  constructor(options: AuthenticatorOptions) {
    const { now } = options
    this.#options = options
    this.#links = new SecretStore({ entriesMax: linksMax, lifetimeMs: linkLifetimeMs, idleMs: Infinity, now })
    this.#sessions = new SecretStore({
      entriesMax: sessionsMax,
      lifetimeMs: sessionLifetimeMs,
      idleMs: sessionIdleMs,
      now,
      onRemoved: ({ audit }) => audit.ended(),
    })
  }

  createLinkToken(): string {
    return this.#links.add(true)
  }

  /** Returns the secret of a new session. @throws HttpError 401 */
  loginByLink(token: string, peer: Peer): string {
    const audit = new LoginAudit(this.#options.auditLog, 'console', peer.address)
    if (this.#links.get(token) === undefined) {
      const message = 'the link has expired or was already used'
      audit.failed(new AllwriteError('protocol', message, { sqlState: '28000' }))
      throw new HttpError(401, message, 'Run "allwrite console" for a new link.')
    }
    this.#links.delete(token)
    audit.authenticated({ method: 'link' })
    audit.accepted()
    return this.#sessions.add({ audit, login: undefined })
  }

  /**
   * Returns the secret of a new session.
   * @param gone aborts when the browser disconnects
   * @throws HttpError 401, 403, 429; AllwriteError if no node is available
   */
  async loginByPassword(given: PasswordLogin, peer: Peer, gone: AbortSignal): Promise<string> {
    const audit = new LoginAudit(this.#options.auditLog, 'console', peer.address)
    audit.named(given, peer.secure)
    const login = await this.#identify(given, await this.#withHostName(peer), audit, gone).catch((thrown: unknown) => {
      audit.failed(
        thrown instanceof HttpError ? new AllwriteError('protocol', thrown.message, { sqlState: '28000' }) : thrown,
      )
      throw thrown
    })
    audit.accepted()
    return this.#sessions.add({ audit, login }, login.user)
  }

  async #identify(login: PasswordLogin, peer: Peer, audit: LoginAudit, gone: AbortSignal): Promise<RoleSession> {
    const { lookupRole, tryLogin, rules, now, agent } = this.#options
    const { user, database } = login
    // The agents' role has the cluster's secret as its password. It must not be possible to test guesses here.
    const role = user === agent.user ? undefined : await lookupRole(user, true)
    const { mockSecret, sealKey } = proxyKeys(agent.secrets)
    const admission = { rules, now, throttle: this.#throttle, mockSecret, sealKey }
    const identified = await identifyByPassword(peer, login, role, admission, gone).catch((thrown: unknown) => {
      audit.failed(thrown)
      const { sqlState, message, hint } = AllwriteError.from(thrown)
      throw new HttpError(sqlState === '53300' ? 429 : 401, message, hint)
    })
    audit.authenticated(identified)
    if (role === undefined || accessOf(role) === undefined)
      throw new HttpError(
        403,
        `role "${user}" is not allowed to use the console`,
        'Log in as a superuser or as a member of pg_monitor.',
      )
    const { keys, method, rule } = identified
    const session: RoleSession = { user, database, credentials: { kind: 'keys', ...keys }, role, method, rule }
    await tryLogin(this.#identityOf(session, peer)).catch((thrown: unknown) => {
      // If all nodes are full or drained, the operator needs the console. Each later query logs in by itself.
      if (statusOf(thrown) !== 503) throw thrown
    })
    return session
  }

  async #withHostName(peer: Peer): Promise<Peer> {
    const isNeeded = this.#options.rules().some(({ hostName }) => hostName !== undefined)
    return isNeeded ? { ...peer, hostName: await hostNameOf(peer.address) } : peer
  }

  logout(secret: string | undefined): void {
    if (secret !== undefined) this.#sessions.delete(secret)
  }

  /** Frees the keys of expired sessions. */
  dropExpired(): void {
    this.#sessions.dropExpired()
  }

  /** @throws HttpError 401, 403; AllwriteError unavailable if the role's rights cannot be checked */
  async authorize(secret: string | undefined, peer: Peer, level: Level): Promise<Viewer> {
    const stored = secret === undefined ? undefined : this.#sessions.get(secret)
    if (secret === undefined || stored === undefined) throw notLoggedIn()
    const session = stored.login
    if (session === undefined) return { role: null, access: 'admin', identity: () => this.#ownerIdentity() }
    const named = await this.#withHostName(peer)
    const checked = this.#recheck(secret, session, level === 'admin')
    if (level === 'status')
      await Promise.race([checked.catch(() => undefined), delay(statusLookupMsMax, 0, { ref: false })])
    else await checked
    const access = accessOf(session.role)
    if (access === undefined || this.#sessions.get(secret) === undefined) throw notLoggedIn()
    const identity = this.#identityOf(session, named)
    try {
      identity.checkDatabase(session.database)
    } catch (thrown) {
      throw new HttpError(401, AllwriteError.from(thrown).message)
    }
    if (level === 'admin' && access !== 'admin')
      throw new HttpError(403, 'only superusers may do this', 'Members of pg_monitor cannot act or see row values.')
    return { role: session.user, access, identity: () => identity }
  }

  async #recheck(secret: string, session: RoleSession, isCurrent: boolean): Promise<void> {
    const { lookupRole } = this.#options
    const isValid = (role: ConsoleRole | undefined): role is ConsoleRole =>
      role !== undefined &&
      role.canLogin &&
      !role.expired &&
      role.logsInByToken !== true &&
      role.verifier === session.role.verifier &&
      accessOf(role) !== undefined
    let role = await lookupRole(session.user, isCurrent)
    // A lagging node may not have the role's latest state yet, so confirm before the session is ended.
    if (!isValid(role) && !isCurrent) role = await lookupRole(session.user, true)
    if (isValid(role)) session.role = role
    else this.#sessions.delete(secret)
  }

  #identityOf(session: RoleSession, peer: Peer): SqlIdentity {
    const { user, database, credentials, role } = session
    const checkDatabase = (name: string): void => {
      const rule = admittingRule(peer, { user, database: name }, role, this.#options.rules())
      if (hasWrongCertificate(rule, peer, user))
        throw new AllwriteError('protocol', `the client certificate does not belong to role "${user}"`, {
          sqlState: '28000',
        })
      if (!hasPassed(session, rule))
        throw new AllwriteError('protocol', `pg_hba.conf requires another login for database "${name}"`, {
          sqlState: '28000',
        })
    }
    return { user, database, credentials, checkDatabase }
  }

  #ownerIdentity(): SqlIdentity {
    const { owner, database } = this.#options
    const { user, password } = owner()
    return { user, database, credentials: { kind: 'password', password }, checkDatabase: () => undefined }
  }
}
