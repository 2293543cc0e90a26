import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until, untilSucceeds } from './wait.ts'

const briefly = { msMax: 0, everyMs: 1 }

test('a wait does not take null for success', async () => {
  // @ts-expect-error The condition may be null.
  const nullable = until('never', (): boolean | null => null, briefly)
  // @ts-expect-error The value of a query is unknown.
  const untyped = until('never', (): Promise<unknown> => Promise.resolve(null), briefly)
  await Promise.all([nullable, untyped].map((waiting) => assert.rejects(waiting, /not within 0 ms: never/)))
})

test('only a wait for success accepts a result that cannot mean "not yet"', async () => {
  // @ts-expect-error A list would end the wait even if it is empty.
  await until('there are rows', (): string[] => [])
  let attempts = 0
  const rows = await untilSucceeds('the query succeeds', (): string[] => (++attempts < 3 ? assert.fail() : []))
  assert.deepEqual([rows, attempts], [[], 3])
})
