/**
 * The configuration that the supervisor passes to the proxy. It is a JSON file, named by the proxy's argv[2].
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { proxyKeys } from '../../login/proxy-token.ts'
import {
  validatePoolSettings,
  type EndpointSpec,
  type Pooling,
  type ProxyOptions,
  type RuntimeConfig,
} from '../../proxy/index.ts'
import { pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { deriveHttpToken } from '../http/http-access.ts'
import { fieldsOf, readerOf, readJson, type Fields } from '../json.ts'
import { database, endpointPorts, hostAt, type UpOptions } from './options.ts'

export type ProxyConfig = Omit<ProxyOptions, 'log'>

const kinds = ['cluster', 'reader', 'pinned', 'any'] as const

/** Builds the configuration with the standard endpoints and the user's custom ones. */
export function proxyConfig(
  cluster: Pick<ClusterDir, 'dir' | 'file' | 'secrets'>,
  options: Pick<UpOptions, 'endpoints' | 'listen' | 'readerLag' | 'readerStaleMs' | 'pool' | 'tlsCert' | 'tlsKey'>,
  runtime?: RuntimeConfig,
): ProxyConfig {
  const ports = endpointPorts(cluster.file.basePort)
  const pooling = poolingOf(cluster, options)
  return {
    host: options.listen,
    api: `http://${hostAt(options.listen)}:${ports.http}`,
    token: deriveHttpToken(cluster.secrets.agentSecret),
    endpoints: [
      { name: 'cluster', kind: 'cluster', port: ports.cluster },
      { name: 'reader', kind: 'reader', port: ports.reader },
      { name: 'pinned', kind: 'pinned', port: ports.proxy },
      ...options.endpoints,
    ],
    ...(options.readerLag === undefined ? {} : { lagMax: options.readerLag }),
    ...(options.readerStaleMs === undefined ? {} : { staleMsMax: options.readerStaleMs }),
    ...(pooling && { pooling }),
    ...(runtime && { runtime }),
  }
}

/**
 * Returns the settings and keys that a proxy needs to authenticate clients itself, or undefined if pooling is disabled.
 * The keys grant no more than the privileges of the proxy's role.
 */
export function poolingOf(
  { dir, secrets }: Pick<ClusterDir, 'dir' | 'secrets'>,
  { pool, tlsCert, tlsKey }: Pick<UpOptions, 'pool' | 'tlsCert' | 'tlsKey'>,
): Pooling | undefined {
  if (pool === undefined) return undefined
  const { hba, root } = pathsOf(dir)
  return {
    keys: proxyKeys(secrets.agentSecret),
    database,
    hbaFile: hba,
    settings: pool,
    ...(tlsCert !== null && tlsKey !== null && { tls: { certFile: tlsCert, keyFile: tlsKey, caFile: root } }),
  }
}

/** Converts the configuration to the JSON that {@link readProxyConfig} reads, with binary keys in hexadecimal. */
export function proxyJson(config: ProxyConfig): object {
  const { pooling } = config
  if (pooling === undefined) return config
  const { password, vouchKey, mockSecret } = pooling.keys
  const keys = { password, vouchKey: vouchKey.toString('hex'), mockSecret: mockSecret.toString('hex') }
  return { ...config, pooling: { ...pooling, keys } }
}

function readPooling(value: unknown, path: string): Pooling {
  const fields = fieldsOf(value)
  const pool = readerOf(fields, path)
  const keys = readerOf(fieldsOf(fields['keys']), path)
  const tls = fieldsOf(fields['tls'])
  const files = readerOf(tls, path)
  const bytes = (name: string): Buffer => Buffer.from(keys.text(name), 'hex')
  return {
    keys: { password: keys.text('password'), vouchKey: bytes('vouchKey'), mockSecret: bytes('mockSecret') },
    database: pool.text('database'),
    hbaFile: pool.text('hbaFile'),
    settings: validatePoolSettings(fieldsOf(fields['settings'])),
    ...('certFile' in tls && {
      tls: { certFile: files.text('certFile'), keyFile: files.text('keyFile'), caFile: files.text('caFile') },
    }),
  }
}

/** @throws AllwriteError configuration, naming the file */
export function readProxyConfig(path: string): ProxyConfig {
  const { host, api, token, endpoints, lagMax, staleMsMax, pooling, runtime } = readJson(path) ?? {}
  if (typeof host !== 'string' || typeof api !== 'string' || !Array.isArray(endpoints)) {
    throw new AllwriteError('configuration', `"${path}" is not a valid proxy configuration file`)
  }
  return {
    host,
    api,
    ...(typeof token === 'string' && { token }),
    endpoints: endpoints.map((endpoint: unknown) => readEndpoint(endpoint, path)),
    ...(typeof lagMax === 'number' ? { lagMax } : {}),
    ...(typeof staleMsMax === 'number' ? { staleMsMax } : {}),
    ...(pooling === undefined ? {} : { pooling: readPooling(pooling, path) }),
    ...(runtime === undefined ? {} : { runtime: readRuntimeConfig(fieldsOf(runtime), path) }),
  }
}

/** The pools validate the settings when they apply them. */
const readRuntimeConfig = (fields: Fields, path: string): RuntimeConfig => ({
  settings: fieldsOf(fields['settings']),
  endpoints: readerOf(fields, path)
    .list('endpoints')
    .map((endpoint) => readEndpoint(endpoint, path)),
})

function readEndpoint(value: unknown, path: string): EndpointSpec {
  const fields = fieldsOf(value)
  const { name, port, settings, requiresTls, requiresToken } = fields
  const kind = kinds.find((known) => known === fields['kind'])
  if (typeof name !== 'string' || typeof port !== 'number' || kind === undefined) {
    throw new AllwriteError('configuration', `an endpoint in "${path}" is incomplete`)
  }
  const members = numbers(fields['members'])
  const excluded = numbers(fields['excluded'])
  return {
    name,
    kind,
    port,
    ...(members && { members }),
    ...(excluded && { excluded }),
    ...(settings !== undefined && { settings: fieldsOf(settings) }),
    ...(requiresTls === true && { requiresTls }),
    ...(requiresToken === true && { requiresToken }),
  }
}

const numbers = (value: unknown): readonly number[] | undefined =>
  Array.isArray(value) ? value.filter((item): item is number => typeof item === 'number') : undefined
