/**
 * The console's server, which runs in the supervisor (ADR 63). It serves the browser application and the API of api.ts.
 *
 * - `access`: logins, sessions and the checks against other web pages.
 * - `http`: requests, responses, static files and the event stream.
 * - `monitor`: the overview, events, warnings and histories. They come from the supervisor's own reports.
 * - `sql`: the pages that need SQL. It runs under the viewer's role, and only while a viewer requests it.
 *
 * Failure: an error in a request becomes its response. It never reaches the supervisor.
 *
 * @module
 */
import * as v from 'valibot'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { consoleDir } from '../../installation/paths.ts'
import type { SessionInfo } from '../api.ts'
import { Authenticator } from './access/authenticator.ts'
import {
  acceptsPasswords,
  checkHost,
  checkOrigin,
  readSessionCookie,
  sessionCookie,
  type Transport,
} from './access/browser-checks.ts'
import type { Cluster } from './cluster.ts'
import { HttpError, statusOf, toApiError } from './http/errors.ts'
import { parseInput, readJsonBody, text } from './http/input.ts'
import { OverviewStream } from './http/overview-stream.ts'
import { send, sendJson } from './http/responses.ts'
import { createStaticFiles } from './http/static-files.ts'
import { Monitor } from './monitor/monitor.ts'
import { createRoutes } from './routes.ts'
import { Catalog } from './sql/catalog.ts'
import { Connections } from './sql/connections.ts'

export type { Transport }

export interface ConsoleServer extends Disposable {
  /** Serves a request for `/console` or a path below it. */
  serve(request: IncomingMessage, response: ServerResponse, transport: Transport): void
  /** Returns the part of a one-time link that follows the console's URL. */
  createLinkFragment(): string
  /** Call this when the state of a node or of the cluster has changed. */
  changed(): void
}

export interface ConsoleOptions {
  readonly cluster: Cluster
  /** True if the cluster has a certificate. The console is then available only over HTTPS. */
  readonly requiresTls: boolean
  /** The directory of the built browser application. */
  readonly webDir?: string
}

const sampleEveryMs = 1_000
/** NAMEDATALEN - 1. It also bounds the memory of the login throttle. */
const nameBytesMax = 63

export function createConsoleServer(options: ConsoleOptions): ConsoleServer {
  const { cluster, requiresTls, webDir = consoleDir } = options
  const catalog = new Catalog(cluster)
  const connections = new Connections(cluster)
  const stream = new OverviewStream(() => monitor.overview(catalog.databases))
  const monitor: Monitor = new Monitor(cluster, () => stream.publish())
  const authenticator = new Authenticator({
    ...cluster,
    lookupRole: (name, isCurrent) => catalog.lookupRole(name, isCurrent),
    tryLogin: (identity) => connections.use(identity, identity.database, () => Promise.resolve()),
    now: () => performance.now(),
  })
  const routes = createRoutes({ cluster, monitor, catalog, connections })
  const serveFile = createStaticFiles(webDir)
  const timer = setInterval(() => {
    monitor.sample()
    authenticator.dropExpired()
  }, sampleEveryMs)

  const login = async (input: unknown, response: ServerResponse, transport: Transport): Promise<string> => {
    const { token } = parseInput({ token: v.nullish(text) }, input)
    if (token != null) return authenticator.loginByLink(token, transport)
    if (!acceptsPasswords(response.req.headers, transport)) {
      const hint = 'Start the cluster with --tls-cert and --tls-key, or use a one-time link from "allwrite console".'
      throw new HttpError(403, 'without TLS, passwords are accepted only from this machine', hint)
    }
    const { user, password, ...named } = parseInput({ user: text, password: text, database: v.nullish(text) }, input)
    const database = named.database || cluster.database
    if (user === '' || [user, database].some((name) => Buffer.byteLength(name) > nameBytesMax))
      throw new HttpError(400, `invalid request: role and database names have 1 to ${nameBytesMax} bytes`)
    const gone = new AbortController()
    response.once('close', () => gone.abort())
    return authenticator.loginByPassword({ user, database, password }, transport, gone.signal)
  }

  const serveApi = async (
    route: string,
    query: string,
    response: ServerResponse,
    transport: Transport,
  ): Promise<void> => {
    const { req: request } = response
    const { headers } = request
    checkOrigin(headers, transport)
    const secret = readSessionCookie(headers)
    const sendSession = async (current: string | undefined): Promise<void> => {
      const viewer = await authenticator.authorize(current, transport, 'status').catch(() => undefined)
      const user = viewer === undefined ? null : { role: viewer.role, access: viewer.access }
      if (current !== secret) response.setHeader('set-cookie', sessionCookie(headers, transport, current))
      const session: SessionInfo = { user, acceptsPasswords: acceptsPasswords(headers, transport) }
      return sendJson(response, 200, session)
    }
    if (route === 'GET session') return sendSession(secret)
    if (route === 'POST login' || route === 'POST logout') {
      const input = await readJsonBody(request)
      const next = route === 'POST login' ? await login(input, response, transport) : undefined
      authenticator.logout(secret)
      // The first overview should already list the databases.
      if (next !== undefined) await catalog.refreshDatabases()
      return sendSession(next)
    }
    if (route === 'GET stream') {
      const authorize = () => authenticator.authorize(secret, transport, 'status')
      return stream.add(response, (await authorize()).role, authorize)
    }
    const found = routes.get(route)
    if (found === undefined) throw new HttpError(404, 'not found')
    // Read the body first. Otherwise a client could delay it until after its rights were revoked.
    const input =
      request.method === 'POST' ? await readJsonBody(request) : Object.fromEntries(new URLSearchParams(query))
    const viewer = await authenticator.authorize(secret, transport, found.level)
    return sendJson(response, 200, await found.handle(input, viewer))
  }

  const serve = async (
    { url = '', method, headers }: IncomingMessage,
    response: ServerResponse,
    transport: Transport,
  ): Promise<void> => {
    checkHost(transport)
    const [, path = '', query = ''] = /^\/console([^?]*)\??(.*)$/s.exec(url) ?? []
    const isPage = !path.startsWith('/api/') && (method === 'GET' || method === 'HEAD')
    if (requiresTls && !transport.secure) {
      if (isPage) return send(response, 307, { location: `https://${headers.host ?? ''}/console/` })
      throw new HttpError(403, 'the console requires HTTPS')
    }
    if (!isPage) return serveApi(`${method ?? ''} ${path.replace(/^\/api\//, '')}`, query, response, transport)
    if (path === '') return send(response, 307, { location: '/console/' })
    return serveFile(path.slice(1) || 'index.html', response)
  }

  return {
    serve(request, response, transport) {
      serve(request, response, transport)
        .catch((thrown: unknown) => {
          // The rest of an unread body would be taken for the next request.
          if (!request.complete) response.setHeader('connection', 'close')
          return sendJson(response, statusOf(thrown), toApiError(thrown))
        })
        .catch(() => response.destroy())
    },
    createLinkFragment: () => `#/login?token=${authenticator.createLinkToken()}`,
    changed: () => void monitor.refresh(),
    [Symbol.dispose]() {
      clearInterval(timer)
      stream.close()
      connections.close()
      catalog.close()
    },
  }
}
