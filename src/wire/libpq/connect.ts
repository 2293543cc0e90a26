/**
 * Connects to the server that a connection string names, and negotiates TLS as libpq does. Subscriptions and
 * `allwrite import` use it.
 *
 * @module
 */
import { existsSync, readFileSync } from 'node:fs'
import pg from 'pg'
import { AllwriteError } from '../../core/errors.ts'
import type { Conninfo } from './conninfo.ts'

/** Settings that make value formats and name resolution the same on both ends. */
const settings = [
  ['datestyle', 'ISO, MDY'],
  ['intervalstyle', 'postgres'],
  ['extra_float_digits', '3'],
  ['timezone', 'UTC'],
  ['bytea_output', 'hex'],
  ['lc_monetary', 'C'],
  ['search_path', ''],
] as const

export const settingsSql = settings.map(([name, value]) => `SET ${name} = '${value}'`).join('; ')

type Tls = Exclude<pg.ClientConfig['ssl'], undefined>

/**
 * Returns the path of the system's CA bundle. Node's built-in list does not include authorities that the user has
 * added.
 */
const systemRoots = (): string => {
  const places = [
    process.env['SSL_CERT_FILE'],
    '/etc/ssl/certs/ca-certificates.crt',
    '/etc/pki/tls/certs/ca-bundle.crt',
    '/etc/ssl/ca-bundle.pem',
    '/etc/ssl/cert.pem',
  ]
  const found = places.find((path) => path !== undefined && existsSync(path))
  if (found !== undefined) return found
  throw new AllwriteError('configuration', 'could not find a system CA certificate bundle on this machine', {
    hint: 'Install the ca-certificates package, or specify a file with sslrootcert.',
  })
}

const tlsOf = ({ sslMode, sslRootCert }: Conninfo): Tls => {
  if (sslMode === 'disable' || sslMode === 'allow') return false
  // As in libpq, "require" also verifies the server if a root certificate is given.
  const verifies = sslMode.startsWith('verify-') || (sslMode === 'require' && sslRootCert !== undefined)
  if (!verifies) return { rejectUnauthorized: false }
  const roots = sslRootCert === undefined || sslRootCert === 'system' ? systemRoots() : sslRootCert
  const ofServer = { ca: readFileSync(roots, 'utf8'), rejectUnauthorized: true }
  return sslMode === 'verify-full' ? ofServer : { ...ofServer, checkServerIdentity: () => undefined }
}

export interface Login {
  readonly conninfo: Conninfo
  /** The application name in the server's pg_stat_activity, unless the connection string sets one. */
  readonly name: string
  /** Opens a logical replication connection. */
  readonly replication?: boolean
}

export interface Connected {
  readonly client: pg.Client
  /** Whether the server requested a password. */
  readonly askedForPassword: boolean
}

const connectOnce = async (login: Login, server: Conninfo['servers'][number], ssl: Tls): Promise<Connected> => {
  const { conninfo } = login
  let askedForPassword = false
  const config: pg.ClientConfig & { readonly replication?: string } = {
    host: server.host,
    port: server.port,
    user: conninfo.user,
    database: conninfo.database,
    ...(login.replication === true && { replication: 'database' }),
    application_name: conninfo.applicationName ?? login.name,
    // A callback, which runs only if the server requests a password. It also keeps pg from using PGPASSWORD or a
    // password file.
    password() {
      askedForPassword = true
      if (conninfo.password === undefined)
        throw new AllwriteError('unavailable', 'fe_sendauth: no password supplied', { sqlState: '08001' })
      return conninfo.password
    },
    options: conninfo.options === '' ? ' ' : conninfo.options,
    ssl: typeof ssl === 'object' && server.name !== server.host ? { ...ssl, servername: server.name } : ssl,
    connectionTimeoutMillis: conninfo.connectMsMax,
    keepAlive: true,
    // Firewalls drop idle connections long before the system's default of two hours.
    keepAliveInitialDelayMillis: 60_000,
  }
  const client = new pg.Client(config)
  // Pending queries report a lost connection. Without a listener, the event would terminate the process.
  client.on('error', () => undefined)
  try {
    await client.connect()
    return { client, askedForPassword }
  } catch (error) {
    client.connection.stream.destroy()
    throw error
  }
}

const connectTo = async (login: Login, server: Conninfo['servers'][number]): Promise<Connected> => {
  const { sslMode } = login.conninfo
  const ssl = tlsOf(login.conninfo)
  try {
    return await connectOnce(login, server, ssl)
  } catch (error) {
    // As in libpq, retry with the other TLS mode after any server or TLS error, but not if the server is unreachable.
    const isOurs = error instanceof AllwriteError || /^E[A-Z]+$/.test((error as { code?: string }).code ?? '')
    if (isOurs || (sslMode !== 'prefer' && sslMode !== 'allow')) throw error
    return connectOnce(login, server, sslMode === 'prefer' ? false : { rejectUnauthorized: false }).catch(
      (second: unknown) => {
        throw second instanceof Error && second.message.includes('does not support SSL') ? error : second
      },
    )
  }
}

/**
 * Connects to the first server that accepts the connection.
 * @throws the error from the last server that was tried
 */
export const connect = async (login: Login): Promise<Connected> => {
  let failed: unknown
  for (const server of login.conninfo.servers) {
    try {
      return await connectTo(login, server)
    } catch (error) {
      failed = error
    }
  }
  throw failed
}
