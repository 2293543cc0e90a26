/**
 * Mutation tests. Each mutant of the product must be caught by the test that is declared to catch it. A surviving
 * mutant reveals a gap in the suite, and fails this test. This file has the mutants that a single test catches, and
 * test/chaos/mutants.test.ts has those that need a cluster.
 *
 * To run one: `node --test --test-name-pattern='fsync' dist/test/full/mutants.test.js`.
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { describe, test } from 'node:test'
import type { TestContext } from 'node:test'
import { mutants } from '#testing/mutants/mutants.ts'
import type { CaughtByTest } from '#testing/mutants/mutants.ts'
import type { PatchedBuild } from '#testing/mutants/patched-build.ts'
import { run } from '#testing/tools.ts'
import { mutantConcurrency, usePatchedBuilds } from '../chaos/workshops.ts'

const withMutant = usePatchedBuilds()

const catchByTest = async (
  context: TestContext,
  workshop: PatchedBuild,
  { file, test, says }: CaughtByTest,
): Promise<void> => {
  const pattern = `^${test.replaceAll(/[.*+?^${}()|[\]\\]/g, String.raw`\$&`)}$`
  const options = ['--test-reporter=tap', `--test-name-pattern=${pattern}`, join(workshop.dist, file)]
  // Unset NODE_TEST_CONTEXT, or node:test would treat the child as part of this run. Unset the seed, because the fixed
  // seed that runs on every commit must catch the mutant.
  const without = ['-u', 'NODE_TEST_CONTEXT', '-u', 'ALLWRITE_TEST_SEED']
  const { code, stdout } = await run('env', [...without, process.execPath, ...options])
  context.diagnostic(/ALLWRITE_TEST_SEED=\d+/.exec(stdout)?.[0] ?? 'no seed')
  assert.notEqual(code, 0, `it survived "${test}"`)
  assert.match(stdout, says, 'it was caught, but not for what it does')
}

describe('mutants are caught', { concurrency: mutantConcurrency }, () => {
  for (const { name, caughtBy, ...patch } of mutants) {
    if (caughtBy.kind !== 'test') continue
    const scope = caughtBy.file.startsWith('test/') ? 'cluster' : 'modules'
    test(name, (context) => withMutant(patch, scope, (workshop) => catchByTest(context, workshop, caughtBy)))
  }
})
