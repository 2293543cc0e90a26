/**
 * Runs an additional proxy for a running cluster in the foreground, until SIGINT or SIGTERM arrives.
 *
 * @module
 */
import { watchFile, type Stats } from 'node:fs'
import { createServer } from 'node:http'
import { join, resolve } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { rereading } from '../../core/secrets.ts'
import { startProxy, type EndpointSpec, type Pooling, type Proxy, type RuntimeConfig } from '../../proxy/index.ts'
import { pathsOf, readSecrets } from '../data-dir/cluster-dir.ts'
import { findSocketDir } from '../data-dir/socket-dir.ts'
import { forwardCancel, serveAdditionalCancels } from '../control-socket/cancels.ts'
import { requestSupervisor } from '../control-socket/client.ts'
import { deriveHttpToken } from '../http/http-access.ts'
import { sendJson, isReadRequest, send, targetOf } from '../http/http.ts'
import { metricsType, proxyMetrics } from '../routes/metrics.ts'
import { readDocuments } from '../registry/local-store.ts'
import { listenHost, requireTlsPair } from '../config/options.ts'
import { threadsFor } from '../config/threads.ts'
import { poolingOf } from '../processes/proxy-config.ts'
import { endpointsOf, poolOf } from './endpoint-options.ts'
import { notRunningError } from '../processes/unattended.ts'
import { printProgress } from '../terminal.ts'

const watchEveryMs = 250

/** @param fields the command's options */
export async function runProxy(fields: Readonly<Record<string, unknown>>): Promise<void> {
  const own = (name: string, kind: EndpointSpec['kind'], port: unknown): EndpointSpec[] =>
    typeof port === 'number' ? [{ name, kind, port }] : []
  const endpoints = [
    ...own('cluster', 'cluster', fields['port']),
    ...own('reader', 'reader', fields['readerPort']),
    ...own('pinned', 'pinned', fields['pinnedPort']),
    ...endpointsOf(fields['endpoint']),
  ]
  if (endpoints.length === 0) {
    throw new AllwriteError('configuration', 'no endpoints specified for the proxy', {
      hint: 'Specify at least one of --port, --reader-port, --pinned-port and --endpoint. On a host without the data directory, specify --peers and a token.',
    })
  }
  const { readerLag, readerStale, httpPort, threads } = fields
  const stop = signalled()
  // Each login writes a line, and a closed pipe must not end the proxy.
  process.stderr.on('error', () => undefined)
  const dir = resolve(String(fields['data']))
  const pooled = pooling(fields)
  await using proxy = await startProxy({
    host: listenHost,
    api: typeof fields['api'] === 'string' ? fields['api'].replace(/\/$/, '') : await apiOf(dir),
    token: () => findHttpToken(dir),
    endpoints,
    threads: typeof threads === 'number' ? threads : threadsFor(0),
    ...pooled,
    ...(pooled.pooling && { runtime: readRuntimeConfig(dir) }),
    ...(typeof readerLag === 'number' ? { lagMax: readerLag } : {}),
    ...(typeof readerStale === 'number' ? { staleMsMax: readerStale } : {}),
    log: printProgress,
    async forwardCancel(pid, secret) {
      const runtime = findSocketDir(dir)
      if (runtime !== undefined) await forwardCancel(runtime, pid, secret)
    },
  })
  reloadOnChange(dir, proxy)
  if (pooled.pooling) followPoolSettings(dir, proxy)
  await using _ = await serveAdditionalCancels(dir, endpoints[0]!.port, proxy, printProgress)
  await using http = typeof httpPort === 'number' ? await serveHttp(proxy, httpPort) : undefined
  for (const { name, port } of (await proxy.status()).endpoints)
    process.stderr.write(`· ${name} at ${listenHost}:${port}\n`)
  if (http) process.stderr.write(`· metrics at http://${listenHost}:${Number(httpPort)}/metrics\n`)
  process.stdout.write(`${JSON.stringify({ event: 'ready' })}\n`)
  await stop
}

const printError = (thrown: unknown): void => void process.stderr.write(`! ${AllwriteError.from(thrown).message}\n`)

