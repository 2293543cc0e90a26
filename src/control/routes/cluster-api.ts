/**
 * The cluster's HTTP API: status, metrics, health checks, the state stream for proxies, and operator commands.
 * Responses contain no passwords. http-access.ts decides which clients may use which route.
 *
 *     GET  /status                    as `allwrite status --json`
 *     GET  /metrics                   Prometheus
 *     GET  /watch                     proxy/view.ts: a line of JSON on each change, and every 250 ms
 *     GET  /, /primary … /liveness    health.ts: 200 if at least one node passes the check
 *     GET  /nodes/n1/primary …        health.ts: one node, as the supervisor sees it
 *     GET  /machine/liveness          200 as long as the supervisor responds
 *     GET  /machine/readiness         200 if this machine's endpoints, its own node and its vote are available
 *     GET  /region/primary            200 if this machine is in the primary region and that region has a ready node
 *     POST /nodes/n1/drain, /nodes/n1/undrain, /pause, /resume
 *     POST / with a form              the RDS API (rds/index.ts)
 *     /console/…                      the web console (console/api.ts)
 *
 * @module
 */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { ConsoleServer } from '../../console/server/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { parseNodeName } from '../../core/ids.ts'
import type { TlsSource } from '../../login/tls.ts'
import type { ClusterView } from '../../proxy/index.ts'
import { healthCode, isReady, machineLivenessPath } from '../model/health.ts'
import { checkReadAccess, transportOf } from '../http/http-access.ts'
import { sendJson, deny, isReadRequest, listenOn, send, serveWriteRequest, targetOf } from '../http/http.ts'
import { metricsType } from './metrics.ts'
import { acceptTls } from '../http/optional-tls.ts'
import type { ClusterStatus } from '../model/status.ts'
import { hidePassword } from '../config/url-password.ts'

export interface ClusterApiOptions {
  readonly host: string
  readonly port: number
  /** Returns the bearer tokens that authorize other users (http-access.ts). */
  readonly tokens: () => readonly string[]
  /** If set, the port accepts HTTPS as well as plain HTTP. */
  readonly tls?: TlsSource | undefined
  readonly console?: Pick<ConsoleServer, 'serve'>
  /** Serves a request of the RDS API, which has its own access control. Returns false for any other request. */
  readonly serveRds?: (request: IncomingMessage, response: ServerResponse) => boolean
  readonly status: () => ClusterStatus
  readonly view: () => ClusterView
  readonly metrics: () => string
  /** Returns why this machine is not ready, or undefined if it is. */
  readonly whyNotReady: () => string | undefined
  readonly setDraining: (id: number, wanted: boolean) => Promise<void>
  readonly setPaused: (wanted: boolean) => Promise<void>
}

export interface ClusterApi extends AsyncDisposable {
  /** Sends the current cluster view to all proxies. Call it after a change that affects them. */
  changed(): void
}

/** How often the stream reports the nodes' lag, in ms. */
const publishEveryMs = 250
/** The maximum number of proxies that can watch at once. */
const watchersMax = 256
/** A watcher with more unread bytes than this is disconnected. It then reconnects. */
const unreadBytesMax = 1024 * 1024

