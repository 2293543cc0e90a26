/** The JavaScript SDK and the AWS CLI operate a cluster through the RDS API. */
import assert from 'node:assert/strict'
import { chmodSync, existsSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import {
  paginateDescribeDBInstances,
  waitUntilDBClusterAvailable,
  waitUntilDBClusterSnapshotAvailable,
  waitUntilDBClusterSnapshotDeleted,
  waitUntilDBInstanceAvailable,
  waitUntilDBInstanceDeleted,
  type RDS,
} from '@aws-sdk/client-rds'
import { Signer } from '@aws-sdk/rds-signer'
import pg from 'pg'
import { awsCli, awsEnv, needsPackages, runAws, tlsArguments, type TestKey } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { isAlive, signal } from '#testing/processes.ts'
import { run } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { codeOf, rdsAccessOf, rdsClient, waiting, type RdsAccess } from './rds-client.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-rds-'))
chmodSync(root, 0o755)
const backups = join(root, 'backups')
const shop = { DBClusterIdentifier: 'shop' }
const instance = { ...shop, DBInstanceClass: 'db.r6g.large', Engine: 'aurora-postgresql' }
const poll = { everyMs: 100, msMax: 120_000 }
let cluster: Cluster
let access: RdsAccess
let rds: RDS
const secrets: string[] = []

/** Runs one statement in a new session. @param address `host:port` */
async function query(address: string, sql: string, login: pg.ClientConfig = {}): Promise<pg.QueryResultRow[]> {
  const [host, port] = address.split(':')
  const password = decodeURIComponent(new URL(cluster.url).password)
  const client = new pg.Client({ host, port: Number(port), user: 'postgres', password, database: 'postgres', ...login })
  client.on('error', () => undefined)
  try {
    await client.connect()
    return (await client.query(sql)).rows
  } finally {
    await client.end()
  }
}

const sql = (text: string, login?: pg.ClientConfig) => query(new URL(cluster.url).host, text, login)
const nodeAt = async (address: string, database = 'postgres'): Promise<unknown> =>
  (await query(address, 'select node from allwrite.sessions where pid = pg_backend_pid()', { database }))[0]?.['node']

async function createKey(name: string, ...Statement: object[]): Promise<TestKey> {
  const printed = await cluster.command(['key', 'create', name, '--json', '--policy', JSON.stringify({ Statement })])
  const { AccessKeyId: accessKeyId, SecretAccessKey: secretAccessKey } = JSON.parse(printed)
  secrets.push(secretAccessKey)
  return { accessKeyId, secretAccessKey }
}

const describeCluster = async () => (await rds.describeDBClusters(shop)).DBClusters?.[0] ?? assert.fail()
const clusterIs = (status: string) => until(status, async () => (await describeCluster()).Status === status, poll)
const backtrackIsReady = () =>
  until('a node reports its range', async () => (await describeCluster()).EarliestBacktrackTime, poll)
const instanceIds = async () => (await rds.describeDBInstances({})).DBInstances?.map((one) => one.DBInstanceIdentifier)
const writers = async () =>
  (await describeCluster()).DBClusterMembers?.filter((one) => one.IsClusterWriter).map(
    (one) => one.DBInstanceIdentifier,
  )

before(async () => {
  if (skip !== false) return
  const args = ['--name', 'shop', '--backup-to', backups, '--backtrack-window', '1h', ...(await tlsArguments(root))]
  cluster = await startCluster({ nodes: 2, room: 87, args })
  access = await rdsAccessOf(cluster)
  secrets.push(access.aws.secretAccessKey)
  rds = rdsClient(access.http, access.aws)
  await sql('create table items (id int primary key); insert into items values (1)')
})
after(async () => {
  if (skip === false) await cluster[Symbol.asyncDispose]()
  rmSync(root, { recursive: true, force: true })
})

