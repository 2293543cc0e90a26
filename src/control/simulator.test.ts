import assert from 'node:assert/strict'
import { test } from 'node:test'
import { testSeed, testSeeds } from '../core/testing/random.ts'
import { simulate } from './testing/simulator/simulate.ts'

test('under faults and concurrent operators, one cluster forms, keeps its commits and converges', async () => {
  for (const seed of testSeeds(150)) await simulate(seed)
})

test('a seed repeats its schedule exactly', async () => {
  assert.deepEqual(await simulate(testSeed()), await simulate(testSeed()))
})
