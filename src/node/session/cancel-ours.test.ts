/** A cancel hits whatever the backend runs at that moment, and that may be a request of the session's own. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parse, sync } from '../../wire/pgwire/messages.ts'
import { fakeSession } from './fake-backend.ts'
import { show, TestGate } from './session-fixtures.ts'

const stateOf = (answer: readonly string[]): string | undefined => /^E C(\w+)/.exec(answer[0] ?? '')?.[1]

test('a cancel of what is asked in front of a statement is told as the statement’s, once', async () => {
  await using fake = await fakeSession({ gate: new TestGate() })
  const { backend, client } = fake
  await client.query('begin')
  let calls = 0
  backend.script = (request) => backend.failed(request === 'call' && calls++ === 0 ? '57014' : '25P02')
  assert.equal(stateOf(await client.query('alter table t add c int')), '57014')
  assert.equal(stateOf(await client.query('select 1')), '25P02')
})

test('a DO that is cancelled while its procedures are looked up is neither run nor prepared', async () => {
  await using fake = await fakeSession({ gate: new TestGate() })
  const { backend, client } = fake
  const text = 'do $$ begin commit; call p(); end $$'
  backend.script = (request) => (request === 'call' ? backend.failed('57014') : undefined)
  assert.equal(stateOf(await client.query(text)), '57014')
  client.send(parse('kept', text, Buffer.alloc(2), 'utf8'), sync)
  assert.equal(stateOf((await client.until('Z')).map(show)), '57014')
  assert.deepEqual(
    backend.requests.filter((request) => request.includes('p()')),
    [],
  )
})

test('a cancel of what tidies up behind a failed schema change does not end the session', async () => {
  await using fake = await fakeSession({ gate: new TestGate() })
  const { backend, client } = fake
  let tidied = 0
  backend.script = (request) => {
    if (request.startsWith('create')) return backend.failed('42601')
    if (request.includes('end_quiet') && tidied++ === 0) return backend.refused('57014')
    return undefined
  }
  assert.equal(stateOf(await client.query('create table t ()')), '42601')
  assert.deepEqual(await client.query('begin'), ['C "BEGIN\\u0000"', 'Z "T"'])
  assert.equal(tidied, 2)
})
