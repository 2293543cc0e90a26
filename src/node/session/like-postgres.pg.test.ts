// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, describe, test } from 'node:test'
import { bindPlain, execute, flush, parse, query, sync } from '../../wire/pgwire/messages.ts'
import { connectDirectly, FakeNodeApi } from './testing/fixtures.ts'
import { play, run, scripts } from './testing/scripts.ts'
import { sessionServer, valueOf, type SessionServer } from './testing/server.ts'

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

const conflict = {
  table: 't',
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'brute_force',
} as const

test('an abort between a Flush and the end of its batch is reported, whatever the client sends next', async () => {
  const [, name] = await cluster.createDatabasePair('aborted')
  const nodeApi = new FakeNodeApi()
  await using through = await cluster.connectSession(name, nodeApi)
  const { client } = through
  for (const pause of [flush, query('select 1')]) {
    for (const send of [
      [sync],
      [...run('commit'), sync],
      [...run('select 1'), sync],
      [query('commit')],
      [flush, query('commit')],
    ]) {
      client.send(...run('insert into t values (400)'), pause)
      await client.until(pause === flush ? 'C' : 'Z')
      await through.participant.abort(conflict)
      const [answer = []] = await play(client, [{ send, until: 'Z', count: 1 }])
      assert.match(answer.join('\n'), /^E C40001.*\nZ "I"$/)
      assert.equal(await valueOf(client, 'select count(*) from t where id = 400'), '0')
    }
  }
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

test('after a change of the encoding in the same request, SQL keeps its meaning or is rejected', async () => {
  const [, name] = await cluster.createDatabasePair('encoded')
  await using through = await cluster.connectSession(name, new FakeNodeApi())
  const answerTo = async (...send: Buffer[]): Promise<string> =>
    (await play(through.client, [{ send, until: 'Z', count: 1 }])).flat().join('\n')
  const inLatin1 = [parse('', "insert into t values (401, 'é')", undefined, 'latin1'), bindPlain('', ''), execute('')]
  await answerTo(...run('set local client_encoding = latin1'), ...inLatin1, sync)
  await answerTo(query("set local client_encoding = latin1; insert into t values (402, 'é')"))
  assert.equal(await valueOf(through.client, 'select count(*) from t where v = chr(233)'), '2')
  const set = 'set client_encoding = win1251'
  const rejected = /C0A000.*client_encoding/
  assert.match(await answerTo(query(`${set}; insert into t values (400, 'я')`)), rejected)
  assert.match(
    await answerTo(parse('r', 'create role я'), ...run(set), bindPlain('', 'r'), execute(''), sync),
    rejected,
  )
})

test('the COMMIT of an aborted transaction fails if only the driver’s clean-up has received the conflict', async () => {
  const [, name] = await cluster.createDatabasePair('cleaned')
  await using through = await cluster.connectSession(name, new FakeNodeApi())
  await play(through.client, [{ send: [parse('d', 'deallocate s'), sync], until: 'Z', count: 1 }])
  const cleanUps = ['deallocate s', 'close c', ''].flatMap((sql) => [[query(sql)], [...run(sql), sync]])
  for (const send of [...cleanUps, [bindPlain('', 'd'), execute(''), sync]]) {
    await through.client.query('begin; insert into t values (400)')
    await through.participant.abort(conflict)
    await play(through.client, [{ send, until: 'Z', count: 1 }])
    assert.match((await through.client.query('commit')).join('\n'), /^E C40001.*\nZ "I"$/, send.join())
  }
})
