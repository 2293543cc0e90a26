/** The user's `postgresql.conf` applies the same settings to all servers, without editing any server's own files. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { withClient } from '#testing/client.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { until } from '#testing/wait.ts'
import { waitForAllServing } from '#testing/convergence.ts'

test(
  'postgresql.conf in the cluster directory applies to all nodes, on reload or at their next start',
  { skip: needsCluster },
  async () => {
    await using cluster = await startCluster({ nodes: 2 })
    const file = join(cluster.dir, 'postgresql.conf')
    const shown = (setting: string): Promise<unknown[]> =>
      Promise.all(
        cluster.nodes.map(({ url }) =>
          withClient(
            url,
            async (client) => (await client.query<Record<string, unknown>>(`show ${setting}`)).rows[0]?.[setting],
          ),
        ),
      )
    writeFileSync(
      file,
      "log_min_duration_statement = 700\nshared_preload_libraries = 'pg_stat_statements'\nmax_worker_processes = 20\n",
    )
    const workers = Number((await shown('max_worker_processes'))[0])
    await cluster.command(['reload'])
    assert.deepEqual(await shown('log_min_duration_statement'), ['700ms', '700ms'])
    await cluster.command(['restart', '--all'])
    await waitForAllServing(cluster)
    assert.deepEqual(await shown('shared_preload_libraries'), ['pg_stat_statements', 'pg_stat_statements'])
    assert.equal(Number((await shown('max_worker_processes'))[0]), workers - 8 + 20)
    await withClient(cluster.urlOf(1), async (client) => {
      await client.query('create extension pg_stat_statements')
      assert.ok((await client.query('select from pg_stat_statements')).rowCount)
    })
    writeFileSync(file, 'wal_level = minimal\n')
    await assert.rejects(cluster.command(['reload']), /line 1: "wal_level" cannot be set/)
  },
)

/** Returns the seconds until the next keepalive probe of each connection that a local port has accepted. */
const keepaliveTimersOf = (port: number): number[] =>
  readFileSync('/proc/net/tcp', 'utf8')
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .filter(
      ([, local = '', , , , timer = '']) => Number.parseInt(local.slice(-4), 16) === port && timer.startsWith('02:'),
    )
    .map((fields) => Number.parseInt(fields[5]?.slice(3) ?? '', 16) / 100)

test('session defaults, limits and custom settings take effect for clients', { skip: needsCluster }, async () => {
  await using cluster = await startCluster({ nodes: 2 })
  const valueOf = (sql: string, url = cluster.url): Promise<unknown> =>
    withClient(url, async (client) => (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows[0]?.[0])
  await valueOf('create schema app')
  const settings = [
    'search_path=app',
    'temp_file_limit=1MB',
    'work_mem=64kB',
    'tcp_keepalives_idle=500',
    'app.tenant=7',
  ]
  await cluster.command(['config', 'set', ...settings, 'aws_lambda.request_timeout_ms=5000'])
  await until('the reload', async () => (await valueOf('show app.tenant').catch(() => '')) === '7')
  assert.equal(await valueOf('show aws_lambda.request_timeout_ms'), '5000')
  await valueOf(`create table t as select current_setting('app.tenant') as tenant`)
  assert.equal(await valueOf('select tenant from app.t', cluster.urlOf(2)), '7')
  await assert.rejects(valueOf('select g from generate_series(1, 500000) g order by -g'), { code: '53400' })
  await until('a client with the keepalive setting', () =>
    withClient(cluster.url, async () =>
      keepaliveTimersOf(Number(new URL(cluster.url).port)).some((seconds) => seconds > 400 && seconds <= 500),
    ),
  )

  // Otherwise the pool would never again share a backend that has run a function.
  await cluster.command(['config', 'unset', 'app.tenant'])
  await until('the reload', async () => (await valueOf('show app.tenant', cluster.urlOf(1))) === '')
  assert.equal(await valueOf(`select allwrite.has_unnamed_settings('{}')`, cluster.urlOf(1)), false)

  for (const url of [cluster.url, cluster.urlOf(1)]) {
    assert.equal(await valueOf('SHOW max_prepared_transactions', url), '0')
    assert.equal(await valueOf(`select setting from pg_settings where name = 'max_prepared_transactions'`, url), '0')
    const prepared = { name: 'limit', text: 'show "MAX_PREPARED_TRANSACTIONS"' }
    const { rows } = await withClient(url, (client) => client.query(prepared))
    assert.deepEqual(rows, [{ max_prepared_transactions: '0' }])
  }
  await assertAllEqual(cluster)
})
