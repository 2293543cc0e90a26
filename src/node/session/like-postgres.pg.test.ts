// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, describe, test } from 'node:test'
import { parse, query, sync } from '../../wire/pgwire/messages.ts'
import { connectDirectly, FakeNodeApi } from './testing/fixtures.ts'
import { play, run, scripts } from './testing/scripts.ts'
import { sessionServer, type SessionServer } from './testing/server.ts'

let cluster: SessionServer

before(async () => {
  cluster = await sessionServer()
})

after(() => cluster[Symbol.asyncDispose]())

describe('a session responds like plain PostgreSQL', () => {
  let number = 0
  for (const [name, steps] of Object.entries(scripts)) {
    for (const kind of ['proven reads pass', 'nothing is proven'] as const) {
      test(`${name} (${kind})`, async () => {
        const [bareName, oursName] = await cluster.createDatabasePair(`d${number++}`)
        const nodeApi = new FakeNodeApi()
        const bare = await connectDirectly(cluster.server, bareName)
        await using through = await cluster.connectSession(
          oursName,
          nodeApi,
          kind === 'nothing is proven' ? { classify: cluster.strict.classify } : {},
        )
        const expected = await play(bare, steps)
        const got = await play(through.client, steps)
        for (const [index, answer] of expected.entries()) {
          assert.deepEqual(
            got[index],
            answer,
            `step ${index}: ${steps[index]?.send.map((bytes) => bytes.toString('latin1')).join(' ')}`,
          )
        }
        const content = 'select * from t order by id; select * from child order by id'
        assert.deepEqual(await through.client.query(content), await bare.query(content))
        assert.equal(nodeApi.nonces.size, 0, 'every nonce is released')
        await bare.end()
      })
    }
  }
})

test('outside a transaction block, a Query in a batch that may write is rejected, the batch is rolled back, and later messages run', async () => {
  const [, name] = await cluster.createDatabasePair('refused')
  const nodeApi = new FakeNodeApi()
  await using through = await cluster.connectSession(name, nodeApi)
  const send = [
    ...run('insert into t values (400)'),
    query('select 1'),
    ...run('select count(*) from t where id = 400'),
    sync,
  ]
  const [answer = []] = await play(through.client, [{ send, until: 'Z', count: 2 }])
  assert.deepEqual(
    answer.map((line) => line[0]),
    ['1', '2', 'n', 'C', 'E', 'Z', '1', '2', 'T', 'D', 'C', 'Z'],
  )
  assert.match(answer[4] ?? '', /C0A000;.*a Query message in an extended-protocol batch that may write/)
  assert.match(answer[9] ?? '', /0"$/)
  assert.equal(nodeApi.nonces.size, 0)
  const reads = [...run('select 1'), query('select 2'), sync]
  const [read = []] = await play(through.client, [{ send: reads, until: 'Z', count: 2 }])
  assert.deepEqual(
    read.map((line) => line[0]),
    ['1', '2', 'T', 'D', 'C', 'T', 'D', 'C', 'Z', 'Z'],
  )
})

test('SQL cannot run a prepared COMMIT, which would commit without the node', async () => {
  const [, name] = await cluster.createDatabasePair('executed')
  await using through = await cluster.connectSession(name, new FakeNodeApi())
  const answerTo = async (...send: Buffer[]): Promise<string> =>
    (await play(through.client, [{ send, until: 'Z', count: 1 }])).flat().join('\n')
  await answerTo(parse('c', 'commit'), sync)
  const cases = { 'execute c': /C0A000; H/, "do $$ begin execute 'execute c'; end $$": /C3B001/ }
  for (const [sql, error] of Object.entries(cases)) {
    assert.match(await answerTo(query(`begin; insert into t values (400); ${sql}`)), error)
    assert.match(await answerTo(query('commit; select count(*) from t where id = 400')), /ROLLBACK[^]*^D .*0"$/m)
  }
})
