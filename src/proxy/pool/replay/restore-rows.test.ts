import { deepEqual, equal, rejects } from 'node:assert/strict'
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
 * Starts one node whose INSERT returns a new ID each time and whose first COMMIT conflicts. @param proof the agent's rows
 * for the table's columns
 */
async function begin(proof: readonly (readonly string[])[]) {
  const fakes = await fakeCluster(1)
  let count = 40
  let commits = 0
  const asked: string[] = []
  fakes.node(1).script = (sql) => {
    if (sql === insert) return Buffer.concat([description(), dataRow([String(++count)]), commandComplete('INSERT 0 1')])
    if (sql === 'COMMIT') return commits++ === 0 ? 'conflict' : undefined
    const one = rowDescription([{ name: 'x', type: 25, size: -1 }])
    if (sql.startsWith('SELECT * FROM allwrite.insert_columns(')) {
      asked.push(Buffer.from(sql.split("'")[1] ?? '', 'hex').toString())
      return Buffer.concat([one, ...proof.map((row) => dataRow(row)), commandComplete('SELECT 1')])
    }
    if (!sql.startsWith('UPDATE ONLY public.sale')) return undefined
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
  await using bench = await begin([['public.sale', '1', 'id', 't']])
  const { client, asked } = bench
  await client.query('BEGIN')
  deepEqual((await client.query(insert)).rows, [{ id: 41 }])
  equal((await client.query('COMMIT')).command, 'COMMIT')
  deepEqual(asked, [insert, `UPDATE ONLY public.sale SET id = '41' WHERE id OPERATOR(pg_catalog.=) '42' RETURNING 1`])
})

test('a value that the agent has not proved to be generated is not restored, and the replay fails with 40001', async () => {
  for (const proof of [[], [['public.sale', '1', 'id', 'f']], [['public.sale', '2', 'other', 't']]]) {
    await using bench = await begin(proof)
    await bench.client.query('BEGIN')
    await bench.client.query(insert)
    await rejects(bench.client.query('COMMIT'), { code: '40001' })
    deepEqual(bench.asked, [insert])
  }
})
