import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { createByteReader } from '../byte-reader.ts'
import { connectDirectly } from './connect.ts'
import { DirectGrants } from './grants.ts'
import { createSocketPasser, receiveSockets } from './pass.ts'
import { decodeGrant, directHeader, directRequest, encodeGrant, idBytes, keyBytes } from './protocol.ts'

const host = '127.0.0.1'
const never = new AbortController().signal
const closed = (socket: Socket) => new Promise((resolve) => void socket.on('error', () => {}).once('close', resolve))

async function listen(t: TestContext, accept: (socket: Socket) => void): Promise<number> {
  const server = createServer((socket) => {
    t.after(() => socket.destroy())
    accept(socket.on('error', () => {}))
  })
  t.after(() => void server.close())
  await once(server.listen(0, host), 'listening')
  return (server.address() as AddressInfo).port
}

/** Node 1 echoes on each direct connection. */
async function startMachine(t: TestContext) {
  const dir = mkdtempSync(join(tmpdir(), 'direct-'))
  t.after(() => rmSync(dir, { recursive: true }))
  const grants = new DirectGrants({ index: 1, count: 3 })
  const listener = await receiveSockets(join(dir, 'n1'), grants.receive)
  t.after(() => listener[Symbol.dispose]())
  const [tunnels, received]: [Socket[], string[]] = [[], []]
  const nodePort = await listen(t, (tunnel) => {
    tunnels.push(tunnel)
    const echo = (direct: Socket) =>
      direct.on('error', () => {}).on('data', (text) => (received.push(String(text)), direct.write(text)))
    tunnel.once('data', () => void grants.grant(tunnel).then(echo, () => {}))
  })
  const port = await listen(
    t,
    createSocketPasser((node) => (node === 1 ? join(dir, 'n1') : undefined)),
  )
  return { tunnels, received, link: { host, port }, openTunnel: () => connect(nodePort, host) }
}

test('many direct connections open at once, and each reaches its own session', async (t) => {
  const { link, openTunnel } = await startMachine(t)
  const echoed = async (_: unknown, at: number) => {
    const direct = await connectDirectly(openTunnel(), 1, link, never)
    assert.equal(direct?.getProtocol(), 'TLSv1.3')
    direct.write(`hello ${at}`)
    assert.equal(String((await once(direct, 'data'))[0]), `hello ${at}`)
    direct.destroy()
  }
  await Promise.all(Array.from({ length: 40 }, echoed))
})

test('a direct connection ends with its tunnel, even if the proxy ignores that', async (t) => {
  const { link, openTunnel, tunnels } = await startMachine(t)
  const tunnel = openTunnel()
  const direct = await connectDirectly(tunnel, 1, link, never)
  assert(direct)
  tunnel.removeAllListeners('close')
  tunnels[0]?.destroy()
  await closed(direct.resume())
})

test('a proxy closes a direct connection whose tunnel has ended', async (t) => {
  const { link, openTunnel, tunnels } = await startMachine(t)
  const tunnel = openTunnel()
  const direct = await connectDirectly(tunnel, 1, link, never)
  assert(direct)
  tunnels[0]?.removeAllListeners('close')
  tunnel.destroy()
  await closed(direct)
})

test('whoever knows only the ID of a grant gets no connection', async (t) => {
  const { link, openTunnel, received } = await startMachine(t)
  const tunnel = openTunnel()
  tunnel.write(directRequest)
  const { id } = decodeGrant(await createByteReader(tunnel).read(idBytes + keyBytes))
  const forger = await listen(t, (socket) => socket.write(encodeGrant({ id, key: Buffer.alloc(keyBytes, 1) })))
  assert.equal(await connectDirectly(connect(forger, host), 1, link, never), undefined)
  assert.deepEqual(received, [])
  tunnel.destroy()
})

test('the link closes a connection to an unknown node, and the agent one without a grant', async (t) => {
  const { link, openTunnel } = await startMachine(t)
  const tunnel = openTunnel()
  assert.equal(await connectDirectly(tunnel, 2, link, never), undefined)
  assert(tunnel.destroyed)
  const stranger = connect(link).on('data', () => assert.fail('the agent has answered'))
  stranger.write(directHeader(1, 7))
  await closed(stranger)
})
