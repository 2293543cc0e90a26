import { deepEqual, equal, fail, match, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { Client } from 'pg'
import { errorResponse } from '../../wire/pgwire/errors.ts'
import { commandComplete } from '../../wire/pgwire/messages.ts'
import { reportMessage } from '../../wire/pgwire/report.ts'
import type { EndpointRoutes } from '../contract.ts'
import { fakeCluster, fakePool, password } from './testing/fake-node.ts'
import { openPool, type Pool, type PoolOptions } from '../testing/standalone.ts'
import { recordedBytesMax } from './transaction/recording.ts'
import { cancel, until } from './testing/helpers.ts'

type Fakes = Awaited<ReturnType<typeof fakeCluster>>

const poolOf = (fakes: Fakes, settings: PoolOptions['settings'] = {}, more: Partial<PoolOptions> = {}): Promise<Pool> =>
  openPool({
    routes: fakes.routes,
    ...fakePool(),
    settings: { MaxIdleConnectionsPercent: 100, ...settings },
    log: {
      info: () => undefined,
      warn: (fields, message) => {
        throw new Error(`${message} ${JSON.stringify(fields)}`)
      },
    },
    ...more,
  })

async function clientOf(pool: Pool, more: { application_name?: string } = {}) {
  const client = new Client({
    host: '127.0.0.1',
    port: pool.port,
    user: 'app',
    password,
    database: 'postgres',
    ...more,
  })
  client.on('error', () => undefined)
  await client.connect()
  const value = async (text: string): Promise<unknown> => {
    const { rows } = await client.query<{ v: string }>(text)
    return rows[0]?.v
  }
  return {
    client,
    query: (text: string) => client.query(text),
    value,
    /** Runs a named statement with the extended protocol. */
    named: async (name: string, text: string) => (await client.query<{ v: string }>({ name, text })).rows[0]?.v,
    [Symbol.asyncDispose]: () => client.end().catch(() => undefined),
  }
}

const visible = (texts: readonly string[]): string[] => texts.filter((text) => !/allwrite\./.test(text))
const catchUp = 'SELECT 1 FROM (SELECT) AS allwrite_catch_up'

test('many clients share few connections, each for a transaction at a time', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 2 })
  const clients = await Promise.all(Array.from({ length: 10 }, () => clientOf(pool)))
  await Promise.all(
    clients.map(async ({ query }, index) => {
      await query('BEGIN')
      await query(`INSERT ${index}`)
      await query('COMMIT')
    }),
  )
  equal(fakes.cluster.ledger.length, 10)
  equal(new Set(fakes.cluster.ledger).size, 10)
  equal(fakes.cluster.connections.size, 2)
  for (const { client } of clients) await client.end()
})

test('settings follow their session and do not leak to other sessions', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  await one.query("SET work_mem TO '7MB'")
  equal(await two.value('SHOW work_mem'), '')
  equal(await one.value('SHOW work_mem'), '7MB')
  await two.query("SET work_mem TO '8MB'")
  equal(await one.value('SHOW work_mem'), '7MB')
  equal(await two.value('SHOW work_mem'), '8MB')
  await one.query('DISCARD ALL')
  equal(await two.value('SHOW work_mem'), '8MB')
  equal(await one.value('SHOW work_mem'), '')
})

test('a session’s sequence values are discarded before another session uses the connection', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  await one.query('INSERT 1')
  await one.query('SELECT a')
  await two.query('SELECT b')
  deepEqual(visible(fakes.node(1).texts), ['INSERT 1', 'SELECT a', 'DISCARD SEQUENCES', 'SELECT b'])
})

test('a pinned session shows its reason, and DISCARD ALL unpins it', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 2 })
  await using one = await clientOf(pool)
  await one.query('PIN temporary objects')
  deepEqual(
    pool.clients().map(({ pins, node }) => [pins, node]),
    [[['temporary objects'], 1]],
  )
  await using two = await clientOf(pool)
  await two.query('SELECT x')
  await one.query('DISCARD ALL')
  deepEqual(
    pool.clients().map(({ pins, node }) => [pins, node]),
    [
      [[], undefined],
      [[], undefined],
    ],
  )
})

