import { once } from 'node:events'
import { encodePreamble } from '../../../core/preamble.ts'
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { nodeId, position } from '../../../core/ids.ts'
import { fc } from '../../../core/testing/property.ts'
import { sslRequest, startupMessage } from '../../../wire/pgwire/login-messages.ts'
import { verifierOfPassword } from '../../../wire/pgwire/scram-client.ts'
import { createByteReader } from '../../../login/byte-reader.ts'
import { createCancelRegistry } from './cancel.ts'
import { listen } from './testing/listen.ts'
import type { ListenerOptions } from './testing/listen.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { attestationKeys, type Attested } from '../../../login/attestation.ts'
import { NodeSession } from '../../../login/node-session.ts'
import { defaultRules, parseHba } from '../../../wire/hba/rules.ts'
import { createThrottle, failuresFree } from '../../../login/throttle.ts'
import { noEndpoints, noTickets, openRaw, rawLogin, readRaw, until } from '../../session/testing/raw-login.ts'
import type { RoleRecord } from './login.ts'

const ann: RoleRecord = {
  verifier: verifierOfPassword('secret', Buffer.alloc(16, 1), 64),
  oid: 20_000,
  canLogin: true,
  expired: false,
  connectionLimit: -1,
  superuser: false,
  memberOf: [],
}
const start = (options: Partial<ListenerOptions> = {}) =>
  listen({
    host: '127.0.0.1',
    port: 0,
    sessionsMax: 4,
    replicationsMax: 1,
    nodeApi: { serving: true, applied: () => position(0), isCutOff: false, catchUp: () => Promise.resolve() },
    lookupRole: (name) => Promise.resolve(name === 'ann' ? ann : undefined),
    socketPath: '/nonexistent/.s.PGSQL.1',
    enterDatabase: (name) => Promise.resolve(name === 'postgres'),
    reservedRoles: new Set(['allwrite']),
    mockSecret: Buffer.alloc(32, 9),
    sealKey: Buffer.alloc(32, 8),
    vouchKeys: () => [Buffer.alloc(32, 8)],
    cancels: createCancelRegistry(nodeId(1)),
    ...noEndpoints,
    issueTicket: noTickets,
    rules: defaultRules,
    throttle: createThrottle(),
    now: () => performance.now(),
    onSession: () => assert.fail('no session without a server'),
    ...options,
  })
const as = (user: string, ...more: [string, string][]): [string, string][] => [
  ['user', user],
  ['database', 'postgres'],
  ...more,
]
const logsIn = async (port: number, password: string, parameters: readonly (readonly [string, string])[]) => {
  const socket = await openRaw(port)
  try {
    return await rawLogin(socket, { password, parameters })
  } finally {
    socket.destroy()
  }
}
const refuses = (port: number, sqlState: string, words: RegExp, password = 'secret', parameters = as('ann')) =>
  assert.rejects(logsIn(port, password, parameters), { sqlState, message: words })

test('a correct password passes authentication, and a missing backend then causes 57P03', async () => {
  await using listener = await start()
  await refuses(listener.port, '57P03', /PostgreSQL server is not available/)
})

test('a wrong password, unknown role, missing password and expired password all give the same 28P01', async () => {
  const roles: Record<string, RoleRecord> = {
    ann,
    none: { ...ann, verifier: null },
    old: { ...ann, expired: true },
    md5: { ...ann, verifier: 'md5a3556571e93b0d20722ba62be61e8c2d' },
  }
  const rules = () => parseHba('host all all all scram-sha-256', 'x')
  await using listener = await start({ rules, lookupRole: (name) => Promise.resolve(roles[name]) })
  await refuses(listener.port, '28P01', /^password authentication failed for user "ann"$/, 'wrong')
  for (const user of ['none', 'old', 'md5', 'ghost'])
    await refuses(
      listener.port,
      '28P01',
      new RegExp(`^password authentication failed for user "${user}"$`),
      'secret',
      as(user),
    )
})

test('roles, databases and settings are rejected only after authentication, with PostgreSQL’s messages', async () => {
  await using listener = await start({ lookupRole: () => Promise.resolve(ann) })
  const { port } = listener
  const asking = (...more: [string, string][]) => as('ann', ...more)
  await refuses(port, '3D000', /database "nope" does not exist/, 'secret', asking(['database', 'nope']))
  await refuses(port, '0A000', /physical replication/, 'secret', asking(['replication', 'true']))
  await refuses(port, '0A000', /event_triggers/, 'secret', asking(['options', '-c Event_Triggers=off']))
  await refuses(port, '28000', /role "allwrite" is not permitted to log in/, 'secret', as('allwrite'))
  await using locked = await start({ lookupRole: () => Promise.resolve({ ...ann, canLogin: false }) })
  await refuses(locked.port, '28000', /role "ann" is not permitted to log in/)
  await refuses(locked.port, '28P01', /password/, 'wrong')
})

