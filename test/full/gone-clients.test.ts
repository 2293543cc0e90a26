/** The advisory lock of a client that has gone is soon free, and no other is (ADR 121). The tests share three machines and run in order. */
import assert from 'node:assert/strict'
import { after, afterEach, before, test, type TestContext } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { processesOf, signal } from '#testing/processes.ts'
import { createProxyArgs, startRemoteProxy } from '#testing/remote-proxy.ts'
import { powerOff, powerOn, startThreeMachines, waitForFullHealth, type Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, type TestBed } from '#testing/test-bed/network-namespaces.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

enterTestBed()

const skip = needsCluster || needsEtcd || needsTestBed
const options = { skip, timeout: 300_000 }
/** Less than the lease of a node. A busy host, or a third failover within a minute, can take more than the usual 3 s. */
const soonMs = 10_000
const stack = new AsyncDisposableStack()
const opened: Client[] = []
let bed: TestBed
let machines: readonly Machine[]
let key = 0

const m = (number: number): Machine => machines[number - 1]!
const makeWriteNode = ({ cluster, node }: Machine) => cluster.command(['write-node', `n${node}`])

async function open(url: string): Promise<Client> {
  const client = await connectTo(url)
  opened.push(client.on('error', () => undefined))
  return client
}

/** A client of the URL holds a new lock, and a client of the third machine waits for it. */
async function contend(url: string) {
  const [holder, waiter, events] = [await open(url), await open(m(3).cluster.url), [] as string[]]
  const lock = ++key
  await holder.query(`select pg_advisory_lock(${lock})`)
  holder.once('error', (error) => events.push(`holder gets ${Reflect.get(error, 'code')}`))
  const granted = waiter.query(`select pg_advisory_lock(${lock})`).then(() => events.push('waiter gets the lock'))
  const waits = `select from pg_locks where locktype = 'advisory' and objid = ${lock} and not granted`
  await until('the waiter waits', async () => (await holder.query(waits)).rowCount === 1)
  return { holder, events, granted, unlock: `select pg_advisory_unlock(${lock}) as held` }
}

async function assertFreed(context: TestContext, granted: Promise<unknown>, fault: () => unknown, msMax = soonMs) {
  const beganMs = performance.now()
  const [ms] = await Promise.all([granted.then(() => Math.round(performance.now() - beganMs)), fault()])
  context.diagnostic(`free after ${ms} ms`)
  assertInTime(context, ms < msMax, `the lock was free after ${ms} ms`)
}

async function assertKept({ holder, events, granted, unlock }: Awaited<ReturnType<typeof contend>>): Promise<void> {
  await holder.query('select')
  assert.deepEqual(events, [])
  assert.deepEqual((await holder.query(unlock)).rows, [{ held: true }])
  await granted
}

const pidsOf = ({ cluster }: Machine, program: RegExp): number[] =>
  processesOf(cluster.dir).flatMap(({ pid, command }) => (program.test(command) ? pid : []))

before(async () => {
  if (skip !== false) return
  bed = createTestBed(4)
  machines = await startThreeMachines(bed, stack)
})
afterEach(async () => {
  if (skip !== false) return
  for (const client of opened.splice(0)) client.connection.stream.destroy()
  bed.heal()
  await waitForFullHealth(machines)
})
after(() => stack.disposeAsync())

test('the lock of a client that dies is free at once', options, async (context) => {
  await makeWriteNode(m(2))
  const { holder, granted } = await contend(m(1).cluster.url)
  await assertFreed(context, granted, () => holder.connection.stream.destroy())
})

test('the locks of a proxy that is killed are soon free', options, async (context) => {
  const { granted } = await contend(m(1).cluster.url)
  await assertFreed(context, granted, () => pidsOf(m(1), /main\/proxy\.js/).map((pid) => signal(pid, 'SIGKILL')))
})

