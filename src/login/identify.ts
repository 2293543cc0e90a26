/**
 * Authenticates a client after its start-up message. It applies the pg_hba.conf rules, the delay after failed logins,
 * the certificate check, and the check of the password or the IAM token. Nodes, pools and the console share this code.
 *
 * @module
 */
import { networkInterfaces } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import type { LocalAddress } from '../wire/hba/address.ts'
import { ruleFor } from '../wire/hba/match.ts'
import type { HbaRule } from '../wire/hba/rules.ts'
import { checkPassword } from '../wire/pgwire/scram-client.ts'
import { mockVerifier, parseVerifier, type ScramKeys } from '../wire/pgwire/scram.ts'
import type { StartupMessage } from '../wire/pgwire/startup.ts'
import { authenticate, type LookupRole, type RoleRecord } from './authenticate.ts'
import { ClosedError } from './byte-reader.ts'
import { unsealVerifier } from './iam/sealed-verifier.ts'
import { iamRole, type TokenLogin } from './iam/token-login.ts'
import type { Channel } from './login-channel.ts'
import type { SharedThrottle, Throttle } from './throttle.ts'

export interface Admission {
  readonly lookupRole: LookupRole
  /** Returns the current pg_hba.conf rules. */
  readonly rules: () => readonly HbaRule[]
  readonly throttle: SharedThrottle
  /** Returns the current time in ms, for the throttle. */
  readonly now: () => number
  /** The secret from which salts for nonexistent roles are derived. It is the same on all nodes of a cluster. */
  readonly mockSecret: Buffer
  /** The key that opens sealed verifiers. */
  readonly sealKey: Buffer
  /** Logs in the members of `rds_iam`. Without it, they are rejected. */
  readonly tokens?: TokenLogin
  /** If true, every client must present a token, so only the members of `rds_iam` can log in. */
  readonly tokenRequired?: boolean
}

/**
 * Authenticates a client and returns its role and SCRAM keys.
 * @param address the client's address, without the port
 * @param vouched true if one of the cluster's proxies has already applied the rules and the login throttle
 * @throws AllwriteError 28000, 28P01, 53300, 08P01; 57P03 if the role lookup fails; ClosedError if the client
 * disconnects
 */
export const identifyClient = async (
  channel: Channel,
  startup: StartupMessage,
  address: string,
  vouched: boolean,
  admission: Admission,
): Promise<{ readonly keys: ScramKeys; readonly role: RoleRecord | undefined }> => {
  const { user } = startup
  const { throttle, now, mockSecret, tokens } = admission
  const role = await admission.lookupRole(user).catch((cause: unknown) => {
    throw new AllwriteError('unavailable', 'could not look up the role', { cause })
  })
  if (vouched) {
    const keys = await authenticate(channel, user, { role, wrongCertificate: false, mockSecret })
    return { keys, role }
  }
  const rule = admittingRule({ ...channel, address }, startup, role, admission.rules())
  await waitForThrottle(await throttle.enter(address, user, now()), user, channel.reader.gone)
  const wrongCertificate = hasWrongCertificate(rule, channel, user)
  const isMember = (await tokens?.appliesTo(user, role)) ?? role?.memberOf.includes(iamRole) === true
  const exchange = async (): Promise<ScramKeys> => {
    if (tokens !== undefined && (isMember || admission.tokenRequired === true))
      return tokens.authenticate(channel, user, isMember ? role : undefined, wrongCertificate)
    const { verifier, sealedKeys } = passwordOf(role, isMember, admission.sealKey)
    const keys = await authenticate(channel, user, {
      role: role && { ...role, verifier },
      wrongCertificate,
      mockSecret,
    })
    return sealedKeys ?? keys
  }
  const keys = await exchange().catch((error: unknown) => {
    if (error instanceof AllwriteError && error.sqlState === '28P01') throttle.failed(address, user, now())
    throw error
  })
  throttle.succeeded(address, user)
  return { keys, role }
}

/**
 * Returns the verifier that a client's password must match. If the role has logged in by token before, this is its
 * former verifier, and the cluster must log in with `sealedKeys` instead of the password's keys.
 */
const passwordOf = (
  role: RoleRecord | undefined,
  logsInByToken: boolean,
  sealKey: Buffer,
): { readonly verifier: string | null; readonly sealedKeys?: ScramKeys } => {
  if (role === undefined || logsInByToken) return { verifier: null }
  const unsealed = unsealVerifier(sealKey, role.verifier)
  return unsealed === undefined ? { verifier: role.verifier } : { verifier: unsealed.former, sealedKeys: unsealed.keys }
}

