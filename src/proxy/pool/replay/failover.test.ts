/** Kills nodes before or after random statements, and checks that the acknowledged writes match the cluster's data. */
// test:full only: too slow for every commit.
import { deepEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { Client } from 'pg'
import { createRandom, testSeeds } from '../../../core/testing/random.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { fakeCluster, fakePool, password, type FakeNode } from '../testing/fake-node.ts'
import { openPool } from '../../testing/standalone.ts'

const clientCount = 6
const roundCount = 15
/** The probability that a statement kills its node. */
const deathRate = 0.03
/**
 * The minimum number of statements between a node's restart and the next kill. A transaction that keeps losing
 * connections fails by design.
 */
const calm = 60

for (const seed of testSeeds(4)) {
  test(`each acknowledged write is committed exactly once, whichever node dies at whichever statement (seed ${seed})`, async () => {
    const random = createRandom(seed).next
    await using fakes = await fakeCluster(3)
    const restarts: Promise<void>[] = []
    let deaths = 0
    let alive = 3
    let sinceReturn = 0
    const running = new Set<string>()
    /**
     * The transactions that were running at the last kill. On a busy machine, one may still be failing over when the
     * others are far ahead.
     */
    let struck: readonly string[] = []
    const doom = (node: FakeNode): void => {
      node.script = (text) => {
        // Kill only one node at a time, because the cluster itself is not under test.
        if (alive < 3 || /allwrite\./.test(text) || sinceReturn++ < calm) return undefined
        if (struck.some((id) => running.has(id)) || random() > deathRate) return undefined
        sinceReturn = 0
        struck = [...running]
        deaths++
        alive--
        const restarted = new Promise((resolve) => setTimeout(resolve, 5 + random() * 20)).then(async () => {
          await fakes.restart(node.number)
          alive++
        })
        restarts.push(restarted)
        return random() < 0.5 ? 'die' : 'die after'
      }
    }
    for (const number of [1, 2, 3]) doom(fakes.node(number))
    await using pool = await openPool({
      routes: fakes.routes,
      ...fakePool(),
      settings: { nodeConnectionsMax: 3, MaxIdleConnectionsPercent: 100 },
      log: { info: () => undefined, warn: () => undefined },
    })

    const acknowledged: string[] = []
    const unexpected: string[] = []
    const attempt = async (id: string, run: () => Promise<unknown>): Promise<void> => {
      running.add(id)
      try {
        await run()
        acknowledged.push(id)
      } catch (thrown) {
        unexpected.push(`${id}: ${String(thrown)} ${String(Reflect.get(thrown as object, 'detail'))}`)
      } finally {
        running.delete(id)
      }
    }
    await Promise.all(
      Array.from({ length: clientCount }, async (_, number) => {
        const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
        client.on('error', (error) => unexpected.push(`client ${number}: ${error.message}`))
        await client.connect()
        await client.query(`SET mine TO '${number}'`)
        // The number of kills in a fixed number of rounds depends on how fast the nodes restart.
        for (let round = 0; round < roundCount || (deaths < 2 && round < 20 * roundCount); round++) {
          const id = `${number}-${round}`
          const by = (text: string) => (round % 2 === 0 ? client.query(text) : client.query({ name: text, text }))
          await attempt(id, async () => {
            if (round % 3 === 0) return client.query(`INSERT ${id}`)
            await by('BEGIN')
            const { rows } = await client.query<{ v: string }>('SHOW mine')
            if (rows[0]?.v !== String(number)) unexpected.push(`${id}: has the setting of ${rows[0]?.v}`)
            await client.query(`INSERT ${id}`)
            return by('COMMIT')
          })
        }
        await client.end()
      }),
    )
    await Promise.all(restarts)
    deepEqual(unexpected, [])
    deepEqual([...fakes.cluster.ledger].sort(), [...acknowledged].sort())
    ok(deaths > 1, `${deaths} deaths`)
  })
}

for (const seed of testSeeds(4)) {
  test(`a transaction stays atomic when nodes die in quick succession and each returns different results (seed ${seed})`, async () => {
    const random = createRandom(seed).next
    await using fakes = await fakeCluster(4)
    const restarts: Promise<void>[] = []
    let dead = 0
    /** Decides whether to kill a node. At least two stay alive. */
    const dies = ({ number }: FakeNode): boolean => {
      if (dead >= 2 || random() > 0.15) return false
      dead++
      restarts.push(
        delay(5)
          .then(() => fakes.restart(number))
          .then(() => void dead--),
      )
      return true
    }
    const nodes = [1, 2, 3, 4].map(fakes.node)
    for (const node of nodes) {
      node.script = (text, { status }) => {
        if (!/allwrite\./.test(text) && dies(node)) return random() < 0.5 ? 'die' : 'die after'
        if (status !== 'T') return undefined
        if (text === 'UPDATE n') return commandComplete(`UPDATE ${node.number}`)
        return random() < 0.05 && text !== 'ROLLBACK' ? 'conflict' : undefined
      }
    }
    const log = { info: () => undefined, warn: () => undefined }
    await using pool = await openPool({ routes: fakes.routes, ...fakePool(), log })
    const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
    client.on('error', () => undefined)
    await client.connect()
    const acknowledged: string[] = []
    const codes = new Set<string>()
    for (let round = 0; round < 60; round++) {
      const outcomeOf = async (text: string): Promise<string> => {
        // Also kill nodes while the client is idle.
        const node = nodes[Math.floor(random() * nodes.length)]!
        if (node.listening && dies(node)) await delay(2, node.kill())
        return client.query(round % 2 === 0 ? text : { name: text, text }).then(
          ({ command }) => command,
          ({ code, message }: { code?: string; message: string }) => (codes.add(code ?? message), code ?? message),
        )
      }
      const begun = await outcomeOf('BEGIN')
      ok(begun !== '25P02', `round ${round} begins in a failed block`)
      if (begun !== 'BEGIN') continue
      // Like a script, the client continues after errors.
      const writes = [`${round}a`, `${round}b`]
      for (const text of ['UPDATE n', ...writes.map((id) => `INSERT ${id}`)]) await outcomeOf(text)
      if ((await outcomeOf(round % 5 === 0 ? 'ROLLBACK' : 'COMMIT')) === 'COMMIT') acknowledged.push(...writes)
    }
    await client.end()
    await Promise.all(restarts)
    deepEqual(fakes.cluster.ledger, acknowledged)
    deepEqual([...codes].filter((code) => code !== '57P02').sort(), ['25P02', '40001'])
  })
}
