import assert from 'node:assert/strict'
import { test } from 'node:test'
import { canCompare, withNode } from './comparison.ts'

test("a snapshot can be compared only with its own node's transactions, and ignores those confirmed before it", () => {
  const comparison = withNode(withNode(undefined, 1, 100n), 1, 200n)
  const withCommitOfOther = (lsn: bigint): boolean => canCompare(comparison, new Map([[1, 300n]]).set(2, lsn))
  assert.deepEqual([99n, 100n, 150n].map(withCommitOfOther), [true, false, false])
})

test('snapshots of two nodes cannot be compared with any stream', () => {
  const mixed = withNode(withNode(undefined, 1, 100n), 2, 100n)
  for (const comparison of [mixed, withNode(mixed, 1, 100n)]) assert.equal(canCompare(comparison, new Map()), false)
})
