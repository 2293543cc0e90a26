/** Runs the differential tester for about one minute in the quick suite (docs/testing.md). */
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { assertNoDifference, assertRoutesTaken } from '#testing/differential/assert.ts'
import { isQuickRun } from '#testing/slow-test.ts'

test(
  'random histories give the same results and contents as on one PostgreSQL server',
  { skip: needsCluster },
  async (context) => {
    const report = await assertNoDifference(context, {
      nodes: 2,
      histories: isQuickRun ? 6 : 12,
      omit: ['restore', 'forwarding'],
    })
    assertRoutesTaken(report, ['apply-worker', 'sql-applier', 'old-snapshot', 'cdc'])
  },
)
