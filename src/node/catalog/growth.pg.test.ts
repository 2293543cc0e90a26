/**
 * Catalog queries are planned in an empty database but run in a full one. This test measures their cost in rows
 * processed, not in time.
 */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Client } from 'pg'
import type { DatabaseId } from '../../core/ids.ts'
import { createSchemaCache } from '../schema/schema-cache.ts'
import { startTestServer } from '../server/testing/server.ts'
import { createBatchableTables } from '../session/batching/tables.ts'
import { allChanged } from './schema-changes.ts'
import type { Query } from '../util/query.ts'

interface Step {
  readonly 'Actual Loops': number
  readonly 'Actual Rows': number
  readonly 'Rows Removed by Filter'?: number
  readonly Plans?: readonly Step[]
}

const rowsOf = (step: Step): number =>
  step['Actual Loops'] * (1 + step['Actual Rows'] + (step['Rows Removed by Filter'] ?? 0)) +
  (step.Plans ?? []).reduce((sum, below) => sum + rowsOf(below), 0)

const countingRows = async (client: Client) => {
  await client.query(`LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0; SET auto_explain.log_analyze = on; SET auto_explain.log_timing = off;
    SET auto_explain.log_nested_statements = on; SET auto_explain.log_format = json; SET auto_explain.log_level = notice; SET client_min_messages = notice`)
  let rows = 0
  client.on('notice', ({ message = '' }) => {
    rows += rowsOf((JSON.parse(message.slice(message.indexOf('{'))) as { Plan: Step }).Plan)
  })
  return async (work: () => unknown): Promise<number> => {
    rows = 0
    await work()
    // Wait for any queries that were sent but not awaited.
    await client.query('')
    return rows
  }
}

test('after a schema change, the cost of a full reload is linear in the number of tables, and that of reloading one table is nearly constant', async () => {
  await using server = await startTestServer()
  const [client, control] = [await server.connect(), await server.connect()]
  await client.query('SET session_replication_role = replica; CREATE TABLE t0 (id serial PRIMARY KEY)')
  const query: Query = async (text, values = [], name) =>
    (await control.query<Record<string, string>>({ text, values: [...values], ...(name && { name }) })).rows
  const schema = await createSchemaCache(query, 0 as DatabaseId)
  const count = await countingRows(control)
  let tables = 1
  const costsAt = async (wanted: number) => {
    for (; tables < wanted; tables++) {
      await client.query(
        `CREATE TABLE t${tables} (id serial PRIMARY KEY, at timestamptz DEFAULT now(), parent int REFERENCES t${tables - 1} ON DELETE CASCADE)`,
      )
    }
    await client.query('SELECT allwrite.settle()')
    const one = new Set([Number((await query(`SELECT 't1'::regclass::oid`))[0]?.['oid'])])
    return {
      all: await count(() => schema.reload(allChanged)),
      shared: await count(() => createBatchableTables(query, () => 0).allow([])),
      one: await count(() => schema.reload({ relations: one, surroundings: false })),
      indexCode: await count(() => query('SELECT allwrite.settle_index_settings()')),
      numbering: await count(() => query(`SELECT allwrite.unprepared_sequences('{t1}', true, '{public}')`)),
    }
  }
  const [few, many] = [await costsAt(40), await costsAt(400)]
  const told = JSON.stringify({ few, many })
  for (const what of ['all', 'shared'] as const) assert.ok(many[what] < 10 * few[what], told)
  for (const what of ['one', 'indexCode'] as const) assert.ok(many[what] < 1.2 * few[what], told)
  assert.ok(many.numbering < 3 * few.numbering, told)
})
