import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createProgressReporter, describeTransfer, timeLeftText } from './progress.ts'

test('the time remaining follows from the rate so far', () => {
  assert.equal(timeLeftText(10_000, 1, 3), ', about 20 s left')
  assert.equal(timeLeftText(60_000, 1, 11), ', about 10 min left')
  assert.equal(timeLeftText(3_600_000, 2, 7), ', about 2.5 h left')
})

test('there is no estimate at the start, without progress, or beyond the expected total', () => {
  assert.deepEqual([timeLeftText(500, 1, 3), timeLeftText(10_000, 0, 3), timeLeftText(10_000, 4, 3)], ['', '', ''])
})

test('a long transfer is reported at least every ten seconds, but not for every chunk', () => {
  const lines: string[] = []
  let ms = 0
  const report = createProgressReporter(
    { now: () => ms, onProgress: (text) => lines.push(text) },
    describeTransfer('copying n1'),
  )
  for (; ms <= 600_000; ms += 100) report((ms / 100) * 2 ** 20, 6_000 * 2 ** 20)
  assert.deepEqual(lines.slice(0, 3), [
    'copying n1: 10 of 6000 MiB',
    'copying n1: 20 of 6000 MiB',
    'copying n1: 30 of 6000 MiB, about 10 min left',
  ])
  assert(lines.length >= 60 && lines.length < 100, `${lines.length} lines`)
})
