/**
 * Parses a subscription's connection string as libpq does (PostgreSQL manual, "Connection Strings"). The agent supports
 * only TCP connections to servers that the string names. It ignores the environment, service files and password files,
 * because they would differ between machines.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'

export type SslMode = 'disable' | 'allow' | 'prefer' | 'require' | 'verify-ca' | 'verify-full'

export interface Conninfo {
  /** The servers to try, in order. */
  readonly servers: readonly {
    readonly host: string
    readonly port: number
    /** The name that its certificate must match. */ readonly name: string
  }[]
  readonly user: string
  readonly database: string
  readonly password: string | undefined
  readonly applicationName: string | undefined
  /** As in PGOPTIONS. */
  readonly options: string
  readonly sslMode: SslMode
  /** A file path, or `system`. */
  readonly sslRootCert: string | undefined
  /** The connection timeout for each server, in ms. */
  readonly connectMsMax: number
}

/**
 * The timeout if connect_timeout is absent or not positive, so that the wait for an unresponsive server is always
 * bounded.
 */
const connectMsDefault = 10_000
const portDefault = 5432
const sslModes: readonly string[] = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full']

/** Parameters that are ignored, because their effect is already the default or the agent controls it. */
const ignored: ReadonlySet<string> = new Set([
  'client_encoding',
  'fallback_application_name',
  'keepalives',
  'keepalives_idle',
  'keepalives_interval',
  'keepalives_count',
  'tcp_user_timeout',
  'replication',
  'sslcompression',
  'sslsni',
  'load_balance_hosts',
])

/** Parameters that are supported only with these values. */
const only: Readonly<Record<string, readonly string[]>> = {
  gssencmode: ['disable', 'prefer'],
  channel_binding: ['disable', 'prefer'],
  target_session_attrs: ['any'],
  sslnegotiation: ['postgres'],
  requirepeer: [''],
}

const broken = (what: string): AllwriteError =>
  new AllwriteError('protocol', `invalid connection string syntax: ${what}`, { sqlState: '42601' })

const unsupported = (what: string, hint: string): AllwriteError =>
  new AllwriteError('unsupported', `${what} is not supported in a subscription’s connection string`, { hint })

/** Parses `name = value` pairs. A value may be quoted and may contain escapes. */
const readPairs = (text: string): Map<string, string> => {
  const found = new Map<string, string>()
  const pair = /\s*([A-Za-z_]+)\s*=\s*(?:'((?:[^'\\]|\\[^])*)'|((?:[^\s'\\]|\\[^])*))(?=\s|$)/y
  let at = 0
  while (text.slice(at).trim() !== '') {
    pair.lastIndex = at
    const [all, name, quoted, bare] = pair.exec(text) ?? []
    // Do not quote the offending text, which may be a password.
    if (all === undefined || name === undefined) throw broken('expected a list of name=value pairs')
    found.set(name, (quoted ?? bare ?? '').replaceAll(/\\([^])/g, '$1'))
    at += all.length
  }
  return found
}

const decode = (text: string): string => {
  try {
    return decodeURIComponent(text)
  } catch {
    throw broken('invalid percent-encoded token')
  }
}

/** Parses `postgresql://user:password@host:port,host:port/dbname?name=value`. Every part is optional. */
const readUri = (text: string): Map<string, string> => {
  const [, authority = '', path = '', query = ''] = /^[a-z]+:\/\/([^/?]*)(?:\/([^?]*))?(?:\?(.*))?$/.exec(text) ?? []
  const found = new Map<string, string>()
  const at = authority.lastIndexOf('@')
  if (at >= 0) {
    const [user = '', ...password] = authority.slice(0, at).split(':')
    if (user !== '') found.set('user', decode(user))
    if (password.length > 0) found.set('password', decode(password.join(':')))
  }
  const servers = authority.slice(at + 1)
  if (servers !== '') {
    const read = servers.split(',').map((server) => /^(?:\[([^\]]*)\]|([^:]*))(?::(\d*))?$/.exec(server))
    if (read.some((server) => server === null)) throw broken('invalid host')
    found.set('host', read.map((server) => decode(server?.[1] ?? server?.[2] ?? '')).join(','))
    if (read.some((server) => (server?.[3] ?? '') !== ''))
      found.set('port', read.map((server) => server?.[3] ?? '').join(','))
  }
  if (path !== '') found.set('dbname', decode(path))
  for (const item of query === '' ? [] : query.split('&')) {
    const [name = '', ...value] = item.split('=')
    if (decode(name) === 'ssl' && value.join('=') === 'true') found.set('sslmode', 'require')
    else found.set(decode(name), decode(value.join('=')))
  }
  return found
}