test('the cluster and its nodes are described with filters and pages', { skip }, async () => {
  await waitUntilDBClusterAvailable(waiting(rds), shop)
  const { Endpoint, Port, DBClusterArn, DbClusterResourceId, BacktrackWindow } = await describeCluster()
  assert.equal(`${Endpoint}:${Port}`, new URL(cluster.url).host)
  assert.deepEqual([DbClusterResourceId, BacktrackWindow], [access.aws.resourceId, 3600])
  assert.equal((await rds.describeDBClusters({ DBClusterIdentifier: DBClusterArn })).DBClusters?.length, 1)
  const pages = []
  for await (const { DBInstances } of paginateDescribeDBInstances({ client: rds, pageSize: 1 }, {}))
    pages.push(DBInstances)
  assert.deepEqual(
    pages.map((page) => page?.map((one) => `${one.Endpoint?.Address}:${one.Endpoint?.Port}`)),
    [1, 2].map((node) => [new URL(cluster.urlOf(node)).host]),
  )
  const filtered = (Name: string, ...Values: string[]) => rds.describeDBInstances({ Filters: [{ Name, Values }] })
  assert.equal((await filtered('db-instance-id', 'N2', 'other')).DBInstances?.length, 1)
  assert.deepEqual((await filtered('db-cluster-id', 'other')).DBInstances, [])
  assert.deepEqual((await rds.describeGlobalClusters({})).GlobalClusters, [])
  assert(!existsSync(join(cluster.dir, 'rds.json')))
})

test('the descriptions report the real version, age, backups and encryption', { skip }, async () => {
  const described = await describeCluster()
  const [server] = await sql(`select split_part(current_setting('server_version'), ' ', 1) as version,
    to_timestamp(system_identifier >> 32) as created from pg_control_system()`)
  assert.deepEqual({ version: described.EngineVersion, created: described.ClusterCreateTime }, server)
  const { BackupRetentionPeriod, LatestRestorableTime, StorageEncrypted, DBClusterMembers } = described
  assert.deepEqual([BackupRetentionPeriod, LatestRestorableTime, StorageEncrypted], [0, undefined, false])
  const { AvailabilityZone, MultiAZ, PromotionTier } = (await rds.describeDBInstances({})).DBInstances?.[0] ?? {}
  assert.deepEqual(
    [AvailabilityZone, MultiAZ, PromotionTier, DBClusterMembers?.[0]?.PromotionTier],
    ['local', false, 1, 1],
  )
  const clones = await rds.describeDBClusters({ Filters: [{ Name: 'clone-group-id', Values: ['other'] }] })
  assert.deepEqual(clones.DBClusters, [])
})

test('an invalid request gets the error code of RDS, and changes nothing', { skip }, async () => {
  await backtrackIsReady()
  const create = (DBInstanceIdentifier: string, more = {}) =>
    rds.createDBInstance({ ...instance, DBInstanceIdentifier, ...more })
  for (const [code, call] of [
    ['DBClusterNotFoundFault', () => rds.describeDBClusters({ DBClusterIdentifier: 'other' })],
    ['DBClusterNotFoundFault', () => rds.stopDBCluster({ DBClusterIdentifier: 'other' })],
    ['DBInstanceNotFound', () => rds.rebootDBInstance({ DBInstanceIdentifier: 'constructor' })],
    ['DBInstanceAlreadyExists', () => create('n1')],
    ['InvalidParameterValue', () => create('n9')],
    ['InvalidParameterValue', () => create('a--b')],
    ['InvalidParameterValue', () => create('a', { Engine: 'aurora-mysql' })],
    ['InvalidParameterValue', () => create('a', { StorageEncrypted: true })],
    ['InvalidParameterValue', () => rds.describeDBInstances({ Filters: [{ Name: 'colour', Values: ['red'] }] })],
    ['InvalidParameterValue', () => rds.modifyDBCluster({ ...shop, EngineVersion: '16.4' })],
    ['InvalidParameterValue', () => rds.modifyDBCluster({ ...shop, EngineVersion: '18.99' })],
    ['InvalidParameterValue', () => create('a', { PromotionTier: 16 })],
    ['InvalidParameterValue', () => rds.modifyDBInstance({ DBInstanceIdentifier: 'n1', PromotionTier: 99 })],
    ['InvalidParameterValue', () => rds.describeDBInstances({ Marker: 'nonsense' })],
    ['InvalidParameterValue', () => rds.backtrackDBCluster({ ...shop, BacktrackTo: new Date(0) })],
    ['InvalidDBClusterStateFault', () => rds.startDBCluster(shop)],
    ['DBProxyNotFoundFault', () => rds.describeDBProxies({ DBProxyName: 'other' })],
    ['InvalidDBProxyStateFault', () => rds.deleteDBProxy({ DBProxyName: 'shop' })],
    ['DBClusterSnapshotNotFoundFault', () => rds.deleteDBClusterSnapshot({ DBClusterSnapshotIdentifier: 'other' })],
    ['GlobalClusterNotFoundFault', () => rds.describeGlobalClusters({ GlobalClusterIdentifier: 'shop' })],
  ] as const)
    assert.equal(await codeOf(call()), code, String(call))
  await assert.rejects(rds.createDBCluster({ ...shop, Engine: 'aurora-postgresql' }), {
    Code: 'InvalidAction',
    message: /allwrite up/,
  })
  await assert.rejects(rds.describeDBParameterGroups({}), { Code: 'InvalidAction', message: /allwrite config set/ })
  assert(!existsSync(join(cluster.dir, 'rds.json')))
})

