/** Tests the tester. A second database, whose procedure misbehaves on purpose, takes the place of the cluster. */
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { createRandom } from '../../core/testing/random.ts'
import { connectTo } from '../cluster-client.ts'
import { Failure } from '../differential/failure.ts'
import { startPlainServer } from '../plain-server.ts'
import type { Side } from './environment.ts'
import { generateScript } from './generate.ts'
import { profileNamed } from './profiles.ts'
import { atEveryBoundary, check } from './round.ts'
import { createRoles, createSchema, resetRows, resetShape } from './schema.ts'
import { execution, query, sync, type Message, type Script } from './script.ts'
import { playSequential } from './sequential.ts'
import { shrinkScript } from './shrink.ts'

const server = await startPlainServer({ autovacuum: 'off' })
after(() => server[Symbol.asyncDispose]())

const sideOf = async (database: string): Promise<Side> => {
  const client = await connectTo(server.url, database)
  const run = async (sql: string): Promise<string[]> =>
    [await client.query<string[]>({ text: sql.replaceAll('@', 'w'), rowMode: 'array' })]
      .flat()
      .flatMap(({ rows }) => rows.flat())
  await run(createSchema)
  return {
    schema: 'w',
    hangMs: 60_000,
    urlOf: () => new URL(`/${database}?lock_timeout=200`, server.url).href,
    query: run,
    readEverywhere: run,
    reset: async () => void (await run(`${resetRows}; ${resetShape}`)),
    markShapeUsed: () => undefined,
  }
}

const lane = { profile: profileNamed('kill'), plain: await sideOf('postgres'), cluster: await sideOf('template1') }
await lane.plain.query(createRoles)

const scriptOf = (...steps: Message[][]): Script => ({
  kind: 'sequential',
  encoding: 'UTF8',
  steps: steps.map((messages) => ({ session: 1, messages })),
})
const write = "insert into @.log values (1, 'a');"
const gate = { hasStarted: true, arrive: () => Promise.resolve(), pace: () => Promise.resolve() }

/** Makes the procedure write one row on the plain side, and run `body` on the other. */
const misbehave = async (body: string): Promise<void> => {
  for (const side of [lane.plain, lane.cluster])
    await side.query(
      `create or replace procedure @.p() language plpgsql as $$ begin ${side === lane.plain ? write : body} end $$`,
    )
}

test('a seed always gives the same script, and two equal servers do not differ', async () => {
  for (let seed = 1; seed <= 6; seed++) {
    const script = await generateScript(lane.plain, lane.profile, seed)
    assert.deepEqual(await generateScript(lane.cluster, lane.profile, seed), script)
    assert.deepEqual(await check(lane, script), [])
  }
})

const cases = [
  ['a lost commit is a difference', '', /tables differ/],
  ['an additional notice is a difference', `${write} raise notice 'a';`, /^N 00000/],
  ['an undocumented error is a difference', "raise sqlstate '0A000';", /^unexpected E 0A000/],
  ['after a kill, 40001 is accepted if nothing has committed', "raise sqlstate '40001';", /^accepted/],
  ['40001 after a commit is a difference', `${write} commit; raise sqlstate '40001';`, /tables differ/],
  ['08007 is accepted without a commit', "raise sqlstate '08007';", /^accepted/],
  ['08007 is accepted after a commit', `${write} commit; raise sqlstate '08007';`, /^accepted/],
  [
    '08007 after a repeated commit is a difference',
    `${write} ${write} commit; raise sqlstate '08007';`,
    /tables differ/,
  ],
] as const

for (const [name, body, expected] of cases)
  test(name, async () => {
    await misbehave(body)
    for (const messages of [[query('call @.p()')], [...execution('call @.p()'), sync]]) {
      const result = await playSequential(lane, scriptOf(messages), gate)
        .then((verdict) => verdict())
        .catch((error: unknown) => [error instanceof Failure ? error.signature : String(error)])
      assert.match(result.join(), expected)
    }
  })

