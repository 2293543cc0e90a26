import { deepEqual, equal, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { AllwriteError } from '../../../core/errors.ts'
import type { Peer } from '../../../login/identify.ts'
import { failuresFree } from '../../../login/throttle.ts'
import { md5HashOf } from '../../../wire/pgwire/md5.ts'
import { parseHba } from '../../../wire/hba/rules.ts'
import { verifierOfPassword } from '../../../wire/pgwire/scram-client.ts'
import { statusOf } from '../http/errors.ts'
import { clusterOf } from '../testing/fixtures.ts'
import { Authenticator, linkLifetimeMs, sessionIdleMs, sessionLifetimeMs, type ConsoleRole } from './authenticator.ts'
import { acceptsPasswords } from './browser-checks.ts'

const local: Peer = { address: '127.0.0.1', secure: false, clientCertificate: { state: 'unchecked' } }
const verifierOf = (password: string): string => verifierOfPassword(password, Buffer.from('salt'), 1)
const plain: ConsoleRole = {
  verifier: verifierOf('right'),
  oid: 20_000,
  canLogin: true,
  expired: false,
  connectionLimit: -1,
  superuser: false,
  isMonitor: false,
  memberOf: [],
}
const superuser = { ...plain, superuser: true }

function setUp(hba = 'host all all all scram-sha-256') {
  const roles = new Map(
    Object.entries({ boss: superuser, allwrite: superuser, watcher: { ...plain, isMonitor: true }, plain }),
  )
  const world = { roles, nowMs: 0, hba, isAvailable: true }
  const logged: [message: string, fields: object][] = []
  const authenticator = new Authenticator({
    ...clusterOf({
      rules: () => parseHba(world.hba, 'test'),
      auditLog: (fields, message) => void logged.push([message, fields]),
    }),
    lookupRole: (name) =>
      world.isAvailable
        ? Promise.resolve(roles.get(name))
        : Promise.reject(new AllwriteError('unavailable', 'no node')),
    tryLogin: () => Promise.resolve(),
    now: () => world.nowMs,
  })
  const login = (user: string, password = 'right', peer = local, gone = new AbortController().signal) =>
    authenticator.loginByPassword({ user, password, database: 'postgres' }, peer, gone)
  const statusesOf = (secret: string, peer = local) =>
    Promise.all(
      (['status', 'read', 'admin'] as const).map((level) => outcomeOf(authenticator.authorize(secret, peer, level))),
    )
  return { world, authenticator, login, statusesOf, logged }
}

const outcomeOf = (work: Promise<unknown>): Promise<number> => work.then(() => 200, statusOf)

test('superusers may act, members of pg_monitor may only look, and other roles get no session', async () => {
  const { login, statusesOf } = setUp()
  deepEqual(await statusesOf(await login('boss')), [200, 200, 200])
  deepEqual(await statusesOf(await login('watcher')), [200, 200, 403])
  deepEqual(await statusesOf('guessed'), [401, 401, 401])
  await rejects(login('plain'), { status: 403 })
})

test('a failed login does not reveal whether the role exists, has expired or has rights', async () => {
  const { world, login } = setUp()
  world.roles.set('expired', { ...superuser, expired: true }).set('passwordless', { ...superuser, verifier: null })
  const attempts = [
    ['boss', 'wrong'],
    ['plain', 'wrong'],
    ['missing', 'right'],
    ['expired', 'right'],
    ['passwordless', ''],
    ['allwrite', 'right'],
  ] as const
  for (const [user, password] of attempts)
    await rejects(login(user, password), { status: 401, message: `password authentication failed for user "${user}"` })
})

test('pg_hba.conf applies to the browser’s address, encryption and certificate, at login and on each request', async () => {
  const { world, authenticator, login, statusesOf } = setUp(
    'host postgres all 127.0.0.1/32 scram-sha-256\nhostssl all all 192.0.2.0/24 scram-sha-256 clientcert=verify-full',
  )
  const remote = (secure: boolean, commonName: string): Peer => ({
    address: '192.0.2.1',
    secure,
    clientCertificate: { state: 'verified', commonName },
  })
  const peers = [
    remote(false, 'boss'),
    remote(true, 'other'),
    { ...remote(true, ''), clientCertificate: { state: 'none' } } as const,
    remote(true, 'boss'),
  ]
  deepEqual(await Promise.all(peers.map((peer) => outcomeOf(login('boss', 'right', peer)))), [401, 401, 401, 200])

  const secret = await login('boss')
  deepEqual(await statusesOf(secret, remote(true, 'other')), [401, 401, 401])
  const { identity } = await authenticator.authorize(secret, local, 'admin')
  throws(() => identity().checkDatabase('shop'), { sqlState: '28000' })
  world.hba = 'host all all all reject'
  deepEqual(await statusesOf(secret), [401, 401, 401])
})

test('concurrent password guesses are throttled, and other addresses and roles are not', async () => {
  const { login } = setUp()
  const gone = new AbortController()
  const guesses = Array.from({ length: 40 }, () => outcomeOf(login('boss', 'wrong', local, gone.signal)))
  // After the free attempts, one guess a second may wait for up to ten seconds.
  deepEqual(new Set(await Promise.all(guesses.slice(failuresFree + 11))), new Set([429]))
  equal(await outcomeOf(login('boss')), 429)
  equal(await outcomeOf(login('boss', 'right', { ...local, address: '127.0.0.2' })), 200)
  equal(await outcomeOf(login('watcher')), 200)
  gone.abort()
  await Promise.all(guesses)
})

test('a session ends permanently if its role is dropped, demoted, locked, expired or gets a new password', async () => {
  const changes = [
    undefined,
    plain,
    { ...superuser, canLogin: false },
    { ...superuser, expired: true },
    { ...superuser, verifier: verifierOf('new') },
  ]
  for (const changed of changes) {
    const { world, login, statusesOf } = setUp()
    const secret = await login('boss')
    if (changed === undefined) world.roles.delete('boss')
    else world.roles.set('boss', changed)
    deepEqual(await statusesOf(secret), [401, 401, 401])
    world.roles.set('boss', superuser)
    deepEqual(await statusesOf(secret), [401, 401, 401])
  }
})

test('if no node can check a role, its session keeps only the overview', async () => {
  const { world, login, statusesOf } = setUp()
  const secret = await login('boss')
  world.isAvailable = false
  deepEqual(await statusesOf(secret), [200, 503, 503])
  equal(await outcomeOf(login('boss')), 503)
})

test('logins, failed logins, logouts and expired sessions are logged with the address', async () => {
  const { world, authenticator, login, logged } = setUp()
  await rejects(login('boss', 'wrong'))
  await rejects(login('plain'))
  authenticator.logout(await login('boss'))
  authenticator.loginByLink(authenticator.createLinkToken(), local)
  world.nowMs = sessionLifetimeMs
  authenticator.dropExpired()
  deepEqual(
    logged.map(([message, fields]) => [
      message,
      ...['host', 'user', 'method', 'sqlState'].map((name) => Reflect.get(fields, name)),
    ]),
    [
      ['connection rejected', local.address, 'boss', undefined, '28P01'],
      ['connection rejected', local.address, 'plain', 'scram-sha-256', '28000'],
      ['connection authorized', local.address, 'boss', 'scram-sha-256', undefined],
      ['disconnection', local.address, 'boss', 'scram-sha-256', undefined],
      ['connection authorized', local.address, undefined, 'link', undefined],
      ['disconnection', local.address, undefined, 'link', undefined],
    ],
  )
})

test('a session reaches only the databases whose method it has passed', async () => {
  const { world, authenticator, login } = setUp(
    'hostssl postgres boss all cert\nhost strict all all scram-sha-256\nhost staff all all ldap ldapserver=x ldapprefix=uid=\nhost all all all md5',
  )
  world.roles.set('old', { ...superuser, verifier: md5HashOf('right', 'old') })
  const certified: Peer = { ...local, secure: true, clientCertificate: { state: 'verified', commonName: 'boss' } }
  const reachedBy = async (user: string, password: string, peer: Peer): Promise<string[]> => {
    const { checkDatabase } = (
      await authenticator.authorize(await login(user, password, peer), peer, 'read')
    ).identity()
    const names = ['postgres', 'strict', 'staff', 'other']
    const outcomes = await Promise.allSettled(names.map(async (name) => checkDatabase(name)))
    return names.filter((_, at) => outcomes[at]?.status === 'fulfilled')
  }
  deepEqual(await reachedBy('boss', 'right', local), ['postgres', 'strict', 'other'])
  deepEqual(await reachedBy('old', 'right', local), ['postgres', 'other'])
  deepEqual(await reachedBy('boss', 'ignored', certified), ['postgres'])
  await rejects(login('old', 'wrong'), { status: 401 })
})

test('a link works once and expires', async () => {
  const { world, authenticator, statusesOf } = setUp()
  const [used, late] = [authenticator.createLinkToken(), authenticator.createLinkToken()]
  deepEqual(await statusesOf(used), [401, 401, 401])
  deepEqual(await statusesOf(authenticator.loginByLink(used, local)), [200, 200, 200])
  throws(() => authenticator.loginByLink(used, local), { status: 401 })
  world.nowMs = linkLifetimeMs
  throws(() => authenticator.loginByLink(late, local), { status: 401 })
})

test('a session ends when it is idle or old, and many logins of one role end only its own sessions', async () => {
  const { world, login, statusesOf } = setUp()
  const [idle, busy, first] = [await login('boss'), await login('boss'), await login('watcher')]
  for (let count = 0; count < 300; count++) await login('watcher')
  deepEqual([(await statusesOf(first))[0], (await statusesOf(idle))[0]], [401, 200])
  for (; world.nowMs < sessionLifetimeMs; world.nowMs += sessionIdleMs / 2) {
    equal((await statusesOf(busy))[0], 200)
    if (world.nowMs === sessionIdleMs) equal((await statusesOf(idle))[0], 401)
  }
  equal((await statusesOf(busy))[0], 401)
})

test('without TLS, passwords are accepted only from loopback, and not through a reverse proxy', () => {
  const accepts = (secure: boolean, isLoopback: boolean, headers = {}) =>
    acceptsPasswords(headers, { ...local, secure, isLoopback, isOwnHost: true })
  deepEqual([accepts(true, false), accepts(false, true)], [true, true])
  deepEqual([accepts(false, false), accepts(false, true, { 'x-forwarded-for': '192.0.2.1' })], [false, false])
})
