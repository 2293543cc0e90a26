/** Runs the wire-level differential tester for several minutes, without faults or lag (docs/testing.md). */
import { testProfiles } from '#testing/wire-differential/assert.ts'

testProfiles(
  ({ lanes }) => ({ scripts: 40 * lanes, lanes }),
  ({ fault, lags }) => fault === undefined && lags !== true,
)
