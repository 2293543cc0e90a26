import { deepEqual, doesNotMatch, equal, match } from 'node:assert/strict'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { request as httpRequest, type IncomingMessage, type OutgoingHttpHeaders } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { test } from 'node:test'
import { gunzipSync } from 'node:zlib'
import { createConsoleServer } from '../../console/server/index.ts'
import { clusterOf, nodeOf, snapshotOf } from '../../console/server/testing/fixtures.ts'
import { openTlsSource } from '../../login/tls.ts'
import { emptyView } from '../../proxy/view.ts'
import { issueCertificate, makeAuthority } from '../../trust/certificates.ts'
import { downStatus } from '../data-dir/down-status.ts'
import { serveClusterApi } from './cluster-api.ts'

async function freePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  await once(server.close(), 'close')
  return typeof address === 'string' ? 0 : (address?.port ?? 0)
}

async function serve(hasCertificate = false) {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  const webDir = join(dir, 'web')
  mkdirSync(join(webDir, 'assets'), { recursive: true })
  const authority = await makeAuthority('test')
  const { cert, key } = await issueCertificate(authority, { name: 'db', hosts: ['db.example', '127.0.0.1'] })
  const files = { cert, key, 'private.js': 'private', 'web/index.html': '<p>', 'web/assets/app-1.js': 'script' }
  for (const [name, content] of Object.entries(files)) writeFileSync(join(dir, name), content)
  const state = { snapshot: snapshotOf({ nodes: [nodeOf(1, { state: 'starting' })] }), actions: 0 }
  const cluster = clusterOf({ snapshot: () => state.snapshot, act: async () => void state.actions++ })
  const webConsole = createConsoleServer({ cluster, requiresTls: hasCertificate, webDir })
  const port = await freePort()
  const file = { version: 2 as const, members: [1], nextNode: 2, basePort: 1000, fsync: true }
  const api = await serveClusterApi({
    host: '127.0.0.1',
    port,
    tokens: () => ['token'],
    tls: hasCertificate
      ? await openTlsSource({ certFile: join(dir, 'cert'), keyFile: join(dir, 'key') }, () => undefined)
      : undefined,
    console: webConsole,
    status: () => downStatus({ dir, file, secrets: { appPassword: 'p', agentSecret: 's' } }),
    view: () => emptyView,
    whyNotReady: () => undefined,
    metrics: () => 'metrics',
    setDraining: () => Promise.resolve(),
    setPaused: () => Promise.resolve(),
  })
  interface Options {
    readonly headers?: OutgoingHttpHeaders
    readonly body?: unknown
    readonly secure?: boolean
  }
  const open = async (path: string, { headers = {}, body, secure = hasCertificate }: Options = {}) => {
    const request = (secure ? httpsRequest : httpRequest)({
      host: '127.0.0.1',
      port,
      path,
      method: body === undefined ? 'GET' : 'POST',
      headers: { 'content-type': 'application/json', ...headers },
      agent: false,
      ca: authority.cert,
      servername: 'db.example',
    })
    request.end(body === undefined ? undefined : JSON.stringify(body))
    return new Promise<IncomingMessage>((resolve, reject) => request.on('response', resolve).on('error', reject))
  }
  const send = async (path: string, options?: Options) => {
    const response = await open(path, options)
    return { status: response.statusCode, headers: response.headers, body: await buffer(response) }
  }
  const login = async () => {
    const token = webConsole.createLinkFragment().split('=')[1]
    const [header = ''] = (await send('/console/api/login', { body: { token } })).headers['set-cookie'] ?? []
    return { header, cookie: header.split(';')[0] ?? '' }
  }
  const dispose = async () => {
    webConsole[Symbol.dispose]()
    await api[Symbol.asyncDispose]()
    rmSync(dir, { recursive: true })
  }
  const status = async (path: string, options?: Options) => (await send(path, options)).status
  return { port, state, webConsole, open, send, status, login, [Symbol.asyncDispose]: dispose }
}

const action = '/console/api/nodes/action'
const drain = { action: 'drain', node: 'n1' }

test('static files are compressed and cached, have a strict policy, and no other file is served', async () => {
  await using server = await serve()
  const page = await server.send('/console/')
  const policy = String(page.headers['content-security-policy'])
  match(policy, /default-src 'none'.*script-src 'self'.*frame-ancestors 'none'/)
  doesNotMatch(policy, /unsafe/)
  deepEqual([String(page.body), page.headers['cache-control']], ['<p>', 'no-cache'])
  equal(await server.status('/console/', { headers: { 'if-none-match': page.headers.etag } }), 304)
  const script = await server.send('/console/assets/app-1.js', { headers: { 'accept-encoding': 'br, gzip' } })
  equal(String(gunzipSync(script.body)), 'script')
  match(script.headers['cache-control'] ?? '', /immutable/)
  for (const path of ['../private.js', 'assets/../../private.js', '%2e%2e/private.js', 'assets/', 'api/missing'])
    equal(await server.status(`/console/${path}`), 404, path)
})