/** @throws AllwriteError configuration if the server cannot listen on the address */
export async function serveClusterApi(options: ClusterApiOptions): Promise<ClusterApi> {
  const { host, port } = options
  const watchers = new Set<ServerResponse>()
  const changed = (): void => {
    if (watchers.size === 0) return
    const view = options.view()
    const line = `${JSON.stringify({ ...view, hasOneProxy: view.hasOneProxy && watchers.size === 1 })}\n`
    for (const watcher of watchers) {
      if (watcher.writableLength > unreadBytesMax) watcher.destroy()
      else watcher.write(line)
    }
  }
  const watch = (response: ServerResponse): void => {
    if (watchers.size >= watchersMax)
      return sendJson(response, 503, { message: 'too many proxies are watching the cluster' })
    response.writeHead(200, { 'content-type': 'application/x-ndjson', 'cache-control': 'no-store' })
    watchers.add(response)
    changed()
    response.once('close', () => watchers.delete(response))
    response.on('error', () => undefined)
  }

  const server = createServer((request, response) => {
    if (options.serveRds?.(request, response) === true) return
    const { path } = targetOf(request)
    if (options.console !== undefined) {
      if (/^\/console(?:\/|$)/.test(path)) return options.console.serve(request, response, transportOf(request))
      // `/` is a health check, so only a browser's navigation is redirected.
      if (path === '/' && request.headers['sec-fetch-dest'] === 'document')
        return void response.writeHead(302, { location: '/console/', 'cache-control': 'no-store' }).end()
    }
    if (request.method === 'POST') return serveWriteRequest(response, options, () => change(path, options))
    if (!isReadRequest(request)) return sendJson(response, 405, { message: 'method not allowed' })
    const denial = path === '/status' || path === '/watch' ? checkReadAccess(request, options) : undefined
    if (denial !== undefined) return deny(response, denial)
    if (path === '/watch') return watch(response)
    return poll(request, response, options)
  })
  const closeHandshakes = options.tls && acceptTls(server, options.tls)
  await listenOn(server, host, port)
  const timer = setInterval(changed, publishEveryMs)
  return {
    changed,
    [Symbol.asyncDispose]: () => {
      clearInterval(timer)
      return new Promise((resolve) => {
        server.close(() => resolve())
        server.closeAllConnections()
        closeHandshakes?.()
      })
    },
  }
}

function poll(request: IncomingMessage, response: ServerResponse, options: ClusterApiOptions): void {
  const { path, query } = targetOf(request)
  if (path === '/metrics') return send(response, 200, metricsType, options.metrics())
  const status = options.status()
  if (path === '/status') return sendJson(response, 200, withoutSecrets(status))
  if (path === machineLivenessPath) return sendJson(response, 200, { state: status.state })
  if (path === '/machine/readiness') {
    const message = options.whyNotReady()
    return sendJson(response, message === undefined ? 200 : 503, { state: status.state, message })
  }
  if (path === '/region/primary') {
    const { state, region, regions, nodes } = status
    const role = regions?.find(({ name }) => name === region)?.role ?? 'primary'
    // A primary region that has fenced itself, or has lost its quorum, has no ready node.
    const isServing = state === 'up' && nodes.some((node) => node.region === region && isReady(node))
    return sendJson(response, role === 'primary' && isServing ? 200 : 503, { state, region, role })
  }
  const [, name, rest] = /^\/nodes\/([^/]+)(\/.*)?$/.exec(path) ?? []
  const nodes = name === undefined ? status.nodes : status.nodes.filter(({ id }) => id === name)
  const codes = nodes.map((node) => healthCode(name === undefined ? path : (rest ?? '/'), query, node))
  const [first] = codes
  if (first === undefined) return sendJson(response, 404, { message: 'not found' })
  const { url, ...one } = nodes[0] ?? { url: '' }
  const shown = name === undefined ? { state: status.state } : { ...one, url: hidePassword(url) }
  // The endpoints open after the first node starts serving, and close before the last node stops.
  const isClosed = path === '/readiness' && status.state !== 'up'
  return sendJson(response, codes.includes(200) && !isClosed ? 200 : 503, shown)
}

async function change(path: string, options: ClusterApiOptions): Promise<object> {
  const [, name = '', verb] = /^\/nodes\/([^/]+)\/(drain|undrain)$/.exec(path) ?? []
  if (path === '/pause' || path === '/resume') await options.setPaused(path === '/pause')
  else if (verb !== undefined) {
    const node = parseNodeName(name)
    if (node === undefined) throw new AllwriteError('configuration', `invalid node name: "${name}"`)
    await options.setDraining(node, verb === 'drain')
  } else throw new AllwriteError('configuration', 'not found')
  return withoutSecrets(options.status())
}

/** Removes the passwords from the status, so that any local user may see it. */
function withoutSecrets(status: ClusterStatus): ClusterStatus {
  const nodes = status.nodes.map((node) => ({ ...node, url: hidePassword(node.url) }))
  const endpoints = status.endpoints.map((endpoint) => ({ ...endpoint, url: hidePassword(endpoint.url) }))
  const { cluster, reader, proxy } = status
  return {
    ...status,
    cluster: hidePassword(cluster),
    reader: hidePassword(reader),
    proxy: hidePassword(proxy),
    endpoints,
    nodes,
  }
}
