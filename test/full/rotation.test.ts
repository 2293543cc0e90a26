/** `allwrite rotate` on a single machine, and what must survive it. The tests share one cluster and run in order. */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { Signer } from '@aws-sdk/rds-signer'
import pg from 'pg'
import { tlsArguments, type TestKey } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertNothingLost } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { run } from '#testing/tools.ts'
import { codeOf, rdsAccessOf, rdsClient } from './rds-client.ts'
import { assertAccepted, copyCredentials } from './rotation-checks.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-rotation-'))
chmodSync(root, 0o755)
const archive = join(root, 'archive')
let cluster: Cluster
let args: readonly string[]
let earlyKey: TestKey

const query = async <Row extends object>(at: Cluster, sql: string, values: string[] = []): Promise<readonly Row[]> =>
  (await withClient(at.url, (client) => client.query<Row>(sql, values))).rows

/** The policy names the cluster's resource ID, which a rotation must not change. */
async function createKey(name: string): Promise<TestKey> {
  const Resource = `arn:aws:rds-db:*:*:dbuser:${(await rdsAccessOf(cluster)).aws.resourceId}/app`
  const Statement = [
    { Effect: 'Allow', Action: 'rds-db:connect', Resource },
    { Effect: 'Allow', Action: 'rds:Describe*', Resource: '*' },
  ]
  const [key] = await query<TestKey>(
    cluster,
    'select access_key_id as "accessKeyId", secret_access_key as "secretAccessKey" from allwrite.create_access_key($1, $2)',
    [name, JSON.stringify({ Statement })],
  )
  return key ?? assert.fail()
}

async function assertKeyWorks(at: Cluster, credentials: TestKey): Promise<void> {
  const signer = new Signer({ hostname: 'db.example', port: 5432, region: 'us-east-1', username: 'app', credentials })
  const login = { user: 'app', password: await signer.getAuthToken(), ssl: { rejectUnauthorized: false } }
  const client = new pg.Client({
    host: '127.0.0.1',
    port: Number(new URL(at.url).port),
    database: 'postgres',
    ...login,
  })
  await client.connect()
  await client.query('select 1')
  await client.end()
  assert.equal(await codeOf(rdsClient((await rdsAccessOf(at)).http, credentials).describeDBClusters({})), 'ok')
}

before(async () => {
  if (skip !== false) return
  args = await tlsArguments(root)
  cluster = await startCluster({ nodes: 1, room: 1, args })
  await query(cluster, `${loadTable}; create role app login in role rds_iam`)
  earlyKey = await createKey('early')
  await assertKeyWorks(cluster, earlyKey)
  await cluster.command(['backup', '--to', archive])
})
after(async () => {
  await cluster?.[Symbol.asyncDispose]()
  rmSync(root, { recursive: true, force: true })
})

test('`allwrite rotate` revokes the credentials of a single machine, and its clients only wait', { skip }, async () => {
  const old = await copyCredentials(cluster, root)
  await assertAccepted(cluster, old, true)
  const load = startLoad([cluster.url], 1)
  const { code, stderr } = await run(allwriteBin, ['rotate', '--data', cluster.dir])
  await load.stop()
  assert.equal(code, 0, stderr)
  assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])
  await assertNothingLost(cluster, load)
  await assertAccepted(cluster, old, false)
  await assertAccepted(cluster, await copyCredentials(cluster, root), true)
  await assertKeyWorks(cluster, earlyKey)
})

test('a backup from before a rotation restores to a later position, and a later backup too', { skip }, async () => {
  const lateKey = await createKey('late')
  await assertKeyWorks(cluster, lateKey)
  await assertAllEqual(cluster)
  const position = String((await cluster.status())[0]?.position)
  await query(cluster, 'create table newest ()')
  await cluster.command(['backup', '--to', archive])
  for (const target of [['--position', position], []]) {
    const dir = join(root, `restored${target.length}`)
    const { code, stderr } = await run(allwriteBin, ['restore', '--from', archive, '--to', dir, ...target])
    assert.equal(code, 0, stderr)
    await using restored = await startCluster({ from: { dir }, args })
    const tables = await query(restored, `select from pg_class where relname = 'newest'`)
    assert.equal(tables.length, target.length === 0 ? 1 : 0)
    for (const key of [earlyKey, lateKey]) await assertKeyWorks(restored, key)
    // A restored cluster has the secret of its base backup.
    const { accessKeyId } = (await rdsAccessOf(restored)).aws
    assert.equal(accessKeyId === (await rdsAccessOf(cluster)).aws.accessKeyId, target.length === 0)
  }
})

test('a node that was stopped during two rotations starts afterwards', { skip }, async () => {
  await cluster.command(['stop', 'n1'])
  const old = await copyCredentials(cluster, root)
  for (let count = 0; count < 2; count++) await cluster.command(['rotate'])
  await cluster.command(['start', 'n1'])
  await assertAccepted(cluster, old, false)
  await assertKeyWorks(cluster, earlyKey)
})
