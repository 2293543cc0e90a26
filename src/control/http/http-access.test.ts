import { deepEqual, equal } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import { endianness, hostname } from 'node:os'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { readFirstPacket } from '../../proxy/first-packet.ts'
import { emptyView } from '../../proxy/view.ts'
import { serveClusterApi } from '../routes/cluster-api.ts'
import { createNodeApi, type NodeApiOptions } from '../routes/node-api.ts'
import { findOwnerInTable, holdsSocket } from './socket-owner.ts'
import { downStatus } from '../data-dir/down-status.ts'

const token = 'the-token'
const bearer = `Authorization: Bearer ${token}`
const needsRoot = process.getuid?.() !== 0 && 'only root can run a client as another user'

const requestOf = (line: string, headers: readonly string[], body = '{"epoch":1}'): string =>
  [line, 'Content-Type: application/json', `Content-Length: ${body.length}`, ...headers, '', body].join('\r\n')

const statusOf = (response: string): number => Number(response.split(' ')[1])

function exchange(port: number, bytes: string): Promise<string> {
  const socket = connect({ host: '127.0.0.1', port })
  socket.write(bytes)
  return text(socket)
}

const ask = async (port: number, route: string, ...headers: string[]): Promise<number> =>
  statusOf(await exchange(port, requestOf(`${route} HTTP/1.0`, headers)))

async function askAsNobody(port: number, route: string, ...headers: string[]): Promise<number> {
  const code = `process.setuid(65534)
    const socket = require('node:net').connect(${port}, '127.0.0.1')
    socket.write(process.argv[1])
    socket.pipe(process.stdout)`
  const { stdout } = await promisify(execFile)(process.execPath, ['-e', code, requestOf(`${route} HTTP/1.0`, headers)])
  return statusOf(stdout)
}

async function listen(onConnection?: Parameters<typeof createServer>[1]) {
  const server = createServer({}, onConnection).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const close = () => new Promise<void>((resolve) => server.close(() => resolve()))
  const address: AddressInfo | string | null = server.address()
  return { port: typeof address === 'string' ? 0 : (address?.port ?? 0), [Symbol.asyncDispose]: close }
}

async function serveCluster() {
  const reserved = await listen()
  await reserved[Symbol.asyncDispose]()
  const changes: string[] = []
  const file = { version: 2 as const, members: [1], nextNode: 2, basePort: 1000, fsync: true }
  const api = await serveClusterApi({
    host: '127.0.0.1',
    port: reserved.port,
    tokens: () => [token],
    status: () => downStatus({ dir: '/d', file, secrets: { appPassword: 'top@secret', agentSecret: 'x' } }),
    view: () => emptyView,
    whyNotReady: () => undefined,
    metrics: () => '',
    setDraining: async (id) => void changes.push(`drain ${id}`),
    setPaused: async (wanted) => void changes.push(`pause ${wanted}`),
  })
  return { port: reserved.port, changes, [Symbol.asyncDispose]: () => api[Symbol.asyncDispose]() }
}

async function serveNode(more: Partial<NodeApiOptions> = {}) {
  const taken: number[] = []
  const take = async (epoch: number) => ({ epoch: taken.push(epoch), node: 1 })
  const status = (): never => {
    throw new Error('these tests request no status')
  }
  return { ...(await listen(createNodeApi({ name: 'n1', tokens: () => [token], status, take, ...more }))), taken }
}

test('another local user needs the token to change anything, but not to read', { skip: needsRoot }, async () => {
  await using api = await serveCluster()
  await using node = await serveNode()
  equal(await askAsNobody(api.port, 'POST /pause'), 401)
  equal(await askAsNobody(api.port, 'POST /nodes/n1/drain', 'Authorization: Bearer wrong'), 401)
  equal(await askAsNobody(node.port, 'POST /pinned'), 401)
  deepEqual([api.changes, node.taken], [[], []])
  equal(await askAsNobody(api.port, 'GET /status'), 200)
  equal(await askAsNobody(api.port, 'POST /pause', bearer), 200)
  equal(await askAsNobody(node.port, 'POST /pinned', bearer), 200)
  deepEqual([api.changes, node.taken], [['pause true'], [1]])
})

