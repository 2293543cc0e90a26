import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parse, sync } from '../../../wire/pgwire/messages.ts'
import { BatchReader } from './batch.ts'
import type { Core } from '../core/core.ts'

test('a very large batch is read in order and yields to other sessions', async () => {
  const count = 200_000
  const message = { type: 'P'.charCodeAt(0), isCall: false, bytes: parse('', 'select 1') }
  const end = { type: 'S'.charCodeAt(0), isCall: false, bytes: sync }
  // Collected frames are read before any input, so no real core is needed.
  const reader = new BatchReader({} as unknown as Core)
  reader.start({ frames: [...Array.from({ length: count }, () => message), end], complete: true })
  let turns = 0
  let over = false
  const reservation = (): void => {
    turns++
    if (!over) setImmediate(reservation)
  }
  setImmediate(reservation)
  for (let n = 0; n < count; n++) {
    assert(reader.hasSync)
    assert.equal(await reader.next(), message)
  }
  assert.equal(reader.take(), end)
  over = true
  assert.equal(reader.hasSync, false)
  assert.equal(reader.take(), undefined)
  assert(turns >= count / 1_000 - 1, `${turns} turns`)
})