test('after a kill, a later snapshot is accepted only if the whole transaction has it', async () => {
  for (const side of [lane.plain, lane.cluster])
    await side.query(
      `create function @.seen(step int) returns bigint
       return ${side === lane.plain ? '(select count(*) from @.log)' : 'step'}`,
    )
  const resultOf = async (first: string, fault?: typeof gate): Promise<readonly string[]> => {
    const steps = [
      { session: 1, messages: [query('begin isolation level repeatable read', first)] },
      { session: 2, messages: [query(write)] },
      { session: 1, messages: [query('select @.seen(1)')] },
    ]
    return (await playSequential(lane, { ...scriptOf(), steps }, fault))()
  }
  assert.deepEqual(await resultOf('select 1', gate), ['has a later snapshot'])
  await assert.rejects(resultOf('select @.seen(0)', gate), Failure)
  await assert.rejects(resultOf('select 1'), Failure)
})

test('a later snapshot is accepted if its transaction has sent the last step before the kill', async () => {
  for (const side of [lane.plain, lane.cluster])
    await side.query(
      `create function @.logged() returns bigint return ${side === lane.plain ? '(select count(*) from @.log)' : '1'}`,
    )
  const lateGate = { ...gate, hasStarted: false, arrive: () => Promise.resolve(void (lateGate.hasStarted = true)) }
  const steps = [
    { session: 1, messages: [query('begin isolation level repeatable read', 'select 1')] },
    { session: 2, messages: [query(write)] },
    { session: 1, messages: [query('select 2')] },
    { session: 1, messages: [query('select @.logged()')], fault: { boundary: 0, waits: true } },
  ]
  const verdict = await playSequential(lane, { ...scriptOf(), steps }, lateGate)
  assert.deepEqual(await verdict(), ['has a later snapshot'])
})

test('after a Parse and a Flush, the snapshot of the Bind is accepted, and no other', async () => {
  for (const side of [lane.plain, lane.cluster])
    await side.query(
      `create function @.counted(shown int) returns bigint
       return ${side === lane.plain ? '(select count(*) from @.log)' : 'shown'}`,
    )
  const resultOf = async (shown: number): Promise<readonly string[]> => {
    const steps: Script['steps'] = [
      { session: 1, messages: [query("set default_transaction_isolation = 'repeatable read'")] },
      { session: 1, messages: [['P', '', `select @.counted(${shown})`], ['H']] },
      { session: 2, messages: [query(write)] },
      { session: 1, messages: [['B', '', '', []], ['E', '', 0], sync] },
    ]
    return (await playSequential(lane, { ...scriptOf(), steps }))()
  }
  assert.deepEqual(await resultOf(1), ['has a later snapshot'])
  await assert.rejects(resultOf(2), Failure)
})

test('generated values may differ between servers, but not from those that the client has received', async () => {
  const script = scriptOf([query('insert into @.numbered (k) values (1) returning token', 'call @.p()')])
  await misbehave(write)
  assert.deepEqual(await check(lane, script), [])
  await misbehave(`${write} update @.numbered set token = default;`)
  assert((await check(lane, script)) instanceof Failure)
})

test('shrinking leaves only the statement that differs', async () => {
  await misbehave('')
  const script = scriptOf([...execution('begin'), sync], [query('select 1', '/**/CALL @.p()')], [query('commit')])
  const shrunk = await shrinkScript(script, async (candidate) => (await check(lane, candidate)) instanceof Failure)
  assert.deepEqual(shrunk, scriptOf([query('call @.p()')]))
})

test('a script can stop for a fault before each of its messages, including those of a COPY', async () => {
  const copy = { chunks: ['1\t', 'a\n'], fails: false }
  const script = {
    ...scriptOf(),
    steps: [{ session: 1, messages: [...execution('copy @.log from stdin'), sync], copy }],
  }
  let arrivals = 0
  const counting = { ...gate, arrive: () => Promise.resolve(void arrivals++) }
  for (const variant of atEveryBoundary(script, createRandom(1))) {
    const verdict = await playSequential(lane, variant, counting)
    assert.deepEqual(await verdict(), [])
  }
  assert.equal(arrivals, 'PBESddcS'.length)
})
