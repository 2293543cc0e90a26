/**
 * Runs a remote proxy in the foreground. SIGINT or SIGTERM drains it, and a second signal ends the drain.
 *
 * @module
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../../core/errors.ts'
import { openTlsSource } from '../../../../login/tls.ts'
import { printProgress } from '../../../terminal.ts'
import { requireFreePorts } from '../../../config/ports.ts'
import { isReadRequest, listenOn, send, sendJson, targetOf } from '../../../http/http.ts'
import { metricsType, proxyMetrics } from '../../../routes/metrics.ts'
import type { Fields } from '../../../json.ts'
import { claimNotifySocket } from '../../../processes/systemd.ts'
import { readCommandOptions, type CommandOptions } from './options.ts'
import { RemoteProxy } from '../../../remote-proxy/host/remote-proxy.ts'

/** The system truncates a socket's path at about 104 bytes, and all nodes would then share one socket. */
const directoryBytesMax = 90

/** @throws AllwriteError configuration */
export async function runRemoteProxy(fields: Fields, release: string): Promise<void> {
  const options = readCommandOptions(fields)
  const { host, endpoints } = options.proxy
  if (options.tls !== undefined) await openTlsSource(options.tls, () => undefined)
  await requireFreePorts(host, [...endpoints.map(({ port }) => port), options.httpPort])
  const notifyReady = claimNotifySocket(printProgress)
  const onReady = (): void => {
    printProgress(`ready: ${endpoints.map(({ name, port }) => `${name} at ${host}:${port}`).join(', ')}`)
    process.stdout.write(`${JSON.stringify({ event: 'ready' })}\n`)
    notifyReady()
  }
  using directory = makePrivateDirectory()
  await using proxy = new RemoteProxy({ ...options, release, dir: directory.path, log: printProgress, onReady })
  const [stop, hurry] = [new AbortController(), new AbortController()]
  const onSignal = (): void => {
    if (proxy.isDraining) hurry.abort()
    proxy.isDraining = true
    stop.abort()
  }
  // The proxy reloads by itself, so SIGHUP must only not end it.
  process
    .on('SIGINT', onSignal)
    .on('SIGTERM', onSignal)
    .on('SIGHUP', () => undefined)
  for (const output of [process.stdout, process.stderr]) output.on('error', () => undefined)
  using _ = await serveHttp(proxy, host, options.httpPort)
  printProgress(`health checks and metrics at http://${host}:${options.httpPort}`)
  await proxy.run(stop.signal)
  await drain(proxy, options, hurry)
}

async function drain(proxy: RemoteProxy, options: CommandOptions, hurry: AbortController): Promise<void> {
  const { signal } = hurry
  printProgress(
    `stopping: open transactions have ${(options.drainDelayMs + options.drainTimeoutMs) / 1_000} s to finish`,
  )
  await delay(options.drainDelayMs, undefined, { signal }).catch(() => undefined)
  setTimeout(() => hurry.abort(), options.drainTimeoutMs).unref()
  const left = await proxy.drain(signal)
  if (left > 0) printProgress(`ended ${left} session${left === 1 ? '' : 's'} that had not finished`)
}

function makePrivateDirectory(): { readonly path: string } & Disposable {
  const prefix = join(resolve(tmpdir()), 'allwrite-proxy-')
  try {
    if (Buffer.byteLength(prefix) > directoryBytesMax) throw new Error('The path is too long for a socket.')
    const path = mkdtempSync(prefix)
    return { path, [Symbol.dispose]: () => rmSync(path, { recursive: true, force: true }) }
  } catch (cause) {
    throw new AllwriteError('configuration', `could not create a directory in "${tmpdir()}"`, {
      detail: AllwriteError.from(cause).message,
      hint: 'Set TMPDIR to a writable directory with a short path.',
    })
  }
}

async function serveHttp(proxy: RemoteProxy, host: string, port: number): Promise<Disposable> {
  const server = createServer((request, response) => {
    const { path } = targetOf(request)
    const { state, whyNotReady: message } = proxy
    if (!isReadRequest(request)) sendJson(response, 405, { message: 'method not allowed' })
    else if (path === '/liveness') sendJson(response, 200, { state })
    else if (path === '/readiness') sendJson(response, state === 'ready' ? 200 : 503, { state, message })
    else if (path === '/metrics')
      void proxy.status().then((status) => send(response, 200, metricsType, status ? proxyMetrics(status) : ''))
    else sendJson(response, 404, { message: 'not found' })
  })
  await listenOn(server, host, port)
  return { [Symbol.dispose]: () => server.close().closeAllConnections() }
}