test('a failed role lookup gives 57P03 and does not reveal the internal error', async () => {
  await using listener = await start({ lookupRole: () => Promise.reject(new Error('inner words')) })
  await refuses(listener.port, '57P03', /^could not look up the role$/)
})

test('a node that is not serving rejects with 57P03 before authentication, and a full node with 53300 after it', async () => {
  await using closed = await start({
    nodeApi: { serving: false, applied: () => position(0), isCutOff: false, catchUp: () => Promise.resolve() },
  })
  await refuses(closed.port, '57P03', /not yet accepting connections/)
  await using listener = await start({ sessionsMax: 0 })
  await refuses(listener.port, '53300', /too many clients/)
  await refuses(listener.port, '28P01', /password/, 'wrong')
  await until('it is gone', () => listener.sessions + listener.waiting === 0)
})

test('a slow login is closed silently before the start-up message, and with an error after it', async () => {
  await using listener = await start({ loginDeadlineMs: 30 })
  const silent = await openRaw(listener.port)
  await new Promise((resolve) => silent.once('close', resolve).resume())
  const slow = await openRaw(listener.port)
  const reader = createByteReader(slow)
  slow.write(startupMessage(as('ann')))
  assert.equal((await readRaw(reader)).type, 'R')
  await assert.rejects(readRaw(reader), { sqlState: '57014', message: /timeout/ })
  slow.destroy()
})

test('a disconnect at every byte of the login ends that connection only', async () => {
  await using listener = await start({ sessionsMax: 2 })
  const socket = await openRaw(listener.port)
  await rawLogin(socket, { password: 'secret', parameters: as('ann') }).catch(() => {})
  const total = socket.bytesWritten
  socket.destroy()
  assert.ok(total > 150)
  for (let cutAfter = 0; cutAfter < total; cutAfter++) {
    const socket = await openRaw(listener.port)
    await assert.rejects(rawLogin(socket, { password: 'secret', parameters: as('ann'), cutAfter }))
    socket.destroy()
    await until('it is gone', () => listener.sessions + listener.waiting === 0)
  }
  await refuses(listener.port, '57P03', /server is not available/)
})

test('random bytes and invalid lengths end only their own connection, silently or with an error', async () => {
  await using listener = await start({ loginDeadlineMs: 2_000 })
  const send = async (bytes: Buffer): Promise<Buffer> => {
    const socket = await openRaw(listener.port)
    const answer: Buffer[] = []
    socket.on('data', (chunk: Buffer) => answer.push(chunk))
    const closed = new Promise((resolve) => socket.once('close', resolve))
    socket.end(bytes)
    await closed
    return Buffer.concat(answer)
  }
  for (const length of [-1, 0, 3, 7, 10_005, 0x7fffffff]) {
    const word = Buffer.alloc(4)
    word.writeInt32BE(length)
    assert.equal((await send(Buffer.concat([word, randomBytes(20)]))).length, 0)
  }
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 200 }), fc.boolean(), async (bytes, started) => {
      const head = started ? startupMessage(as('ann')) : Buffer.alloc(0)
      const answer = await send(Buffer.concat([head, bytes]))
      assert.ok(answer.length < 1000)
    }),
    { numRuns: 80 },
  )
  await refuses(listener.port, '57P03', /server is not available/)
})

test('a flood of data before authentication is not buffered in memory', async () => {
  let release: ((role: RoleRecord) => void) | undefined
  await using listener = await start({ lookupRole: () => new Promise((resolve) => (release = resolve)) })
  const socket = await openRaw(listener.port)
  socket.write(startupMessage(as('ann')))
  await until('the login is under way', () => release !== undefined)
  const chunk = Buffer.alloc(1024 * 1024)
  for (let index = 0; index < 16; index++) socket.write(chunk)
  // The sender's queue stays full, because the listener stops reading at its limit.
  const stuck = (): boolean => socket.writableLength > 4 * 1024 * 1024
  await new Promise((resolve) => setImmediate(resolve))
  assert.ok(stuck())
  release?.(ann)
  socket.destroy()
  await until('it is gone', () => listener.sessions + listener.waiting === 0)
})

test('without TLS, SSLRequest gets N and the login continues, but data sent before that response is rejected', async () => {
  await using listener = await start()
  const socket = await openRaw(listener.port)
  socket.write(sslRequest())
  const reader = createByteReader(socket)
  assert.equal((await reader.read(1)).toString(), 'N')
  reader.release()
  await assert.rejects(rawLogin(socket, { password: 'secret', parameters: as('ann') }), { sqlState: '57P03' })
  socket.destroy()
  const early = await openRaw(listener.port)
  early.write(Buffer.concat([sslRequest(), startupMessage(as('ann'))]))
  await assert.rejects(readRaw(createByteReader(early)), {
    sqlState: '08P01',
    message: /unencrypted data after SSL request/,
  })
  early.destroy()
})

