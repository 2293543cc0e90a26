/**
 * Checks a client's login against the current catalog, in the order and with the errors of PostgreSQL (miscinit.c, postinit.c).
 * The server cannot do that, because the client may get a backend that has logged in earlier.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { Census, ClientCount } from '../../../login/client-counts.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { quoteLiteral } from '../../../core/quote.ts'
import { roleRecordSql, type RoleRecord } from '../../../login/authenticate.ts'
import type { LoginNames } from '../siblings.ts'
import { delaysMs } from './connection-limit.ts'
import { defaultsSql } from './login-defaults.ts'

/** A database, as it concerns one role. */
export interface DatabaseRecord {
  readonly oid: string
  readonly allowsConnections: boolean
  readonly mayConnect: boolean
  /** False if the proxies' role may not connect to this database, or to that of the lookup. */
  readonly admitsProxies: boolean
  readonly connectionLimit: number
  /** The result of {@link defaultsSql}. */
  readonly defaults: readonly string[]
  /** The privileges on parameters, which decide whether the server accepts a start-up parameter. */
  readonly parameterPrivileges: string | null
}

/** Returns a query like {@link roleRecordSql}, whose result also has the {@link DatabaseRecord}. */
export const loginRecordSql = ({ user, database }: LoginNames): string =>
  roleRecordSql(
    quoteLiteral(user),
    `(SELECT json_build_object('oid', d.oid, 'allowsConnections', d.datallowconn, 'connectionLimit', d.datconnlimit,
        'mayConnect', has_database_privilege(a.oid::oid, d.oid, 'CONNECT'), 'defaults', ${defaultsSql('a.oid::oid', 'd.oid')},
        'admitsProxies', has_database_privilege(d.oid, 'CONNECT') AND has_database_privilege(current_database(), 'CONNECT'),
        'parameterPrivileges', (SELECT string_agg(p::text, ' ' ORDER BY p.parname) FROM pg_parameter_acl p))
       FROM pg_database d WHERE d.datname = ${quoteLiteral(database)}) AS database`,
  )

/** See node/catalog/sql/session/proxy-role.sql. */
export const admitProxiesSql = (database: string): string => `SELECT allwrite.admit_proxies(${quoteLiteral(database)})`

/** Returns undefined if the role or the database does not exist. */
export const databaseOf = (record: string | null | undefined): DatabaseRecord | undefined =>
  record == null ? undefined : ((JSON.parse(record) as { database?: DatabaseRecord | null }).database ?? undefined)

/** A client that has authenticated. */
export interface ConnectedClient {
  readonly socket: Socket
  readonly roleOid: number
  readonly database: string
}

export function countClients(clients: Iterable<ConnectedClient>): ClientCount[] {
  const open = [...clients].filter(({ socket }) => socket.writable)
  const groups = Map.groupBy(open, ({ roleOid, database }) => `${roleOid} ${database}`)
  return Array.from(groups.values(), (group) => [group[0]!.roleOid, group[0]!.database, group.length])
}

/** Returns the limit that the clients exceed. A client that has just left another proxy may still count, so that case is checked again. */
async function exceededLimit(
  role: RoleRecord,
  database: { readonly name: string; readonly limit: number },
  count: () => Promise<Census>,
): Promise<keyof LoginNames | undefined> {
  const exceededBy = (counts: readonly ClientCount[]): keyof LoginNames | undefined => {
    const exceeds = (limit: number, isCounted: (one: ClientCount) => boolean): boolean =>
      limit >= 0 && counts.filter(isCounted).reduce((sum, one) => sum + one[2], 0) > limit
    if (exceeds(role.connectionLimit, ([oid]) => oid === role.oid)) return 'user'
    return exceeds(database.limit, ([, name]) => name === database.name) ? 'database' : undefined
  }
  for (let attempt = 0; ; attempt++) {
    const { own, others } = await count()
    const exceeded = exceededBy([...own, ...others])
    if (exceeded === undefined || exceededBy(own) !== undefined || attempt === delaysMs.length) return exceeded
    await delay(delaysMs[attempt])
  }
}

/** What a backend fixes at login. Clients share backends only if it is equal. */
export interface LoginState {
  readonly digest: string
  readonly defaults: readonly string[]
  /** True if a CONNECTION LIMIT applies. */
  readonly isLimited: boolean
}

const rejection = (sqlState: string, message: string, detail?: string): AllwriteError =>
  new AllwriteError('protocol', message, { sqlState, detail })

/**
 * @param count returns the clients of all proxies, including this one
 * @throws AllwriteError 3D000, 42501, 53300, 55000
 */
export async function checkLogin(
  names: LoginNames,
  role: RoleRecord,
  database: DatabaseRecord | undefined,
  count: () => Promise<Census>,
): Promise<LoginState> {
  const isLimited = !role.superuser && Math.max(role.connectionLimit, database?.connectionLimit ?? -1) >= 0
  const limit = database?.connectionLimit ?? -1
  const exceeded = isLimited ? await exceededLimit(role, { name: names.database, limit }, count) : undefined
  const shown = `database "${names.database}"`
  if (exceeded === 'user') throw rejection('53300', `too many connections for role "${names.user}"`)
  if (database === undefined) throw rejection('3D000', `${shown} does not exist`)
  if (!database.allowsConnections) throw rejection('55000', `${shown} is not currently accepting connections`)
  if (!database.mayConnect)
    throw rejection('42501', `permission denied for ${shown}`, 'User does not have CONNECT privilege.')
  if (exceeded === 'database') throw rejection('53300', `too many connections for ${shown}`)
  const { oid, defaults, parameterPrivileges } = database
  const fixed = [role.oid, role.superuser, role.memberOf, oid, defaults, parameterPrivileges, isLimited]
  return { digest: createHash('sha256').update(JSON.stringify(fixed)).digest('base64'), defaults, isLimited }
}
