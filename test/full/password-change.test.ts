/** Checks that a pooled session outlives its password, as on PostgreSQL, and that nobody else gains from that (ADR 96). */
import assert from 'node:assert/strict'
import { createHash, createHmac, pbkdf2Sync, randomBytes } from 'node:crypto'
import { after, afterEach, before, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'

const skip = needsCluster
let cluster: Cluster
/** Has two backends on each node. */
let small: ProxyProcess
/** A session on node 3, which never fails. */
let admin: Client
const opened: Client[] = []

const open = async (address: string, username: string, password: string): Promise<Client> => {
  const client = await connectTo(Object.assign(new URL(address), { username, password }).href)
  opened.push(client)
  return client
}
const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
const visit = (client: Client) => value(client, 'insert into visit default values returning session_user')
/** Includes the row's version, so that it differs even after a change that has been undone. */
const storedOf = (role: string) =>
  value(admin, `select concat(xmin, rolpassword) from pg_authid where rolname = '${role}'`)
/** Returns a verifier, as psql's \password sends it. */
const hashed = (password: string): string => {
  const salt = randomBytes(16)
  const key = (name: string) => createHmac('sha256', pbkdf2Sync(password, salt, 4096, 32, 'sha256')).update(name)
  const stored = createHash('sha256').update(key('Client Key').digest()).digest('base64')
  return `SCRAM-SHA-256$4096:${salt.toString('base64')}$${stored}:${key('Server Key').digest('base64')}`
}

/** Creates a role with the password `old`, and opens sessions that have each written a row. */
const sessionsOf = async (role: string, address: string, count: number): Promise<Client[]> => {
  await admin.query(`create role ${role} login password 'old'`)
  const clients = await Promise.all(Array.from({ length: count }, () => open(address, role, 'old')))
  for (const client of clients) await visit(client)
  return clients
}

/** Makes the small pool replace its backends on the write node by those of another role. */
const evict = async (): Promise<void> => {
  const others = [await connectTo(small.url), await connectTo(small.url)]
  for (const other of others) await other.query('begin; insert into visit default values')
  for (const other of others) await other.query('commit').then(() => other.end())
}

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 3 })
  await cluster.command(['write-node', 'n1'])
  small = await startProxy(cluster, 'cluster', ['--pool', 'nodeConnectionsMax=2'])
  admin = await cluster.connect(3)
  await admin.query(`set allwrite.consistency = 'cluster'`)
  await admin.query('create table visit (id uuid primary key default uuidv4()); grant all on visit to public')
})
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
after(async () => {
  if (skip) return
  await using stopping = cluster
  await admin.end()
  await small[Symbol.asyncDispose]()
  await assertAllEqual(stopping)
})

for (const [role, password] of Object.entries({ plain: `'new'`, hashed: `'${hashed('new')}'`, removed: 'null' }))
  test(`sessions get backends after a password change, and new clients do not (${role})`, { skip }, async () => {
    const clients = await sessionsOf(role, small.url, 6)
    await admin.query(`alter role ${role} password ${password}`)
    const verifier = await storedOf(role)
    await evict()
    assert.deepEqual(new Set(await Promise.all(clients.map(visit))), new Set([role]))
    for (const address of [small.url, cluster.urlOf(1)])
      assert.equal(await outcomeOf(open(address, role, 'old')), '28P01')
    assert.equal(await storedOf(role), verifier)
  })

test('a temporary verifier of release 0.5.0 admits only the real password', { skip }, async () => {
  const temporary = await value(
    admin,
    `select format('SCRAM-SHA-256$1:%s$%s:%s', salt, encode(sha256(''), 'base64'),
                   encode(allwrite.hmac_sha256(s.sha256, 'temporary verifier server ' || salt), 'base64'))
       from allwrite.secret s, uuidv4() nonce,
            replace(encode(uuid_send(nonce) || allwrite.crypt_secret('${hashed('real')}', nonce), 'base64'), E'\\n', '') salt`,
  )
  await admin.query(`create role abandoned login password '${String(temporary)}'`)
  for (const address of [small.url, cluster.urlOf(2)]) {
    assert.equal(await outcomeOf(open(address, 'abandoned', 'other')), '28P01')
    assert.equal(await visit(await open(address, 'abandoned', 'real')), 'abandoned')
  }
})

test('a session of a dropped role gets no backend of a new role with the same name', { skip }, async () => {
  const [first, second] = await sessionsOf('reborn', small.url, 2)
  await evict()
  await admin.query(`drop role reborn; create role reborn login password 'old'`)
  assert.equal(await outcomeOf(visit(first!)), '28P01')
  assert.equal(await visit(await open(small.url, 'reborn', 'old')), 'reborn')
  assert.equal(await outcomeOf(visit(second!)), '28P01')
})

test('NOLOGIN ends a session that needs a new backend', { skip }, async () => {
  const [client] = await sessionsOf('locked', small.url, 1)
  await evict()
  await admin.query(`alter role locked nologin password 'new'`)
  assert.equal(await outcomeOf(visit(client!)), '28000')
})

test('sessions and their transactions survive two password changes and a failover', { skip }, async () => {
  const clients = await sessionsOf('app', cluster.url, 4)
  await admin.query(`alter role app password 'second'`)
  clients.push(await open(cluster.url, 'app', 'second'))
  await (await open(small.url, 'app', 'second')).query(`alter role app password 'third'`)
  const verifier = await storedOf('app')
  await clients[0]!.query('begin; insert into visit default values')
  await cluster.command(['kill', 'n1'])
  assert.deepEqual(new Set(await Promise.all(clients.map(visit))), new Set(['app']))
  assert.equal((await clients[0]!.query('commit')).command, 'COMMIT')
  await cluster.command(['start', 'n1'])
  await waitForAllServing(cluster)
  assert.equal(await storedOf('app'), verifier)
})
