import { equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { Staleness } from './staleness.ts'

test('data is as old as the first entry that it lacks, or as the last contact with the journal', () => {
  const staleness = new Staleness()
  equal(staleness.of(5, 0), undefined)
  staleness.observe(5, 1_000)
  staleness.observe(5, 2_000)
  equal(staleness.of(5, 2_100), 100, 'an idle journal does not make data stale')
  staleness.observe(9, 3_000)
  staleness.observe(12, 4_000)
  equal(staleness.of(5, 5_000), 2_000)
  equal(staleness.of(9, 5_000), 1_000)
  equal(staleness.of(12, 64_000), 60_000, 'data ages while the region is cut off')
})

test('data that was already behind at the first observation has no known age', () => {
  const staleness = new Staleness()
  staleness.observe(100, 1_000)
  equal(staleness.of(99, 1_100), undefined)
})

test('entries that a failover discarded do not make data stale', () => {
  const staleness = new Staleness()
  staleness.observe(100, 1_000)
  staleness.observe(80, 9_000)
  equal(staleness.of(80, 9_000), 0)
})

test('the age is never understated when old samples are merged', () => {
  const staleness = new Staleness()
  for (let n = 0; n <= 10_000; n++) staleness.observe(n, n * 250)
  for (const position of [0, 17, 5_000, 9_990])
    ok((staleness.of(position, 2_500_000) ?? 0) >= 2_500_000 - (position + 1) * 250)
  ok((staleness.of(9_999, 2_500_000) ?? Infinity) <= 250)
})
