/**
 * The fast path and the deferred BEGIN, against a real server. The clock stands still unless a test advances it, so the
 * machine's speed does not decide whether a BEGIN is deferred.
 */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test, type TestContext } from 'node:test'
import { nodeId, position } from '../../../core/ids.ts'
import { createRandom, testSeeds, type Random } from '../../../core/testing/random.ts'
import { bindPlain, close, describe, execute, parse, query, sync } from '../../../wire/pgwire/messages.ts'
import type { Conflict } from '../../contract.ts'
import { Channel } from '../backend/channel.ts'
import { connectDirectly, eventually, FakeNodeApi, show, type SessionConnection } from '../testing/fixtures.ts'
import { sessionServer, type SessionServer } from '../testing/server.ts'
import { promptTransactionsMin } from './deferred-begin.ts'
import { FastPath } from './fast-path.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

const stopClock = (context: TestContext): { nowMs: number } => {
  const clock = { nowMs: performance.now() }
  context.mock.method(performance, 'now', () => clock.nowMs)
  return clock
}

const begins = ['begin', 'start transaction', 'begin isolation level repeatable read', 'begin read only']
const plain = [
  'select * from t order by id',
  'select 1 where false',
  "update t set v = v || 'x' where id = 2 returning *",
  'insert into t select max(id) + 1 from t',
  'delete from t where id > 8',
]
const unusual = [
  'select 1 / (id - 3) from t order by id',
  'insert into t values (1)',
  'insert into child values (1, 404)',
  'select missing from t',
  'select noisy()',
  'show transaction_isolation',
  'select 1; select 2',
  'savepoint s',
  'rollback to s',
  'begin',
  'commit and chain',
  '',
]
const ends = ['commit', 'commit', 'commit', 'rollback']
const prepared = [...begins, ...plain, ...unusual, ...ends]
const nameOf = (sql: string): string => `s${prepared.indexOf(sql)}`

/** Returns a request that runs the SQL in one of the ways that drivers use. */
function requestFor(sql: string, random: Random): Buffer[] {
  const call = (name: string): Buffer[] => [
    bindPlain('', name),
    ...(random.chance(0.5) ? [describe('P', '')] : []),
    execute('', random.chance(0.05) ? 1 : 0),
  ]
  return random.pick([
    () => [query(sql)],
    () => [parse('', sql), ...call(''), sync],
    () => [...call(nameOf(sql)), sync],
  ])()
}

/** Returns mostly plain transactions, so that BEGINs are deferred, with unusual requests among them. */
function scriptOf(seed: number): Buffer[][] {
  const random = createRandom(seed)
  const script = prepared.slice(0, -1).map((sql) => [close('S', nameOf(sql)), parse(nameOf(sql), sql), sync])
  const run = (choices: readonly string[]): number => script.push(requestFor(random.pick(choices), random))
  const reuses = [
    [bindPlain('', ''), execute(''), sync],
    [execute(''), sync],
    [describe('S', ''), sync],
    [bindPlain('', 's4'), execute(''), bindPlain('', 's6'), execute(''), sync],
  ]
  for (let transaction = 0; transaction < 200; transaction++) {
    const disturb = (): void => {
      if (random.chance(0.03)) script.push(random.pick(reuses))
      if (random.chance(0.03)) run(unusual)
    }
    if (random.chance(0.2)) run(plain)
    run(begins)
    do {
      disturb()
      run(plain)
    } while (random.chance(0.5))
    disturb()
    run(ends)
    disturb()
  }
  return [...script, [query('rollback')], [query('select * from t order by id')]]
}

