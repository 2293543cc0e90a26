import assert from 'node:assert/strict'
import { test } from 'node:test'
import { fakeSession } from '../testing/fake-backend.ts'
import { FakeNodeApi } from '../testing/fixtures.ts'

const statement = 'update t set v = 1'

test('a statement that violates a constraint is retried only if another node had committed something before it', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  const { backend, client } = fake
  backend.script = (request) => (request === statement ? backend.failed('23505') : undefined)
  const runs = (): number => backend.requests.filter((request) => request === statement).length
  const [error] = await client.query(statement)
  assert.match(error ?? '', /^E C23505/)
  assert.equal(runs(), 1)
  nodeApi.catchUp = () => Promise.resolve(void nodeApi.at++)
  await client.query(statement)
  assert.equal(runs(), 3)
})

test('if a cancel ends the catch-up after a constraint violation, the client gets one error', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  const { backend, client, session } = fake
  backend.script = (request) => (request === statement ? backend.failed('23505') : undefined)
  nodeApi.catchUp = () => {
    nodeApi.at++
    return session.cancel()
  }
  const [error, ...rest] = await client.query(statement)
  assert.match(error ?? '', /^E C23505/)
  assert.deepEqual(rest, ['Z "I"'])
})
