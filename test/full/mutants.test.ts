/**
 * Who tests the tests: each mutant of the product must be caught, by what is said to catch it. One that survives is a hole in the
 * suite, and fails. Here are those that a single test catches; test/chaos/mutants.test.ts has those that need a cluster.
 *
 * One of them: `node --test --test-name-pattern='fsync' dist/test/full/mutants.test.js`.
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { describe, test } from 'node:test'
import type { TestContext } from 'node:test'
import { mutants } from '#testing/mutants/mutants.ts'
import type { CaughtByTest } from '#testing/mutants/mutants.ts'
import type { Workshop } from '#testing/mutants/workshop.ts'
import { run } from '#testing/tools.ts'
import { sideBySide, useWorkshops } from '../chaos/workshops.ts'

/** The tests that catch mutants take a second or two; all of the simulation's seeds some ten, ms. */
const testMsMax = 120_000

const withMutant = useWorkshops()

const catchByTest = async (
  context: TestContext,
  workshop: Workshop,
  { file, test, says }: CaughtByTest,
): Promise<void> => {
  const pattern = `^${test.replaceAll(/[.*+?^${}()|[\]\\]/g, String.raw`\$&`)}$`
  const options = ['--test-reporter=tap', `--test-name-pattern=${pattern}`, join(workshop.dist, file)]
  // Inside a test of ours node:test would take it for a part of that. And it is the seed of every commit that has to catch it.
  const without = ['-u', 'NODE_TEST_CONTEXT', '-u', 'ALLWRITE_TEST_SEED']
  const { code, stdout } = await run('env', [...without, process.execPath, ...options], { msMax: testMsMax })
  context.diagnostic(/ALLWRITE_TEST_SEED=\d+/.exec(stdout)?.[0] ?? 'no seed')
  assert.notEqual(code, 0, `it survived "${test}"`)
  assert.match(stdout, says, 'it was caught, but not for what it does')
}

describe('mutants are caught', { concurrency: sideBySide }, () => {
  for (const { name, caughtBy, ...patch } of mutants) {
    if (caughtBy.kind !== 'test') continue
    test(name, (context) => withMutant(patch, (workshop) => catchByTest(context, workshop, caughtBy)))
  }
})
