/** The RDS API of a cluster with two regions: shared state, switchover and failover. Both machines run on this host. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { RDS } from '@aws-sdk/client-rds'
import { awsCli, awsEnv, needsPackages, runAws } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { codeOf, rdsAccessOf, rdsClient, type RdsAccess } from './rds-client.ts'

const poll = { everyMs: 200, msMax: 180_000 }
let us: Cluster
let eu: Cluster
let access: RdsAccess
let inUs: RDS
let inEu: RDS

const reports = { DBClusterIdentifier: 'allwrite', DBClusterEndpointIdentifier: 'reports' }
const memberArn = (region: string): string => `arn:aws:rds:${region}:000000000000:cluster:allwrite`
const to = (region: string) => ({ GlobalClusterIdentifier: 'allwrite', TargetDbClusterIdentifier: memberArn(region) })
const sql = ({ url }: Cluster, text: string) => withClient(url, (client) => client.query(text))

const primaryIs = (region: string, rds: RDS) =>
  until(
    `${region} is the primary region`,
    async () => {
      const [{ Status, GlobalClusterMembers = [] } = {}] = (await rds.describeGlobalClusters({})).GlobalClusters ?? []
      const writers = GlobalClusterMembers.filter((one) => one.IsWriter).map((one) => one.DBClusterArn)
      return Status === 'available' && GlobalClusterMembers.length === 2 && writers.join() === memberArn(region)
    },
    poll,
  )

before(async () => {
  if (skip !== false) return
  us = await startCluster({ nodes: 1, fsync: true, room: 88, args: ['--region', 'us'] })
  access = await rdsAccessOf(us)
  inUs = rdsClient(access.http, access.aws)
  await inUs.createDBClusterEndpoint({ ...reports, EndpointType: 'READER' })
  await sql(us, 'create table items (id int primary key); insert into items values (1)')
  eu = await startCluster({ nodes: 1, room: 88, joins: us, args: ['--region', 'eu'] })
  inEu = rdsClient((await rdsAccessOf(eu)).http, access.aws)
})
after(async () => {
  await eu?.[Symbol.asyncDispose]()
  await us?.[Symbol.asyncDispose]()
})

test('all machines share the resources of the API', { skip }, async () => {
  const described = async (rds: RDS) => (await rds.describeDBClusterEndpoints(reports)).DBClusterEndpoints
  await until('eu has the endpoint', async () => (await described(inEu))?.[0]?.Status === 'available', poll)
  await inEu.deleteDBClusterEndpoint(reports)
  await until('us has deleted the endpoint', async () => (await described(inUs))?.length === 0, poll)
})

test('an invalid or unauthorized move is rejected, and changes nothing', { skip }, async () => {
  await primaryIs('us', inEu)
  const policy = JSON.stringify({ Statement: { Effect: 'Allow', Action: 'rds:Describe*', Resource: '*' } })
  const key = JSON.parse(await us.command(['key', 'create', 'viewer', '--json', '--policy', policy]))
  const viewer = rdsClient(access.http, { accessKeyId: key.AccessKeyId, secretAccessKey: key.SecretAccessKey })
  for (const [code, call] of [
    ['AccessDenied', () => viewer.switchoverGlobalCluster(to('eu'))],
    ['DBClusterNotFoundFault', () => inEu.switchoverGlobalCluster(to('asia'))],
    [
      'GlobalClusterNotFoundFault',
      () => inEu.switchoverGlobalCluster({ ...to('eu'), GlobalClusterIdentifier: 'other' }),
    ],
    [
      'InvalidParameterCombination',
      () => inEu.failoverGlobalCluster({ ...to('eu'), AllowDataLoss: true, Switchover: true }),
    ],
    ['InvalidGlobalClusterStateFault', () => inEu.failoverGlobalCluster({ ...to('eu'), AllowDataLoss: true })],
  ] as const)
    assert.equal(await codeOf(call()), code, String(call))
  for (const rds of [viewer, inEu]) await primaryIs('us', rds)
})

test('the AWS CLI switches over', { skip: skip || needsPackages(awsCli) }, async () => {
  for (const [action, region] of [
    ['switchover', 'eu'],
    ['failover', 'us'],
  ] as const) {
    const { code, stderr } = await runAws(
      `aws rds ${action}-global-cluster --global-cluster-identifier allwrite --target-db-cluster-identifier ${memberArn(region)}`,
      awsEnv(access.http, access.aws),
    )
    assert.equal(code, 0, stderr)
    for (const rds of [inUs, inEu]) await primaryIs(region, rds)
  }
})

test('a switchover reports its progress, and can be repeated', { skip }, async () => {
  assert.deepEqual((await inUs.switchoverGlobalCluster(to('eu'))).GlobalCluster?.FailoverState, {
    Status: 'switching-over',
    FromDbClusterArn: memberArn('us'),
    ToDbClusterArn: memberArn('eu'),
    IsDataLossAllowed: false,
  })
  for (const rds of [inUs, inEu]) await primaryIs('eu', rds)
  assert.equal((await inUs.switchoverGlobalCluster(to('eu'))).GlobalCluster?.Status, 'available')
  await sql(us, 'insert into items values (2)')
})

test('if the primary region is lost, only a failover with AllowDataLoss replaces it', { skip }, async () => {
  await eu.killEverything()
  const isLost = async () =>
    (await inUs.describeGlobalClusters({})).GlobalClusters?.[0]?.GlobalClusterMembers?.find((one) => one.IsWriter)
      ?.SynchronizationStatus === 'pending-resync'
  await until('the primary region is not connected', isLost, poll)
  assert.equal(await codeOf(inUs.failoverGlobalCluster(to('us'))), 'InvalidGlobalClusterStateFault')
  const { GlobalCluster } = await inUs.failoverGlobalCluster({ ...to('us'), AllowDataLoss: true })
  assert.deepEqual([GlobalCluster?.Status, GlobalCluster?.FailoverState?.IsDataLossAllowed], ['failing-over', true])
  await primaryIs('us', inUs)
  await untilSucceeds(
    'the new primary region accepts writes',
    () => sql(us, 'insert into items values (3) on conflict do nothing'),
    poll,
  )
  assert.equal((await sql(us, 'select from items')).rowCount, 3)
  await inUs.createDBClusterEndpoint({ ...reports, EndpointType: 'READER' })
})
