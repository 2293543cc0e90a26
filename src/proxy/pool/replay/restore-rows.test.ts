import { deepEqual, equal, match, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { commandComplete, dataRow, rowDescription } from '../../../wire/pgwire/messages.ts'
import { fakeCluster, fakePool, password } from '../testing/fake-node.ts'
import { openPool } from '../../testing/standalone.ts'

/** Builds the description of an `id` column. The scripted nodes add a table OID. */
const description = (): Buffer => {
  const columns = rowDescription([{ name: 'id', type: 23, size: 4 }])
  columns.writeUInt16BE(1, columns.indexOf('id\0') + 7)
  return columns
}

const insert = 'INSERT INTO sale (what) VALUES (1) RETURNING id'

/**
 * Starts one node whose INSERT returns a new ID each time and whose first COMMIT conflicts. @param settable true if the
 * table has no rules or user triggers
 */
async function begin(settable: boolean, text = insert) {
  const fakes = await fakeCluster(1)
  let count = 40
  let commits = 0
  const asked: string[] = []
  fakes.node(1).script = (sql) => {
    if (sql === text) return Buffer.concat([description(), dataRow([String(++count)]), commandComplete('INSERT 0 1')])
    if (sql === 'COMMIT') return commits++ === 0 ? 'conflict' : undefined
    const one = rowDescription([{ name: 'x', type: 25, size: -1 }])
    if (sql.startsWith("SELECT pg_catalog.format('%I.%I'")) {
      const names = dataRow(['public.sale', '{"1": "id"}'])
      return Buffer.concat([one, ...(settable ? [names] : []), commandComplete('SELECT 1')])
    }
    if (!sql.startsWith('UPDATE public.sale')) return undefined
    asked.push(sql)
    return Buffer.concat([one, dataRow(['1']), commandComplete('UPDATE 1')])
  }
  const pool = await openPool({
    routes: fakes.routes,
    ...fakePool(),
    settings: { MaxIdleConnectionsPercent: 100 },
    log: { info: () => undefined, warn: () => undefined },
  })
  const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
  await client.connect()
  return {
    client,
    asked,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await pool.close()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

test('a replay restores inserted rows to the values that the client received', async () => {
  await using bench = await begin(true)
  const { client, asked } = bench
  await client.query('BEGIN')
  deepEqual((await client.query(insert)).rows, [{ id: 41 }])
  equal((await client.query('COMMIT')).command, 'COMMIT')
  deepEqual(asked, [`UPDATE public.sale SET id = '41' WHERE id OPERATOR(pg_catalog.=) '42' RETURNING 1`])
})

test('rows of a table with triggers or from an upsert are not restored, and the replay fails with 40001', async () => {
  const upsert = 'INSERT INTO sale (what) VALUES (1) ON CONFLICT (what) DO UPDATE SET what = 1 RETURNING id'
  for (const [settable, text] of [
    [false, insert],
    [true, upsert],
  ] as const) {
    await using bench = await begin(settable, text)
    await bench.client.query('BEGIN')
    await bench.client.query(text)
    await rejects(bench.client.query('COMMIT'), (error: Error & { code: string }) => {
      match(error.code, /^40001$/)
      return true
    })
    deepEqual(bench.asked, [])
  }
})