test('a prepared statement is prepared again when its session gets another connection', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 2 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  equal(await one.named('s', 'SELECT mine'), 'mine')
  equal(await two.named('s', 'SELECT yours'), 'yours')
  // Both statements end up on both connections.
  await one.query('BEGIN')
  equal(await two.named('s', 'SELECT yours'), 'yours')
  equal(await one.named('s', 'SELECT mine'), 'mine')
  await two.query('BEGIN')
  await one.query('COMMIT')
  equal(await one.named('s', 'SELECT mine'), 'mine')
  await two.query('COMMIT')
  equal(await one.named('s', 'SELECT mine'), 'mine')
  equal(await two.named('s', 'SELECT yours'), 'yours')
})

test('a client that waits too long for a connection gets 53300, and its session continues', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1, ConnectionBorrowTimeout: 0.5 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  await one.query('BEGIN')
  await rejects(two.query('SELECT x'), { code: '53300' })
  await one.query('COMMIT')
  equal(await two.value('SELECT x'), 'x')
})

test('a statement that waits for a connection can be cancelled in either protocol, and its session continues', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  await cancel(pool, two.client)
  await one.query('BEGIN')
  for (const send of [() => two.query('SELECT x'), () => two.named('s', 'SELECT x')]) {
    const refused = rejects(send(), { code: '57014', message: 'canceling statement due to user request' })
    await until(() => pool.waiting > 0)
    await cancel(pool, two.client)
    await refused
  }
  await one.query('COMMIT')
  equal(await two.named('s', 'SELECT x'), 'x')
  equal(fakes.cluster.connections.size, 1)
})

test('a statement that waits for a failover can be cancelled, and a cancel from an idle client has no effect', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1 })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  fakes.node(1).kill()
  await two.query('BEGIN')
  await fakes.restart(1)
  await one.query('BEGIN')
  await cancel(pool, one.client)
  equal(await one.value('SELECT a'), 'a')
  fakes.node(1).script = (text) => (text === 'SELECT x' ? 'die' : undefined)
  const refused = rejects(one.query('SELECT x'), { code: '57014' })
  await until(() => pool.waiting > 0)
  await cancel(pool, one.client)
  // A failed transaction needs a connection as well.
  await two.query('COMMIT')
  await refused
  await rejects(one.query('SELECT b'), { code: '25P02' })
  await one.query('ROLLBACK')
  equal(await one.value('SELECT c'), 'c')
})

test('a wrong password is rejected with PostgreSQL’s error message', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes)
  const client = new Client({
    host: '127.0.0.1',
    port: pool.port,
    user: 'app',
    password: 'wrong',
    database: 'postgres',
  })
  await rejects(client.connect(), { code: '28P01', message: 'password authentication failed for user "app"' })
})

test('an idle session fails over to another node with its settings and prepared statements', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  await one.query("SET work_mem TO '7MB'")
  equal(await one.named('s', 'SELECT mine'), 'mine')
  fakes.node(1).kill()
  equal(await one.value('SHOW work_mem'), '7MB')
  equal(await one.named('s', 'SELECT mine'), 'mine')
  equal(visible(fakes.node(2).texts)[0], `SET "work_mem" TO '7MB'`)
})

test('a statement whose node dies is replayed transparently', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  fakes.node(1).script = (text) => (text === 'SELECT x' ? 'die' : undefined)
  equal(await one.value('SELECT x'), 'x')
  deepEqual(visible(fakes.node(2).texts), [catchUp, 'SELECT x'])
})

test('a statement survives a broken link, however many dead connections it borrows', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  const others = await Promise.all([1, 2, 3].map(() => clientOf(pool)))
  for (const text of ['BEGIN', 'SELECT a', 'COMMIT'])
    await Promise.all([one, ...others].map((client) => client.query(text)))
  for (const client of others) await client[Symbol.asyncDispose]()
  let losses = 0
  fakes.node(1).script = (text) => (text === 'SELECT x' && losses++ < 3 ? 'disconnect' : undefined)
  equal(await one.value('SELECT x'), 'x')
})

test('a statement that loses two nodes is not replayed on a third', async () => {
  await using fakes = await fakeCluster(3)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  for (const number of [1, 2, 3]) fakes.node(number).script = (text) => (text === 'SELECT poison' ? 'die' : undefined)
  await rejects(one.value('SELECT poison'), { code: '57P02' })
  equal(await one.value('SELECT x'), 'x', 'the session continues on the remaining node')
})

