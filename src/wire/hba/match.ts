/**
 * Finds the pg_hba.conf rule that applies to a connection, and rejects connections with PostgreSQL's error messages
 * (hba.c check_hba, auth.c ClientAuthentication).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { plainAddress } from './address.ts'
import type { LocalAddress } from './address.ts'
import type { HbaRule } from './rules.ts'
import type { Field } from './tokens.ts'

export interface HbaConnection {
  /** The client's address, without the port. */
  readonly address: string
  /** The client's host name, if it has one. It matters only if {@link needsHostName} returns true. */
  readonly hostName?: string | undefined
  readonly tls: boolean
  readonly user: string
  readonly database: string
  /** The roles that `user` is a direct or indirect member of. `user` itself need not be included. */
  readonly memberOf: ReadonlySet<string>
  /** Returns this machine's addresses. */
  readonly local: () => readonly LocalAddress[]
}

/**
 * Returns the first matching rule, which allows the connection to proceed to authentication.
 * @throws AllwriteError 28000 if that rule rejects the connection, or if no rule matches
 */
export const ruleFor = (rules: readonly HbaRule[], connection: HbaConnection): HbaRule => {
  const rule = rules.find((candidate) => fits(candidate, connection) && hostNameFits(candidate, connection))
  if (rule !== undefined && rule.method !== 'reject') return rule
  const { address, user, database, tls } = connection
  const who = `host "${plainAddress(address)}", user "${user}", database "${database}", ${tls ? 'SSL encryption' : 'no encryption'}`
  throw new AllwriteError(
    'protocol',
    rule === undefined ? `no pg_hba.conf entry for ${who}` : `pg_hba.conf rejects connection for ${who}`,
    { sqlState: '28000' },
  )
}

/** Returns true if the client's host name decides which rule applies. */
export const needsHostName = (rules: readonly HbaRule[], connection: HbaConnection): boolean =>
  rules.some(({ hostName }) => hostName !== undefined) &&
  rules.find((candidate) => fits(candidate, connection))?.hostName !== undefined

/** Returns true if a `cert` or `ldap` rule names the role, for whichever address and database. */
export const hasExternalRule = (rules: readonly HbaRule[], user: string, memberOf: readonly string[]): boolean =>
  rules.some((rule) => isExternal(rule) && userFits(rule.users, { user, memberOf: new Set(memberOf) }))

/** Returns true if the rule's method does not use the role's password. */
export const isExternal = ({ method }: HbaRule): boolean => method === 'cert' || method === 'ldap'

/** A name that begins with a dot matches a suffix. */
const hostNameFits = ({ hostName: wanted }: HbaRule, { hostName = '' }: HbaConnection): boolean =>
  wanted === undefined ||
  (wanted.startsWith('.') ? hostName.toLowerCase().endsWith(wanted) : hostName.toLowerCase() === wanted)

const fits = (rule: HbaRule, connection: HbaConnection): boolean => {
  if (rule.connection === 'hostssl' && !connection.tls) return false
  if (rule.connection === 'hostnossl' && connection.tls) return false
  return (
    rule.address(plainAddress(connection.address), connection.local) &&
    databaseFits(rule.databases, connection) &&
    userFits(rule.users, connection)
  )
}

type Member = Pick<HbaConnection, 'user' | 'memberOf'>

const isMember = ({ user, memberOf }: Member, role: string): boolean => user === role || memberOf.has(role)

const databaseFits = (databases: Field, connection: HbaConnection): boolean =>
  databases.some(({ text, quoted }) => {
    if (quoted) return text === connection.database
    if (text === 'all') return true
    if (text === 'sameuser') return connection.database === connection.user
    if (text === 'samerole' || text === 'samegroup') return isMember(connection, connection.database)
    // The keyword `replication` stands for physical replication connections, which are rejected after login.
    return text !== 'replication' && text === connection.database
  })

const userFits = (users: Field, connection: Member): boolean =>
  users.some(({ text, quoted }) => {
    if (!quoted && text === 'all') return true
    if (!quoted && text.startsWith('+')) return isMember(connection, text.slice(1))
    return text === connection.user
  })
