import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { nodeId } from '../../../core/ids.ts'
import { bindComplete, bindPlain, execute, parse, parseComplete, sync } from '../../../wire/pgwire/messages.ts'
import { fakeSession } from '../testing/fake-backend.ts'
import { eventually, show, FakeNodeApi } from '../testing/fixtures.ts'

test('a named statement is retried under the same name if its transaction is aborted during BEGIN', async () => {
  const nodeApi = new FakeNodeApi()
  await using fake = await fakeSession({ nodeApi })
  const { backend, client } = fake
  let silent = true
  let prepared = true
  backend.script = (request) => {
    if (silent) return 'silence'
    if (request === 'close p') prepared = false
    return request.startsWith('parse p') && prepared ? backend.refused('42P05') : undefined
  }
  client.send(parse('p', 'update t set v = 1'), bindPlain('', 'p'), execute(''), sync)
  await eventually('all is sent', () => backend.requests.includes('capture'))
  const [participant] = nodeApi.participants.values()
  const lost = participant?.abort({
    table: 'public.t',
    key: undefined,
    winner: nodeId(2),
    position: undefined,
    reason: 'brute_force',
  })
  backend.answer(backend.done('BEGIN', 'T'))
  // Deliver each response separately.
  await delay(20)
  backend.answer(Buffer.concat([parseComplete, bindComplete, backend.failed('57014')]))
  await delay(20)
  silent = false
  backend.answer(backend.failed('25P02'))
  await lost
  assert.deepEqual((await client.until('Z')).map(show), ['1', '2', 'C "DONE\\u0000"', 'Z "I"'])
})
