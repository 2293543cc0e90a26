import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { bindPlain, execute, flush, parse, sync } from '../../../wire/pgwire/messages.ts'
import { fakeSession, type FakeSession } from '../testing/fake-backend.ts'
import { FakeNodeApi } from '../testing/fixtures.ts'

/** Makes a cancel hit the next query for the consistency level. */
function cancelNext(fake: FakeSession): void {
  let cancelled = false
  fake.backend.script = (request, backend) => {
    if (!['call', 'SHOW allwrite.consistency'].includes(request) || cancelled) return undefined
    cancelled = true
    return backend.failed('57014')
  }
}

describe('a cancel that hits the query for the consistency level', () => {
  const cancelled = /^E C57014/
  const level = "set allwrite.consistency = 'cluster'"

  test('fails the statement, which does not run with an unknown level', async () => {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    await fake.client.query(level)
    cancelNext(fake)
    const [error, ...rest] = await fake.client.query('select 1')
    assert.match(error ?? '', cancelled)
    assert.deepEqual(rest, ['Z "I"'])
    assert.ok(!fake.backend.requests.includes('select 1'))
    assert.deepEqual(await fake.client.query('select 1'), ['C "SELECT\\u0000"', 'Z "I"'])
  })

  for (const [end, answer] of Object.entries({ 'select 1': 'Z "E"', commit: 'Z "I"' }))
    test(`fails the transaction, and its ${end} reports the error`, async () => {
      await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
      await fake.client.query('begin')
      assert.equal((await fake.client.query(level)).at(-1), 'Z "T"')
      cancelNext(fake)
      const [error, ...rest] = await fake.client.query(end)
      assert.match(error ?? '', cancelled)
      assert.deepEqual(rest, [answer])
      assert.deepEqual(fake.errors, [])
    })
})

test('a session on a node that is cut off cannot read at the level cluster, but can lower the level', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  fake.backend.script = (request, backend) => (request === 'call' ? backend.returned('cluster') : undefined)
  await fake.client.query("set allwrite.consistency = 'cluster'")
  nodeApi.isCutOff = true
  for (const sql of ['select 1', "set allwrite.consistency = 'session'; select 1"])
    assert.match((await fake.client.query(sql))[0] ?? '', /^E C40001/)
  assert.ok(!fake.backend.requests.includes('select 1'))
  assert.match((await fake.client.query("set allwrite.consistency = 'session'"))[0] ?? '', /^C /)
})

test('at the level cluster, the node also catches up after a Flush, and after the ROLLBACK of a failed transaction', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  const { client, backend } = fake
  backend.script = (request) => (request === 'call' ? backend.returned('cluster') : undefined)
  nodeApi.catchUp = () => Promise.resolve(void backend.requests.push('catch up'))
  const takeReads = (): string[] => backend.requests.splice(0).filter((one) => /^(catch up|bind $|select)/.test(one))
  await client.query("set allwrite.consistency = 'cluster'")
  client.send(parse('', 'show work_mem'), flush)
  await client.until('1')
  client.send(bindPlain('', ''), execute(''), bindPlain('', ''), execute(''), sync)
  await client.until('Z')
  assert.deepEqual(takeReads(), ['catch up', 'catch up', 'bind ', 'bind '])
  await client.query('begin')
  assert.equal((await client.query('ROLLBACK TO missing')).at(-1), 'Z "E"')
  takeReads()
  await client.query('rollback;select 1')
  assert.deepEqual(takeReads(), ['catch up', 'select 1'])
})

test('if a later message commits a LISTEN, the node first applies the earlier notifications', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  const { client, backend } = fake
  nodeApi.catchUp = () => Promise.resolve(void backend.requests.push('catch up'))
  for (const sql of ['listen a', 'begin', 'listen b', 'commit']) await client.query(sql)
  assert.deepEqual(backend.requests.filter((one) => /^(catch up|listen|commit)/i.test(one)).slice(-3), [
    'listen b',
    'catch up',
    'COMMIT',
  ])
  assert.equal(backend.requests.filter((one) => one === 'catch up').length, 1)
})
