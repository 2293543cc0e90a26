import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { test, type TestContext } from 'node:test'
import { connect as connectTls, createSecureContext, TLSSocket } from 'node:tls'
import { receiveChunks, SocketWriter } from './direct-io.ts'

async function socketPair(context: TestContext): Promise<[Socket, Socket]> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const near = connect((server.address() as AddressInfo).port, '127.0.0.1')
  const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')])
  server.close()
  context.after(() => [near, far].forEach((socket) => socket.destroy()))
  return [near, far]
}

async function tlsPair(context: TestContext): Promise<[Socket, Socket]> {
  const [near, far] = await socketPair(context)
  const [psk, ciphers] = [randomBytes(32), 'TLS_AES_128_GCM_SHA256']
  const options = { isServer: true, secureContext: createSecureContext({ ciphers }), pskCallback: () => psk }
  const server = new TLSSocket(far, options)
  const client = connectTls({ socket: near, ciphers, pskCallback: () => ({ psk, identity: 'test' }) })
  await once(client, 'secureConnect')
  return [client, server]
}

for (const [name, pairOf] of Object.entries({ TCP: socketPair, TLS: tlsPair }))
  test(`bytes arrive complete and in order over ${name}, although both sides apply back-pressure`, async (context) => {
    const [near, far] = await pairOf(context)
    const received: Buffer[] = []
    receiveChunks(far, (chunk) => {
      received.push(chunk)
      if (received.length % 3 !== 0) return
      far.pause()
      setImmediate(() => far.resume())
    })
    const writer = new SocketWriter(near)
    const sent: Buffer[] = []
    const bytes = (length: number): Buffer => (sent[sent.length] = randomBytes(length))
    for (let round = 0; round < 3; round++) {
      near.write(bytes(10))
      while (writer.write(bytes(9_999)));
      writer.writeAll([bytes(1), bytes(20_000)])
      writer.writeAll([bytes(2), bytes(3)])
      await once(near, 'drain')
    }
    near.end()
    await once(far, 'end')
    assert.ok(Buffer.concat(received).equals(Buffer.concat(sent)))
  })

test('this version of Node supports reading and writing without the stream', async (context) => {
  const [near, far] = await socketPair(context)
  let arrived = (): void => undefined
  let streamed = 0
  receiveChunks(far, () => arrived())
  far.on('data', () => streamed++)
  const write = context.mock.method(near, 'write')
  const writer = new SocketWriter(near)
  for (let count = 0; count < 3; count++)
    await new Promise<void>((resolve) => {
      arrived = resolve
      writer.write(Buffer.from('x'))
    })
  assert.deepEqual([streamed, write.mock.callCount()], [1, 0])
})

test('a writer never uses the descriptor of its closed socket, which another socket may have by then', async (context) => {
  const [closed, peer] = await socketPair(context)
  const writer = new SocketWriter(closed)
  await Promise.all([closed, peer].map((socket) => once(socket.destroy(), 'close')))
  const sockets = await socketPair(context)
  const received: Buffer[] = []
  for (const socket of sockets) socket.on('data', (chunk: Buffer) => received.push(chunk))
  closed.on('error', () => undefined)
  writer.write(Buffer.from('secret'))
  await Promise.all(sockets.map((socket) => once(socket.end(), 'close')))
  assert.deepEqual(received, [])
})