test('only a browser is redirected from / to the console; the health check stays', async () => {
  await using server = await serve()
  equal(await server.status('/', { headers: { accept: 'text/html' } }), 503)
  for (const [path, headers] of [
    ['/', { 'sec-fetch-dest': 'document' }],
    ['/console', {}],
  ] as const)
    equal((await server.send(path, { headers })).headers.location, '/console/')
})

test('every console route needs a session, and a logout ends it', async () => {
  await using server = await serve()
  const { header, cookie } = await server.login()
  match(header, /; Path=\/console\/; HttpOnly; SameSite=Strict$/)
  equal(await server.status('/console/api/overview', { headers: { cookie } }), 200)
  await server.send('/console/api/logout', { headers: { cookie }, body: {} })
  const headers = { cookie, authorization: 'Bearer token' }
  for (const route of [
    'overview',
    'stream',
    'history',
    'events',
    'conflicts',
    'sessions',
    'statements',
    'timeline',
    'tables',
  ])
    equal(await server.status(`/console/api/${route}`, { headers }), 401, route)
  for (const route of [
    'sessions/signal',
    'backtrack/preview',
    'backtrack/run',
    'undo/search',
    'undo/preview',
    'undo/run',
    'demo/mistake',
    'row-history',
    'nodes/action',
  ])
    equal(await server.status(`/console/api/${route}`, { headers, body: drain }), 401, route)
})

test('another web page cannot use a browser’s console session', async () => {
  await using server = await serve()
  const { cookie } = await server.login()
  const foreign = [
    { origin: 'http://127.0.0.1:1' },
    { origin: 'null' },
    { 'sec-fetch-site': 'same-site' },
    { host: `rebound.example:${server.port}` },
  ]
  for (const more of foreign) {
    const headers = { cookie, ...more }
    deepEqual(
      [
        await server.status(action, { headers, body: drain }),
        await server.status('/console/api/overview', { headers }),
      ],
      [403, 403],
    )
  }
  equal(await server.status(action, { headers: { cookie, 'content-type': 'text/plain' }, body: drain }), 400)
  equal(server.state.actions, 0)
  equal(
    await server.status(action, { headers: { cookie, origin: `http://127.0.0.1:${server.port}` }, body: drain }),
    200,
  )
  equal(server.state.actions, 1)
})

test('invalid input is rejected before anything runs, and kill exists only in demo mode', async () => {
  await using server = await serve()
  const { cookie } = await server.login()
  const post = (route: string, body: unknown, more = {}) =>
    server.status(`/console/api/${route}`, { headers: { cookie, ...more }, body })
  for (const body of [
    null,
    [],
    { action: 'remove', node: 'n1' },
    { ...drain, node: 'n9' },
    { action: 'add', machine: 'm9' },
    { ...drain, pad: 'x'.repeat(20_000) },
  ])
    equal(await post('nodes/action', body), 400)
  for (const more of [{ table: '' }, { position: -1 }, { position: 1.5 }, { database: 'a\0user\0b' }])
    equal(await post('backtrack/run', { database: 'postgres', position: 1, ...more }), 400)
  equal(await server.status('/console/api/history?seconds=0', { headers: { cookie } }), 400)
  equal(await post('nodes/action', { ...drain, action: 'kill' }), 403)
  equal(await post('demo/mistake', {}), 403)
  for (const more of [{ ids: [] }, { ids: ['1,2'] }, { ids: [1] }, { skipConflicts: 'no' }])
    equal(await post('undo/run', { database: 'postgres', ids: ['1'], ...more }), 400)
  for (const more of [{ sort: 'size' }, { kind: 'select' }, { since: 1e20 }, { since: 2, until: 1 }])
    equal(await post('undo/search', { database: 'postgres', sort: 'newest', ...more }), 400)
  equal(await post('login', { user: 'postgres', password: 'p' }, { 'x-forwarded-for': '192.0.2.1' }), 403)
  equal(server.state.actions, 0)
})

test('the stream sends a state change', async () => {
  await using server = await serve()
  const { cookie } = await server.login()
  const stream = await server.open('/console/api/stream', { headers: { cookie } })
  server.state.snapshot = snapshotOf({ nodes: [nodeOf(1, { state: 'down' })] })
  server.webConsole.changed()
  let received = ''
  for await (const chunk of stream) if ((received += String(chunk)).includes('n1 is down')) break
  match(received, /"state":"starting"[^]*"state":"down"/)
})

test('with a certificate, the console needs HTTPS, and the other routes work with and without it on the same port', async () => {
  await using server = await serve(true)
  // A client that sends nothing must not delay the others or the shutdown.
  connect(server.port, '127.0.0.1').on('error', () => undefined)
  for (const secure of [false, true]) {
    equal(String((await server.send('/metrics', { secure })).body), 'metrics')
    equal(await server.status('/pause', { secure, body: {} }), 200)
  }
  equal(
    (await server.send('/console/', { secure: false })).headers.location,
    `https://127.0.0.1:${server.port}/console/`,
  )
  const { header, cookie } = await server.login()
  match(header, /; Secure$/)
  const overview = (host: string, secure: boolean) =>
    server.status('/console/api/overview', { secure, headers: { cookie, host: `${host}:${server.port}` } })
  deepEqual(
    [await overview('db.example', true), await overview('other.example', true), await overview('127.0.0.1', false)],
    [200, 403, 403],
  )
})
