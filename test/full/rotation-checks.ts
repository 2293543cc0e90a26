/** Copies the credentials of a test cluster, and checks which of that cluster's services accept them. */
import assert from 'node:assert/strict'
import { createHmac } from 'node:crypto'
import { once } from 'node:events'
import { cpSync, existsSync, mkdtempSync, readFileSync } from 'node:fs'
import { request } from 'node:http'
import { connect } from 'node:net'
import { join } from 'node:path'
import { connect as connectTls } from 'node:tls'
import { Client } from 'pg'
import type { TestKey } from '#testing/aws-clients.ts'
import type { Cluster } from '#testing/cluster.ts'
import { etcdStatusAt } from '#testing/managed-etcd.ts'
import { connectBypassingAgent } from '#testing/private-server.ts'
import { codeOf, rdsAccessOf, rdsClient } from './rds-client.ts'

export interface CopiedCredentials {
  readonly dir: string
  readonly rootKey: TestKey
}

/** Copies the machine's credentials to a new directory below `root`. */
export async function copyCredentials(machine: Cluster, root: string): Promise<CopiedCredentials> {
  const dir = mkdtempSync(join(root, 'credentials-'))
  for (const name of ['tls', 'secret', 'proxy.json', 'http-token'])
    if (existsSync(join(machine.dir, name))) cpSync(join(machine.dir, name), join(dir, name), { recursive: true })
  return { dir, rootKey: (await rdsAccessOf(machine)).aws }
}

const succeeds = (call: Promise<unknown>): Promise<boolean> =>
  call.then(
    () => true,
    () => false,
  )

/** The foreign Host header makes the token necessary even for the cluster's own user. */
const post = (port: number, path: string, token: string): Promise<number> =>
  new Promise((resolve, reject) => {
    const headers = { host: 'elsewhere.example', authorization: `Bearer ${token}`, 'content-type': 'application/json' }
    request({ host: '127.0.0.1', port, path, method: 'POST', headers, agent: false }, (response) => {
      response.resume()
      resolve(response.statusCode ?? 0)
    })
      .on('error', reject)
      .end('{}')
  })

/** A node starts authenticating the proxies' role only if the start-up packet has a valid token. */
async function acceptsProxy(port: number, vouchKey: string): Promise<boolean> {
  const [now, user, database] = [Date.now(), 'allwrite_proxy', 'postgres']
  const mac = createHmac('sha256', Buffer.from(vouchKey, 'hex')).update(JSON.stringify([now, user, database, '']))
  const parameters = ['user', user, 'database', database, 'allwrite.vouch', `${now}.${mac.digest('hex')}`]
  const packet = Buffer.from(`\0\0\0\0\0\x03\0\0${parameters.join('\0')}\0\0`)
  packet.writeUInt32BE(packet.length)
  const socket = connect({ host: '127.0.0.1', port })
  socket.write(packet)
  const [response] = await once(socket, 'data')
  socket.destroy()
  return String(response).startsWith('R')
}

async function checkNode(machine: Cluster, node: number, dir: string): Promise<Record<string, boolean>> {
  const read = (name: string): string => readFileSync(join(dir, name), 'utf8').trim()
  const { agentSecret }: { agentSecret: string } = JSON.parse(read('secret'))
  const port = Number(new URL(machine.urlOf(node)).port)
  const peerToken = createHmac('sha256', agentSecret).update('allwrite peer requests').digest('base64url')
  const admin = await connectBypassingAgent(machine, node)
  const other = new Client({
    host: admin.host,
    port: 5432,
    user: 'allwrite',
    password: agentSecret,
    database: 'postgres',
  })
  try {
    return {
      'proxy token': await acceptsProxy(port, JSON.parse(read('proxy.json')).pooling.keys.vouchKey),
      'node API': (await post(port, '/pinned', read('http-token'))) !== 403,
      'peer requests': (await post(port, '/peer/none', peerToken)) !== 401,
      'server password': await succeeds(other.connect()),
      'agent functions': await succeeds(admin.query('select allwrite.assert_agent($1)', [agentSecret])),
    }
  } finally {
    await Promise.all([admin.end(), other.end()])
  }
}

async function checkCertificate(machine: Cluster, dir: string, hasEtcd: boolean): Promise<Record<string, boolean>> {
  // The caller trusts the current CA, so only the server can reject the connection.
  cpSync(join(machine.dir, 'tls', 'ca.crt'), join(dir, 'tls', 'ca.crt'))
  const [ca, cert, key] = ['ca.crt', 'machine.crt', 'machine.key'].map((name) => readFileSync(join(dir, 'tls', name)))
  const stream = connectTls({ host: '127.0.0.1', port: Number(new URL(machine.url).port) + 9, ca, cert, key })
  await once(stream, 'secureConnect')
  stream.write('supervisor\n{"command":"status"}\n')
  const link = (await stream.toArray().catch(() => [])).join('').includes('"ok":true')
  return { link, ...(hasEtcd && { etcd: await succeeds(etcdStatusAt(machine, { ...machine, dir })) }) }
}

/** Asserts that every service of the machine accepts the credentials, or that none does. */
export async function assertAccepted(
  machine: Cluster,
  { dir, rootKey }: CopiedCredentials,
  wanted: boolean,
): Promise<void> {
  const { http } = await rdsAccessOf(machine)
  const token = readFileSync(join(dir, 'http-token'), 'utf8').trim()
  const node = machine.nodes.find(({ id }) => existsSync(join(machine.dir, id)))
  const results = {
    'HTTP API': (await post(Number(new URL(http).port), '/resume', token)) === 200,
    'RDS API': (await codeOf(rdsClient(http, rootKey).describeDBClusters({}))) === 'ok',
    ...(node && (await checkNode(machine, Number(node.id.slice(1)), dir))),
    ...(existsSync(join(dir, 'tls')) && (await checkCertificate(machine, dir, existsSync(join(machine.dir, 'etcd'))))),
  }
  assert.deepEqual(results, Object.fromEntries(Object.keys(results).map((name) => [name, wanted])))
}