/** The supported parameters. */
const known: ReadonlySet<string> = new Set([
  'host',
  'hostaddr',
  'port',
  'user',
  'dbname',
  'password',
  'application_name',
  'options',
  'connect_timeout',
  'sslmode',
  'sslrootcert',
])

const serversOf = (given: ReadonlyMap<string, string>): Conninfo['servers'] => {
  const names = given.get('host')?.split(',')
  const addresses = given.get('hostaddr')?.split(',')
  const hosts = addresses ?? names ?? ['']
  if (names !== undefined && addresses !== undefined && names.length !== addresses.length)
    throw broken('could not match host names to hostaddr values')
  const ports = (given.get('port') ?? '').split(',')
  if (ports.length !== 1 && ports.length !== hosts.length) throw broken('could not match port numbers to hosts')
  return hosts.map((host, i) => {
    if (host === '' || host.startsWith('/') || host.startsWith('@'))
      throw unsupported('a Unix socket', 'Specify the publisher’s host name. Each node connects from its own machine.')
    const text = ports.length === 1 ? (ports[0] ?? '') : (ports[i] ?? '')
    const port = text === '' ? portDefault : Number(text)
    if (!Number.isInteger(port) || port < 1 || port > 65_535) throw broken(`invalid port number: "${text}"`)
    return { host, port, name: names?.[i] || host }
  })
}

/**
 * Parses a connection string in either format.
 * @throws AllwriteError 42601 or 0A000; the message reveals no credentials
 */
export const parseConninfo = (text: string): Conninfo => {
  const given = /^postgres(?:ql)?:\/\//.test(text) ? readUri(text) : readPairs(text)
  for (const [name, value] of given) {
    if (known.has(name) || ignored.has(name)) continue
    const allowed = Object.hasOwn(only, name) ? only[name] : undefined
    if (allowed === undefined) throw unsupported(`"${name}"`, 'Remove the parameter.')
    if (!allowed.includes(value)) throw unsupported(`"${name}" with this value`, `Use ${allowed.join(' or ')}.`)
  }
  const user = given.get('user') ?? ''
  if (user === '') throw unsupported('omitting the user name', 'Specify the user name for the publisher.')
  const sslRootCert = given.get('sslrootcert')
  const sslMode = given.get('sslmode') || (sslRootCert === 'system' ? 'verify-full' : 'prefer')
  if (!sslModes.includes(sslMode)) throw broken(`invalid sslmode value: "${sslMode}"`)
  if (sslRootCert === 'system' && sslMode !== 'verify-full')
    throw broken(`weak sslmode "${sslMode}" may not be used with sslrootcert=system (use "verify-full")`)
  const seconds = Number(given.get('connect_timeout') ?? 0)
  if (!Number.isInteger(seconds)) throw broken('invalid connect_timeout')
  return {
    servers: serversOf(given),
    user,
    database: given.get('dbname') || user,
    password: given.get('password') || undefined,
    applicationName: given.get('application_name') || undefined,
    options: given.get('options') ?? '',
    sslMode: sslMode as SslMode,
    sslRootCert,
    connectMsMax: seconds > 0 ? Math.max(2, seconds) * 1000 : connectMsDefault,
  }
}
