/**
 * The configuration that the supervisor passes to the proxy. It is a JSON file, named by the proxy's argv[2].
 *
 * @module
 */
import * as v from 'valibot'
import { fields, listOf, parseAs, text, wholeNumber } from '../../core/json-schema.ts'
import { rereading, type ClusterSecrets } from '../../core/secrets.ts'
import { proxyKeys, type ProxyKeys } from '../../login/proxy-token.ts'
import { validatePoolSettings, type Pooling, type ProxyOptions, type RuntimeConfig } from '../../proxy/index.ts'
import { pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { deriveHttpToken } from '../http/http-access.ts'
import { readJson } from '../json.ts'
import { database, endpointPorts, hostAt, type UpOptions } from '../config/options.ts'
import { threadsFor } from '../config/threads.ts'

export type ProxyConfig = Omit<ProxyOptions, 'log'>

/** Builds the configuration with the standard endpoints and the user's custom ones. */
export function proxyConfig(
  cluster: Pick<ClusterDir, 'dir' | 'file' | 'secrets'>,
  options: Pick<
    UpOptions,
    'endpoints' | 'listen' | 'threads' | 'readerLag' | 'readerStaleMs' | 'pool' | 'tlsCert' | 'tlsKey'
  >,
  runtime?: RuntimeConfig,
): ProxyConfig {
  const ports = endpointPorts(cluster.file.basePort)
  const pooling = poolingOf({ dir: cluster.dir, secrets: () => cluster.secrets }, options)
  return {
    host: options.listen,
    threads: options.threads ?? threadsFor(cluster.file.members.length),
    api: `http://${hostAt(options.listen)}:${ports.http}`,
    token: () => deriveHttpToken(cluster.secrets.agentSecret),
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
  { dir, secrets }: { readonly dir: string; readonly secrets: () => ClusterSecrets },
  { pool, tlsCert, tlsKey }: Pick<UpOptions, 'pool' | 'tlsCert' | 'tlsKey'>,
): Pooling | undefined {
  if (pool === undefined) return undefined
  const { hba, root } = pathsOf(dir)
  return {
    keys: proxyKeys(secrets),
    database,
    hbaFile: hba,
    settings: pool,
    ...(tlsCert !== null && tlsKey !== null && { tls: { certFile: tlsCert, keyFile: tlsKey, caFile: root } }),
  }
}

/** Converts the configuration to the JSON that {@link readProxyConfig} reads, with binary keys in hexadecimal. */
export function proxyJson(config: ProxyConfig): object {
  const { pooling } = config
  const token = config.token?.()
  if (pooling === undefined) return { ...config, token }
  return { ...config, token, pooling: { ...pooling, keys: keysJson(pooling.keys) } }
}

export const keysJson = ({ password, vouchKey, sealKey, mockSecret }: ProxyKeys): Record<keyof ProxyKeys, string> => ({
  password,
  vouchKey: vouchKey().toString('hex'),
  sealKey: sealKey.toString('hex'),
  mockSecret: mockSecret.toString('hex'),
})

const hex = v.pipe(
  text,
  v.transform((digits) => Buffer.from(digits, 'hex')),
)

const endpointsSchema = listOf(
  v.object({
    name: v.string(),
    kind: v.picklist(['cluster', 'reader', 'pinned', 'any']),
    port: wholeNumber,
    members: v.exactOptional(listOf(wholeNumber)),
    excluded: v.exactOptional(listOf(wholeNumber)),
    settings: v.exactOptional(fields),
    requiresTls: v.exactOptional(v.boolean()),
    requiresToken: v.exactOptional(v.boolean()),
  }),
)

const configSchema = v.object({
  host: v.string(),
  api: v.string(),
  threads: v.exactOptional(wholeNumber),
  token: v.exactOptional(v.string()),
  endpoints: endpointsSchema,
  lagMax: v.exactOptional(v.number()),
  staleMsMax: v.exactOptional(v.number()),
  pooling: v.exactOptional(
    v.object({
      keys: v.object({ password: text, vouchKey: hex, sealKey: hex, mockSecret: hex }),
      database: text,
      hbaFile: text,
      settings: v.pipe(
        fields,
        v.transform((settings) => validatePoolSettings(settings)),
      ),
      tls: v.exactOptional(v.object({ certFile: text, keyFile: text, caFile: text })),
    }),
  ),
  /** The pools validate the settings when they apply them. */
  runtime: v.exactOptional(v.object({ settings: fields, endpoints: endpointsSchema })),
})

/**
 * Reads the configuration. The credentials that a rotation changes are read again at each use.
 * @throws AllwriteError configuration, naming the file
 */
export function readProxyConfig(path: string): ProxyConfig {
  const current = rereading(() => parseAs(configSchema, readJson(path), `"${path}" is invalid`))
  const { pooling, ...rest } = current()
  const config = { ...rest, token: () => current().token }
  if (pooling === undefined) return config
  const vouchKey = (): Buffer => (current().pooling ?? pooling).keys.vouchKey
  return { ...config, pooling: { ...pooling, keys: { ...pooling.keys, vouchKey } } }
}
