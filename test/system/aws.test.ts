/**
 * One short test for each guarantee of the AWS integrations. All endpoints are on loopback. test/full has all cases, in
 * aws-lambda, aws-s3, iam-login and rds-api.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import type { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { after, before, test } from 'node:test'
import { GetObjectCommand, ListMultipartUploadsCommand, type S3Client } from '@aws-sdk/client-s3'
import { to as copyTo } from 'pg-copy-streams'
import type { TestKey } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { needsS3, startS3, type TestS3 } from '#testing/s3.ts'
import { until } from '#testing/wait.ts'
import { addressOf, allow, configureAws, logsOf, openS3Client, startFunctionService } from '../full/aws-peers.ts'
import { useAwsEndpoints, valueOf, type FunctionService } from '../full/aws-peers.ts'
import { codeOf, rdsAccessOf, rdsClient } from '../full/rds-client.ts'

const skip = needsCluster || needsS3
const Bucket = 'backups'
let functions: FunctionService
let storage: TestS3
let s3: S3Client
let cluster: Cluster

const query = (node: number, sql: string): Promise<unknown> =>
  withClient(cluster.urlOf(node), (client) => valueOf(client, sql))
const exportSql = (select: string, key: string): string =>
  `select aws_s3.query_export_to_s3($q$${select}$q$, '${Bucket}', '${key}', options => 'format csv, header')`

before(async () => {
  if (skip !== false) return
  functions = await startFunctionService()
  storage = await startS3()
  useAwsEndpoints(addressOf(storage), functions.address)
  s3 = openS3Client()
  cluster = await startCluster({ nodes: 2 })
  const Statement = [
    allow('lambda:InvokeFunction', 'arn:aws:lambda:*:000000000000:function:app-*'),
    allow('s3:*', `arn:aws:s3:::${Bucket}/data/*`),
  ]
  await configureAws(cluster, { policy: { Statement } })
  await withClient(cluster.urlOf(1), (client) =>
    client.query(
      `create extension aws_lambda cascade; create extension aws_s3; create table counter (id int primary key, n int);
     insert into counter values (1, 0); create role clerk;
     alter role all set aws_lambda.request_timeout_ms = 60000; alter role all set aws_lambda.connect_timeout_ms = 60000`,
    ),
  )
  await assertAllEqual(cluster)
})
after(async () => {
  s3?.destroy()
  await Promise.all([cluster, storage, functions].map(async (one) => one?.[Symbol.asyncDispose]()))
})

test('an autocommit statement that has called a function is not retried after a conflict', { skip }, async () => {
  // While the function runs, the other node updates the row that the statement has locked.
  functions.reset(async (_, response) => {
    if (functions.calls.length > 1) return
    await Promise.all([once(response, 'close'), query(2, 'update counter set n = n + 1')])
  })
  const sql = `with u as (update counter set n = n + 1 returning n) select aws_lambda.invoke('app-echo', to_json(n)) from u`
  assert.deepEqual([await outcomeOf(query(1, sql)), functions.calls.length], ['40001', 1])
})

test('an event is delivered only if its transaction commits', { skip }, async () => {
  functions.reset()
  const send = (name: string) => `select aws_lambda.invoke('${name}', '{}'::json, invocation_type => 'Event')`
  await withClient(cluster.urlOf(1), async (client) => {
    await client.query(`begin; ${send('app-rolled-back')}; rollback`)
    await client.query(send('app-committed'))
    await until(
      'all events are delivered',
      async () => (await valueOf(client, 'select count(*) from allwrite.lambda_events')) === '0',
    )
  })
  assert.deepEqual([...new Set(functions.calls.map(({ name }) => name))], ['app-committed'])
})

test('SQL reaches only what aws.json allows, and cannot name an address', { skip }, async () => {
  functions.reset()
  for (const [sql, code] of [
    [`select aws_lambda.invoke('other', '{}'::json)`, '42501'],
    [`select aws_lambda.invoke('http://${functions.address}/app-echo', '{}'::json)`, '22023'],
    [`select aws_lambda.invoke('app-echo', '{}'::json, region => '${functions.address}/')`, '22023'],
    [exportSql('select 1', 'private/out'), '42501'],
  ] as const)
    assert.equal(await outcomeOf(query(1, sql)), code, sql)
  assert.deepEqual(functions.calls, [])
})

test('an export has the bytes of COPY, and one that fails during its upload leaves nothing', { skip }, async () => {
  const get = async (Key: string) => buffer((await s3.send(new GetObjectCommand({ Bucket, Key }))).Body as Readable)
  const select = String.raw`select v as "a, b" from unnest(array['', null, 'a,b', '"', '\.', E'x\r\ny', 'Grüße']) v`
  await query(1, exportSql(select, 'data/out'))
  const copied = await withClient(cluster.urlOf(1), (client) =>
    buffer(client.query(copyTo(`copy (${select}) to stdout (format csv, header)`))),
  )
  assert.deepEqual(await get('data/out'), copied)

  // The query fails after it has produced more than one part.
  const failing = `select repeat('x', 1000), 1 / (15000 - i) from generate_series(1, 15000) i`
  assert.equal(await outcomeOf(query(1, exportSql(failing, 'data/failed'))), '22012')
  await until('no parts remain', async () => {
    const { Uploads = [] } = await s3.send(new ListMultipartUploadsCommand({ Bucket, Prefix: 'data/failed' }))
    return Uploads.length === 0
  })
  await assert.rejects(get('data/failed'), { name: 'NoSuchKey' })
})

const policy = JSON.stringify({ Statement: allow('rds:Describe*', '*') })

const createKey = async (name: string): Promise<TestKey> => {
  const { AccessKeyId, SecretAccessKey } = JSON.parse(
    await cluster.command(['key', 'create', name, '--json', '--policy', policy]),
  )
  return { accessKeyId: AccessKeyId, secretAccessKey: SecretAccessKey }
}

test('only a superuser can create a key, and its secret appears in no log or table', { skip }, async () => {
  const { secretAccessKey } = await createKey('audited')
  await withClient(cluster.urlOf(1), async (client) => {
    await client.query(`set allwrite.consistency = 'cluster'`)
    const { rows } = await client.query(`select *, encode(encrypted_secret, 'escape') from allwrite.access_key`)
    assert.match(JSON.stringify(rows), /audited/)
    for (const text of [JSON.stringify(rows), logsOf(cluster)]) assert(!text.includes(secretAccessKey))
    await client.query('set session authorization clerk')
    assert.equal(await outcomeOf(client.query(`select allwrite.create_access_key('mine', $1)`, [policy])), '42501')
  })
})

test('the RDS API requires the signature of an existing key whose policy allows the action', { skip }, async () => {
  const [{ http }, key] = await Promise.all([rdsAccessOf(cluster), createKey('viewer')])
  const describe = (changes: Partial<TestKey>) => rdsClient(http, { ...key, ...changes }).describeDBClusters({})
  const DBClusterIdentifier = (await describe({})).DBClusters?.[0]?.DBClusterIdentifier
  assert.equal(await codeOf(rdsClient(http, key).stopDBCluster({ DBClusterIdentifier })), 'AccessDenied')
  assert.equal(await codeOf(describe({ secretAccessKey: 'wrong' })), 'SignatureDoesNotMatch')
  await cluster.command(['key', 'drop', 'viewer'])
  assert.equal(await codeOf(describe({})), 'InvalidClientTokenId')
})
