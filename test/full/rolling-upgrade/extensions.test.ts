/** pg_cron and the cluster-wide pg_stat_statements need this release's agent, so they wait for its cluster version. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster } from '#testing/cluster.ts'
import { buildRelease, needsRelease } from '#testing/releases.ts'
import { until } from '#testing/wait.ts'
import { previous } from './previous-release.ts'

test(
  'pg_stat_statements survives a downgrade, and both extensions change when the version rises',
  { skip: needsCluster || needsRelease(previous.commit) },
  async () => {
    const oldBin = await buildRelease(previous.commit)
    await using cluster = await startCluster({ nodes: 1, bin: oldBin })
    const run = (sql: string) => withClient(cluster.urlOf(1), (client) => client.query(sql))
    const showsAgent = async (): Promise<boolean> =>
      (await run(`select from pg_stat_statements where userid = 'allwrite'::regrole`)).rowCount !== 0
    await run('create extension pg_stat_statements')
    writeFileSync(join(cluster.dir, 'postgresql.conf'), "shared_preload_libraries = 'pg_stat_statements'\n")
    await cluster.command(['cluster-version', 'hold'])
    for (const bin of [allwriteBin, oldBin, allwriteBin]) {
      await cluster.stop()
      await cluster.upgrade(bin)
      assert(await showsAgent())
    }
    await assert.rejects(run('create extension pg_cron'), /requires cluster version 6/)
    await cluster.command(['cluster-version', 'raise'])
    await until('the view omits the agent', async () => !(await showsAgent()))
    await run(`create extension pg_cron; select cron.schedule('1 seconds', 'select')`)
    await until(
      'a run',
      async () => (await run(`select from cron.job_run_details where status = 'succeeded'`)).rowCount !== 0,
    )
  },
)
