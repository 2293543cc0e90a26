/** Compares the fast path with the general path, against a real server. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { createRandom, testSeeds, type Random } from '../../../core/testing/random.ts'
import { bindPlain, close, describe, execute, parse, query, sync } from '../../../wire/pgwire/messages.ts'
import { FakeNodeApi } from '../testing/fixtures.ts'
import { sessionServer, type SessionServer } from '../testing/server.ts'
import { FastPath } from './fast-path.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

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

/** Returns mostly plain transactions, with unusual requests among them. */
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
    assert.ok(offer.mock.calls.filter(({ result }) => result).length > script.length / 4, 'the fast path was used')
    offer.mock.mockImplementation(() => false)
    context.mock.method(FastPath.prototype, 'runQueued', () => undefined)
    const general = await responsesIn(second)
    for (const [index, response] of fast.entries())
      assert.equal(response, general[index], `after:\n${fast.slice(Math.max(index - 5, 0), index).join('\n')}`)
  })
}
