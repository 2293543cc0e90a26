import assert from 'node:assert/strict'
import { test } from 'node:test'
import { attentiveMs, DeliveryPacing } from './pacing.ts'

/** Announces new entries at a steady interval, and returns the times at which their delivery could be delayed. */
const delayed = (pacing: DeliveryPacing, fromMs: number, toMs: number, everyMs: number): number[] =>
  Array.from({ length: (toMs - fromMs) / everyMs }, (_, index) => fromMs + index * everyMs).filter((nowMs) =>
    pacing.mayDelay(nowMs),
  )

test('entries are delivered at once while the journal is not busy', () => {
  assert.deepEqual(delayed(new DeliveryPacing(), 0, 5_000, 50), [])
})

test('a reader that only follows a busy journal receives batches, until the journal is quiet again', () => {
  const pacing = new DeliveryPacing()
  assert.equal(delayed(pacing, 0, 1_000, 5)[0], 250)
  assert.equal(pacing.mayDelay(2_000), false)
})

test('a reader that has made a request is served at once, although the journal is busy', () => {
  const pacing = new DeliveryPacing()
  delayed(pacing, 0, 1_000, 5)
  pacing.asked(1_000)
  assert.equal(delayed(pacing, 1_000, 3_000, 5)[0], 1_000 + attentiveMs)
})