test('the cluster’s user needs no token, and the status shows no part of the password', async () => {
  await using api = await serveCluster()
  for (const host of ['127.0.0.1:1', 'LocalHost', '[::1]:1', hostname()])
    equal(await ask(api.port, 'POST /resume', `Host: ${host}`), 200, host)
  equal(await ask(api.port, 'POST /resume'), 200)
  for (const route of ['GET /status', 'GET /nodes/n1/primary', 'POST /pause'])
    equal(/top|secret/.test(await exchange(api.port, requestOf(`${route} HTTP/1.0`, []))), false, route)
})

test('a web page can neither change the cluster nor read its status; scrapes and health checks accept any Host', async () => {
  await using api = await serveCluster()
  const foreign = [
    ['Host: rebound.example:15435'],
    ['Host: localhost.rebound.example'],
    ['Host: 127.0.0.1', 'Origin: http://page.example'],
    ['Host: 127.0.0.1', 'Origin: null'],
  ]
  for (const headers of foreign) {
    const codes = (...routes: string[]) => Promise.all(routes.map((route) => ask(api.port, route, ...headers)))
    deepEqual(await codes('POST /pause', 'GET /status', 'GET /watch'), [403, 403, 403], headers.join())
    // The test's node is down, so its health check reports 503.
    deepEqual(await codes('GET /metrics', 'OPTIONS /primary'), [200, 503], headers.join())
    equal(await ask(api.port, 'GET /status', bearer, ...headers), 200)
  }
  deepEqual(api.changes, [])
})

test('a connection that the link forwards needs the token, also if the link cannot be inspected', async () => {
  for (const isRelayed of [holdsSocket.bind(undefined, process.pid), () => Promise.reject(new Error('EACCES'))]) {
    await using node = await serveNode({ isRelayed })
    deepEqual([await ask(node.port, 'POST /pinned'), await ask(node.port, 'POST /pinned', bearer)], [401, 200])
  }
})

test('a pass-through endpoint cannot be used to POST to a node', async () => {
  const kinds: string[] = []
  await using endpoint = await listen((client) => {
    void readFirstPacket(client, true, 60_000).then(({ kind }) => (kinds.push(kind), client.end()))
  })
  await exchange(endpoint.port, requestOf('POST /pinned HTTP/1.0', []))
  deepEqual(kinds, ['gone'])

  await using node = await serveNode()
  const keepAlive = ['Connection: keep-alive']
  await exchange(node.port, requestOf('PUT / HTTP/1.0', keepAlive) + requestOf('POST /pinned HTTP/1.0', keepAlive))
  // A later request completes after the pipelined one would have.
  equal(await ask(node.port, 'POST /pinned'), 200)
  equal(node.taken.length, 1)
})

test(
  'the socket table identifies IPv4 and IPv6 peers; a closed socket is not root’s',
  { skip: endianness() !== 'LE' },
  () => {
    const table = (local: string, remote: string, uid: number, inode: number): string =>
      `header\n 0: ${local} ${remote} 01 00000000:00000000 00:00000000 00000000 ${uid} 0 ${inode} 1\n`
    const at = (address: string) => ({ localAddress: address, localPort: 80, remoteAddress: address, remotePort: 4096 })
    const [v4, v6, mapped] = ['0100007F', `${'0'.repeat(24)}01000000`, `${'0'.repeat(16)}FFFF00000100007F`]
    for (const [hex, address] of [
      [v4, '127.0.0.1'],
      [v4, '::ffff:127.0.0.1'],
      [mapped, '127.0.0.1'],
      [v6, '::1'],
    ] as const) {
      deepEqual(findOwnerInTable(table(`${hex}:1000`, `${hex}:0050`, 7, 9), at(address)), { uid: 7, inode: '9' })
      equal(findOwnerInTable(table(`${hex}:1000`, `${hex}:0050`, 0, 0), at(address)), undefined)
      // This row is the server's own end of the connection.
      equal(findOwnerInTable(table(`${hex}:0050`, `${hex}:1000`, 0, 9), at(address)), undefined)
    }
  },
)
