/** Runs the wire-level differential tester for several minutes (docs/testing.md). */
import { testProfiles } from '#testing/wire-differential/assert.ts'

testProfiles(({ fault, lanes }) => ({ scripts: fault === undefined ? 40 * lanes : 100, lanes }))
