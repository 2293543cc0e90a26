import { deepEqual, equal, rejects } from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, connect, type AddressInfo, type Server, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { fingerprintOf, issueCertificate, makeAuthority, type CertificateWithKey } from '../trust/certificates.ts'
import { isRevokedBy, openTunnel, readPartingText } from './client.ts'
import { connectAsGuest } from './guest.ts'
import { serveLink, type Link } from './server.ts'
import type { Credentials } from './streams.ts'

const folder = mkdtempSync(join(tmpdir(), 'link-'))
const within = (name: string): string => join(folder, name)
const open: AsyncDisposable[] = []
let authority: CertificateWithKey
let port = 0
let link: Link

const credentialsOf = async (of: CertificateWithKey, name: string): Promise<Credentials> => {
  const { cert, key } = await issueCertificate(of, { name, hosts: [name] })
  return { ca: of.cert, cert: `${cert.trimEnd()}\n${of.cert}`, key }
}

/** Starts a server that echoes its input with a prefix. */
const parrot = (word: string): Promise<Server> => {
  const server = createServer((socket) => socket.on('data', (text) => socket.write(`${word} ${text.toString()}`)))
  open.push({ [Symbol.asyncDispose]: () => new Promise((resolve) => void server.close(() => resolve())) })
  return new Promise((resolve) => void server.listen(0, '127.0.0.1', () => resolve(server)))
}

const portOf = (server: Server): number => {
  const address: AddressInfo | string | null = server.address()
  return typeof address === 'object' && address !== null ? address.port : 0
}

/** Sends `text` and returns the response, once the peer has closed the stream or has sent `until`. */
const say = async (socket: Socket, text: string, until: string): Promise<string> => {
  if (text !== '') socket.write(text)
  let heard = ''
  for await (const part of socket) {
    heard += String(part)
    if (heard === until) break
  }
  return heard
}

before(async () => {
  authority = await makeAuthority('one cluster')
  writeFileSync(within('file'), 'all of it')
  const offers = new Map([
    ['clients n1', { port: portOf(await parrot('n1')) }],
    ['verdicts n1', { file: within('file') }],
    ['no file', { file: within('none') }],
    ['join', { port: portOf(await parrot('guest')) }],
  ])
  const credentials = await credentialsOf(authority, 'm1')
  const probe = await parrot('')
  port = portOf(probe)
  await open.pop()?.[Symbol.asyncDispose]()
  const guests = new Set(['join'])
  link = await serveLink({
    host: '127.0.0.1',
    port,
    credentials,
    offers: () => offers,
    guests,
    revoked: ['m8'],
    partingText: () => 'epochs',
  })
  open.push(link)
})

after(async () => {
  for (const each of open.toReversed()) await each[Symbol.asyncDispose]()
  rmSync(folder, { recursive: true })
})

const wayTo = async (name: string, credentials: Credentials, machine = 'm1'): Promise<Socket> => {
  const at = { socket: within('way') }
  open.push(await openTunnel({ at, machine: { name: machine, host: '127.0.0.1', port }, name }, () => credentials))
  return connect({ path: at.socket })
}

test('a service on another machine is reachable through a local socket, with its bytes unchanged', async () => {
  const mine = await credentialsOf(authority, 'm2')
  equal(await say(await wayTo('clients n1', mine), 'hello', 'n1 hello'), 'n1 hello')
  const file = Buffer.from(await say(await wayTo('verdicts n1', mine), '', ''))
  deepEqual([file.readBigUInt64BE(), file.toString('utf8', 8)], [9n, 'all of it'])
  for (const absent of ['no file', 'clients n2', 'x'.repeat(100)])
    equal(await say(await wayTo(absent, mine), 'hello', ''), '', absent)
})

test('a connection fails if either side has a certificate from another CA, or the server is not the expected machine', async () => {
  const strange = await credentialsOf(await makeAuthority('another cluster'), 'm2')
  equal(await say(await wayTo('clients n1', strange), 'hello', ''), '')
  equal(await say(await wayTo('clients n1', { ...strange, ca: authority.cert }), 'hello', ''), '')
  equal(await say(await wayTo('clients n1', await credentialsOf(authority, 'm2'), 'm3'), 'hello', ''), '')
})

test('a guest authenticates the cluster by the hash of its CA and reaches only guest services', async () => {
  const address = { host: '127.0.0.1', port }
  const known = fingerprintOf(authority.cert)
  equal(await say(await connectAsGuest(address, known, 'join'), 'hello', 'guest hello'), 'guest hello')
  equal(await say(await connectAsGuest(address, known, 'clients n1'), 'hello', ''), '')
  await rejects(
    connectAsGuest(address, fingerprintOf((await makeAuthority('another')).cert), 'join'),
    /does not belong to the cluster/,
  )
})

test('a revoked machine reaches no offer, loses its open streams, and can learn that it is revoked', async () => {
  const server = { name: 'm1', host: '127.0.0.1', port }
  const [removedEarlier, removedNow] = [await credentialsOf(authority, 'm8'), await credentialsOf(authority, 'm9')]
  for (const name of ['clients n1', 'verdicts n1', 'join'])
    equal(await say(await wayTo(name, removedEarlier), 'hello', ''), '', name)
  equal(await isRevokedBy(server, removedEarlier, 10_000), true)
  equal(await readPartingText(server, removedEarlier, 10_000), 'epochs')

  equal(await isRevokedBy(server, removedNow, 10_000), false)
  const stream = await wayTo('clients n1', removedNow)
  stream.write('hello')
  await once(stream, 'data')
  link.revoke(['m9'])
  await once(stream, 'close')
  equal(await isRevokedBy(server, removedNow, 10_000), true)
  equal(await say(await wayTo('clients n1', await credentialsOf(authority, 'm2')), 'hello', 'n1 hello'), 'n1 hello')
})

test('a renewal keeps the streams of a CA that is still trusted, and closes and rejects those of a dropped one', async () => {
  const next = await makeAuthority('the next CA')
  const both = next.cert + authority.cert
  const server = await credentialsOf(next, 'm1')
  const early = { ...(await credentialsOf(authority, 'm2')), ca: both }
  const late = { ...(await credentialsOf(next, 'm3')), ca: both }
  const echo = async (stream: Socket): Promise<string> => {
    stream.write('hello')
    return String((await once(stream, 'data'))[0])
  }
  const oldStream = await wayTo('clients n1', early)
  equal(await echo(oldStream), 'n1 hello')
  link.renew({ ...server, ca: both })
  const newStream = await wayTo('clients n1', late)
  deepEqual([await echo(oldStream), await echo(newStream)], ['n1 hello', 'n1 hello'])
  link.renew(server)
  await once(oldStream, 'close')
  equal(await echo(newStream), 'n1 hello')
  equal(await say(await wayTo('clients n1', early), 'hello', ''), '')
})
