import assert from 'node:assert/strict'
import { test } from 'node:test'
import { hasSerialOrder, type Observation } from './serial-order.ts'

const base = { isAcknowledged: true, startMs: 0, endMs: 1 }
const later = { startMs: 2, endMs: 3 }
const append = (item: string, ...keys: number[]): Observation => ({
  ...base,
  session: 1,
  results: [],
  operations: keys.map((key) => ({ key, item, returns: false })),
})
const read = (...results: string[]): Observation => ({
  ...base,
  session: 2,
  results,
  operations: results.map((_, key) => ({ key, item: '', returns: true })),
})

test('overlapping transactions may have any one order', () => {
  const both = [append('a', 0, 1), append('b', 0, 1)]
  assert(hasSerialOrder([...both, read('b', 'b')], ['ba', 'ba']))
  assert(!hasSerialOrder(both, ['ab', 'ba']))
})

test('a commit that is lost, repeated or reported as failed has no serial order', () => {
  assert(!hasSerialOrder([append('a', 0)], ['']))
  assert(!hasSerialOrder([append('a', 0)], ['aa']))
  assert(!hasSerialOrder([], ['a']))
})

test('a read sees whole transactions, and all that were acknowledged before it', () => {
  assert(hasSerialOrder([append('a', 0, 1), read('', '')], ['a', 'a']))
  assert(!hasSerialOrder([append('a', 0, 1), read('', 'a')], ['a', 'a']))
  assert(!hasSerialOrder([append('a', 0, 1), { ...read('', ''), ...later }], ['a', 'a']))
})

test('a session never reads older data than before', () => {
  assert(!hasSerialOrder([{ ...append('a', 0), endMs: 9 }, read('a'), { ...read(''), ...later }], ['a']))
})

test('a transaction with an unknown outcome commits entirely or not at all', () => {
  const unknown = [{ ...append('a', 0, 1), isAcknowledged: false }]
  assert(hasSerialOrder(unknown, ['', '']))
  assert(hasSerialOrder(unknown, ['a', 'a']))
  assert(!hasSerialOrder(unknown, ['a', '']))
})
