import assert from 'node:assert/strict'
import { test } from 'node:test'
import { errorCodeOf } from './sessions.ts'

const cancelled = (reason: string) =>
  Object.assign(new Error(`canceling statement due to ${reason}`), { code: '57014' })

test('a cancellation counts as a lock timeout only if the lock timeout can have expired', () => {
  assert.equal(errorCodeOf(cancelled('user request'), 100), '55P03')
  assert.equal(errorCodeOf(cancelled('user request'), 99), '57014')
  assert.equal(errorCodeOf(cancelled('statement timeout'), 100), '57014')
})