test('closing the listener ends logins in progress and frees the port', async () => {
  const listener = await start()
  const socket = await openRaw(listener.port)
  socket.write(startupMessage(as('ann')))
  await until('the login is under way', () => listener.waiting === 1)
  await listener.close()
  await new Promise((resolve) => socket.once('close', resolve).resume())
  await using again = await start({ port: listener.port })
  await assert.rejects(start({ port: again.port }), { code: 'configuration' })
})

test('an HTTP health request is handed over intact, and a proxy preamble binds the session that follows', async () => {
  await using listener = await start()
  const socket = await openRaw(listener.port)
  socket.write('GET /primary HTTP/1.1\r\n\r\n')
  assert.equal((await createByteReader(socket).read(15)).toString(), 'HTTP/1.1 200 OK')
  socket.destroy()
  const unknown = await openRaw(listener.port)
  const preamble = Buffer.from(encodePreamble({ kind: 'reader' }))
  preamble[8] = 9
  unknown.write(preamble)
  await once(unknown, 'close')
  const reader = await openRaw(listener.port)
  reader.write(encodePreamble({ kind: 'reader' }))
  await assert.rejects(rawLogin(reader, { password: 'secret', parameters: as('ann') }), { sqlState: '57P03' })
  reader.destroy()
  const pinned = await openRaw(listener.port)
  pinned.write(encodePreamble({ kind: 'pinned', epoch: 3 }))
  await assert.rejects(rawLogin(pinned, { password: 'secret', parameters: as('ann') }), {
    sqlState: '57P03',
    message: 'n1 is not the pinned writer any more',
  })
  pinned.destroy()
})

test('half-open logins cannot prevent another client from logging in', async () => {
  await using listener = await start({ sessionsMax: 4 })
  const idle = await Promise.all(Array.from({ length: 100 }, () => openRaw(listener.port)))
  for (const socket of idle) socket.resume().write(startupMessage(as('ann')))
  await until('they wait, bounded', () => idle.filter((socket) => socket.destroyed).length >= 70)
  assert.ok(listener.waiting <= 24)
  await refuses(listener.port, '57P03', /server is not available/)
  for (const socket of idle) socket.destroy()
})

test('pg_hba rules are checked before the password, and they match role membership', async () => {
  const rules = parseHba(
    `host all bob all reject
hostssl all all all scram-sha-256
host all +staff 127.0.0.1/32 scram-sha-256`,
    'x',
  )
  await using listener = await start({
    rules: () => rules,
    lookupRole: (name) => Promise.resolve({ ...ann, memberOf: name === 'ann' ? ['staff'] : [] }),
  })
  await refuses(listener.port, '57P03', /server is not available/)
  await refuses(
    listener.port,
    '28000',
    /^pg_hba.conf rejects connection for host "127.0.0.1", user "bob", database "postgres", no encryption$/,
    'secret',
    as('bob'),
  )
  await refuses(listener.port, '28000', /^no pg_hba.conf entry for host "127.0.0.1", user "eve"/, 'secret', as('eve'))
})

test('attestation keys admit only a proxy, and only for a role that can log in by that method', async () => {
  const [key, hash] = [Buffer.alloc(32, 8), `md5${'a'.repeat(32)}`] as const
  await using listener = await start({
    rules: () => parseHba('hostssl all certified all cert\nhost all all all md5', 'x'),
    lookupRole: (name) => Promise.resolve(name === 'old' ? { ...ann, verifier: hash } : ann),
  })
  const isAdmitted = async (user: string, attested: Attested, vouchKey = key): Promise<boolean> => {
    const credentials = { kind: 'keys', ...attestationKeys(key, attested) } as const
    const login = { user, credentials, database: 'postgres', applicationName: '' }
    const error = await NodeSession.open({ node: 1, host: '127.0.0.1', port: listener.port }, login, vouchKey).catch(
      (thrown: unknown) => thrown,
    )
    // After the authentication, the login fails because there is no server.
    return AllwriteError.from(error).sqlState === '57P03'
  }
  assert.deepEqual([await isAdmitted('certified', 'external'), await isAdmitted('old', hash)], [true, true])
  for (const user of ['ann', 'old']) assert.equal(await isAdmitted(user, 'external'), false)
  assert.equal(await isAdmitted('old', `md5${'b'.repeat(32)}`), false)
  assert.equal(await isAdmitted('certified', 'external', Buffer.alloc(32, 1)), false)
})

test('password guessing is throttled without affecting other roles', async () => {
  const throttle = createThrottle()
  let now = 0
  await using listener = await start({ throttle, now: () => now, lookupRole: () => Promise.resolve(ann) })
  for (let guess = 0; guess < failuresFree; guess++) await refuses(listener.port, '28P01', /password/, `guess ${guess}`)
  for (let ahead = 0; ahead < 11; ahead++) throttle.enter('127.0.0.1', 'ann', now)
  await refuses(listener.port, '53300', /too many failed logins of role "ann" from this address/)
  await refuses(listener.port, '57P03', /server is not available/, 'secret', as('bob'))
  now += 300_001
  await refuses(listener.port, '57P03', /server is not available/)
  assert.equal(throttle.size, 0)
})
