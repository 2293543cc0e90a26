import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect } from 'node:net'
import { test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { clientErrorOf } from '../contract.ts'

test('if the agent cannot connect to its server, the client gets 57P03 instead of an internal error', async () => {
  const [failure] = await once(connect(fileURLToPath(new URL('missing', import.meta.url))), 'error')
  assert.equal(clientErrorOf(failure).sqlState, '57P03')
  assert.equal(clientErrorOf(new Error('a bug')).sqlState, 'XX000')
})