for (const when of ['die', 'die after'] as const) {
  test(`a write whose node dies (${when}) is committed exactly once`, async () => {
    await using fakes = await fakeCluster(2)
    await using pool = await poolOf(fakes)
    await using one = await clientOf(pool)
    fakes.node(1).script = (text) => (text === 'INSERT x' ? when : undefined)
    const { command: told } = await one.query('INSERT x')
    deepEqual(fakes.cluster.ledger, ['x'])
    equal(told, 'INSERT')
    equal(await one.value('SELECT y'), 'y', 'the session continues')
    fakes.node(2).script = (text) => (text === 'INSERT z' ? when : undefined)
    await fakes.restart(1)
    const { command } = await one.client.query({ name: 'z', text: 'INSERT z' })
    equal(command, 'INSERT', 'with the extended protocol')
    deepEqual(fakes.cluster.ledger, ['x', 'z'])
  })

  test(`a COMMIT whose node dies (${when}) is committed exactly once, and answered`, async () => {
    await using fakes = await fakeCluster(2)
    await using pool = await poolOf(fakes)
    await using one = await clientOf(pool)
    fakes.node(1).script = (text) => (text === 'COMMIT' ? when : undefined)
    await one.query('BEGIN')
    await one.query('INSERT x')
    const { command } = await one.query('COMMIT')
    equal(command, 'COMMIT')
    deepEqual(fakes.cluster.ledger, ['x'])
    equal(await one.value('SELECT y'), 'y')
  })
}

test('a transaction continues on another node if its replay gives the same results', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  await one.query('BEGIN')
  equal(await one.value('SELECT a'), 'a')
  equal(await one.named('p', 'SELECT b'), 'b')
  await one.query('INSERT x')
  fakes.node(1).kill()
  equal(await one.named('p', 'SELECT b'), 'b')
  await one.query('INSERT y')
  await one.query('COMMIT')
  deepEqual(fakes.cluster.ledger, ['x', 'y'])
})

test('a transaction whose replay differs on another node fails with 40001 and can be rolled back', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  fakes.node(2).script = (text) => (text === 'UPDATE n' ? commandComplete('UPDATE 2') : undefined)
  fakes.node(1).script = (text) => (text === 'UPDATE n' ? commandComplete('UPDATE 1') : undefined)
  await one.query('BEGIN')
  await one.query('UPDATE n')
  fakes.node(1).kill()
  await rejects(one.query('SELECT a'), (error: { code?: string; message: string }) => {
    match(error.message, /could not continue the transaction/)
    return error.code === '40001'
  })
  await rejects(one.query('SELECT a'), { code: '25P02' })
  await one.query('ROLLBACK')
  equal(await one.value('SELECT a'), 'a')
  deepEqual(fakes.cluster.ledger, [])
})

test('an interrupted COMMIT whose replay differs fails with 40001 and leaves no open transaction', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  fakes.node(2).script = (text) => (text === 'UPDATE n' ? commandComplete('UPDATE 2') : undefined)
  fakes.node(1).script = (text) => (text === 'COMMIT' ? 'die' : undefined)
  await one.query('BEGIN')
  await one.query('UPDATE n')
  await rejects(one.query('COMMIT'), { code: '40001' })
  equal(await one.value('SELECT a'), 'a')
})

for (const commit of [{ text: 'COMMIT' }, { text: 'COMMIT', name: 'prepared' }]) {
  test(`a COMMIT (${commit.name ?? 'simple'}) that reports a transaction lost while its client was idle leaves no open transaction`, async () => {
    await using fakes = await fakeCluster(2)
    await using pool = await poolOf(fakes)
    await using one = await clientOf(pool)
    fakes.node(2).script = (text) => (text === 'UPDATE n' ? commandComplete('UPDATE 2') : undefined)
    await one.query('BEGIN')
    await one.query('UPDATE n')
    fakes.node(1).kill()
    await until(() => fakes.node(2).texts.includes('SELECT 1 / 0'))
    await rejects(one.client.query(commit), { code: '40001' })
    equal(await one.value('SELECT a'), 'a')
  })
}

