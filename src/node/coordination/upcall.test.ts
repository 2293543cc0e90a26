import assert from 'node:assert/strict'
import { test } from 'node:test'
import { combineUpcallHandlers } from './upcall.ts'

test('every handler learns of the end of a session that has made no upcall', () => {
  const closed: number[] = []
  const parts = [1, 2].map((number) => ({
    handleNotice: () => false,
    idle: () => undefined,
    closed: () => void closed.push(number),
    conditions: [],
  }))
  combineUpcallHandlers(parts).closed()
  assert.deepEqual(closed, [1, 2])
})
