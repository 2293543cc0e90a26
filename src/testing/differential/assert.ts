/**
 * Runs the differential tester in a test.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { TestContext } from 'node:test'
import { testSeed } from '../../core/testing/random.ts'
import { formatFinding, formatSummary, runDifferential, type Report, type RunOptions } from './run.ts'

/**
 * Runs histories from the test seed on, without the generators of open faults. Stops at the first failure.
 * @throws AssertionError with the shrunk script
 */
export const assertNoDifference = async (
  context: TestContext,
  options: Pick<RunOptions, 'nodes' | 'histories' | 'only' | 'omit'>,
): Promise<Report> => {
  const stop = new AbortController()
  const report = await runDifferential({
    ...options,
    seed: testSeed(),
    shrinkAttemptsMax: 20,
    signal: stop.signal,
    onHistory({ histories, failed }) {
      // The runner kills a test that is silent for ten minutes.
      process.stdout.write(`# history ${histories} of ${options.histories}\n`)
      if (failed > 0) stop.abort()
    },
  })
  for (const line of formatSummary(report).split('\n')) context.diagnostic(line)
  assert(report.failed === 0, report.findings.map(formatFinding).join('\n'))
  const counts = Object.values(report.outcomes).flatMap((codes) => Object.entries(codes))
  const balance = counts.reduce((sum, [code, count]) => sum + (code === 'ok' ? count : -count), 0)
  assert(balance > 0, 'most requests succeed')
  return report
}

/** Asserts that some step was seen to take each of these routes. */
export const assertRoutesTaken = ({ routes }: Report, names: readonly string[]): void =>
  assert.deepEqual(
    names.filter((name) => (routes[name]?.taken ?? 0) === 0),
    [],
    'routes that no step took',
  )
