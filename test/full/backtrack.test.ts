/**
 * Kills processes during a backtrack. Readers see either the old or the new state, and repeating the command completes
 * it.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { serverLost } from '#testing/agent-errors.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { runFor, until, untilSucceeds } from '#testing/wait.ts'

const rows = 30_000

test(
  'after kill -9 of any process during a backtrack, a retry succeeds and readers never see a partial result',
  { skip: needsCluster },
  async () => {
    await using cluster = await startCluster({ nodes: 3, args: ['--backtrack-window', '1h'] })
    const ask = async <Row extends object>(
      node: number,
      sql: string,
      values: readonly unknown[] = [],
    ): Promise<readonly Row[]> => {
      const client = await cluster.connect(node)
      try {
        return (await client.query<Row>(sql, [...values])).rows
      } finally {
        await client.end()
      }
    }
    const sides = async (node: number): Promise<readonly number[]> =>
      (await ask<{ price: number }>(node, 'select distinct price from item order by 1')).map(({ price }) => price)

    await ask(1, `create table item (id int primary key, price int, name text)`)
    await ask(1, `insert into item select g, 5, 'item ' || g from generate_series(1, ${rows}) g`)
    const [{ at } = { at: '' }] = await ask<{ at: string }>(
      1,
      'select latest_position::text as at from allwrite.backtrack_reach()',
    )
    cluster.expectErrors(serverLost)
    const victims = {
      'the node that goes back': () => cluster.nodes[0]!.agentPid,
      'its server': () => cluster.nodes[0]!.postgresPid,
      'another node': () => cluster.nodes[1]!.agentPid,
      'the journal': () => cluster.journalPid(),
    }
    for (const [name, pid] of Object.entries(victims)) {
      await ask(2, 'update item set price = 0')
      await cluster.reload()
      let read = 0
      let reading = true
      const reader = (async () => {
        while (reading) {
          await delay(50)
          const seen = await sides(3).catch(() => undefined)
          if (seen === undefined) continue
          assert.equal(seen.length, 1, `prices ${seen.join(', ')} while ${name} is killed`)
          read += 1
        }
      })()
      const going = ask(1, 'select * from allwrite.backtrack($1)', [at]).catch(() => undefined)
      await runFor(700)
      process.kill(pid(), 'SIGKILL')
      await going
      await waitForAllServing(cluster)
      await untilSucceeds('the same command ends', () => ask(1, 'select * from allwrite.backtrack($1)', [at]))
      reading = false
      await reader
      assert(read > 0)
      await assertAllEqual(cluster)
      assert.deepEqual(await sides(2), [5], `after ${name} was killed`)
    }
  },
)

test(
  'a backtrack requested on a joined machine takes effect on both machines',
  { skip: needsCluster || needsEtcd },
  async () => {
    const args = ['--backtrack-window', '1h']
    await using first = await startCluster({ nodes: 1, fsync: true, room: 1, args })
    const writer = await first.connect(1)
    await writer.query('create table item (id int primary key, price int)')
    await writer.query('insert into item select g, 5 from generate_series(1, 100) g')
    await using second = await startCluster({ nodes: 1, room: 1, joins: first, args })
    const other = await second.connect(2)
    /** Returns true if all rows have this price on both machines. */
    const isEverywhere = async (price: number): Promise<boolean> => {
      const sql = `select from item where price = ${price}`
      return (await other.query(sql)).rowCount === 100 && (await writer.query(sql)).rowCount === 100
    }
    await writer.query('update item set price = 6')
    await until('the right price is at both', () => isEverywhere(6))
    const { rows } = await other.query<{ at: string }>(
      'select latest_position::text as at from allwrite.backtrack_reach()',
    )
    await writer.query('update item set price = 0')
    await until('the wrong price is at both', () => isEverywhere(0))
    await other.query('select * from allwrite.backtrack($1)', [rows[0]?.at])
    await until('the right price is back', () => isEverywhere(6))
    await Promise.all([writer.end(), other.end()])
  },
)
