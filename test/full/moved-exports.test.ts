/** An export by ctid ranges or by an xmin watermark skips no rows silently after a move of the write node (ADR 115). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster as skip } from '#testing/cluster.ts'
import { outcomeOf } from '#testing/errors.ts'
import { useCluster } from '../system/rules-cluster.ts'

const bench = useCluster({ nodes: 2 })

const moveTo = (node: string) => bench.cluster().command(['write-node', node, '--database', 'postgres'])

test('a session cannot continue its ctid ranges on another node, but can start again', { skip }, async () => {
  await moveTo('n1')
  await bench.setUp('create table exported as select generate_series(1, 1000) as n')
  const [range, bounds] = ['select n from exported where ctid >= $1 and ctid < $2', ['(1,0)', '(99,0)']]
  const firstSteps = [
    `select n from exported where ctid < '(1,0)'`,
    `update exported set n = n where ctid between '(0,0)' and '(0,65535)'`,
    `begin; select n from exported where ctid < '(1,0)'; rollback`,
    'select from exported a, exported b where a.ctid < b.ctid limit 1',
  ]
  const clients = await Promise.all(firstSteps.map(() => connectTo(bench.cluster().url)))
  const outcomes = () => Promise.all(clients.map((client) => outcomeOf(client.query(range, bounds))))
  try {
    for (const [index, client] of clients.entries()) await client.query(firstSteps[index] ?? '')
    await moveTo('n2')
    assert.deepEqual(await outcomes(), ['55000', '55000', '55000', 'ok'])
    assert.deepEqual(await outcomes(), ['55000', '55000', '55000', 'ok'])
    for (const client of clients) await client.query('reset allwrite.ctid_server')
    assert.deepEqual(await outcomes(), ['ok', 'ok', 'ok', 'ok'])
    await moveTo('n1')
    assert.deepEqual(await outcomes(), ['55000', '55000', '55000', '55000'])
    assert.equal(await withClient(bench.cluster().url, (client) => outcomeOf(client.query(range, bounds))), 'ok')
  } finally {
    await Promise.all(clients.map((client) => client.end()))
  }
})

test(
  'an xmin watermark finds the changed rows on its own node, and finds them or fails on another',
  { skip },
  async () => {
    await bench.setUp('create table synced as select 0 as n; create role syncer; grant select on synced to syncer')
    const clients = [await bench.on(1), await bench.on(2)]
    const outcomes = new Set<string>()
    for (const origin of clients) {
      const { rows } = await origin.query('select txid_snapshot_xmin(txid_current_snapshot()) % 4294967296 as mark')
      await origin.query('update synced set n = n + 1')
      for (const client of clients)
        for (const condition of ['xmin::text::bigint >= $1', 'age(xmin) <= age($1::xid)']) {
          await client.query('set role syncer')
          const outcome = await client.query(`select from synced where ${condition}`, [rows[0].mark]).then(
            ({ rowCount }) => String(rowCount),
            ({ code }) => String(code),
          )
          await client.query('reset role')
          if (client === origin) assert.equal(outcome, '1')
          else outcomes.add(outcome)
        }
    }
    assert.deepEqual(outcomes, new Set(['1', '55000']))
  },
)