test('without a backup schedule, the API does not pretend to keep backups', { skip }, async () => {
  await assert.rejects(rds.modifyDBCluster({ ...shop, BackupRetentionPeriod: 7 }), { message: /--backup-every/ })
  assert.equal((await describeCluster()).BackupRetentionPeriod, 0)
})

test('a request needs a valid signature and a policy that allows it', { skip }, async () => {
  const key = await createKey(
    'operator',
    { Effect: 'Allow', Action: ['rds:Describe*', 'rds:ListTags*'], Resource: '*' },
    { Effect: 'Deny', Action: '*', Resource: 'arn:aws:rds:eu-west-1:000000000000:db:n2' },
  )
  const limited = rdsClient(access.http, key)
  assert.equal(await codeOf(limited.describeDBInstances({ DBInstanceIdentifier: 'n1' })), 'ok')
  assert.equal(await codeOf(limited.describeDBInstances({ DBInstanceIdentifier: 'N2' })), 'AccessDenied')
  assert.equal(await codeOf(limited.stopDBCluster(shop)), 'AccessDenied')
  for (const wrong of [key, access.aws].map((one) => ({ ...one, secretAccessKey: 'wrong' })))
    assert.equal(await codeOf(rdsClient(access.http, wrong).describeDBClusters({})), 'SignatureDoesNotMatch')
  const late = rdsClient(access.http, key, { systemClockOffset: -6 * 60_000 })
  assert.equal(await codeOf(late.describeDBClusters({})), 'RequestExpired')

  const altered = rdsClient(access.http, access.aws)
  altered.middlewareStack.add(
    (next) => (args) => {
      const request: { body?: string } = Object(args.request)
      request.body = String(request.body).replace('n1', 'n2')
      return next(args)
    },
    { step: 'deserialize' },
  )
  assert.equal(await codeOf(altered.rebootDBInstance({ DBInstanceIdentifier: 'n1' })), 'SignatureDoesNotMatch')
  const post = (form: Record<string, string>) => fetch(access.http, { method: 'POST', body: new URLSearchParams(form) })
  assert.match(await (await post({ Action: 'StopDBCluster', ...shop })).text(), /MissingAuthenticationToken/)
  assert.match(await (await post({ Action: 'x'.repeat(70_000) })).text(), /larger than/)

  await cluster.command(['key', 'drop', 'operator'])
  assert.equal(await codeOf(limited.describeDBClusters({})), 'InvalidClientTokenId')
  assert.equal(await outcomeOf(sql(`select allwrite.rds_call('{"do": "listDatabases"}', '00')`)), '42501')
})

