/** Tests the commit barriers of procedures on a server without a node: when a commit may pass, and when it may not. */
import { equal, match, rejects } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { createCommitBarriers } from './commit-barriers.ts'
import { queryOf } from '../../server/server.ts'
import { startTestServer, type TestServer } from '../../server/testing/server.ts'

let server: TestServer
/** A connection that observes committed data. */
let admin: pg.Client
before(async () => {
  server = await startTestServer()
  admin = await server.connect()
  await admin.query('CREATE TABLE t (n int PRIMARY KEY)')
})
after(async () => {
  await admin.end()
  await server[Symbol.asyncDispose]()
})

const until = async (what: string, sql: string, values: readonly unknown[] = []): Promise<void> => {
  const deadline = performance.now() + 60_000
  while ((await admin.query(sql, [...values])).rowCount === 0) {
    if (performance.now() > deadline) throw new Error(`not within 60 s: ${what}`)
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}

const pidOf = async (client: pg.Client): Promise<number> =>
  (await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]?.pid ?? 0

/** Waits until the backend is blocked on an advisory lock, which means that it is at a barrier. */
const standsAtGate = (pid: number): Promise<void> =>
  until(
    'the backend waits at a commit barrier',
    `SELECT FROM pg_locks WHERE pid = $1 AND locktype = 'advisory' AND NOT granted`,
    [pid],
  )

const rowsOf = async (n: number): Promise<number> =>
  (await admin.query('SELECT FROM t WHERE n = $1', [n])).rowCount ?? 0

/**
 * Starts a session that inserts `n` and commits as an instrumented copy does, and an agent connection that blocks it.
 */
const held = async (n: number) => {
  const [agent, session] = [await server.connect(), await server.connect()]
  for (const client of [agent, session]) client.on('error', () => undefined)
  const told: string[] = []
  session.on('notice', ({ message }) => void told.push(message?.split(' ').slice(1, 3).join(' ') ?? ''))
  const services = createCommitBarriers(() => Promise.resolve(queryOf(agent)))
  const pid = await pidOf(session)
  const gates = await services.open(pid, '')
  const code = `BEGIN CALL allwrite.open_transaction(); INSERT INTO t VALUES (${n}); COMMIT; END`
  const running = session.query(`DO '${code}'`)
  running.catch(() => undefined)
  await standsAtGate(pid)
  return { agent, session, gates, running, told, pid }
}

test('a commit waits first for the capture barrier and then for its permit', async () => {
  const { agent, session, gates, running, told, pid } = await held(1)
  equal(told.join(), 'begun 1,ending 1')
  await gates.allowCapture(1)
  await until(
    'the transaction is captured',
    `SELECT FROM pg_locks WHERE pid = $1 AND locktype = 'advisory' AND NOT granted`,
    [pid],
  )
  equal(await rowsOf(1), 0)
  await gates.allowCommit(1)
  await running
  equal(await rowsOf(1), 1)
  match(told.join(), /^begun 1,ending 1,captured 1/)
  await gates.close()
  await Promise.all([agent.end(), session.end()])
})

test('if the agent disconnects, all barriers open but no commit is permitted', async () => {
  const { agent, session, running } = await held(2)
  await agent.end()
  await rejects(running, { code: '57P01' })
  equal(await rowsOf(2), 0)
  await session.end()
})

test('the barriers of a disconnected client stay closed until its backend has exited', async () => {
  const { agent, session, gates, pid } = await held(3)
  ;(session as unknown as { connection: { stream: { destroy(): void } } }).connection.stream.destroy()
  await gates.end()
  equal((await admin.query('SELECT FROM pg_stat_activity WHERE pid = $1', [pid])).rowCount, 0, 'its backend has ended')
  await gates.close()
  equal(await rowsOf(3), 0)
  await agent.end()
})

test('a transaction that the agent has not opened cannot write', async () => {
  const session = await server.connect()
  await session.query('SET default_transaction_read_only = on')
  await rejects(session.query('INSERT INTO t VALUES (4)'), { code: '25006' })
  await session.end()
})
