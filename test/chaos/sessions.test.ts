/**
 * Runs a leader election, a job queue with listeners and a change consumer through two remote proxies, while the write node of three
 * machines is killed, powered off and moved, and its link breaks (G70).
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { consumeChanges, insertedIds } from '#testing/change-consumer.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { processesOf, signal } from '#testing/processes.ts'
import { createProxyArgs, startRemoteProxy } from '#testing/remote-proxy.ts'
import { runSize } from '#testing/run-size.ts'
import {
  comparableCluster,
  powerOff,
  powerOn,
  startThreeMachines,
  waitForFullHealth,
  type Machine,
} from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { until } from '#testing/wait.ts'

enterTestBed()

const faults = runSize({ full: 4, release: 30 })
const patiently = { msMax: 120_000 }

async function killAgent({ cluster, node }: Machine): Promise<void> {
  const agentPid = async () => (await cluster.status()).find(({ id }) => id === `n${node}`)?.agentPid
  const killed = (await agentPid()) ?? assert.fail(`n${node} has no agent`)
  signal(killed, 'SIGKILL')
  await until('the kill is noticed', async () => (await agentPid()) !== killed)
}

/** If a node commits after its connection has broken, the client learns of that commit without a result. */
async function commit(client: Client, sql: string, values?: unknown[]): Promise<void> {
  await client.query(sql, values).catch((error: unknown) => {
    if (Reflect.get(Object(error), 'detail') !== 'The transaction is committed.') throw error
  })
}

/** Closes the proxies' connections to a node that keeps running. */
function killLink({ cluster }: Machine): void {
  for (const { pid, command } of processesOf(cluster.dir)) if (command.includes('main/link.js')) signal(pid, 'SIGKILL')
}

test(
  `${faults} kills and power-offs lose no session, elect no second leader, and lose or repeat no event`,
  { skip: needsCluster || needsEtcd || needsTestBed, timeout: 300_000 + faults * 120_000 },
  async () => {
    await using stack = new AsyncDisposableStack()
    const bed = createTestBed(5)
    const machines = await startThreeMachines(bed, stack)
    const args = await createProxyArgs(machines[0]!.cluster, 'app')
    const proxies = await Array.fromAsync(bed.hosts.slice(3), async (host) =>
      stack.use(await startRemoteProxy(args, host)),
    )
    for (const proxy of proxies) await proxy.waitFor()
    const urls = proxies.map((proxy) => proxy.urlFor(machines[0]!.cluster))
    const random = createRandom(testSeed())
    const problems: string[] = []
    let opened = 0
    const open = async (): Promise<Client> => {
      const client = await connectTo(urls[opened++ % 2]!)
      client.on('error', (error) => problems.push(`a session ended: ${error.message} ${Reflect.get(error, 'detail')}`))
      return stack.adopt(client, () => void client.connection.stream.destroy())
    }
    const run = { isOver: false, leaders: 0, terms: 0 }
    const repeat = async (step: () => Promise<unknown>): Promise<void> => {
      try {
        while (!run.isOver) await step()
      } catch (error) {
        problems.push(`${String(error)} ${Reflect.get(Object(error), 'detail')}`)
      }
    }

    const producer = await open()
    await producer.query('create table job (id int primary key, worker int)')
    await producer.query(`select pg_create_logical_replication_slot('jobs', 'test_decoding')`)
    const consumer = stack.use(consumeChanges(urls, 'jobs'))
    const heard: string[][] = []
    for (const listener of [await open(), await open()]) {
      const events: string[] = []
      heard.push(events)
      listener.on('notification', ({ channel, payload }) => events.push(`${channel} ${payload}`))
      await listener.query('listen jobs; listen wake')
    }
    const sent: string[] = []
    let jobs = 0
    // The payloads of `wake` are equal, so only their number shows a repeat. PostgreSQL merges those of one transaction.
    const produce = async (): Promise<void> => {
      const id = jobs++
      await commit(
        producer,
        `with added as (insert into job values ($1) returning id)
       select pg_notify('jobs', id::text), pg_notify('wake', ''), pg_notify('wake', ''), pg_notify('other', '') from added`,
        [id],
      )
      sent.push(`jobs ${id}`, 'wake ')
      await delay(20)
    }

    const candidate = async (number: number): Promise<() => Promise<void>> => {
      const [client, own] = [await open(), random.fork()]
      await client.query(
        'prepare work (int) as update job set worker = $1 where id = (select min(id) from job where worker is null)',
      )
      return async () => {
        await client.query('select pg_advisory_lock(1)')
        if (++run.leaders > 1) problems.push('there are two leaders')
        run.terms++
        for (let left = own.int(20); left > 0; left--) {
          await commit(client, `execute work (${number})`)
          await delay(own.int(30))
        }
        run.leaders--
        assert.deepEqual((await client.query('select pg_advisory_unlock(1) as released')).rows, [{ released: true }])
      }
    }

    const loops = [produce, await candidate(1), await candidate(2), await candidate(3)].map(repeat)
    const observer = await open()
    const writeNode = async (): Promise<Machine> =>
      machines[(await observer.query('select node from allwrite.node')).rows[0].node - 1]!
    const nextLeader = async (): Promise<void> => {
      const { terms } = run
      await until('a new leader is elected', () => run.terms > terms + 1 || problems.length > 0, patiently)
      assert.deepEqual(problems, [], [...problems, ...proxies.map(({ output }) => output)].join('\n'))
    }
    for (let fault = 0; fault < faults; fault++) {
      if (fault % 4 >= 2) {
        const { cluster, node } = random.pick(machines)
        await cluster.command(['write-node', `n${node}`])
        await nextLeader()
      } else if (fault % 4 === 1) {
        killLink(await writeNode())
        await nextLeader()
        await waitForFullHealth(machines)
      }
      await delay(random.int(500))
      const [machine, losesPower] = [await writeNode(), fault % 2 === 1]
      console.log(`fault ${fault + 1}: n${machine.node} ${losesPower ? 'loses power' : 'is killed'}`)
      await (losesPower ? powerOff(bed, machine) : killAgent(machine))
      await nextLeader()
      if (losesPower) await powerOn(bed, machine)
      await waitForFullHealth(machines)
    }
    console.log(`${run.terms} terms, ${jobs} jobs`)
    run.isOver = true
    assert.deepEqual(problems, [])
    await Promise.all(loops)
    assert.deepEqual(problems, [])
    for (const events of heard) {
      await until('the last event arrives', () => events.includes(`jobs ${jobs - 1}`) && events.at(-1) === 'wake ')
      assert.deepEqual(events, sent)
    }
    const consumed = (): number[] => insertedIds(consumer.transactions, 'job')
    await until('the last change arrives', () => consumed().at(-1) === jobs - 1, patiently)
    assert.deepEqual(
      consumed(),
      Array.from({ length: jobs }, (_, id) => id),
    )
    await assertAllEqual(comparableCluster(machines), patiently.msMax)
  },
)
