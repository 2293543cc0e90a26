import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Confirmations } from './rpo.ts'

test('a confirmation counts from its request, however late it arrives', () => {
  const confirmations = new Confirmations()
  assert.equal(confirmations.isWithin(5_000, 0), false)
  confirmations.requested(1_000, 10)
  confirmations.requested(9_000, 10)
  confirmations.confirmed(1_000, 10)
  assert.deepEqual(
    [6_000, 6_001].map((now) => confirmations.isWithin(5_000, now)),
    [true, false],
  )
})

test('a secondary that lags confirms only the last moment at which it would have had everything', () => {
  const confirmations = new Confirmations()
  for (let second = 1; second <= 9; second++) confirmations.requested(second * 1_000, second * 10)
  confirmations.confirmed(9_000, 35)
  assert.deepEqual(
    [8_000, 8_001].map((now) => confirmations.isWithin(5_000, now)),
    [true, false],
  )
})
