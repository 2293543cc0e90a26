import { equal, rejects } from 'node:assert/strict'
import { once } from 'node:events'
import http2 from 'node:http2'
import { syncBuiltinESMExports } from 'node:module'
import { createServer, type AddressInfo } from 'node:net'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { openBlackHole } from '../testing/black-hole.ts'
import { Member, statusUnavailable } from './member.ts'

test('closing a connection while it is being established fails its request and does not crash the process', async () => {
  const server = createServer((socket) => socket.resume()).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const member = new Member(`127.0.0.1:${(server.address() as AddressInfo).port}`, undefined)
  const asked = member.request('Maintenance/Status', Buffer.alloc(0), new AbortController().signal)
  member.disconnect()
  await rejects(asked, { status: statusUnavailable })
  // This waits for the end of the connection, if it was made.
  await server[Symbol.asyncDispose]()
})

test(
  'a request to a member that hangs in the TLS handshake ends with its signal',
  { timeout: 30_000 },
  async (context) => {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const tls = { ca: '/dev/null', cert: undefined, key: undefined }
    const member = new Member(`127.0.0.1:${(server.address() as AddressInfo).port}`, tls)
    context.after(() => {
      member.disconnect()
      server.close()
    })
    const cancel = new AbortController()
    const asked = member.request('Maintenance/Status', Buffer.alloc(0), cancel.signal)
    const [socket] = await once(server, 'connection')
    await once(socket, 'data')
    cancel.abort()
    await rejects(asked, { status: statusUnavailable })
  },
)

const openSockets = (): number => process.getActiveResourcesInfo().filter((kind) => kind === 'TCPSocketWrap').length

test('a connection to an unreachable member does not keep the process alive', { timeout: 30_000 }, async (context) => {
  await using hole = await openBlackHole()
  const before = openSockets()
  for (const tls of [undefined, { ca: '/dev/null', cert: undefined, key: undefined }]) {
    const member = new Member(`127.0.0.1:${hole.port}`, tls)
    const ask = () => rejects(member.request('Maintenance/Status', Buffer.alloc(0), context.signal))
    // The first connection times out.
    await ask()
    const asked = ask()
    member.disconnect()
    await asked
  }
  while (openSockets() > before) await delay(10, undefined, { signal: context.signal })
})

test('a connection is replaced before its stream IDs run out', async (context) => {
  const server = http2.createServer().listen(0, '127.0.0.1')
  server.on('stream', (stream: http2.ServerHttp2Stream) => {
    stream.respond({ 'grpc-status': '0' })
    stream.resume().end()
  })
  await once(server, 'listening')
  const { connect } = http2
  const spy = context.mock.method(http2, 'connect')
  spy.mock.mockImplementationOnce((authority: string | URL, options?: object) => {
    const session = connect(authority, options)
    // Node.js has this method, but its types lack it.
    return session.prependOnceListener('connect', () =>
      Reflect.get(session, 'setNextStreamID').call(session, 2 ** 31 - 11),
    )
  })
  syncBuiltinESMExports()
  const member = new Member(`127.0.0.1:${(server.address() as AddressInfo).port}`, undefined)
  context.after(() => {
    member.disconnect()
    server.close()
  })
  for (let count = 0; count < 10; count++)
    await member.request('Maintenance/Status', Buffer.alloc(0), new AbortController().signal)
  equal(spy.mock.callCount(), 2)
})
