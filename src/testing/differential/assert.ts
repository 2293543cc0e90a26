/**
 * Runs the differential tester in a test.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { TestContext } from 'node:test'
import { testSeed } from '../../core/testing/random.ts'
import { formatFinding, formatSummary, runDifferential, type Report, type RunOptions } from './run.ts'

interface Options extends Pick<RunOptions, 'nodes' | 'histories' | 'only' | 'omit'> {
  /** The routes that some step must be seen to take. */
  readonly routes: readonly string[]
}

/** Not every table is eligible for every route, so a run may need up to this many times its number of histories. */
const historiesFactorMax = 4

/**
 * Runs histories from the test seed on, without the generators of open faults. Stops at the first failure. If a route
 * has not been taken after `histories` histories, the run continues until a step takes it.
 * @throws AssertionError with the shrunk script, or with the routes that no step took
 */
export const assertNoDifference = async (context: TestContext, { routes, ...options }: Options): Promise<void> => {
  const untaken = (report: Report): string[] => routes.filter((name) => (report.routes[name]?.taken ?? 0) === 0)
  const stop = new AbortController()
  const report = await runDifferential({
    ...options,
    histories: historiesFactorMax * options.histories,
    seed: testSeed(),
    shrinkAttemptsMax: 20,
    signal: stop.signal,
    onHistory(soFar) {
      // The runner kills a test that is silent for ten minutes.
      process.stdout.write(`# history ${soFar.histories} of at least ${options.histories}\n`)
      if (soFar.failed > 0 || (soFar.histories >= options.histories && untaken(soFar).length === 0)) stop.abort()
    },
  })
  for (const line of formatSummary(report).split('\n')) context.diagnostic(line)
  assert(report.failed === 0, report.findings.map(formatFinding).join('\n'))
  const counts = Object.values(report.outcomes).flatMap((codes) => Object.entries(codes))
  const balance = counts.reduce((sum, [code, count]) => sum + (code === 'ok' ? count : -count), 0)
  assert(balance > 0, 'most requests succeed')
  assert.deepEqual(untaken(report), [], 'routes that no step took')
}