test('a holder keeps its lock and its PID if the link to its running node breaks', options, async () => {
  await makeWriteNode(m(3))
  const contest = await contend(m(1).cluster.url)
  const pid = async () => (await contest.holder.query('select pg_backend_pid()')).rows
  const before = await pid()
  const links = pidsOf(m(3), /main\/link\.js/)
  assert.notDeepEqual(links, [])
  for (const pid of links) signal(pid, 'SIGKILL')
  await runFor(4_000)
  assert.deepEqual(await pid(), before)
  await assertKept(contest)
})

test('a holder keeps its lock if that link breaks while its proxy is stalled', options, async () => {
  await makeWriteNode(m(3))
  const contest = await contend(m(1).cluster.url)
  const proxies = pidsOf(m(1), /main\/proxy\.js/)
  for (const pid of proxies) signal(pid, 'SIGSTOP')
  for (const pid of pidsOf(m(3), /main\/link\.js/)) signal(pid, 'SIGKILL')
  await runFor(4_000)
  for (const pid of proxies) signal(pid, 'SIGCONT')
  await assertKept(contest)
})

test('a lock that was released just before that link broke is soon free', options, async (context) => {
  await makeWriteNode(m(3))
  const [client, next, links] = [
    await open(m(1).cluster.url),
    await open(m(3).cluster.url),
    pidsOf(m(3), /main\/link\.js/),
  ]
  await client.query(`select pg_advisory_lock(${++key})`)
  await client.query(`select pg_advisory_unlock(${key})`)
  for (const pid of links) signal(pid, 'SIGKILL')
  await runFor(200)
  await assertFreed(context, next.query(`select pg_advisory_lock(${key})`), () => undefined)
})

for (const [writer, where] of [
  [1, 'its own machine'],
  [2, 'another machine'],
] as const) {
  test(
    `the locks of a proxy that loses power are soon free, with the write node on ${where}`,
    options,
    async (context) => {
      await makeWriteNode(m(writer))
      const [lost, kept] = [await contend(m(1).cluster.url), await contend(m(2).cluster.url)]
      await assertFreed(context, lost.granted, () => powerOff(bed, m(1)))
      await assertKept(kept)
      await powerOn(bed, m(1))
    },
  )

  test(
    `a partitioned proxy ends a holder before another gets its lock, with the write node on ${where}`,
    options,
    async (context) => {
      await makeWriteNode(m(writer))
      const { events, granted, holder } = await contend(m(1).cluster.url)
      const beganMs = performance.now()
      holder.once('error', () => context.diagnostic(`ended after ${Math.round(performance.now() - beganMs)} ms`))
      await assertFreed(context, granted, () => bed.partition(m(1).host))
      assert.deepEqual(events, ['holder gets 57P01', 'waiter gets the lock'])
    },
  )
}

test('a holder keeps its lock while its whole machine stalls, or reaches only one other', options, async () => {
  await makeWriteNode(m(3))
  const contest = await contend(m(1).cluster.url)
  const stalled = [m(1).cluster.pid, ...pidsOf(m(1), /./)]
  for (const pid of stalled) signal(pid, 'SIGSTOP')
  await runFor(4_000)
  for (const pid of stalled) signal(pid, 'SIGCONT')
  await waitForFullHealth(machines)
  bed.cut(m(1).host, m(2).host)
  await runFor(4_000)
  bed.heal()
  await assertKept(contest)
})

test(
  'the locks of a remote proxy are soon free if it is killed, and after its lease if its host loses power',
  options,
  async (context) => {
    const args = await createProxyArgs(m(1).cluster, 'app')
    for (const losesPower of [false, true]) {
      await using proxy = await startRemoteProxy(args, bed.hosts[3])
      await proxy.waitFor()
      const { granted } = await contend(proxy.urlFor(m(1).cluster))
      const fault = (): void => {
        if (losesPower) bed.unplug(bed.hosts[3]!)
        proxy.signal('SIGKILL')
      }
      await assertFreed(context, granted, fault, losesPower ? 10_000 + soonMs : soonMs)
    }
  },
)
