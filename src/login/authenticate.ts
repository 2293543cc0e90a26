/**
 * Authenticates a client with SCRAM or MD5 against its role's verifier (auth.c, auth-sasl.c, crypt.c). If the role is
 * unknown, has no usable verifier or has an expired password, the client goes through a SCRAM exchange and gets the same
 * error as for a wrong password.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../core/errors.ts'
import { isSameSecret } from '../wire/constant-time.ts'
import {
  authenticationMd5Password,
  authenticationOk,
  authenticationSasl,
  authenticationSaslContinue,
  authenticationSaslFinal,
  parseSaslInitialResponse,
} from '../wire/pgwire/login-messages.ts'
import { isMd5Hash, md5Response, md5SaltBytes } from '../wire/pgwire/md5.ts'
import {
  mockVerifier,
  nonceBytes,
  parseVerifier,
  saslMessageBytesMax,
  scramMechanism,
  scramPlusMechanism,
  scramServerFinal,
  scramServerFirst,
} from '../wire/pgwire/scram.ts'
import type { ScramKeys } from '../wire/pgwire/scram.ts'
import type { Channel } from './login-channel.ts'

/** A role's attributes from pg_authid. */
export interface RoleRecord {
  readonly oid: number
  /** rolpassword, or null if the role has no password. */
  readonly verifier: string | null
  readonly canLogin: boolean
  /** True if rolvaliduntil has passed. */
  readonly expired: boolean
  /** rolconnlimit, or -1 for no limit. */
  readonly connectionLimit: number
  readonly superuser: boolean
  /** The names of the roles that this role is a direct or indirect member of. */
  readonly memberOf: readonly string[]
}

/**
 * Returns the query that fetches a {@link RoleRecord} as one JSON column.
 * @param name the role name as an SQL parameter placeholder or a quoted literal
 * @param more further fields, which may refer to the role as `a`
 */
export const roleRecordSql = (name: string, ...more: string[]): string =>
  `SELECT to_json(r)::text AS record FROM (SELECT ${['*', ...more].join(', ')} FROM (
     SELECT *, pg_catalog.to_regrole(pg_catalog.quote_ident(${name}))::int8 AS oid FROM allwrite.role_record(${name})) AS a) AS r`

/**
 * Parses the result of {@link roleRecordSql}. Returns undefined if the result is null or missing, which means that the
 * role does not exist.
 */
export const roleOf = (record: string | null | undefined): RoleRecord | undefined => {
  if (record == null) return undefined
  const row = JSON.parse(record) as RoleRow
  return {
    oid: row.oid,
    verifier: row.verifier,
    canLogin: row.can_login,
    expired: row.expired,
    connectionLimit: row.connection_limit,
    superuser: row.superuser,
    memberOf: row.member_of,
  }
}

/** A row returned by `allwrite.role_record()` (node/catalog/sql/session/proxy-role.sql). */
interface RoleRow {
  readonly oid: number
  readonly verifier: string | null
  readonly can_login: boolean
  readonly expired: boolean
  readonly connection_limit: number
  readonly superuser: boolean
  readonly member_of: readonly string[]
}

/**
 * Returns the role with exactly this name, or undefined if there is none. If the lookup rejects, the client gets
 * cannot_connect_now (57P03).
 */
export type LookupRole = (name: string) => Promise<RoleRecord | undefined>

export interface AuthenticationContext {
  /** The role, or undefined if it does not exist. */
  readonly role: RoleRecord | undefined
  /**
   * True if a rule requires a certificate for the role's name and the client presented a different one. As in
   * PostgreSQL, this is reported as a wrong password.
   */
  readonly wrongCertificate: boolean
  /** The secret from which salts for nonexistent roles are derived. It is the same on all nodes of a cluster. */
  readonly mockSecret: Buffer
  /** Further verifiers that admit the client. It must have their keys, because it is not told their salts. */
  readonly alternatives?: readonly string[]
}

/**
 * Runs the SCRAM exchange through AuthenticationOk, and then, like PostgreSQL, checks that the role may log in.
 * @throws AllwriteError 28P01, 28000, 08P01; ClosedError if the client disconnects
 */