test(
  'a queued instance is created even if the supervisor dies, and can be renamed, rebooted and deleted',
  { skip },
  async () => {
    const Tags = [{ Key: 'team', Value: `<a & 'b'> größe` }]
    const { DBInstance } = await rds.createDBInstance({ ...instance, DBInstanceIdentifier: 'Extra', Tags })
    assert.equal(DBInstance?.DBInstanceStatus, 'creating')
    const { pid } = cluster
    signal(pid, 'SIGKILL')
    await until('the supervisor has exited', () => !isAlive(pid))
    await cluster.restart()
    await waitUntilDBInstanceAvailable(waiting(rds), { DBInstanceIdentifier: 'extra' })
    assert.deepEqual(await instanceIds(), ['extra', 'n1', 'n2'])

    const renamed = { DBInstanceIdentifier: 'shop-3' }
    const { DBInstance: { Endpoint, TagList, DBInstanceArn: ResourceName } = {} } = await rds.modifyDBInstance({
      DBInstanceIdentifier: 'extra',
      NewDBInstanceIdentifier: 'shop-3',
    })
    assert.deepEqual(TagList, Tags)
    await rds.addTagsToResource({ ResourceName, Tags: [{ Key: 'stage', Value: 'test' }] })
    await rds.removeTagsFromResource({ ResourceName, TagKeys: ['team'] })
    assert.deepEqual((await rds.listTagsForResource({ ResourceName })).TagList, [{ Key: 'stage', Value: 'test' }])

    const address = `${Endpoint?.Address}:${Endpoint?.Port}`
    const startTime = () => query(address, 'select pg_postmaster_start_time(), id from items')
    const first = await startTime()
    assert.equal((await rds.rebootDBInstance(renamed)).DBInstance?.DBInstanceStatus, 'rebooting')
    await waitUntilDBInstanceAvailable(waiting(rds), renamed)
    assert.notDeepEqual(await startTime(), first)

    assert.equal((await rds.deleteDBInstance(renamed)).DBInstance?.DBInstanceStatus, 'deleting')
    await waitUntilDBInstanceDeleted(waiting(rds), renamed)
    assert.deepEqual(await instanceIds(), ['n1', 'n2'])
    assert.equal((await cluster.status()).length, 2)
  },
)

test(
  'a failover moves the sessions of the cluster endpoint in all databases, and the pinned writer',
  { skip },
  async () => {
    const [own, pinned] = [new URL(cluster.url).host, new URL(cluster.pinnedUrl).host]
    await sql('create database failing_over')
    const places = async () => [
      await writers(),
      await nodeAt(own),
      await nodeAt(own, 'failing_over'),
      await nodeAt(pinned),
    ]
    await places()
    await rds.failoverDBCluster({ ...shop, TargetDBInstanceIdentifier: 'n2' })
    assert.deepEqual(await places(), [['n2'], 'n2', 'n2', 'n2'])
    await rds.failoverDBCluster(shop)
    assert.deepEqual(await places(), [['n1'], 'n1', 'n1', 'n1'])
    await cluster.command(['write-node', 'n2', '--database', 'postgres'])
    assert.deepEqual(await places(), [['n2'], 'n2', 'n1', 'n1'])
    await rds.failoverDBCluster(shop)
    assert.deepEqual(await places(), [['n1'], 'n1', 'n1', 'n1'])
    await sql('drop database failing_over')
  },
)

test('a custom endpoint opens, changes and closes at run time', { skip }, async () => {
  const reports = { DBClusterEndpointIdentifier: 'reports' }
  const created = await rds.createDBClusterEndpoint({
    ...shop,
    ...reports,
    EndpointType: 'reader',
    StaticMembers: ['n2'],
  })
  const address = created.Endpoint ?? ''
  const described = async () => (await rds.describeDBClusterEndpoints(reports)).DBClusterEndpoints
  await until('the endpoint is available', async () => (await described())?.[0]?.Status === 'available', poll)
  assert.equal(await nodeAt(address), 'n2')
  assert.match(await (await fetch(`${access.http}/status`)).text(), /"endpoint:reports"/)
  assert.equal(await outcomeOf(query(address, 'delete from items')), '25006')
  assert.equal((await rds.describeDBClusterEndpoints(shop)).DBClusterEndpoints?.length, 3)

  await rds.modifyDBClusterEndpoint({ ...reports, ExcludedMembers: ['n2'] })
  await until('the endpoint uses n1', async () => (await nodeAt(address)) === 'n1', poll)
  await rds.modifyDBClusterEndpoint({ ...reports, EndpointType: 'ANY' })
  await untilSucceeds('the endpoint accepts writes', () => query(address, 'update items set id = id'), poll)
  await rds.deleteDBClusterEndpoint(reports)
  assert.deepEqual(await described(), [])
  await until('the port is closed', async () => (await outcomeOf(query(address, 'select'))) === 'ECONNREFUSED', poll)
})

