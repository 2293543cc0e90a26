/**
 * Opens a backend for an authenticated client whose keys the server rejects (ADR 96). The client is a pool that has
 * presented a receipt for an earlier password, or it has only attestation keys (ADR 33), or the role has a temporary verifier
 * because of such a client. The SQL functions are in catalog/sql/session/temporary-verifiers.sql.
 *
 * Failure cases: if an agent dies before it has restored the real verifier, clients can still log in. The next agent that
 * starts, or that uses the temporary verifier, restores the real one.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { unsealVerifier } from '../../../login/iam/sealed-verifier.ts'
import type { NodeSession } from '../../../login/node-session.ts'
import type { ServerCredentials } from '../../../login/server-login.ts'
import { isMd5Hash } from '../../../wire/pgwire/md5.ts'
import { parseVerifier, sha256, type ScramKeys } from '../../../wire/pgwire/scram.ts'
import type { NodeLog } from '../../status.ts'

/** How long a temporary verifier outlasts the login that has set it, in ms. A burst of logins shares it. */
const sharedMs = 250
/** How long an agent leaves the restoration to the agent that has set the verifier, and the interval of retries, in ms. */
const abandonedMs = 3_000
/** An attempt fails if another agent sets or restores the verifier at the same time. */
const attemptsMax = 10
const writeMsMax = 10_000

const storedSql = `
  SELECT r.rolpassword AS verifier, encode(allwrite.temporary_key('client', salt), 'hex') AS key
    FROM pg_authid r, allwrite.temporary_salt(r.rolpassword) salt WHERE r.oid = $1::oid AND r.rolname = $2`
const anySql = `
  SELECT FROM pg_authid r WHERE r.rolpassword ^@ 'SCRAM-SHA-256$1:' AND allwrite.temporary_salt(r.rolpassword) IS NOT NULL`
/** The iteration count of a verifier that is not restored. */
const keptIterations = 2

export interface TemporaryVerifiersOptions {
  readonly sealKey: Buffer
  /** Runs a query on the local server as the agent's role. */
  readonly read: (sql: string, values?: readonly string[]) => Promise<readonly Record<string, string | null>[]>
  /** Opens a session on this node whose writes are replicated. */
  readonly openSession: () => Promise<NodeSession>
  /** Returns true if all nodes know the verifiers that are not restored. */
  readonly mayKeep: () => boolean
  readonly log: Pick<NodeLog, 'info'>
}

export interface AuthenticatedClient {
  readonly user: string
  readonly oid: number
  readonly keys: ScramKeys
  /** The role's real verifier at the login. */
  readonly verifier: string | null
  readonly hasReceipt: boolean
  /** True if `keys` attest a login by certificate or LDAP. */
  readonly isAttested: boolean
  /** True if a `cert` or `ldap` rule names the role. */
  readonly isExternal: boolean
}

const isRejection = (thrown: unknown): boolean => thrown instanceof AllwriteError && thrown.sqlState === '28P01'

export class TemporaryVerifiers {
  readonly #options: TemporaryVerifiersOptions
  /** By role OID. Concurrent logins wait for one transaction. */
  readonly #setting = new Map<number, Promise<void>>()
  /** The delays of the scheduled restorations. */
  readonly #scheduled = new Set<number>()
  readonly #closing = new AbortController()

  constructor(options: TemporaryVerifiersOptions) {
    this.#options = options
  }

  /**
   * Calls `connect` with the client's keys, or with those that the server now requires for the same role.
   * @throws the error of `connect`; AllwriteError 28P01, or unavailable if a retry may succeed
   */
  async login<Backend>(
    client: AuthenticatedClient,
    connect: (credentials: ServerCredentials) => Promise<Backend>,
  ): Promise<Backend> {
    const isOrdinary = !client.hasReceipt && !client.isAttested && !client.isExternal && !isMd5Hash(client.verifier)
    let hasSet = false
    try {
      for (let attempt = 0; attempt < attemptsMax; attempt++) {
        const keys: ServerCredentials | undefined =
          attempt === 0 && isOrdinary ? { kind: 'keys', ...client.keys } : await this.#currentKeys(client)
        hasSet ||= keys === undefined
        try {
          if (keys !== undefined) return await connect(keys)
        } catch (thrown) {
          if (!isRejection(thrown)) throw thrown
          continue
        }
        await this.#setOnce(client)
      }
    } finally {
      if (hasSet) this.restoreLater(sharedMs)
    }
    throw new AllwriteError('unavailable', `the password of role "${client.user}" is being changed`)
  }