/** Returns the settings that the RDS API has given the pool of the standard endpoints. */
const readRuntimeConfig = (dir: string): RuntimeConfig => ({
  settings: readDocuments(dir).rds?.pool.settings ?? {},
  endpoints: [],
})

function followPoolSettings(dir: string, proxy: Proxy): void {
  const configure = async (): Promise<void> => proxy.configure(readRuntimeConfig(dir))
  for (const name of ['rds.json', 'machines.json'])
    watchFile(join(dir, name), { interval: watchEveryMs, persistent: false }, () => void configure().catch(printError))
}

/** Reloads the access rules after SIGHUP, and when their files change. No supervisor tells an additional proxy of a change. */
function reloadOnChange(dir: string, proxy: Proxy): void {
  const reload = (): void => void proxy.reload().catch(printError)
  const { hba, aws } = pathsOf(dir)
  // An editor may briefly move the file away, and without pg_hba.conf every role could log in.
  const onChange = ({ size }: Stats): void => void (size > 0 && reload())
  process.on('SIGHUP', reload)
  for (const path of [hba, aws]) watchFile(path, { interval: watchEveryMs, persistent: false }, onChange)
}

/**
 * Returns the pool's configuration. The secrets for authenticating clients come from the cluster directory.
 * @throws AllwriteError configuration
 */
function pooling(fields: Readonly<Record<string, unknown>>): { readonly pooling?: Pooling } {
  const settings = poolOf(fields['pool'])
  if (settings === undefined) return {}
  const { data, tlsCert, tlsKey } = fields
  const dir = resolve(String(data))
  const secrets = readSecrets(dir)
  if (secrets === undefined)
    throw new AllwriteError(
      'configuration',
      `there is no cluster in "${dir}" to provide the secrets for connection pooling`,
      {
        hint: 'Specify the data directory with --data, or disable pooling with --no-pool.',
      },
    )
  const path = (value: unknown) => (typeof value === 'string' ? resolve(value) : null)
  const tls = { tlsCert: path(tlsCert), tlsKey: path(tlsKey) }
  requireTlsPair(tls)
  const pooling = poolingOf({ dir, secrets: rereading(() => readSecrets(dir) ?? secrets) }, { pool: settings, ...tls })
  return pooling === undefined ? {} : { pooling }
}

/** A proxy without a pool may run without access to the data directory. Its token then comes from the environment. */
function findHttpToken(dir: string): string | undefined {
  const given = process.env['ALLWRITE_HTTP_TOKEN']?.trim()
  if (given) return given
  try {
    const secrets = readSecrets(dir)
    return secrets && deriveHttpToken(secrets.agentSecret)
  } catch {
    return undefined
  }
}

async function apiOf(dir: string): Promise<string> {
  const status = await requestSupervisor(dir, 'status')
  if (!status) throw notRunningError(resolve(dir))
  return status.http
}

/** Resolves at the first SIGINT or SIGTERM. */
function signalled(): Promise<void> {
  return new Promise((resolveStop) => {
    for (const name of ['SIGINT', 'SIGTERM'] as const) process.once(name, () => resolveStop())
  })
}

async function serveHttp(proxy: Proxy, port: number): Promise<AsyncDisposable> {
  const server = createServer((request, response) => {
    const { path } = targetOf(request)
    if (!isReadRequest(request)) sendJson(response, 405, { message: 'method not allowed' })
    else if (path === '/metrics')
      void proxy.status().then((status) => send(response, 200, metricsType, proxyMetrics(status)))
    else if (path === '/health' || path === '/') void proxy.status().then((status) => sendJson(response, 200, status))
    else sendJson(response, 404, { message: 'not found' })
  })
  await new Promise<void>((resolveListen, reject) => {
    server.once('error', (error) => reject(AllwriteError.from(error, 'configuration')))
    server.listen({ host: listenHost, port }, resolveListen)
  })
  return {
    [Symbol.asyncDispose]: () =>
      new Promise((closed) => {
        server.close(() => closed())
        server.closeAllConnections()
      }),
  }
}
