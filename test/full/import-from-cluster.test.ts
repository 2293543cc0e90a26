/** `allwrite import` moves one cluster into another (docs/migrate.md). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { until } from '#testing/wait.ts'

const importMsMax = 300_000

const sql = ({ url }: Cluster, text: string): Promise<unknown[][]> =>
  withClient(url, async (client) => (await client.query({ text, rowMode: 'array' })).rows)

test(
  'an import from a cluster brings the real passwords and the cron jobs, which do not run twice',
  { skip },
  async () => {
    await using source = await startCluster({ nodes: 1 })
    await using target = await startCluster({ nodes: 1 })
    const verifier = `select rolpassword from pg_authid where rolname = 'clerk'`
    await sql(source, `create role clerk login password 'secret'`)
    const stored = await sql(source, verifier)
    await sql(source, 'create extension pg_cron')
    await sql(source, `select cron.schedule_in_database('job', '5 seconds', 'select', 'postgres', 'clerk')`)
    const succeeded = `select from cron.job_run_details where status = 'succeeded'`
    await until('the job has run', async () => (await sql(source, succeeded)).length > 0)

    await assert.rejects(target.command(['import', source.url], importMsMax), /jobs of pg_cron would run on both/)
    await target.command(['config', 'set', 'cron.launch_active_jobs=off'])
    await target.command(['import', source.url], importMsMax)
    assert.deepEqual(await sql(target, verifier), stored)
    assert.deepEqual(await sql(target, 'select jobname, username from cron.job'), [['job', 'clerk']])
  },
)
