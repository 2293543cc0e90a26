import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { position } from '../../../core/ids.ts'
import { query } from '../../../wire/pgwire/messages.ts'
import { fakeSession } from '../testing/fake-backend.ts'
import { FakeNodeApi } from '../testing/fixtures.ts'

test('after a statement that might have created a temporary object, the server is queried once', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  let schema = '0'
  fake.backend.script = (request, backend) => (request === 'temporary schema' ? backend.returned(schema) : undefined)
  const asked: number[] = []
  const run = async (text: string): Promise<void> => {
    nodeApi.plans.push(async ({ participant }) => {
      await participant.commit()
      return { kind: 'committed', position: position(1), local: true }
    })
    fake.backend.requests.length = 0
    fake.client.send(query(text))
    await fake.client.until('Z')
    asked.push(fake.backend.requests.filter((request) => request === 'temporary schema').length)
  }
  const doubtful = 'do $$ begin end $$'
  for (const text of ['update t set v = 1', doubtful, 'update t set v = 1', 'update t set v = 1']) await run(text)
  deepEqual(asked.splice(0), [0, 0, 1, 0])
  schema = '16999'
  for (const text of [doubtful, 'update t set v = 1', doubtful, 'update t set v = 1']) await run(text)
  deepEqual(asked, [0, 1, 0, 0], 'a session keeps its schema')
})
