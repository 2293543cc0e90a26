// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { hash } from 'node:crypto'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { startTestServer, type TestServer } from '../server/testing/server.ts'
import { installSchema } from './install.ts'
import { features } from '../features.ts'

let server: TestServer
let client: Client

before(async () => {
  server = await startTestServer()
  client = await server.connect()
  await client.query('SET session_replication_role = replica')
})

after(() => server[Symbol.asyncDispose]())

/** Returns the ID of the transaction that last wrote one of Allwrite's functions. */
const writtenBy = async (): Promise<unknown> => {
  const { rows } = await client.query<{ xmin: string }>(
    `SELECT xmin::text FROM pg_proc WHERE oid = 'allwrite.unseen_writes()'::regprocedure`,
  )
  return rows[0]?.xmin
}

test('a current schema is left unchanged, and that of an older or newer build is replaced', async () => {
  const options = { agentSecret: 'sesame' }
  const written = await writtenBy()
  await installSchema(client, features, options)
  assert.equal(await writtenBy(), written)

  // Simulate a build that records no hash.
  await client.query('DELETE FROM allwrite.installed; INSERT INTO allwrite.installed VALUES (27)')
  await installSchema(client, features, options)
  const afterOlder = await writtenBy()
  assert.notEqual(afterOlder, written)

  await client.query('ALTER TABLE allwrite.installed DROP COLUMN sha256')
  await installSchema(client, features, options)
  const withoutColumn = await writtenBy()
  assert.notEqual(withoutColumn, afterOlder)

  await client.query(`UPDATE allwrite.installed SET version = 99, sha256 = 'of another build'`)
  await installSchema(client, features, options)
  const afterNewer = await writtenBy()
  assert.notEqual(afterNewer, withoutColumn)

  await installSchema(client, features, { agentSecret: 'another' })
  assert.notEqual(await writtenBy(), afterNewer)
})

test('defaults and views that called a built-in before it was moved now call its replacement', async () => {
  await client.query(`CREATE TABLE worker (pid int DEFAULT allwrite.raw_pg_backend_pid(), t text)`)
  await client.query(`CREATE VIEW me AS SELECT allwrite.raw_pg_backend_pid() AS pid, t FROM worker`)
  await installSchema(client, features, { agentSecret: 'a third one' })
  const { rows } = await client.query(
    `SELECT pg_get_expr(adbin, adrelid) AS "default", pg_get_viewdef('me') ~ 'allwrite' AS old FROM pg_attrdef WHERE adrelid = 'worker'::regclass`,
  )
  assert.deepEqual(rows, [{ default: 'pg_backend_pid()', old: false }])
})

test('a policy and the default of a domain that an earlier release has stored get the client’s address', async () => {
  await client.query(`CREATE DOMAIN public.origin AS inet DEFAULT allwrite.raw_inet_client_addr(); CREATE TABLE public.visit (ip inet);
    CREATE POLICY near ON public.visit USING (ip = allwrite.raw_inet_client_addr()) WITH CHECK (ip <> allwrite.raw_inet_server_addr())`)
  await installSchema(client, features, { agentSecret: 'for policies' })
  const { rows } = await client.query(`SELECT pg_get_expr(typdefaultbin, 0) AS default, qual, with_check
    FROM pg_type, pg_policies WHERE typname = 'origin' AND policyname = 'near'`)
  assert.deepEqual(rows, [
    { default: 'inet_client_addr()', qual: '(ip = inet_client_addr())', with_check: '(ip <> inet_server_addr())' },
  ])
})

test('views and functions keep their security options when they are bound to a replacement', async () => {
  await client.query(`CREATE VIEW public.guarded WITH (security_invoker, security_barrier) AS SELECT allwrite.raw_pg_backend_pid() AS pid;
    CREATE FUNCTION public.release(key bigint) RETURNS boolean SECURITY DEFINER RETURN allwrite.raw_pg_advisory_unlock(key)`)
  await installSchema(client, features, { agentSecret: 'a fourth one' })
  const { rows } = await client.query(`SELECT c.reloptions, p.prosecdef, pg_get_function_sqlbody(p.oid) AS body
    FROM pg_class c, pg_proc p WHERE c.relname = 'guarded' AND p.proname = 'release'`)
  assert.deepEqual(rows, [
    {
      reloptions: ['security_invoker=true', 'security_barrier=true'],
      prosecdef: true,
      body: 'RETURN pg_advisory_unlock(key)',
    },
  ])
})

test('pg_prepared_statements hides the agent’s statements', async () => {
  const own = await server.connect()
  await own.query('PREPARE "allwrite.1" AS SELECT 1; PREPARE allwritten AS SELECT 2')
  const { rows } = await own.query('SELECT name FROM pg_prepared_statements')
  await own.end()
  assert.deepEqual(rows, [{ name: 'allwritten' }])
})

test('a definition that an older build has left in a TOAST table moves into its row, unchanged', async () => {
  const codes = Array.from({ length: 250 }, (_, at) => `'${hash('md5', String(at)).slice(0, 8)}'`).join()
  await client.query(
    `UPDATE pg_attribute SET attstorage = 'x' WHERE attrelid = 'pg_constraint'::regclass AND attstorage = 'm'`,
  )
  await client.query(`CREATE TABLE coded (code text CONSTRAINT is_known CHECK (code IN (${codes})))`)
  const read = async () => {
    const { rows } = await client.query<{ toasted: boolean; text: string }>(
      `SELECT pg_column_toast_chunk_id(conbin) IS NOT NULL AS toasted, pg_get_constraintdef(oid) AS text
         FROM pg_constraint WHERE conname = 'is_known'`,
    )
    return rows[0]
  }
  const old = await read()
  assert.equal(old?.toasted, true)
  await installSchema(client, features, { agentSecret: 'a later build' })
  assert.deepEqual(await read(), { ...old, toasted: false })
})
