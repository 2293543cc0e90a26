/** Runs the wire-level differential tester for several minutes, with moves, drains and kills (docs/testing.md). */
import { testProfiles } from '#testing/wire-differential/assert.ts'

testProfiles(
  ({ lanes }) => ({ scripts: 100, lanes }),
  ({ fault }) => fault !== undefined,
)
