import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type AddressInfo, type Server } from 'node:net'
import { text } from 'node:stream/consumers'
import { test, type TestContext } from 'node:test'
import { createServer as createTlsServer, type TLSSocket } from 'node:tls'
import { dial, pipeSockets, proxyProtocol } from '../../../link/streams.ts'
import { issueCertificate, makeAuthority } from '../../../trust/certificates.ts'
import { acceptStream, openStream } from '../handshake.ts'
import { generateToken, verifierOf } from '../token.ts'
import { Gateway, type GatewayConfig } from './gateway.ts'

const host = '127.0.0.1'
const token = generateToken('shop')
const request = { instance: randomUUID(), target: { node: 1, history: 'first' } }
const certificate = await issueCertificate(await makeAuthority('test'), { name: 'm1', hosts: [host] })
const tls = { ...certificate, ALPNProtocols: [proxyProtocol] }

async function listen(t: TestContext, server: Server) {
  await once(server.listen(0, host), 'listening')
  t.after(() => server.close())
  return { host, port: (server.address() as AddressInfo).port }
}

/** The node echoes its input. */
async function startGateway(t: TestContext) {
  const { port } = await listen(
    t,
    createServer((socket) => socket.pipe(socket)),
  )
  const config: GatewayConfig = {
    verifiers: [verifierOf(token)],
    history: 'first',
    socket: '',
    nodes: [{ node: 1, port }],
  }
  const gateway = new Gateway(() => config)
  t.after(() => gateway[Symbol.dispose]())
  return { config, address: await listen(t, createTlsServer(tls, gateway.accept)) }
}

test("a proxy token opens a node's PostgreSQL protocol, but not its HTTP API", async (t) => {
  const { address } = await startGateway(t)
  const session = await openStream(address, token, request)
  session.resume().write('\0\0\0\b')
  assert.equal(String((await once(session, 'data'))[0]), '\0\0\0\b')
  const http = await openStream(address, token, request)
  http.write('POST /verify HTTP/1.0\r\n\r\n')
  assert.equal(await text(http), '')
})

test('a wrong token, an unknown node and another history are refused', async (t) => {
  const { address } = await startGateway(t)
  for (const wrong of [generateToken('shop'), { ...token, name: 'other' }])
    await assert.rejects(openStream(address, wrong, request), /the token is revoked/)
  for (const target of [
    { node: 2, history: 'first' },
    { node: 1, history: 'second' },
  ])
    await assert.rejects(openStream(address, token, { ...request, target }), /does not know the node/)
})

test('a revocation and a new history each close the open streams', async (t) => {
  for (const change of [{ verifiers: [] }, { history: 'second' }]) {
    const { address, config } = await startGateway(t)
    const stream = await openStream(address, token, request)
    Object.assign(config, change)
    assert.equal(await text(stream), '')
    await assert.rejects(openStream(address, token, request))
  }
})

test('a proxy rejects a server that does not know its token', async (t) => {
  const server = createTlsServer(tls, (stream) => acceptStream(stream.resume(), verifierOf(generateToken('shop'))))
  await assert.rejects(openStream(await listen(t, server), token, request), /could not prove/)
})

test('the handshake fails through a relay that terminates TLS', async (t) => {
  const { address } = await startGateway(t)
  const relay = async (stream: TLSSocket): Promise<void> =>
    pipeSockets(stream, await dial({ ...address, rejectUnauthorized: false, ALPNProtocols: [proxyProtocol] }, 60_000))
  const relayed = await listen(
    t,
    createTlsServer(tls, (stream) => void relay(stream)),
  )
  await assert.rejects(openStream(relayed, token, request), /the token is revoked/)
})