test('a custom endpoint never hangs after its last member is deleted', { skip }, async () => {
  const [last, only] = [{ DBInstanceIdentifier: 'last' }, { DBClusterEndpointIdentifier: 'only' }]
  const status = async () => (await rds.describeDBClusterEndpoints(only)).DBClusterEndpoints?.[0]?.Status
  await rds.createDBInstance({ ...instance, ...last })
  await waitUntilDBInstanceAvailable(waiting(rds), last)
  const { Endpoint = '' } = await rds.createDBClusterEndpoint({
    ...shop,
    ...only,
    EndpointType: 'ANY',
    StaticMembers: ['last'],
  })
  await rds.deleteDBInstance(last)
  await waitUntilDBInstanceDeleted(waiting(rds), last)
  await until('the endpoint uses the other nodes', async () => typeof (await nodeAt(Endpoint)) === 'string', poll)
  assert.equal(await status(), 'available')

  await withClient(cluster.url.replace(new URL(cluster.url).host, Endpoint), async (session) => {
    await rds.modifyDBClusterEndpoint({ ...only, ExcludedMembers: ['n1', 'n2'] })
    await until('new clients are rejected', async () => (await outcomeOf(nodeAt(Endpoint))) === '57P03', poll)
    assert.equal(await status(), 'inactive')
    const startMs = performance.now()
    await assert.rejects(session.query('select from items'), /this endpoint has no nodes/)
    assert(performance.now() - startMs < 60_000, 'the session does not wait for ConnectionBorrowTimeout')
  })
  await rds.deleteDBClusterEndpoint(only)
})

test('a proxy enforces its own settings, which survive a restart', { skip }, async () => {
  const [standard, strict] = ['shop', 'strict'].map((DBProxyName) => ({ DBProxyName, TargetGroupName: 'default' }))
  assert(standard && strict)
  const configure = (group: typeof strict, ConnectionPoolConfig: object) =>
    rds.modifyDBProxyTargetGroup({ ...group, ConnectionPoolConfig })
  assert.equal(await codeOf(configure(standard, { MaxConnectionsPercent: 101 })), 'InvalidParameterValue')
  await configure(standard, { MaxConnectionsPercent: 40 })
  const isConfigured = async () =>
    JSON.stringify(await sql('show config', { database: 'pgbouncer' })).includes('"MaxConnectionsPercent","value":"40"')
  await until('the standard pool has the setting', isConfigured, poll)

  const { DBProxy } = await rds.createDBProxy({
    DBProxyName: 'strict',
    EngineFamily: 'POSTGRESQL',
    RoleArn: 'arn:aws:iam::000000000000:role/unused',
    VpcSubnetIds: ['subnet-1', 'subnet-2'],
    Auth: [{ AuthScheme: 'SECRETS', IAMAuth: 'REQUIRED' }],
    RequireTLS: true,
  })
  const address = DBProxy?.Endpoint ?? ''
  await configure(strict, { InitQuery: `SET work_mem = '7MB'` })
  assert.equal(await outcomeOf(query(address, 'select')), 'ECONNREFUSED')
  await rds.registerDBProxyTargets({ ...strict, DBClusterIdentifiers: ['shop'] })
  const health = async () => (await rds.describeDBProxyTargets(strict)).Targets?.[0]?.TargetHealth?.State
  await until('the target is available', async () => (await health()) === 'AVAILABLE', poll)

  await sql('create role app login in role rds_iam')
  const credentials = await createKey('app', { Effect: 'Allow', Action: 'rds-db:connect', Resource: '*' })
  const password = await new Signer({ hostname: 'db', port: 1, username: 'app', credentials }).getAuthToken()
  const ssl = { rejectUnauthorized: false }
  const assertEnforced = async (): Promise<void> => {
    assert.deepEqual(await query(address, 'show work_mem', { user: 'app', password, ssl }), [{ work_mem: '7MB' }])
    assert.equal(await outcomeOf(query(address, 'select', { ssl })), '28P01')
    assert.equal(await outcomeOf(query(address, 'select')), '28000')
  }
  await assertEnforced()
  await cluster.stop()
  await cluster.restart()
  await assertEnforced()
  assert(await isConfigured())
  assert.equal(
    (await rds.describeDBProxyTargetGroups(strict)).TargetGroups?.[0]?.ConnectionPoolConfig?.MaxConnectionsPercent,
    100,
  )

  await rds.modifyDBProxy({ DBProxyName: 'strict', Auth: [{ IAMAuth: 'DISABLED' }] })
  await untilSucceeds('passwords work', () => query(address, 'select', { ssl }), poll)
  assert.equal(await outcomeOf(query(address, 'select')), '28000')
  await rds.deregisterDBProxyTargets({ ...strict, DBClusterIdentifiers: ['shop'] })
  await until('the port is closed', async () => (await outcomeOf(query(address, 'select'))) === 'ECONNREFUSED', poll)
  await rds.deleteDBProxy({ DBProxyName: 'strict' })
  assert.deepEqual(
    (await rds.describeDBProxies({})).DBProxies?.map((one) => one.DBProxyName),
    ['shop'],
  )
})

