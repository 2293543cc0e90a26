/** Runs a leader election, a job queue with listeners and a change consumer through two proxies, while the write node is killed and moved (G70). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { consumeChanges, insertedIds } from '#testing/change-consumer.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { killWriteNode, moveWriteNode } from '#testing/faults.ts'
import { startProxy } from '#testing/proxy.ts'
import { runSize } from '#testing/run-size.ts'
import { until } from '#testing/wait.ts'

const kills = runSize({ full: 4, release: 30 })

test(
  `${kills} kills lose no session, elect no second leader, and lose or repeat no event`,
  { skip: needsCluster },
  async () => {
    await using cluster = await startCluster({ nodes: 3 })
    await using second = await startProxy(cluster, 'cluster')
    await using clients = new AsyncDisposableStack()
    const random = createRandom(testSeed())
    const problems: string[] = []
    let opened = 0
    const open = async (): Promise<Client> => {
      const client = await connectTo(opened++ % 2 === 0 ? cluster.url : second.url)
      client.on('error', (error) => problems.push(`a session ended: ${error.message} ${Reflect.get(error, 'detail')}`))
      return clients.adopt(client, () => client.end())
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
    const consumer = clients.use(consumeChanges([cluster.url, second.url], 'jobs'))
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
      await producer.query(
        `with added as (insert into job values ($1) returning id)
       select pg_notify('jobs', id::text), pg_notify('wake', ''), pg_notify('wake', ''), pg_notify('other', '') from added`,
        [id],
      )
      sent.push(`jobs ${id}`, 'wake ')
      await delay(5)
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
          assert.equal(await outcomeOf(client.query(`execute work (${number})`)), 'ok')
          await delay(own.int(30))
        }
        run.leaders--
        assert.deepEqual((await client.query('select pg_advisory_unlock(1) as released')).rows, [{ released: true }])
      }
    }

    const loops = [produce, await candidate(1), await candidate(2), await candidate(3)].map(repeat)
    for (let kill = 0; kill < kills && problems.length === 0; kill++) {
      for (const fault of kill % 2 === 0 ? [killWriteNode] : [moveWriteNode, killWriteNode]) {
        await waitForAllServing(cluster)
        await delay(random.int(500))
        const changes = cluster.changes.length
        const context = { cluster, random, holdMs: 0, stop: new AbortController().signal }
        if ((await fault.run(context)) !== undefined && fault === killWriteNode)
          await until('the kill is noticed', () => cluster.changes.length > changes)
        const { terms } = run
        await until('a new leader is elected', () => run.terms > terms + 1 || problems.length > 0)
      }
    }
    run.isOver = true
    assert.deepEqual(problems, [])
    await Promise.all(loops)
    assert.deepEqual(problems, [])
    for (const events of heard) {
      await until('the last event arrives', () => events.includes(`jobs ${jobs - 1}`) && events.at(-1) === 'wake ')
      assert.deepEqual(events, sent)
    }
    const consumed = (): number[] => insertedIds(consumer.transactions, 'job')
    await until('the last change arrives', () => consumed().at(-1) === jobs - 1)
    assert.deepEqual(
      consumed(),
      Array.from({ length: jobs }, (_, id) => id),
    )
    await waitForAllServing(cluster)
    await assertAllEqual(cluster)
  },
)
