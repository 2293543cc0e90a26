import assert from 'node:assert/strict'
import { beforeEach, test } from 'node:test'
import { createLongWriters, initialPolls, pollsPerLateCheck, type LongWriters } from './long-writers.ts'

const session = { backendPid: 5 }
let passed = 0n
let running = true
let looks = 0
let next: (() => void) | undefined
let writers: LongWriters

const tick = (times = 1): void => {
  for (let i = 0; i < times; i++) {
    const run = next
    next = undefined
    run?.()
  }
}

beforeEach(() => {
  looks = 0
  running = true
  writers = createLongWriters({
    passed: () => passed,
    isRunning: () => running,
    poll: () => void (looks += 1),
    after(_ms, run) {
      next = run
      return () => (next = undefined)
    },
  })
})

test('a long-running writer triggers checks while decoding makes no progress', () => {
  writers.began(session)
  tick()
  assert.equal(looks, 0, 'a statement that has just begun triggers no check')
  tick(initialPolls)
  assert.equal(looks, initialPolls)
  tick(2 * pollsPerLateCheck)
  assert.equal(looks, initialPolls + 2, 'checks are less frequent after the initial polls')
  writers.ended(session)
  tick()
  assert.equal(next, undefined, 'no timer runs while no session writes')
})

test('no check is triggered while the writer is waiting or other sessions commit', () => {
  writers.began(session)
  running = false
  tick(3)
  running = true
  for (let i = 0; i < 3; i++) {
    passed += 1n
    tick()
  }
  assert.equal(looks, 0)
})