export const authenticate = async (
  channel: Channel,
  user: string,
  context: AuthenticationContext,
): Promise<ScramKeys> => {
  const { socket, endPointHash } = channel
  const { role } = context
  const verifier =
    (role?.expired === false && role.verifier ? parseVerifier(role.verifier) : undefined) ??
    mockVerifier(context.mockSecret, user)

  const mechanisms = endPointHash ? [scramPlusMechanism, scramMechanism] : [scramMechanism]
  socket.write(authenticationSasl(mechanisms))
  const initial = parseSaslInitialResponse(await readSasl(channel))
  const { mechanism } = initial
  if (!mechanisms.includes(mechanism))
    throw new AllwriteError('protocol', 'client selected an invalid SASL authentication mechanism')
  let clientFirst = initial.data
  if (clientFirst === undefined) {
    socket.write(authenticationSaslContinue(Buffer.alloc(0)))
    clientFirst = await readSasl(channel)
  }
  const first = scramServerFirst({ verifier, mechanism, endPointHash, nonce: randomBytes(nonceBytes) }, clientFirst)
  socket.write(authenticationSaslContinue(first.message))
  const clientFinal = await readSasl(channel)
  let result = scramServerFinal(first.state, clientFinal)
  for (const text of context.alternatives ?? []) {
    const other = !result.ok && role?.expired === false && parseVerifier(text)
    if (other) result = scramServerFinal({ ...first.state, verifier: other }, clientFinal)
  }
  if (!result.ok || context.wrongCertificate)
    throw passwordFailure(user, role, result.ok ? 'certificate' : 'scram-sha-256')
  socket.write(Buffer.concat([authenticationSaslFinal(result.serverFinal), authenticationOk()]))
  requireLogin(user, role)
  return result.keys
}

/** Like {@link authenticate}, for a role with an MD5 hash that has not expired. */
export const authenticateByMd5 = async (
  channel: Channel,
  user: string,
  { role, wrongCertificate }: AuthenticationContext,
): Promise<void> => {
  const salt = randomBytes(md5SaltBytes)
  channel.socket.write(authenticationMd5Password(salt))
  const response = await readPassword(channel)
  const isRight = isMd5Hash(role?.verifier) && isSameSecret(response ?? '', md5Response(role.verifier, salt))
  if (!isRight || wrongCertificate) throw passwordFailure(user, role, isRight ? 'certificate' : 'md5')
  channel.socket.write(authenticationOk())
  requireLogin(user, role)
}

/** @throws AllwriteError 28000 unless the role exists and has LOGIN */
export function requireLogin(user: string, role: RoleRecord | undefined): asserts role is RoleRecord {
  if (role?.canLogin) return
  const problem = role === undefined ? 'does not exist' : 'is not permitted to log in'
  throw new AllwriteError('protocol', `role "${user}" ${problem}`, { sqlState: '28000' })
}

/**
 * Returns the error for a wrong password. Its cause has the real reason, which only the log shows.
 * @param check the check that has failed
 */
export function passwordFailure(
  user: string,
  role: RoleRecord | undefined,
  check: 'scram-sha-256' | 'md5' | 'certificate',
): AllwriteError {
  const reason = (): string => {
    if (role === undefined) return 'The role does not exist.'
    if (check === 'certificate') return wrongCertificateReason
    if (role.verifier === null) return 'The role has no password.'
    if (role.expired) return 'The password has expired.'
    if (check === 'scram-sha-256' && isMd5Hash(role.verifier))
      return 'The role has an MD5 password, but pg_hba.conf requires scram-sha-256.'
    return 'The password does not match.'
  }
  const message = `password authentication failed for user "${user}"`
  return new AllwriteError('protocol', message, { sqlState: '28P01', cause: reason() })
}

export const wrongCertificateReason = 'The common name of the client certificate is not the name of the role.'

/** An IAM token of temporary credentials contains their session token, which takes a few kB. */
const passwordBytesMax = 16 * 1024

/** Reads a PasswordMessage. Returns undefined if it is too long. */
export async function readPassword({ reader }: Channel): Promise<string | undefined> {
  const type = (await reader.read(1))[0]
  if (type !== 0x70) throw new AllwriteError('protocol', `expected password response, got message type ${type}`)
  const length = (await reader.read(4)).readUInt32BE(0) - 4
  if (length < 1) throw new AllwriteError('protocol', 'invalid message length')
  if (length > passwordBytesMax) return undefined
  const body = await reader.read(length)
  if (body.indexOf(0) !== length - 1) throw new AllwriteError('protocol', 'invalid password packet size')
  return body.toString('utf8', 0, length - 1)
}

const readSasl = async (channel: Channel): Promise<Buffer> => {
  const type = (await channel.reader.read(1))[0]
  if (type !== 0x70) throw new AllwriteError('protocol', `expected SASL response, got message type ${type}`)
  const length = (await channel.reader.read(4)).readUInt32BE(0) - 4
  if (length < 0 || length > saslMessageBytesMax) throw new AllwriteError('protocol', 'invalid message length')
  return channel.reader.read(length)
}
