/**
 * Marks a test that `npm test` omits. Use it if the test shares its set-up with tests that run at every commit.
 *
 * @module
 */
import { test } from 'node:test'
import type { TestContext, TestOptions } from 'node:test'

type Body = (context: TestContext) => Promise<void> | void

interface Register {
  (name: string, body: Body): unknown
  (name: string, options: TestOptions, body: Body): unknown
}

/** Whether this is a run of the quick suite. scripts/test.mjs sets the variable. */
export const isQuickRun: boolean = process.env['ALLWRITE_TEST_QUICK'] === '1'

/** Like `test`, but registers nothing in a quick run. */
export const slowTest: Register = isQuickRun ? () => undefined : test