/** The properties of a client's connection that the pg_hba.conf rules match. */
export interface Peer extends Pick<Channel, 'secure' | 'clientCertificate'> {
  /** The client's address, without the port. */
  readonly address: string
}

type Login = Pick<StartupMessage, 'user' | 'database'>

/**
 * Like {@link identifyClient}, for a client that has sent its password instead of running a SCRAM exchange.
 * @param role undefined if the role does not exist. A role that logs in by token is rejected like a wrong password.
 * @param gone aborts when the client disconnects
 * @throws AllwriteError 28000, 28P01, 53300; ClosedError if the client disconnects
 */
export const identifyByPassword = async (
  peer: Peer,
  login: Login & { readonly password: string },
  role: (RoleRecord & { readonly logsInByToken?: boolean }) | undefined,
  {
    rules,
    throttle,
    now,
    mockSecret,
    sealKey,
  }: Omit<Admission, 'lookupRole' | 'throttle'> & { readonly throttle: Throttle },
  gone: AbortSignal,
): Promise<ScramKeys> => {
  const { user, password } = login
  const rule = admittingRule(peer, login, role, rules())
  const waitMs = throttle.enter(peer.address, user, now())
  // The attempt counts as failed until it succeeds. Otherwise concurrent attempts would all pass before the first failed.
  if (waitMs !== undefined) throttle.failed(peer.address, user, now())
  await waitForThrottle(waitMs, user, gone)
  const logsInByToken = role?.logsInByToken ?? role?.memberOf.includes(iamRole) === true
  const { verifier, sealedKeys } = passwordOf(role, logsInByToken, sealKey)
  const stored = role?.expired === false && verifier ? parseVerifier(verifier) : undefined
  const keys = await checkPassword(password, stored ?? mockVerifier(mockSecret, user))
  if (keys === undefined || hasWrongCertificate(rule, peer, user))
    throw new AllwriteError('protocol', `password authentication failed for user "${user}"`, { sqlState: '28P01' })
  if (!role?.canLogin)
    throw new AllwriteError('protocol', `role "${user}" is not permitted to log in`, { sqlState: '28000' })
  throttle.succeeded(peer.address, user)
  return sealedKeys ?? keys
}

/**
 * Returns the rule that admits this connection. The caller must also check {@link hasWrongCertificate}.
 * @throws AllwriteError 28000 if the rules reject it or a required client certificate is missing
 */
export const admittingRule = (
  { address, secure, clientCertificate }: Peer,
  { user, database }: Login,
  role: RoleRecord | undefined,
  rules: readonly HbaRule[],
): HbaRule => {
  const memberOf = new Set(role?.memberOf)
  const rule = ruleFor(rules, { address, tls: secure, user, database, memberOf, local: ownAddresses })
  if (rule.clientCert === 'no' || clientCertificate.state === 'verified') return rule
  throw new AllwriteError(
    'protocol',
    clientCertificate.state === 'none'
      ? 'connection requires a valid client certificate'
      : 'client certificates can only be checked if a root certificate store is available',
    { sqlState: '28000' },
  )
}

const ownAddresses = (): LocalAddress[] => Object.values(networkInterfaces()).flatMap((addresses) => addresses ?? [])

/** Returns true if the rule requires a certificate for the role's name, and the client has not presented one. */
export const hasWrongCertificate = (
  rule: HbaRule,
  { clientCertificate: shown }: Pick<Peer, 'clientCertificate'>,
  user: string,
): boolean => rule.clientCert === 'verify-full' && (shown.state !== 'verified' || shown.commonName !== user)

/**
 * Waits for the delay that the throttle has imposed.
 * @throws AllwriteError 53300 if the throttle rejected the attempt; ClosedError if the client disconnects
 */
const waitForThrottle = async (waitMs: number | undefined, user: string, gone: AbortSignal): Promise<void> => {
  if (waitMs === undefined)
    throw new AllwriteError('unavailable', `too many failed logins of role "${user}" from this address`, {
      sqlState: '53300',
      hint: 'Try again later.',
    })
  if (waitMs === 0) return
  await delay(waitMs, undefined, { signal: gone }).catch(() => {
    throw new ClosedError()
  })
}
