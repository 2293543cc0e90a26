import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { query } from '../../wire/pgwire/messages.ts'
import { fakeSession, type FakeSession } from './testing/fake-backend.ts'
import { eventually, FakeNodeApi } from './testing/fixtures.ts'

const never = (): Promise<never> => new Promise(() => undefined)
const terminate = Buffer.from('X\0\0\0\x04', 'latin1')

/** Returns a session that is waiting for a build that never ends. */
const waiting = async (): Promise<FakeSession> => {
  let asked = 0
  const buildResult = (): Promise<never> => {
    asked += 1
    return never()
  }
  const fake = await fakeSession({ nodeApi: new FakeNodeApi(), buildResult })
  fake.client.send(query('create index concurrently on t (a)'))
  await eventually('it has asked for the build', () => asked > 0 && fake.backend.requests.includes('COMMIT'))
  return fake
}

describe('a client that is waiting for an index build', () => {
  test('frees its backend when it disconnects, because the build may be waiting for its locks', async () => {
    await using fake = await waiting()
    fake.client.send(terminate)
    await fake.session.closed
    assert.deepEqual(fake.errors, [])
  })

  test('gets an error when it cancels, and can continue', async () => {
    await using fake = await waiting()
    await fake.session.cancel()
    const [error] = await fake.client.until('Z')
    assert.equal(error?.type, 'E')
    const [answer] = await fake.client.query('select 1')
    assert.match(answer ?? '', /^C/)
  })
})