for (const isLarge of [false, true]) {
  for (const end of ['COMMIT', 'ROLLBACK']) {
    test(`a ${end} that is lost with its node ends a transaction that ${isLarge ? 'is too large to replay' : 'differs on replay'}`, async () => {
      await using fakes = await fakeCluster(2)
      await using pool = await poolOf(fakes)
      await using one = await clientOf(pool)
      fakes.node(1).script = (text) => (text === end ? 'die' : undefined)
      fakes.node(2).script = (text) => (text.startsWith('UPDATE') ? commandComplete('UPDATE 2') : undefined)
      await one.query('BEGIN')
      await one.query(`UPDATE ${'n'.repeat(isLarge ? recordedBytesMax : 1)}`)
      if (end === 'COMMIT') await rejects(one.query(end), { code: '40001' })
      else equal((await one.client.query(end)).command, end)
      equal(await one.value('SELECT a'), 'a')
    })
  }
}

for (const isSilent of [true, false]) {
  test(`a lost transaction stays failed even if its next node dies too (its client ${isSilent ? 'is idle' : 'waits'})`, async () => {
    await using fakes = await fakeCluster(3)
    await using pool = await poolOf(fakes)
    await using one = await clientOf(pool)
    fakes.node(1).script = (text) => (text === 'INSERT b' ? 'die' : undefined)
    fakes.node(2).script = (text) =>
      text === 'UPDATE n' ? commandComplete('UPDATE 2') : text === 'SELECT 1 / 0' ? 'die' : undefined
    await one.query('BEGIN')
    await one.query('UPDATE n')
    if (isSilent) {
      fakes.node(1).kill()
      await until(() => !fakes.node(2).listening)
    }
    await rejects(one.query('INSERT b'), { code: '40001' })
    await rejects(one.query('INSERT c'), { code: '25P02' })
    await one.query('ROLLBACK')
    equal(await one.value('SELECT a'), 'a')
    deepEqual(fakes.cluster.ledger, [])
  })
}

test('without replay, an open transaction ends with its node, and its outcome is reported as unknown', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes, { replay: false })
  await using one = await clientOf(pool)
  await using two = await clientOf(pool)
  equal(await two.value('SELECT a'), 'a')
  fakes.node(1).script = (text) => (text === 'COMMIT' ? 'die' : undefined)
  await one.query('BEGIN')
  await rejects(one.query('COMMIT'), { code: '08007' })
  equal(await two.value('SELECT a'), 'a', 'an idle session continues')
})

test('a pinned session ends with its node, and the error gives the reason', async () => {
  await using fakes = await fakeCluster(2)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool)
  const ended = new Promise<{ code?: string; detail?: string }>((resolve) => one.client.once('error', resolve))
  await one.query('PIN temporary objects')
  fakes.node(1).kill()
  const { code, detail } = await ended
  equal(code, '57P01')
  match(detail ?? '', /pinned by: temporary objects/)
})

test('a session stays on a node that becomes unresponsive while its session state is being read', async () => {
  await using fakes = await fakeCluster(2)
  const listeners: Parameters<EndpointRoutes['listen']>[0][] = []
  const listen: EndpointRoutes['listen'] = (listener) => {
    listeners.push(listener)
    return () => undefined
  }
  await using pool = await poolOf(fakes, {}, { routes: { ...fakes.routes, listen } })
  await using one = await clientOf(pool)
  let asked = 0
  fakes.node(1).script = (text) => {
    if (text.includes('left_in_session') && asked++ === 0)
      for (const tell of listeners) tell({ type: 'silent', node: 1 })
    return undefined
  }
  await one.query('BEGIN')
  await one.query('SET mine TO 1')
  await one.query('INSERT a')
  await one.query('COMMIT')
  equal(asked, 1)
  equal(await one.value('SHOW mine'), '1')
})

