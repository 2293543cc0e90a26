/** A transaction can stay open while the journal advances by more than the certification window. */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { withClient } from '#testing/client.ts'
import { servingPids, waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { openPatchedBuild } from '#testing/mutants/patched-build.ts'
import { until } from '#testing/wait.ts'
import { query, restore, untilArchived, statusOf } from './backup-checks.ts'

/** All nodes must agree on the window, so it is no option. The test runs a build with a small one. */
const window = 512
const smallWindow = {
  file: 'core/certifier.js',
  original: 'windowDefault = 65_536',
  replacement: `windowDefault = ${window}`,
}

/** The certifier then retains no keys beyond the window. */
const smallHorizon = {
  file: 'core/history-horizon.js',
  original: 'retainedKeysMax = 2_800_000',
  replacement: 'retainedKeysMax = 1',
}

async function outlastWindow(bin: string): Promise<void> {
  await using cluster = await startCluster({ nodes: 2, bin })
  const [migration, loser, writer] = [await cluster.connect(1), await cluster.connect(1), await cluster.connect(2)]
  await writer.query('create table till (id int primary key, n int); insert into till values (1, 0), (2, 0), (3, 0)')
  await writer.query('create table audit (id int primary key, n int); create table price (id int primary key)')
  await assertAllEqual(cluster)
  await migration.query(`begin; create table module (id serial primary key); insert into module default values`)
  await migration.query('update till set n = 7 where id = 3')
  // Its read takes no lock that could block the writer, so only certification can detect the conflict.
  await loser.query('begin isolation level serializable; insert into audit select 1, count(*) from price')
  await writer.query('insert into price values (1)')
  const commit = { name: 'sale', text: 'update till set n = n + 1 where id = 1' }
  for (let count = 0; count < 2 * window; count++) await writer.query(commit)

  await migration.query('alter table module add name text; commit')
  await assert.rejects(loser.query('commit'), { code: '40001', detail: /"public.price" was changed by another node/ })
  await assertAllEqual(cluster)
  await assertSameCatalogs(cluster)
  const { rows } = await writer.query('select n, name from till, module where till.id = 3')
  assert.deepEqual(rows, [{ n: 7, name: null }])
  await Promise.all([migration, loser, writer].map((client) => client.end()))
}

test(
  'after more than a certification window of commits, a long migration commits and a transaction with an early conflict fails',
  { skip: needsCluster },
  async () => {
    using build = openPatchedBuild()
    await build.withMutant(smallWindow, 'cluster', () => outlastWindow(build.bin))
  },
)

/** A large transaction then waits for as long as a session's lock blocks its speculative apply. */
const neverStuck = {
  file: 'node/features/large-transactions/speculative-apply.js',
  original: 'stuckMs = 1_000',
  replacement: 'stuckMs = Infinity',
}

async function outlastChunks(bin: string, root: string): Promise<void> {
  const archive = join(root, 'archive')
  const args = [
    '--journal-retain',
    '1MiB',
    '--journal-segment',
    '1MiB',
    '--journal-cap',
    '24MiB',
    '--backup-every',
    '1d',
    '--backup-to',
    archive,
  ]
  await using cluster = await startCluster({ nodes: 2, room: 3, bin, args })
  const url = cluster.urlOf(1)
  const passTwoWindows = (): Promise<void> =>
    withClient(url, async (client) => {
      const insert = { name: 'insert', text: `insert into small (filling) values (repeat('x', 1500))` }
      for (let count = 0; count < 2.1 * window; count++) await client.query(insert)
    })
  const segments = (): readonly string[] => readdirSync(join(cluster.dir, 'journal')).toSorted()
  await query(url, 'create table large (id int primary key, filling text)')
  await query(url, 'create table small (id serial primary key, filling text)')

  await assert.rejects(query(url, `insert into large select i, repeat('x', 1000000) from generate_series(1, 20) i`), {
    code: '54000',
    hint: /--journal-cap/,
  })
  const [oldest = ''] = segments()
  await query(url, `insert into small (filling) values (repeat('x', 2000000))`)
  await assertAllEqual(cluster)
  const blocker = await cluster.connect(2)
  blocker.on('error', () => undefined)
  await blocker.query('begin; insert into large values (1)')
  const loaded = query(url, `insert into large select i, repeat('x', 1000) from generate_series(1, 4000) i`)
  loaded.catch(() => undefined)
  const waiting = `select 1 from pg_locks where locktype = 'transactionid' and not granted`
  await until('the load waits for the other node', async () => (await query(cluster.urlOf(2), waiting)).length > 0)
  await passTwoWindows()
  await until('the journal is being trimmed', () => !segments().includes(oldest))
  await cluster.command(['backup', '--to', archive], 120_000)
  await cluster.command(['add'], 120_000)
  await cluster.reload()
  await cluster.command(['restart', 'n3'], 120_000)
  await waitForAllServing(cluster)
  const pids = await servingPids(cluster)
  assert.equal((await query(cluster.urlOf(2), waiting)).length, 1)
  await blocker.end()
  await loaded
  await assertAllEqual(cluster)
  assert.deepEqual(await servingPids(cluster), pids)

  await untilArchived(cluster, (await statusOf(cluster)).backups.machine ?? '')
  await cluster.stop()
  await using restored = await restore(archive)
  assert.deepEqual(await query(restored.url, 'select count(*)::int from large'), [4000])
}

test(
  'a large transaction outlasts the window and the retained keys, while nodes restart and join and a backup is taken',
  { skip: needsCluster },
  async (context) => {
    const root = mkdtempSync(join(tmpdir(), 'allwrite-long-'))
    context.after(() => rmSync(root, { recursive: true, force: true }))
    chmodSync(root, 0o755)
    using build = openPatchedBuild()
    await build.withMutant(smallHorizon, 'modules', () =>
      build.withMutant(neverStuck, 'modules', () =>
        build.withMutant(smallWindow, 'cluster', () => outlastChunks(build.bin, root)),
      ),
    )
  },
)