for (const seed of testSeeds(3)) {
  test(`the fast path and the general path send the same bytes and commit the same transactions (seed ${seed})`, async (context) => {
    stopClock(context)
    const script = scriptOf(seed)
    const responsesIn = async (database: string): Promise<string[]> => {
      const nodeApi = new FakeNodeApi()
      await using through = await cluster.connectSession(database, nodeApi)
      const responses: string[] = []
      for (const request of script) {
        through.client.send(...request)
        const messages = await through.client.until('Z')
        const bytes = messages.map(({ type, body }) => type + body.toString('latin1'))
        responses.push(JSON.stringify([Buffer.concat(request).toString('latin1'), bytes, nodeApi.submissions.length]))
      }
      return responses
    }
    const [first, second] = await cluster.createDatabasePair(`paths${seed}`)
    const offer = context.mock.method(FastPath.prototype, 'offer')
    const fast = await responsesIn(first)
    assert.ok(offer.mock.calls.filter(({ result }) => result).length > script.length / 3, 'the fast path was used')
    offer.mock.mockImplementation(() => false)
    context.mock.method(FastPath.prototype, 'runQueued', () => undefined)
    const general = await responsesIn(second)
    for (const [index, response] of fast.entries())
      assert.equal(response, general[index], `after:\n${fast.slice(Math.max(index - 5, 0), index).join('\n')}`)
  })
}

let databases = 0

/** Returns a session whose client has been told that its transaction is open, while its backend is still idle. */
async function deferring(): Promise<SessionConnection & { backendState(): Promise<string | undefined> }> {
  const [database] = await cluster.createDatabasePair(`deferred${databases++}`)
  const through = await cluster.connectSession(database, new FakeNodeApi())
  const backendState = async (): Promise<string | undefined> => {
    const observer = await connectDirectly(cluster.server, database)
    const answer = await observer.query(`select state from pg_stat_activity where pid = ${through.pid}`)
    await observer.end()
    return /idle[a-z ()]*/.exec(answer.join())?.[0]
  }
  for (let count = 0; count <= promptTransactionsMin; count++)
    for (const sql of ['begin', 'select 1', 'commit']) await through.client.query(sql)
  assert.deepEqual(await through.client.query('begin'), ['C "BEGIN\\u0000"', 'Z "T"'])
  assert.equal(await backendState(), 'idle')
  return { ...through, backendState }
}

const update = "update t set v = 'changed' where id = 1"
const assertUnchanged = async ({ client }: SessionConnection): Promise<void> => {
  await client.query('rollback')
  assert.match((await client.query('select v from t where id = 1')).join(), /v1/)
}

test('a deferred BEGIN and the first statement reach the server in one write, as one transaction', async (context) => {
  stopClock(context)
  await using through = await deferring()
  const write = context.mock.method(Channel.prototype, 'write')
  assert.deepEqual(await through.client.query(update), ['C "UPDATE 1\\u0000"', 'Z "T"'])
  assert.equal(write.mock.callCount(), 1)
  await assertUnchanged(through)
})

test('a deferred BEGIN reaches the server if no statement follows it', async (context) => {
  const clock = stopClock(context)
  await using through = await deferring()
  clock.nowMs += 100
  await eventually('the transaction is open', async () => (await through.backendState()) === 'idle in transaction')
})

test('a transaction that is aborted while its BEGIN is deferred fails with 40001 and writes nothing', async (context) => {
  stopClock(context)
  await using through = await deferring()
  const conflict: Conflict = {
    table: 'public.t',
    key: 'Key (id)=(1)',
    winner: nodeId(2),
    position: position(1),
    reason: 'certification',
  }
  await through.participant.abort(conflict)
  assert.match((await through.client.query(update)).join(), /C40001.*Z "E"/)
  await assertUnchanged(through)
})

test('if a deferred BEGIN fails, the statement that was sent with it writes nothing and the transaction fails', async (context) => {
  stopClock(context)
  await using through = await deferring()
  // A late cancel can fail a BEGIN. A syntax error does so at a known moment.
  const texts = ['begin nonsense']
  Object.defineProperty(through.participant.work, 'begin', { get: () => texts.shift() ?? 'begin' })
  through.client.send(query(update))
  const answer = (await through.client.until('Z')).map(show)
  assert.match(answer.join('\n'), /^E .*C42601.*\nZ "E"$/)
  assert.match((await through.client.query('select 1')).join(), /C25P02/)
  await assertUnchanged(through)
})