test('a large transaction leaves an unresponsive node with the others, because it holds locks', async () => {
  await using fakes = await fakeCluster(2)
  const listeners: Parameters<EndpointRoutes['listen']>[0][] = []
  const listen: EndpointRoutes['listen'] = (listener) => {
    listeners.push(listener)
    return () => undefined
  }
  let silent = 0
  const pick: EndpointRoutes['pick'] = (avoid) => fakes.routes.pick(new Set([...avoid, silent]))
  await using pool = await poolOf(fakes, {}, { routes: { ...fakes.routes, listen, pick } })
  await using one = await clientOf(pool)
  for (const number of [1, 2])
    fakes.node(number).script = (text) => (text === 'UPDATE t' ? commandComplete('UPDATE 6000') : undefined)
  await one.query('BEGIN')
  await one.query('UPDATE t')
  silent = 1
  for (const tell of listeners) tell({ type: 'silent', node: 1 })
  await one.query('COMMIT')
  deepEqual(
    [1, 2].filter((number) => fakes.node(number).texts.includes('COMMIT')),
    [2],
  )
})

test('clients with different start-up parameters do not share a connection', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes)
  await using one = await clientOf(pool, { application_name: 'one' })
  await using two = await clientOf(pool, { application_name: 'two' })
  await one.query('SELECT a')
  await two.query('SELECT b')
  const names = [...fakes.node(1).sessions].map(({ parameters }) => parameters.get('application_name'))
  deepEqual(names.sort(), ['allwrite pool', 'one', 'two'])
})

test('a reader session moves off a node that exceeds the lag bound', async () => {
  await using fakes = await fakeCluster(2)
  let behind = 0
  const at: EndpointRoutes['at'] = (node) => (node === behind ? undefined : fakes.routes.at(node))
  const pick: EndpointRoutes['pick'] = (avoid) => fakes.routes.pick(new Set([...avoid, behind]))
  await using pool = await openPool({
    ...fakePool(),
    routes: { ...fakes.routes, kind: 'reader', at, pick },
    log: {
      info: () => undefined,
      warn: (_fields, message) => {
        throw new Error(message)
      },
    },
  })
  await using one = await clientOf(pool)
  fakes.node(1).script = (text, session) => void (text === 'SELECT a' && session.send(reportMessage({ visible: 7 })))
  equal(await one.value('SELECT a'), 'a')
  behind = 1
  equal(await one.value('SELECT b'), 'b')
  deepEqual(visible(fakes.node(1).texts), ['SELECT a'])
  deepEqual(visible(fakes.node(2).texts), ['SELECT b'])
  equal(fakes.node(2).awaited, 7, 'the node first waits for the commits that the session has seen')
})

/**
 * Matches the statements that a node completes only once it has caught up: the probe query and the reset of the
 * consistency level.
 */
const isWaiting = (text: string): boolean => text === catchUp || text === 'RESET allwrite.consistency'
const notCaughtUp = errorResponse({
  severity: 'ERROR',
  sqlState: '40001',
  message: 'this node did not catch up with the cluster in time',
})

test('a session stays on its node if the node that it should move to does not respond', async () => {
  await using fakes = await fakeCluster(2)
  const two = fakes.routes.at(2)
  ok(two)
  let asked = 0
  fakes.node(2).script = (text) => (text.includes('work_mem') ? (asked++, 'hang') : undefined)
  let relieves = false
  const relief: EndpointRoutes['relief'] = () => (relieves ? { from: 1, to: two, sessions: 1 } : undefined)
  await using pool = await poolOf(fakes, {}, { routes: { ...fakes.routes, relief } })
  await using one = await clientOf(pool)
  await one.query("SET work_mem TO '7MB'")
  relieves = true
  while (asked === 0) await one.query('INSERT 1')
  relieves = false
  equal(await one.value('SHOW work_mem'), '7MB')
  equal(fakes.node(2).texts.includes('INSERT 1'), false)
})

for (const replay of [true, false]) {
  test(`a transaction that imports a snapshot moves to the exporter’s node, with replay ${replay ? 'on' : 'off'}`, async () => {
    await using fakes = await fakeCluster(2)
    const id = '00000003-0000001B-2000001'
    const imports = `SET TRANSACTION SNAPSHOT '${id}'`
    const rejection = errorResponse({
      severity: 'ERROR',
      sqlState: '42704',
      message: `snapshot "${id}" does not exist`,
    })
    fakes.node(1).script = (text) => (text === imports ? rejection : undefined)
    await using pool = await poolOf(fakes, { replay })
    await using worker = await clientOf(pool)
    for (const sql of ['BEGIN', imports, 'SELECT a']) await worker.query(sql)
    deepEqual(visible(fakes.node(1).texts), ['BEGIN', imports, 'ROLLBACK'])
    deepEqual(fakes.node(2).texts.slice(-3), ['BEGIN', imports, 'SELECT a'])
  })
}

