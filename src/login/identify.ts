/**
 * Authenticates a client after its start-up message. It applies the pg_hba.conf rules, the delay after failed logins,
 * the certificate check, and the rule's method or the IAM token. Nodes, pools and the console share this code.
 *
 * @module
 */
import { networkInterfaces } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import { isSameSecret } from '../wire/constant-time.ts'
import type { LocalAddress } from '../wire/hba/address.ts'
import { hasExternalRule, isExternal, needsHostName, ruleFor, type HbaConnection } from '../wire/hba/match.ts'
import type { HbaRule } from '../wire/hba/rules.ts'
import { authenticationCleartextPassword, authenticationOk } from '../wire/pgwire/login-messages.ts'
import { isMd5Hash, md5HashOf } from '../wire/pgwire/md5.ts'
import { checkPassword } from '../wire/pgwire/scram-client.ts'
import { mockVerifier, parseVerifier, type ScramKeys } from '../wire/pgwire/scram.ts'
import type { StartupMessage } from '../wire/pgwire/startup.ts'
import { attestationKeys, attestationVerifier } from './attestation.ts'
import type { Proof } from './audit.ts'
import {
  authenticate,
  authenticateByMd5,
  passwordFailure,
  readPassword,
  requireLogin,
  type LookupRole,
  type RoleRecord,
} from './authenticate.ts'
import { ClosedError } from './byte-reader.ts'
import { checkExternally, ExternalFailure } from './external.ts'
import { hostNameOf } from './host-name.ts'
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

/** A client that has authenticated. */
export interface Identified extends Proof {
  /** The keys with which the cluster logs in as the role. */
  readonly keys: ScramKeys
  readonly role: RoleRecord | undefined
}

/**
 * Authenticates a client.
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
): Promise<Identified> => {
  const { user } = startup
  const { throttle, now, mockSecret, sealKey } = admission
  const role = await admission.lookupRole(user).catch((cause: unknown) => {
    throw new AllwriteError('unavailable', 'could not look up the role', { cause })
  })
  const rules = admission.rules()
  if (vouched) {
    const mayAttest =
      hasExternalRule(rules, user, role?.memberOf ?? []) || (await admission.tokens?.appliesTo(user, role)) === true
    const alternatives = [
      ...(isMd5Hash(role?.verifier) ? [attestationVerifier(sealKey, role.verifier)] : []),
      ...(mayAttest ? [attestationVerifier(sealKey, 'external')] : []),
    ]
    const keys = await authenticate(channel, user, { role, wrongCertificate: false, mockSecret, alternatives })
    return { keys, role, method: 'scram-sha-256' }
  }
  const peer = { ...channel, address }
  const hostName = needsHostName(rules, connectionOf(peer, startup, role)) ? await hostNameOf(address) : undefined
  const rule = admittingRule({ ...peer, hostName }, startup, role, rules)
  await waitForThrottle(await throttle.enter(address, user, now()), user, channel.reader.gone)
  const result = await exchange(channel, user, role, rule, admission).catch((error: unknown) => {
    const isGuess = error instanceof ExternalFailure || (error instanceof AllwriteError && error.sqlState === '28P01')
    if (isGuess) throttle.failed(address, user, now())
    throw error
  })
  throttle.succeeded(address, user)
  return { ...result, role }
}

/** Runs the exchange that the rule and the role call for, through AuthenticationOk. */
const exchange = async (
  channel: Channel,
  user: string,
  role: RoleRecord | undefined,
  rule: HbaRule,
  { tokens, tokenRequired, mockSecret, sealKey }: Admission,
): Promise<Omit<Identified, 'role'>> => {
  const wrongCertificate = hasWrongCertificate(rule, channel, user)
  const isMember = (await tokens?.appliesTo(user, role)) ?? role?.memberOf.includes(iamRole) === true
  if (tokens !== undefined && (isMember || tokenRequired === true)) {
    const keys = await tokens.authenticate(channel, user, isMember ? role : undefined, wrongCertificate)
    return { keys, method: 'iam' }
  }
  const { verifier, sealedKeys } = passwordOf(role, isMember, sealKey)
  if (isExternal(rule) && !isMember) {
    if (rule.method === 'ldap') channel.socket.write(authenticationCleartextPassword())
    const password = rule.method === 'ldap' ? await readPassword(channel) : undefined
    const proof = await checkExternally(rule, { ...channel, user, password, wrongCertificate }, role)
    channel.socket.write(authenticationOk())
    return { ...proof, keys: sealedKeys ?? attestationKeys(sealKey, 'external') }
  }
  const context = { role: role && { ...role, verifier }, wrongCertificate, mockSecret }
  const hash = md5HashFor(rule, context.role)
  if (hash !== undefined) {
    await authenticateByMd5(channel, user, context)
    return { keys: sealedKeys ?? attestationKeys(sealKey, hash), method: 'md5' }
  }
  const keys = await authenticate(channel, user, context)
  return { keys: sealedKeys ?? keys, method: 'scram-sha-256' }
}

