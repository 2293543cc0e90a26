/**
 * Authenticates a client with SCRAM against its role's verifier (auth.c, auth-sasl.c, crypt.c). If the role is unknown,
 * has no SCRAM verifier or has an expired password, the client goes through the same exchange and gets the same error
 * as for a wrong password.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../core/errors.ts'
import {
  authenticationOk,
  authenticationSasl,
  authenticationSaslContinue,
  authenticationSaslFinal,
  parseSaslInitialResponse,
} from '../wire/pgwire/login-messages.ts'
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
  /** rolpassword, or null if the role has no password. It is never a temporary verifier (ADR 96). */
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
  const result = scramServerFinal(first.state, await readSasl(channel))
  if (!result.ok || context.wrongCertificate)
    throw new AllwriteError('protocol', `password authentication failed for user "${user}"`, { sqlState: '28P01' })
  socket.write(Buffer.concat([authenticationSaslFinal(result.serverFinal), authenticationOk()]))
  if (!role?.canLogin)
    throw new AllwriteError('protocol', `role "${user}" is not permitted to log in`, { sqlState: '28000' })
  return result.keys
}

const readSasl = async (channel: Channel): Promise<Buffer> => {
  const type = (await channel.reader.read(1))[0]
  if (type !== 0x70) throw new AllwriteError('protocol', `expected SASL response, got message type ${type}`)
  const length = (await channel.reader.read(4)).readUInt32BE(0) - 4
  if (length < 0 || length > saslMessageBytesMax) throw new AllwriteError('protocol', 'invalid message length')
  return channel.reader.read(length)
}