test('a session whose node has died waits for another to catch up, and gets an error if none does', async () => {
  await using fakes = await fakeCluster(2)
  let behind = 2
  fakes.node(2).script = (text) => (isWaiting(text) && behind-- > 0 ? notCaughtUp : undefined)
  await using pool = await poolOf(fakes, { ConnectionBorrowTimeout: 1 })
  await using one = await clientOf(pool)
  await one.query("SET work_mem TO '7MB'")
  fakes.node(1).script = () => 'die'
  equal(await one.value('SHOW work_mem'), '7MB')
  await fakes.restart(1)
  behind = Infinity
  fakes.node(1).script = fakes.node(2).script
  fakes.node(2).script = () => 'die'
  await rejects(one.query('SELECT a'), { code: '53300', severity: 'ERROR' })
  behind = 0
  equal(await one.value('SHOW work_mem'), '7MB', 'the session continues')
})

test('an idle client is disconnected, but not in a transaction or while it waits for a connection', async () => {
  await using fakes = await fakeCluster(1)
  const logged: object[] = []
  const log = {
    info: (fields: object) => void ('endpoint' in fields || logged.push(fields)),
    warn: (_: object, message: string) => fail(message),
  }
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1, IdleClientTimeout: 0.2 }, { sweepMs: 10, log })
  await using busy = await clientOf(pool)
  await busy.query('BEGIN')
  await using patient = await clientOf(pool)
  let isAnswered = false
  const answer = patient.value('SELECT x').finally(() => (isAnswered = true))
  for (const began = performance.now(); performance.now() - began < 500;) await busy.query('SELECT 1')
  equal(isAnswered, false)
  await busy.query('COMMIT')
  equal(await answer, 'x')
  equal(await patient.value('SELECT y'), 'y')
  await busy.query('BEGIN')
  await busy.query('INSERT 1')
  const told: string[] = []
  for (const { client } of [busy, patient])
    client.on('error', (error: Error & { code?: string }) => void told.push(error.code ?? ''))
  await until(() => pool.size === 1)
  await delay(400)
  await busy.query('COMMIT')
  await until(() => pool.size === 0)
  await rejects(busy.query('SELECT z'))
  deepEqual(fakes.cluster.ledger, ['1'])
  deepEqual(told.filter(Boolean), ['57P05', '57P05'])
  const expected = { user: 'app', sqlState: '57P05', message: 'terminating connection due to idle client timeout' }
  deepEqual(logged, [
    { ...expected, undelivered: false },
    { ...expected, undelivered: false },
  ])
})

test('if a batch fails at a Close that the pool has added, the client gets the error and can prepare again', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1 })
  await using one = await clientOf(pool)
  const expected = await one.named('first', 'SELECT 1')
  fakes.node(1).cancelsNextBatch = true
  await rejects(one.named('second', 'SELECT 1'), { code: '57014' })
  equal(await one.named('second', 'SELECT 1'), expected)
  equal(await one.named('first', 'SELECT 1'), expected)
})

test('if the pool fails a BEGIN, the statement that follows does not commit on its own', async () => {
  await using fakes = await fakeCluster(1)
  await using pool = await poolOf(fakes, { nodeConnectionsMax: 1, ConnectionBorrowTimeout: 0.5 })
  await using one = await clientOf(pool)
  await using careless = await clientOf(pool)
  await using careful = await clientOf(pool)
  await one.query('BEGIN')
  await rejects(careless.query('BEGIN'), { code: '53300', severity: 'ERROR' })
  await rejects(careful.named('b', 'START TRANSACTION'), { code: '53300', severity: 'ERROR' })
  await one.query('COMMIT')
  await rejects(careless.query('INSERT alone'), { code: '53300', severity: 'FATAL' })
  equal(fakes.node(1).texts.includes('INSERT alone'), false)
  await careful.query('BEGIN')
  equal(await careful.value('SELECT x'), 'x')
})
