/**
 * Runs the wire-level differential tester in a test file.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { testSeed } from '../../core/testing/random.ts'
import { needsCluster } from '../cluster.ts'
import { Environment } from './environment.ts'
import { profiles, type Profile } from './profiles.ts'
import { formatFinding, Report } from './report.ts'
import { runProfile } from './run.ts'
import { inconclusive } from './sequential.ts'

/** The distance between the first seeds of two profiles. */
const seedSpacing = 1_000

/** Registers a test for each selected profile. The tests share one cluster. */
export const testProfiles = (
  sizeOf: (profile: Profile) => { readonly scripts: number; readonly lanes: number },
  isSelected: (profile: Profile) => boolean = () => true,
): void => {
  let environment: Environment | undefined
  after(() => environment?.[Symbol.asyncDispose]())
  for (const [at, profile] of profiles.entries()) {
    if (!isSelected(profile)) continue
    const { scripts, lanes } = sizeOf(profile)
    void test(
      `random protocol messages get the responses of one PostgreSQL server: ${profile.name}`,
      { skip: needsCluster },
      async (context) => {
        environment ??= await Environment.start()
        const report = new Report()
        const limits = { scriptsMax: scripts, searchMsMax: Infinity, shrinkMsMax: 20_000, hangMs: 120_000 }
        await runProfile(environment, { ...profile, lanes }, report, { ...limits, seed: testSeed() + at * seedSpacing })
        for (const line of report.summary().split('\n')) context.diagnostic(line)
        assert(report.isClean, [...report.findings.map(formatFinding), ...report.loggedErrors].join('\n\n'))
        assert((report.counts.get(inconclusive) ?? 0) < scripts / 2, 'most scripts are compared')
      },
    )
  }
}
