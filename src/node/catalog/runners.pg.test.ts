// test:full only: too slow for every commit.
import { deepEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { createAsOwner } from '../apply/sql-applier/as-owner.ts'
import { startTestServer } from '../server/testing/server.ts'
import { applyEpilogue, applyPreamble, statementsFor } from './ddl.ts'

const setUp = `
  CREATE ROLE eve;
  CREATE ROLE "Other one";
  CREATE TABLE seen (n serial, who text);
  CREATE TABLE hers (id int);
  GRANT ALL ON seen, seen_n_seq TO PUBLIC;
  ALTER TABLE hers OWNER TO eve;
  SET session_replication_role = replica`

const apply = async (client: pg.Client, ...statements: readonly (readonly [role: string, text: string])[]) => {
  // These statements record their role in a table, which the applier would reject as a hidden write.
  await client.query(['BEGIN', ...applyPreamble, 'SET LOCAL allwrite.applying = off'].join('; '))
  for (const [role, text] of statements)
    for (const sql of statementsFor({ role, text, settings: {} })) await client.query(sql)
  await client.query(applyEpilogue)
}

test('each statement runs with its own role’s privileges even if the previous one altered the runner, and no runner remains', async () => {
  await using server = await startTestServer()
  const client = await server.connect()
  await client.query(setUp)
  const tell = 'INSERT INTO seen (who) VALUES (current_user)'
  const runner = `allwrite.${(await client.query('SELECT allwrite.role_runner() AS name')).rows[0].name}(text)`
  await apply(
    client,
    ['eve', tell],
    ['eve', `ALTER FUNCTION ${runner} SECURITY INVOKER`],
    ['eve', tell],
    ['eve', `DROP FUNCTION ${runner}`],
    ['eve', tell],
    ['Other one', tell],
  )
  await client.query('COMMIT')
  const { rows } = await client.query(
    `SELECT array_agg(who ORDER BY n) AS who, to_regprocedure('${runner}') AS runner FROM seen`,
  )
  deepEqual(rows, [{ who: ['eve', 'eve', 'eve', 'Other one'], runner: null }])
})

test('a backend’s memory does not grow with the number of statements and rows that it applies for ordinary roles', async () => {
  await using server = await startTestServer()
  const client = await server.connect()
  await client.query(setUp)
  const asOwner = createAsOwner(client)
  const bytesBehind = async (transactions: number): Promise<number> => {
    for (let n = 0; n < transactions; n++) {
      await apply(client, ['eve', 'SELECT 1'])
      await (await asOwner.of('public.hers')).change({ text: 'INSERT INTO public.hers VALUES (1)', values: [] })
      if (n % 2 === 0) await asOwner.end()
      else asOwner.forget()
      await client.query(n % 2 === 0 ? 'COMMIT' : 'ROLLBACK')
    }
    const { rows } = await client.query('SELECT sum(total_bytes)::int AS bytes FROM pg_backend_memory_contexts')
    return rows[0].bytes
  }
  const before = await bytesBehind(20)
  const grown = (await bytesBehind(200)) - before
  // Each needlessly cached function takes 30 kB.
  ok(grown < 500_000, `size grew by ${grown} bytes`)
})
