// test:full only: too slow for every commit.
import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { startTestServer } from '../../server/testing/server.ts'
import { createAsOwner } from './as-owner.ts'

test('code that a row invokes never runs with the agent’s privileges, even if it alters the runner function', async () => {
  await using server = await startTestServer()
  const client = await server.connect()
  await client.query(`
    CREATE ROLE eve;
    GRANT CREATE ON SCHEMA public TO eve;
    CREATE TABLE seen (who text);
    GRANT INSERT ON seen TO eve;
    SET ROLE eve;
    CREATE FUNCTION climbs() RETURNS boolean LANGUAGE plpgsql AS $$
    BEGIN
      INSERT INTO seen VALUES (current_user);
      EXECUTE format('ALTER FUNCTION %s SECURITY INVOKER', (SELECT oid::regprocedure FROM pg_proc WHERE proowner = 'eve'::regrole AND prosecdef));
      RETURN true;
    END $$;
    CREATE TABLE trap (id int CHECK (climbs()));
    RESET ROLE;
    BEGIN;
    SET LOCAL session_replication_role = replica`)
  const asOwner = createAsOwner(client)
  const owner = await asOwner.of('public.trap')
  const insert = { text: 'INSERT INTO public.trap VALUES (1)', values: [] }
  equal(await owner.change(insert), 1)
  equal(await owner.change(insert), 0, 'refused')
  await asOwner.end()
  await client.query('COMMIT')
  deepEqual((await client.query('SELECT who FROM seen')).rows, [{ who: 'eve' }])
})

test('one transaction applies the rows of several writers to a table whose indexes do not read the role', async () => {
  await using server = await startTestServer()
  const client = await server.connect()
  await client.query(`
    CREATE ROLE shop; CREATE ROLE clerk; CREATE ROLE buyer;
    CREATE TABLE audit (who text DEFAULT current_user);
    ALTER TABLE audit OWNER TO shop;
    BEGIN;
    SET LOCAL session_replication_role = replica`)
  const asOwner = createAsOwner(client)
  for (const writer of ['clerk', undefined, 'buyer', 'shop', 'clerk']) {
    const owner = await asOwner.of('public.audit', writer)
    equal(await owner.change({ text: 'INSERT INTO public.audit DEFAULT VALUES', values: [] }), 1)
  }
  await asOwner.end()
  await client.query('COMMIT')
  deepEqual((await client.query('SELECT who, count(*)::int FROM audit GROUP BY 1')).rows, [{ who: 'shop', count: 5 }])
})
