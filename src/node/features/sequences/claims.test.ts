import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as tick } from 'node:timers/promises'
import { createClaims, reportEveryMs } from './claims.ts'

/** Uses a shared sequence for a time, and returns the seconds at which the node has claimed it. */
const claimsWithin = async (seconds: number, isUsedElsewhere: (nowMs: number) => boolean): Promise<number[]> => {
  let nowMs = 0
  const claimed: number[] = []
  const claims = createClaims({
    node: 1,
    query: () => Promise.resolve([]),
    internal: { run: () => Promise.resolve([]) },
    advance: () => Promise.resolve(claimed.push(nowMs / 1000) > 0),
    onClaimed: () => undefined,
    isUsedElsewhere: () => Promise.resolve(isUsedElsewhere(nowMs)),
    now: () => nowMs,
    onError: assert.ifError,
  })
  claims.shared('s')
  for (; nowMs <= seconds * 1000; nowMs += reportEveryMs) {
    await claims.used('s')
    await tick()
  }
  return claimed
}

test('a node claims a sequence only after the others have stopped using it', async () => {
  assert.deepEqual(await claimsWithin(10, (nowMs) => nowMs < 10_000), [10])
})

test('a sequence that is shared again after each claim is claimed once an hour in the end', async () => {
  const claimed = await claimsWithin(4 * 3_600, () => false)
  assert.deepEqual(claimed.slice(0, 4), [1, 2, 4, 8])
  assert.equal(claimed.at(-1)! - claimed.at(-2)!, 3_600)
})