test('a backtrack returns all databases to a time, or none if one cannot go back', { skip }, async () => {
  await sql('create database other')
  const other = { database: 'other' }
  await sql('create table items (id int primary key); insert into items values (1)', other)
  const inBoth = async (text: string) => [await sql(text), await sql(text, other)].flat()
  const backtrackAcross = async (mistake: () => Promise<unknown>) => {
    const committedMs = Date.now()
    await until('the clock has advanced', () => Date.now() > committedMs + 10)
    const BacktrackTo = new Date(committedMs + 5)
    await mistake()
    await backtrackIsReady()
    const { BacktrackIdentifier, Status } = await rds.backtrackDBCluster({ ...shop, BacktrackTo })
    assert.equal(Status, 'pending')
    await waitUntilDBClusterAvailable(waiting(rds), shop)
    return (await rds.describeDBClusterBacktracks({ ...shop, BacktrackIdentifier })).DBClusterBacktracks?.[0]?.Status
  }
  assert.equal(await backtrackAcross(() => inBoth('update items set id = 2')), 'completed')
  assert.deepEqual(await inBoth('select id from items'), [{ id: 1 }, { id: 1 }])

  const withSchemaChange = () =>
    inBoth('update items set id = 3').then(() => sql('alter table items alter id type bigint'))
  assert.equal(await backtrackAcross(withSchemaChange), 'failed')
  assert.deepEqual(await inBoth('select id::int from items'), [{ id: 3 }, { id: 3 }])
  assert.deepEqual(
    (await rds.describeDBClusterBacktracks(shop)).DBClusterBacktracks?.map((one) => one.Status),
    ['failed', 'completed'],
  )
  await assertAllEqual(cluster)
})

test('a snapshot is a base backup that the command in the error message restores', { skip }, async () => {
  const [first, second] = ['first', 'second'].map((DBClusterSnapshotIdentifier) => ({ DBClusterSnapshotIdentifier }))
  assert(first && second)
  for (const snapshot of [first, second]) await rds.createDBClusterSnapshot({ ...shop, ...snapshot })
  assert.equal(await codeOf(rds.createDBClusterSnapshot({ ...shop, ...first })), 'DBClusterSnapshotAlreadyExistsFault')
  await waitUntilDBClusterSnapshotAvailable(waiting(rds), shop)
  await rds.describeDBClusterSnapshotAttributes(first)
  await rds.deleteDBClusterSnapshot(first)
  await waitUntilDBClusterSnapshotDeleted(waiting(rds), first)
  assert.equal(readdirSync(join(backups, 'copies')).length, 1)

  const message = await rds
    .restoreDBClusterFromSnapshot({
      DBClusterIdentifier: 'copy',
      SnapshotIdentifier: 'second',
      Engine: 'aurora-postgresql',
    })
    .then(() => '', String)
  const words = /"allwrite (restore .*) DIR"/.exec(message)?.[1]?.split(' ') ?? assert.fail(message)
  const restored = await run(allwriteBin, [...words, join(root, 'restored'), '--nodes', '1'])
  assert.equal(restored.code, 0, restored.stderr)

  rmSync(join(backups, 'copies'), { recursive: true })
  assert.equal((await rds.describeDBClusterSnapshots(second)).DBClusterSnapshots?.[0]?.Status, 'failed')
  await rds.deleteDBClusterSnapshot(second)
})

