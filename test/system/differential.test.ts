/** Runs the differential tester for about one minute (docs/testing.md). */
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { assertNoDifference, assertRoutesTaken } from '#testing/differential/assert.ts'

test(
  'random histories give the same results and contents as on one PostgreSQL server',
  { skip: needsCluster },
  async (context) => {
    const report = await assertNoDifference(context, { nodes: 2, histories: 12, omit: ['restore', 'forwarding'] })
    assertRoutesTaken(report, ['apply-worker', 'sql-applier', 'old-snapshot', 'cdc'])
  },
)