  /** Gives all roles their real verifiers again, and retries until that has succeeded. */
  restoreLater(ms = abandonedMs): void {
    const { signal } = this.#closing
    if (this.#scheduled.has(ms) || signal.aborted) return
    this.#scheduled.add(ms)
    delay(ms, undefined, { signal, ref: false })
      .then(() => this.#restore(ms))
      .catch(() => this.restoreLater())
  }

  close(): void {
    this.#closing.abort()
  }

  async #restore(ms: number): Promise<void> {
    this.#scheduled.delete(ms)
    if ((await this.#options.read(anySql)).length > 0) await this.#write('allwrite.restore_verifiers()', [])
  }

  /** Returns undefined if the role needs a temporary verifier. */
  async #currentKeys(client: AuthenticatedClient): Promise<ServerCredentials | undefined> {
    const { user, oid, keys, hasReceipt, isAttested, isExternal } = client
    const [row] = await this.#options.read(storedSql, [String(oid), user]).catch((cause: unknown) => {
      throw new AllwriteError('unavailable', 'could not look up the role', { cause })
    })
    const verifier = row?.['verifier']
    const stored = parseVerifier(verifier ?? '')
    if (stored?.storedKey.equals(sha256(keys.clientKey))) return { kind: 'keys', ...keys }
    if (stored && row?.['key']) {
      if (stored.iterations !== keptIterations) this.restoreLater()
      return { kind: 'keys', clientKey: Buffer.from(row['key'], 'hex'), serverKey: stored.serverKey }
    }
    if (isMd5Hash(verifier) && (hasReceipt || verifier === client.verifier)) return { kind: 'md5', hash: verifier }
    if (row === undefined || !(hasReceipt || (isAttested && isExternal))) throw rejection(user)
    const sealed = unsealVerifier(this.#options.sealKey, verifier)
    return sealed && { kind: 'keys', ...sealed.keys }
  }

  #setOnce(client: AuthenticatedClient): Promise<void> {
    const setting = this.#setting.get(client.oid) ?? this.#set(client).finally(() => this.#setting.delete(client.oid))
    this.#setting.set(client.oid, setting)
    return setting
  }

  async #set({ user, oid, isAttested, isExternal }: AuthenticatedClient): Promise<void> {
    const isFirst = isAttested && isExternal
    try {
      const isKept = isFirst && this.#options.mayKeep()
      await this.#write('allwrite.set_agent_verifier($1, $2)', [String(oid), String(isKept)])
    } catch (cause) {
      const { sqlState } = AllwriteError.from(cause)
      this.#options.log.info({ user, sqlState }, 'could not set a temporary verifier')
      // If the outcome is unknown, the transaction may still commit.
      this.restoreLater()
      if (isFirst)
        throw new AllwriteError('unavailable', `could not prepare role "${user}" for logins without its password`, {
          detail: 'The first login by certificate or LDAP changes the role, so the node must accept writes.',
          cause,
        })
      if (!/^(?:08|40|53|55P03|57)/.test(sqlState)) throw rejection(user)
      throw new AllwriteError('unavailable', `could not log in as role "${user}" after its password change`, { cause })
    }
  }

  async #write(call: string, values: readonly string[]): Promise<void> {
    using session = await this.#options.openSession()
    await session.query(`SELECT NULL FROM ${call}`, values, AbortSignal.timeout(writeMsMax))
  }
}

const rejection = (user: string): AllwriteError =>
  new AllwriteError('protocol', `password authentication failed for user "${user}"`, { sqlState: '28P01' })
