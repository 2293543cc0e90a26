/**
 * Logs in the members of `rds_iam`, on nodes and in pools. The client sends a token as a cleartext password over TLS.
 * Every rejected token gets the same error, and only the log has the reason. The SQL functions are in
 * node/features/iam/login.sql.
 *
 * @module
 */
import { clusterResourceId } from '../../aws/cluster-access.ts'
import type { AwsConfig } from '../../aws/config.ts'
import type { Signature } from '../../aws/sigv4.ts'
import { configuredStsEndpoint, StsClient } from '../../aws/sts.ts'
import { AllwriteError } from '../../core/errors.ts'
import { quoteString } from '../../core/quote.ts'
import { authenticationCleartextPassword, authenticationOk } from '../../wire/pgwire/login-messages.ts'
import type { ScramKeys } from '../../wire/pgwire/scram.ts'
import { attestationKeys } from '../attestation.ts'
import { readPassword, requireLogin, type RoleRecord } from '../authenticate.ts'
import type { Channel } from '../login-channel.ts'
import type { ProxyKeys } from '../proxy-token.ts'
import { unsealVerifier } from './sealed-verifier.ts'
import { verifyToken, type SigningKey } from './verify-token.ts'

export const iamRole = 'rds_iam'

export interface TokenLoginOptions {
  readonly keys: ProxyKeys
  readonly config: () => AwsConfig | undefined
  /** Runs a read-only query in the cluster's first database, and returns its column `value`. */
  readonly read: (sql: string) => Promise<string | null | undefined>
  readonly log: (fields: object, message: string) => void
}

export class TokenLogin {
  readonly #options: TokenLoginOptions
  readonly #sts = new StsClient()

  constructor(options: TokenLoginOptions) {
    this.#options = options
  }

  /**
   * Returns true if the role logs in by token, and so cannot use a password.
   * @throws AllwriteError unavailable
   */
  async appliesTo(user: string, role: RoleRecord | undefined): Promise<boolean> {
    if (role?.memberOf.includes(iamRole) !== true) return false
    return (await this.#read(`allwrite.logs_in_by_token(${quoteString(user)})::text`)) !== 'false'
  }

  /**
   * Runs the exchange through AuthenticationOk, and returns the keys with which the cluster logs in as the role.
   * @param role undefined if the role does not exist or may not log in by token
   * @throws AllwriteError 28000, 28P01, 08P01, 57P03; ClosedError if the client disconnects
   */
  async authenticate(
    channel: Channel,
    user: string,
    role: RoleRecord | undefined,
    wrongCertificate: boolean,
  ): Promise<ScramKeys> {
    if (!channel.secure)
      throw new AllwriteError('protocol', `IAM authentication of user "${user}" requires TLS`, {
        sqlState: '28000',
        // With its default sslmode, libpq reconnects without TLS after a failed login, and prints this error last.
        hint: channel.offersTls
          ? 'If "PAM authentication failed" precedes this error, the token was rejected and the client then retried without TLS. Use sslmode=require or stronger.'
          : 'Start the cluster with --tls-cert and --tls-key.',
      })
    const { keys, config, log } = this.#options
    const clientAddress = channel.socket.remoteAddress
    const reject = (reason: string): never => {
      log({ user, clientAddress, reason }, 'IAM token rejected')
      throw new AllwriteError('protocol', `PAM authentication failed for user "${user}"`, { sqlState: '28P01' })
    }
    channel.socket.write(authenticationCleartextPassword())
    // A token that was read from a file or a command often ends with a newline.
    const token = (await readPassword(channel))?.trim() ?? reject('the token is too long')
    const principal = await verifyToken(token, user, {
      resourceId: clusterResourceId(keys.sealKey),
      config: config(),
      lookupSigningKey: (signature) => this.#lookupSigningKey(signature),
      sts: this.#sts,
      stsEndpoint: configuredStsEndpoint(process.env),
      nowMs: Date.now(),
    }).catch((thrown: unknown) => {
      const error = AllwriteError.from(thrown)
      if (error.code === 'unavailable') throw error
      return reject(error.message)
    })
    if (role === undefined) return reject(`the role is not a member of ${iamRole}`)
    if (wrongCertificate) reject('the client certificate is for another role')
    if (role.expired) reject('the VALID UNTIL time of the role has passed')
    requireLogin(user, role)
    log({ user, clientAddress, principal }, 'IAM token accepted')
    channel.socket.write(authenticationOk())
    return unsealVerifier(keys.sealKey, role.verifier)?.keys ?? attestationKeys(keys.sealKey, 'external')
  }

  #read(expression: string): Promise<string | null | undefined> {
    return this.#options.read(`SELECT ${expression} AS value`).catch((cause: unknown) => {
      throw new AllwriteError('unavailable', 'could not look up the role', { cause })
    })
  }

  async #lookupSigningKey({ accessKeyId, day, region }: Signature): Promise<SigningKey | undefined> {
    const json = await this.#read(
      `allwrite.signing_key(${[accessKeyId, day, region].map(quoteString).join(', ')})::text`,
    )
    if (json == null) return undefined
    const { key, policy } = JSON.parse(json) as { readonly key: string; readonly policy: unknown }
    return { key: Buffer.from(key, 'hex'), policy }
  }
}