test('the AWS CLI operates the cluster', { skip: skip || needsPackages(awsCli) }, async () => {
  writeFileSync(
    join(root, 'admin.json'),
    JSON.stringify({ Statement: { Effect: 'Allow', Action: 'rds:*', Resource: '*' } }),
  )
  const words = 'allwrite key create admin --policy admin.json'.split(' ').slice(1)
  const printed = await run(allwriteBin, [...words, '--data', cluster.dir], { cwd: root })
  const [accessKeyId = '', secretAccessKey = ''] = printed.stdout.match(/(?<=^\w+=).+/gm) ?? []
  secrets.push(secretAccessKey)
  const aws = async (line: string): Promise<string> => {
    const { code, stdout, stderr } = await runAws(line, awsEnv(access.http, { accessKeyId, secretAccessKey }))
    assert.equal(code, 0, stderr)
    return stdout
  }
  assert.match(await aws('aws sts get-caller-identity'), /:user\/admin"/)
  assert.equal(JSON.parse(await aws('aws rds describe-db-clusters')).DBClusters[0].DBClusterMembers.length, 2)
  await aws(
    'aws rds create-db-instance --db-cluster-identifier shop --db-instance-identifier shop-3 --engine aurora-postgresql --db-instance-class db.any',
  )
  // The CLI's waiters poll only every 30 s.
  await waitUntilDBInstanceAvailable(waiting(rds), { DBInstanceIdentifier: 'shop-3' })
  await aws('aws rds wait db-instance-available --db-instance-identifier shop-3')
  await aws('aws rds failover-db-cluster --db-cluster-identifier shop --target-db-instance-identifier shop-3')
  assert.deepEqual(await writers(), ['shop-3'])
  await aws('aws rds delete-db-instance --db-instance-identifier shop-3')
  await waitUntilDBInstanceDeleted(waiting(rds), { DBInstanceIdentifier: 'shop-3' })
  await aws('aws rds wait db-instance-deleted --db-instance-identifier shop-3')
  await assert.rejects(aws('aws rds delete-db-cluster --db-cluster-identifier shop'), /InvalidAction.*allwrite stop/)
})

test('the cluster reboots and stops, and only the root key can start it', { skip }, async () => {
  const operator = rdsClient(access.http, await createKey('all', { Effect: 'Allow', Action: '*', Resource: '*' }))
  const pids = async () => (await cluster.status()).map(({ postgresPid }) => postgresPid)
  const earlier = await pids()
  assert.equal((await operator.rebootDBCluster(shop)).DBCluster?.Status, 'rebooting')
  await clusterIs('available')
  assert((await pids()).every((pid) => !earlier.includes(pid)))
  assert.equal((await operator.stopDBCluster(shop)).DBCluster?.Status, 'stopping')
  await clusterIs('stopped')
  await assert.rejects(operator.startDBCluster(shop), { Code: 'ServiceUnavailable', message: /root access key/ })
  await rds.startDBCluster(shop)
  await clusterIs('available')
  assert.equal((await sql('select from items')).length, 1)
})

test('the last instance cannot be deleted, even by concurrent requests', { skip }, async () => {
  const codes = await Promise.all(['n1', 'n2'].map((id) => codeOf(rds.deleteDBInstance({ DBInstanceIdentifier: id }))))
  assert.deepEqual(new Set(codes), new Set(['ok', 'InvalidDBClusterStateFault']))
  await until('one instance is left', async () => (await instanceIds())?.length === 1, poll)
})

test('the master password changes, and no secret appears in a log or in the stored state', { skip }, async () => {
  writeFileSync(join(cluster.dir, 'postgresql.conf'), `log_statement = 'all'\n`)
  await cluster.command(['reload'])
  for (const password of ['first pässword & more', 'second pässword & more']) {
    secrets.push(password)
    await rds.modifyDBCluster({
      ...shop,
      MasterUserPassword: password,
      DeletionProtection: true,
      VpcSecurityGroupIds: ['sg-1'],
    })
    await sql('select', { password })
  }
  assert.equal(await outcomeOf(sql('select')), '28P01')
  const files = readdirSync(cluster.dir, { recursive: true, encoding: 'utf8' }).filter((path) =>
    /\.log$|^rds\.json$/.test(path),
  )
  const texts = files.map((path) => readFileSync(join(cluster.dir, path), 'utf8'))
  for (const secret of secrets) assert(!texts.some((text) => text.includes(secret)), secret)
})
