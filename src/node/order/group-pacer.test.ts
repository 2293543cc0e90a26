import assert from 'node:assert/strict'
import { test } from 'node:test'
import { GroupPacer } from './group-pacer.ts'

/** Returns a pacer just after the last of many equal appends. */
const afterAppends = (how: { busy: number | undefined; records: number; appendMs: number }) => {
  const clock = { ms: 0 }
  const pacer = new GroupPacer({ now: () => clock.ms, runnableMs: () => how.busy && how.busy * clock.ms })
  for (let count = 0; count < 200; count++) {
    const stored = pacer.sent(how.records)
    clock.ms += how.appendMs
    stored()
  }
  return { pacer, clock }
}

test('a busy node pauses after an append for twice its duration, unless enough transactions are ready', () => {
  const { pacer, clock } = afterAppends({ busy: 0.9, records: 3, appendMs: 5 })
  assert.equal(Math.round(pacer.waitMs(1)), 10)
  assert.equal(pacer.waitMs(16), 0)
  clock.ms += 10
  assert.equal(pacer.waitMs(1), 0)
})

test('a slow journal does not make the pause long', () => {
  assert.equal(afterAppends({ busy: 1, records: 3, appendMs: 2_000 }).pacer.waitMs(1), 30)
})

test('a commit does not wait if the node has CPU time to spare, or if that is unknown', () => {
  for (const busy of [0.4, undefined]) assert.equal(afterAppends({ busy, records: 3, appendMs: 5 }).pacer.waitMs(1), 0)
})

test('writers that take turns on one row do not wait, however busy the node is', () => {
  assert.equal(afterAppends({ busy: 1, records: 1, appendMs: 5 }).pacer.waitMs(1), 0)
})
