/** Three machines, and a remote proxy on a fourth host. The tests share them and run in order. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { installCopy } from '#testing/releases.ts'
import { createProxyArgs, startRemoteProxy, type TestProxy } from '#testing/remote-proxy.ts'
import {
  powerOff,
  startMachine,
  waitForAllMachinesServing,
  waitForVotingMembers,
  type Machine,
} from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, type TestBed } from '#testing/test-bed/network-namespaces.ts'
import { until } from '#testing/wait.ts'

enterTestBed()

const skip = needsCluster || needsEtcd || needsTestBed
const options = { skip, timeout: 600_000 }
const folder = mkdtempSync(join(tmpdir(), 'allwrite-release-'))
const machines: Machine[] = []
let bed: TestBed
let proxy: TestProxy
let url: string

const m = (number: number): Machine => machines[number - 1] ?? assert.fail(`m${number} was not started`)
const makeWriteNode = ({ cluster, node }: Machine) => cluster.command(['write-node', `n${node}`])
const writeNode = async (): Promise<string> =>
  JSON.parse(await m(2).cluster.command(['status', '--json'])).writeNodes[0].node

async function settle(): Promise<void> {
  await waitForAllMachinesServing(machines)
  const hasAllMembers = async (): Promise<boolean> => {
    const status = JSON.parse(await m(2).cluster.command(['status', '--json']))
    return status.machines.every(({ etcd }: { readonly etcd?: string }) => etcd === 'up')
  }
  await until('all etcd members are up', hasAllMembers, { msMax: 120_000, everyMs: 500 })
}

/**
 * Runs clients that never retry or reconnect. Each checks its session's state, and that each of its commits took effect exactly once.
 * @param fault gets a function that waits until every client has committed again
 */
async function withSessions(fault: (progress: () => Promise<unknown>) => Promise<void>): Promise<void> {
  await withClient(url, (client) => client.query('update counters set n = 0'))
  const counts = [0, 0, 0, 0]
  const errors: unknown[] = []
  const stop = new AbortController()
  const work = async (id: number): Promise<void> => {
    const [client, reader] = await Promise.all([connectTo(url), connectTo(proxy.urlFor(m(1).cluster, 1))])
    await using _ = { [Symbol.asyncDispose]: async () => void (await Promise.all([client.end(), reader.end()])) }
    await client.query(`set app.id = ${id}`)
    const text = `update counters set n = n + 1 where id = current_setting('app.id')::int`
    for (let n = 1; !stop.signal.aborted; n++) {
      if (id % 2 === 1) await client.query('begin')
      await client.query({ name: 'count', text })
      await delay(50)
      if (id % 2 === 1) await client.query('commit')
      assert.deepEqual((await reader.query('select n from counters where id = $1', [id])).rows, [{ n }])
      counts[id] = n
    }
  }
  const clients = counts.map((_, id) => work(id).catch((thrown: unknown) => errors.push(thrown)))
  const progress = async (): Promise<void> => {
    const wanted = counts.map((count) => count + 5)
    await until('all clients commit', () => errors.length > 0 || counts.every((count, id) => count >= wanted[id]!), {
      msMax: 90_000,
    })
    assert.deepEqual(errors.map(String), [], `${errors.join('\n')}\n${proxy.output}`)
  }
  try {
    await progress()
    await fault(progress)
    await progress()
  } finally {
    stop.abort()
    bed.heal()
    await Promise.all(clients)
  }
}

before(async () => {
  if (skip !== false) return
  bed = createTestBed(4)
  machines.push(await startMachine(bed.hosts[0]!, 1))
  // The proxy's peer list has only the first machine.
  proxy = await startRemoteProxy(await createProxyArgs(m(1).cluster, 'app'), bed.hosts[3])
  url = proxy.urlFor(m(1).cluster)
  await proxy.waitFor()
  await withClient(url, (client) =>
    client.query(
      'create table counters (id int primary key, n int); insert into counters select generate_series(0, 3)',
    ),
  )
  for (const host of bed.hosts.slice(1, 3)) machines.push(await startMachine(host, host.number, m(1)))
  await waitForVotingMembers(machines)
  await settle()
})
after(async () => {
  await proxy?.[Symbol.asyncDispose]()
  for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
  rmSync(folder, { recursive: true, force: true })
})

test('clients keep their sessions and see no error while each machine is powered off in turn', options, () =>
  withSessions(async (progress) => {
    for (const machine of machines) {
      await makeWriteNode(machine)
      await progress()
      await powerOff(bed, machine)
      await progress()
      bed.heal()
      await machine.cluster.restart()
      await settle()
    }
  }),
)

test('clients keep their sessions and see no error during a rolling upgrade', options, () =>
  withSessions(async (progress) => {
    const bin = installCopy(folder)
    for (const machine of machines) {
      await makeWriteNode(machine)
      await machine.cluster.upgradeOnline(bin)
      await settle()
      await progress()
    }
  }),
)

test('clients leave a write node that reaches the proxy, but not the other machines', options, () =>
  withSessions(async (progress) => {
    await makeWriteNode(m(1))
    for (const { host } of [m(2), m(3)]) {
      bed.cut(host, m(1).host)
      bed.cut(m(1).host, host)
    }
    await progress()
    bed.heal()
    await settle()
  }),
)

test('a proxy that cannot reach the write node uses it through another machine', options, () =>
  withSessions(async (progress) => {
    await makeWriteNode(m(1))
    await progress()
    bed.cut(bed.hosts[3]!, m(1).host)
    await progress()
    assert.equal(await writeNode(), 'n1')
  }),
)

test('a proxy that is cut off fails readiness, loses its locks, and moves no write node', options, async () => {
  await makeWriteNode(m(3))
  const client = await connectTo(url)
  await client.query('select pg_advisory_lock(1)')
  const ended = once(client, 'error')
  bed.partition(bed.hosts[3]!)
  await Promise.all([ended, proxy.waitFor(/could not use any machine/)])
  await withClient(m(2).cluster.url, (other) => other.query('select pg_advisory_xact_lock(1)'))
  bed.heal()
  await proxy.waitFor()
  await withClient(url, (other) => other.query('update counters set n = 0'))
  assert.equal(await writeNode(), 'n3')
})

test(
  'after a recovery, a proxy ends its sessions and follows the later generation, although the stale pair serves',
  options,
  async () => {
    const client = await connectTo(url)
    const ended = once(client, 'error')
    const { host, cluster } = m(3)
    await makeWriteNode(m(1))
    await cluster.stop()
    for (const stale of [m(1), m(2)]) {
      bed.cut(host, stale.host)
      bed.cut(stale.host, host)
    }
    await client.query('update counters set n = -1')
    await cluster.command(['recover', '--for-good'], 200_000)
    await cluster.restart()
    assert.equal((await ended)[0].code, '57P01')
    await proxy.waitFor()
    const read = async (at: string) =>
      (await withClient(at, (one) => one.query('select min(n) from counters'))).rows[0].min
    assert.deepEqual([await read(url), await read(m(1).cluster.url)], [0, -1])
    await powerOff(bed, m(3))
    await proxy.waitFor(/the machine has missed a recovery/)
    await assert.rejects(read(url))
  },
)