/** Returns the role's MD5 hash if its clients are checked against that, and not by SCRAM. */
const md5HashFor = ({ method }: HbaRule, role: RoleRecord | undefined): `md5${string}` | undefined =>
  method === 'md5' && role?.expired === false && isMd5Hash(role.verifier) ? role.verifier : undefined

/**
 * Returns the verifier that a client's password must match. If the role has a sealed verifier, this is its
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
  /** The result of {@link hostNameOf}. Without it, no rule with a host name matches. */
  readonly hostName?: string | undefined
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
): Promise<Identified & { readonly rule: HbaRule }> => {
  const { user, password } = login
  const rule = admittingRule(peer, login, role, rules())
  const waitMs = throttle.enter(peer.address, user, now())
  // The attempt counts as failed until it succeeds. Otherwise concurrent attempts would all pass before the first failed.
  if (waitMs !== undefined) throttle.failed(peer.address, user, now())
  await waitForThrottle(waitMs, user, gone)
  const logsInByToken = role?.logsInByToken ?? role?.memberOf.includes(iamRole) === true
  const { verifier, sealedKeys } = passwordOf(role, logsInByToken, sealKey)
  const wrongCertificate = hasWrongCertificate(rule, peer, user)
  const check = async (checked: RoleRecord | undefined): Promise<Omit<Identified, 'role'>> => {
    if (isExternal(rule) && !logsInByToken) {
      const proof = await checkExternally(rule, { ...peer, ...login, wrongCertificate }, role)
      return { ...proof, keys: attestationKeys(sealKey, 'external') }
    }
    const hash = md5HashFor(rule, checked)
    const method = hash === undefined ? 'scram-sha-256' : 'md5'
    const stored = role?.expired === false && verifier ? parseVerifier(verifier) : undefined
    const scramKeys = await checkPassword(password, stored ?? mockVerifier(mockSecret, user))
    const keys = hash && isSameSecret(md5HashOf(password, user), hash) ? attestationKeys(sealKey, hash) : scramKeys
    if (keys === undefined || wrongCertificate) throw passwordFailure(user, checked, keys ? 'certificate' : method)
    requireLogin(user, role)
    return { keys, method }
  }
  const result = await check(role && { ...role, verifier })
  throttle.succeeded(peer.address, user)
  return { ...result, keys: sealedKeys ?? result.keys, role, rule }
}

/**
 * Returns the rule that admits this connection. The caller must also check {@link hasWrongCertificate}.
 * @throws AllwriteError 28000 if the rules reject it or a required client certificate is missing
 */
export const admittingRule = (
  peer: Peer,
  login: Login,
  role: RoleRecord | undefined,
  rules: readonly HbaRule[],
): HbaRule => {
  const { clientCertificate } = peer
  const rule = ruleFor(rules, connectionOf(peer, login, role))
  if (rule.clientCert === 'no' || clientCertificate.state === 'verified') return rule
  throw new AllwriteError(
    'protocol',
    clientCertificate.state === 'none'
      ? 'connection requires a valid client certificate'
      : 'client certificates can only be checked if a root certificate store is available',
    { sqlState: '28000' },
  )
}

const connectionOf = (
  { address, hostName, secure }: Peer,
  { user, database }: Login,
  role: RoleRecord | undefined,
): HbaConnection => ({
  address,
  hostName,
  tls: secure,
  user,
  database,
  memberOf: new Set(role?.memberOf),
  local: ownAddresses,
})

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
