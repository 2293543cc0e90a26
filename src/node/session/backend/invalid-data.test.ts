/**
 * Tests backends that send arbitrary bytes. Such data may end only that backend's session, and the session must end
 * when its backend does. Set `ALLWRITE_FUZZ_RUNS` for a longer run.
 */
import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { createRandom, testSeed } from '../../../core/testing/random.ts'
import { copyData, copyDone, flush, functionCall, query, sync } from '../../../wire/pgwire/messages.ts'
import { fakeSession } from '../testing/fake-backend.ts'
import { bufferedBytesMax } from '../protocol/output-buffer.ts'
import { eventually, show, FakeNodeApi } from '../testing/fixtures.ts'
import { run } from '../testing/scripts.ts'

const seed = testSeed()
const runs = Number(process.env['ALLWRITE_FUZZ_RUNS'] ?? 120)

const frame = (type: number, length: number, body: Buffer): Buffer => {
  const head = Buffer.alloc(5)
  head[0] = type
  head.writeUInt32BE(length, 1)
  return Buffer.concat([head, body])
}

/** Types of a backend's messages, known and unknown. */
const types = Buffer.from('123ACDEGHIKNRSTVWZcdnstvf?\0')

/** Bytes that no PostgreSQL sends. */
const garbage = (random: (below: number) => number): Buffer => {
  const body = Buffer.from(Array.from({ length: random(30) }, () => (random(3) === 0 ? 0 : random(256))))
  const type = types[random(types.length)] ?? 0
  switch (random(6)) {
    case 0:
      return body
    case 1:
      return frame(type, random(4), body)
    case 2:
      return frame(type, 0xffff_fff0 + random(16), body)
    case 3:
      return frame(type, 4 + body.length + random(50), body)
    default:
      return frame(type, 4 + body.length, body)
  }
}

const units: readonly (readonly Buffer[])[] = [
  [query('select 1')],
  [query('update t set v = 1')],
  [query('begin'), query('update t set v = 1'), query('commit')],
  [query('select 1; select 2')],
  [query('copy t from stdin'), copyData(Buffer.from('1\n')), copyDone],
  [...run('select 1'), sync],
  [...run('update t set v = 1'), flush, sync],
  [functionCall(870, ['x'])],
]

test(`invalid data from a backend ends at most its own session (seed ${seed})`, async (t) => {
  const random = createRandom(seed).int
  let answered = 0
  for (let round = 0; round < runs; round++) {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    let sane = random(6)
    fake.backend.script = (request, backend) => {
      if (sane-- > 0) return undefined
      const noise = garbage(random)
      if (random(3) > 0) return noise
      // Insert the noise among or after valid messages.
      const usual = backend.usual(request)
      const cut = random(usual.length + 1)
      return Buffer.concat([usual.subarray(0, cut), noise, usual.subarray(cut)])
    }
    for (let count = random(3); count >= 0; count--) fake.client.send(...(units[random(units.length)] ?? []))
    await Promise.race([fake.client.until('Z'), new Promise((resolve) => setTimeout(resolve, 3 + random(10)))])
    answered += fake.client.messages.length
    fake.backend.die()
    await fake.session.closed
  }
  assert.ok(answered > 0)
  t.diagnostic(`${answered} messages reached clients`)
})

describe('a backend that dies in the middle of a row', () => {
  const half = (bytes: number): Buffer => {
    const row = Buffer.alloc(5 + bytes)
    row.write('D')
    row.writeUInt32BE(4 + bytes + 10, 1)
    return row
  }

  test('closes the connection after a partly sent row, without appending an error to it', async () => {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    fake.backend.script = (request) => (request.startsWith('select') ? half(bufferedBytesMax) : undefined)
    fake.client.send(query('select 1'))
    let bytes = 0
    fake.client.socket.on('data', (chunk: Buffer) => (bytes += chunk.length))
    await eventually('the client has received the partial message', () => bytes >= 5 + bufferedBytesMax)
    fake.backend.die()
    await fake.session.closed
    await eventually('the client connection is closed', () => fake.client.closed)
    assert.deepEqual(fake.client.messages, [])
    assert.equal(bytes, 5 + bufferedBytesMax)
  })

  test('discards a partial row that is still buffered, and sends the client the error', async () => {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    fake.backend.script = (request) => (request.startsWith('select') ? half(100) : undefined)
    fake.client.send(query('select 1'))
    await eventually('the backend was asked', () =>
      fake.backend.requests.some((request) => request.startsWith('select')),
    )
    fake.backend.die()
    const answer = (await fake.client.until('never')).map(show)
    assert.equal(answer.length, 1)
    assert.match(answer[0] ?? '', /^E C57P01.*VFATAL$/)
  })
})
