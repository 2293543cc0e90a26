/** Runs the wire-level differential tester for several minutes, with lagging nodes (docs/testing.md). */
import { testProfiles } from '#testing/wire-differential/assert.ts'

testProfiles(
  ({ lanes }) => ({ scripts: 40 * lanes, lanes }),
  ({ lags }) => lags === true,
)
