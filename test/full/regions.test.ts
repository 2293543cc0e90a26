/**
 * Two regions with one machine each, 80 ms apart: local writes, switchover, failover and the RPO bound.
 */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { after, afterEach, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { suite } from '#testing/chaos/suite.ts'
import type { Target } from '#testing/chaos/run.ts'
import { insertedIds } from '#testing/change-consumer.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { describeErrors, longestGap, startLoad, type Load } from '#testing/load.ts'
import { signal } from '#testing/processes.ts'
import { assertWrittenExactlyOnce, comparableCluster, type Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, type TestBed } from '#testing/test-bed/network-namespaces.ts'
import { readRegionsStatus, startRegions, type RegionsCluster } from '#testing/test-bed/regions.ts'
import { testSeconds, until } from '#testing/wait.ts'
import { runOn } from '../chaos/chaos.ts'
import { assertPresentOrReported, epochOf, localStateOf, primaryOf, registryOf } from './regions-checks.ts'
import { waitForWrites, waitUntilSettled } from './regions-checks.ts'

const skip = needsCluster || needsTestBed
if (skip === false) enterTestBed()
const options = { skip, timeout: 900_000 }
/** For tests that restart a machine once for each step. */
const slow = { skip, timeout: 2_400_000 }

let bed: TestBed
let regions: RegionsCluster
let machines: readonly Machine[]
let load: Load | undefined

before(async () => {
  if (skip !== false) return
  bed = createTestBed(2)
  regions = await startRegions(bed, ['us', 'eu'])
  ;({ machines } = regions)
})
afterEach(async () => {
  bed?.heal()
  await load?.stop()
})
after(() => regions?.[Symbol.asyncDispose]())

const regionOf = ({ node }: Machine): string => (node === 1 ? 'us' : 'eu')
/** Returns the machine of the primary region, and then the other. */
const roles = (): readonly [Machine, Machine] =>
  primaryOf(machines[0]!) === 'us' ? [machines[0]!, machines[1]!] : [machines[1]!, machines[0]!]
const switchOver = (at: Machine, to: Machine) => at.cluster.command(['region', 'switchover', regionOf(to)])
const failOver = (to: Machine) => to.cluster.command(['region', 'failover', regionOf(to), '--allow-data-loss'])
/** Writes to the cluster endpoints. A row's `node` is then the number of the machine that acknowledged it. */
const write = (): Load =>
  (load = startLoad(
    machines.map(({ cluster }) => cluster.url),
    1,
  ))

/** Sends SIGKILL to all processes of the machine as soon as `hasHappened`. */
const killWhen = async ({ cluster }: Machine, step: string, hasHappened: () => boolean): Promise<void> => {
  await until(step, hasHappened, { everyMs: 1, msMax: 90_000 })
  signal(cluster.pid, 'SIGKILL')
  await cluster.killEverything()
}

test('a secondary region writes and changes the schema, and the cluster needs no etcd', options, async () => {
  const [primary, secondary] = roles()
  await withClient(secondary.cluster.url, (client) =>
    client.query('create table far (id serial primary key); insert into far default values'),
  )
  const writes = write()
  await waitForWrites(writes)
  await writes.stop()
  await assertWrittenExactlyOnce(machines, writes)
  assert.equal((await withClient(primary.nodeUrl, (client) => client.query('select from far'))).rowCount, 1)
  for (const { cluster } of machines) assert.equal(existsSync(join(cluster.dir, 'etcd')), false)
})

test('a region command with bad input gets a clear error and changes nothing', options, async () => {
  const [primary, secondary] = roles()
  const before = registryOf(primary)
  const run = (...words: string[]) => secondary.cluster.command(['region', ...words])
  await assert.rejects(run('switchover', 'mars'), /there is no region "mars"[^]*us, eu/)
  await assert.rejects(run('rpo', '1s'), /at least 2 s/)
  await assert.rejects(run('failover', regionOf(primary), '--allow-data-loss'), /already the primary region/)
  await assert.rejects(failOver(secondary), /primary region "\w+" is available[^]*region switchover/)
  await secondary.cluster.command(['kill', `n${secondary.node}`])
  await assert.rejects(switchOver(primary, secondary), /no node of that region is serving/)
  await secondary.cluster.command(['start', `n${secondary.node}`])
  regions.cutOff(regionOf(secondary))
  assert.match(
    await run('failover', regionOf(secondary)),
    /up to position \d+[^]*No response from m\d[^]*Nothing was changed/,
  )
  await assert.rejects(switchOver(primary, secondary), /m\d in that region is not following/)
  bed.heal()
  await waitUntilSettled(machines)
  for (const machine of machines) assert.deepEqual(registryOf(machine), before)
})

const readSlot = ({ cluster }: Machine) =>
  withClient(cluster.url, (client) => client.query(`select data from pg_logical_slot_get_changes('feed', null, null)`))

test('a slot continues in the other region after a switchover', options, async () => {
  const [us, eu] = roles()
  const exec = ({ cluster }: Machine, sql: string) => withClient(cluster.url, (client) => client.query(sql))
  await exec(us, 'create table fed (id int primary key)')
  await exec(us, `select pg_create_logical_replication_slot('feed', 'test_decoding')`)
  const changes: string[] = []
  for (const [id, [from, to]] of [[us, eu] as const, [eu, us] as const].entries()) {
    await exec(from, `insert into fed values (${id})`)
    await switchOver(from, to)
    await waitUntilSettled(machines)
    changes.push(...(await readSlot(to)).rows.map(({ data }) => data))
  }
  assert.deepEqual(insertedIds([{ changes }], 'fed'), [0, 1])
})

test('the drill and the recovery in the manual work as printed', options, async () => {
  const [us, eu] = roles()
  const type = ({ cluster }: Machine, line: string) => cluster.command(line.split(' ').slice(1))
  await type(us, 'allwrite region switchover eu')
  await type(us, 'allwrite region switchover us')
  await type(eu, 'allwrite region rpo 20s')
  await type(eu, 'allwrite region rpo off')
  await us.cluster.killEverything()
  assert.match(
    await type(eu, 'allwrite region failover eu'),
    /Nothing was changed. To fail over, add --allow-data-loss/,
  )
  await type(eu, 'allwrite region failover eu --allow-data-loss')
  await withClient(eu.cluster.pinnedUrl, (client) => client.query("insert into load (id, node) values ('drill', 0)"))
  await us.cluster.restart()
  assert.equal(primaryOf(us), 'eu', 'the old primary learns of the failover before it serves')
  await waitUntilSettled(machines)
  await type(us, 'allwrite region lost')
  JSON.parse(await type(us, 'allwrite region lost --json'))
  assert.equal(await outcomeOf(readSlot(eu)), '55000', 'a consumer may have seen commits that the failover has lost')
  await withClient(eu.cluster.url, (client) => client.query(`select pg_drop_replication_slot('feed')`))
  await assertAllEqual(comparableCluster(machines), 120_000)
})

test(
  'ten switchovers under load lose and double nothing, fail no statement and restart no node',
  options,
  async (context) => {
    const agents = async () => (await readRegionsStatus(machines[0]!)).nodes.map(({ agentPid }) => agentPid)
    const before = await agents()
    const writes = (load = startLoad(
      [...machines.map(({ cluster }) => cluster.url), machines[0]!.cluster.pinnedUrl],
      1,
    ))
    await waitForWrites(writes)
    // On a busy host, a writer's first login can time out.
    const loginErrors = describeErrors(writes)
    const began = performance.now()
    for (let round = 0; round < 10; round++) {
      const [, target] = roles()
      await switchOver(machines[Math.floor(round / 2) % 2]!, target)
      await waitForWrites(writes)
      assert.deepEqual(machines.map(primaryOf), [regionOf(target), regionOf(target)])
    }
    context.diagnostic(`longest pause: ${Math.round(longestGap(writes, [1, 2, 3], began, performance.now()))} ms`)
    await writes.stop()
    assert.equal(describeErrors(writes), loginErrors)
    await assertWrittenExactlyOnce(machines, writes)
    assert.deepEqual(await agents(), before)
  },
)

test(
  'after a failover, each acknowledged write is present or reported, and the old primary rejoins by itself',
  options,
  async (context) => {
    const [primary, target] = roles()
    const writes = write()
    await waitForWrites(writes)
    regions.cutOff(regionOf(primary))
    await waitForWrites(writes, [primary.node])
    const began = performance.now()
    await failOver(target)
    await waitForWrites(writes, [target.node])
    context.diagnostic(`writes resumed ${Math.round(performance.now() - began)} ms after the command`)
    bed.heal()
    await waitUntilSettled(machines)
    await waitForWrites(writes)
    await writes.stop()
    const lost = await assertPresentOrReported(machines, writes)
    assert.deepEqual([...new Set(lost.map(({ node }) => node))], [primary.node], 'only the old primary loses writes')
    assert.deepEqual(machines.map(primaryOf), [regionOf(target), regionOf(target)])
  },
)

test('with the RPO bound, the old primary stops before the new one acknowledges a write', options, async (context) => {
  const [primary, target] = roles()
  await target.cluster.command(['region', 'rpo', '5s'])
  const writes = write()
  await waitForWrites(writes)
  regions.cutOff(regionOf(primary))
  await failOver(target)
  await waitForWrites(writes, [target.node])
  const healedAt = performance.now()
  bed.heal()
  await waitUntilSettled(machines)
  await writes.stop()
  const lost = (await assertPresentOrReported(machines, writes)).map(({ at }) => at)
  const times = (machine: Machine) =>
    writes.acknowledged.flatMap(({ node, at }) => (node === machine.node && at < healedAt ? at : []))
  const span = lost.at(-1)! - lost[0]!
  context.diagnostic(`the lost commits span ${Math.round(span)} ms`)
  assert(span <= 6_000, `the lost commits span ${span} ms`)
  // Replies that were in flight at the cut may arrive just after the first lost commit.
  const resumed = times(target).find((at) => at > lost[0]! + 2_000)
  assert(resumed !== undefined && times(primary).at(-1)! < resumed, 'both regions acknowledged writes at once')

  await until('the bound applies again', () => registryOf(target).isRpoSuspended === undefined)
  await primary.cluster.stop()
  const insert = (client: { query(text: string): Promise<unknown> }) =>
    client.query('insert into load (id, node) values (gen_random_uuid(), 0)')
  await withClient(target.cluster.url, async (client) => {
    let waiting = insert(client)
    while (await Promise.race([waiting.then(() => true), delay(3_000, false)])) waiting = insert(client)
    await target.cluster.command(['region', 'rpo', 'off'])
    await waiting
  })
  await primary.cluster.restart()
  await waitUntilSettled(machines)
})

test('a switchover finishes without loss if either machine is killed at any step', slow, async (context) => {
  const steps: Record<string, (from: Machine, to: Machine, next: number) => boolean> = {
    'the journal is sealed': (from, _, next) =>
      registryOf(from).handover !== undefined || epochOf(registryOf(from)) === next,
    'the target has recorded the epoch': (_, to, next) => epochOf(registryOf(to)) === next,
    'the old primary has learned the epoch': (from, _, next) => epochOf(registryOf(from)) === next,
  }
  for (const [step, hasHappened] of Object.entries(steps)) {
    for (const side of [0, 1] as const)
      await context.test(`the ${side === 0 ? 'old primary' : 'target'} is killed when ${step}`, async () => {
        const writes = write()
        await waitForWrites(writes)
        const [from, to] = roles()
        const [victim, next] = [roles()[side], epochOf(registryOf(from)) + 1]
        const interrupted = switchOver(victim, to).catch(() => undefined)
        await killWhen(victim, step, () => hasHappened(from, to, next))
        await interrupted
        await victim.cluster.restart()
        await switchOver(victim, to)
        await waitUntilSettled(machines)
        assert.deepEqual([primaryOf(from), epochOf(registryOf(from))], [regionOf(to), next])
        await waitForWrites(writes)
        await writes.stop()
        await assertWrittenExactlyOnce(machines, writes)
      })
  }
})

test('a failover ends correctly if either machine is killed at any step', slow, async (context) => {
  const steps: readonly (readonly [string, 'target' | 'old primary', (machine: Machine, next: number) => boolean])[] = [
    [
      'has promised',
      'target',
      (machine, next) => localStateOf(machine).promise !== undefined || epochOf(registryOf(machine)) === next,
    ],
    ['has recorded the epoch', 'target', (machine, next) => epochOf(registryOf(machine)) === next],
    ['has converted its journal', 'target', (machine, next) => epochOf(localStateOf(machine)) === next],
    ['has learned the epoch', 'old primary', (machine, next) => epochOf(registryOf(machine)) === next],
    [
      'has moved its journal',
      'old primary',
      ({ cluster }, next) => existsSync(join(cluster.dir, 'lost', String(next - 1))),
    ],
  ]
  for (const [step, who, hasHappened] of steps)
    await context.test(`the ${who} is killed when it ${step}`, async () => {
      const [primary, target] = roles()
      const next = epochOf(registryOf(primary)) + 1
      const writes = write()
      await waitForWrites(writes)
      regions.cutOff(regionOf(primary))
      await waitForWrites(writes, [primary.node])
      await withClient(primary.nodeUrl, (client) => client.query('select 1'))
      const victim = who === 'target' ? target : primary
      const first = failOver(target).catch(() => undefined)
      if (who === 'old primary') {
        await first
        bed.heal()
      }
      await killWhen(victim, `the ${who} ${step}`, () => hasHappened(victim, next))
      await first
      // Until the failover is repeated, the target's node may be unable to start.
      const restarted = victim.cluster.restart()
      await until(
        'the failover is repeated',
        () =>
          failOver(target).then(
            () => true,
            () => false,
          ),
        { msMax: 120_000, everyMs: 500 },
      )
      bed.heal()
      await restarted
      await waitUntilSettled(machines)
      await waitForWrites(writes)
      await writes.stop()
      const lost = await assertPresentOrReported(machines, writes)
      assert.deepEqual([...new Set(lost.map(({ node }) => node))], [primary.node])
      assert.deepEqual([primaryOf(primary), epochOf(registryOf(primary))], [regionOf(target), next])
    })
})

for (const name of ['list-append', 'bank'] as const) {
  test(`${name} has no anomaly across switchovers and partitions between the regions`, options, async (context) => {
    const target: Target = {
      urls: machines.map(({ cluster }) => cluster.url),
      sessionsEach: 2,
      compare: comparableCluster(machines),
      heal: () => waitUntilSettled(machines),
      async strike(random, stopping) {
        while (!stopping.aborted) {
          const [primary, secondary] = roles()
          if (random.chance(0.5)) bed.cut(primary.host, secondary.host)
          else bed.cut(secondary.host, primary.host)
          await delay(random.int(5_000))
          bed.heal()
          await until(
            'a switchover succeeds',
            () =>
              switchOver(primary, secondary).then(
                () => true,
                () => false,
              ),
            { msMax: 90_000 },
          )
          await waitUntilSettled(machines)
        }
        return []
      },
    }
    await runOn(context, target, suite[name](), { seconds: testSeconds(25), faultEveryMs: undefined })
  })
}

test('after "recover", a machine of a secondary region is a cluster of its own', options, async () => {
  const [primary, secondary] = roles()
  const count = async () => (await withClient(secondary.nodeUrl, (client) => client.query('select from load'))).rowCount
  const before = await count()
  await primary.cluster.stop()
  await secondary.cluster.stop()
  await secondary.cluster.command(['recover', '--for-good'])
  await secondary.cluster.restart()
  await withClient(secondary.cluster.url, (client) => client.query("insert into load (id, node) values ('alone', 0)"))
  assert.equal(await count(), before! + 1)
})
