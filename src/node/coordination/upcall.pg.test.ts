import assert from 'node:assert/strict'
import { test } from 'node:test'
import { sqlFile } from '../catalog/sql-file.ts'
import { upcallSqlState } from '../catalog/sql/builtins.ts'
import { connectDirectly, testServer } from '../session/testing/fixtures.ts'

/** Replaces the built-in. The session cancels itself just after it has acquired the lock for which `countdown` reaches 0. */
const cancellingLockSql = `
  CREATE SCHEMA allwrite;
  CREATE FUNCTION allwrite.raw_pg_advisory_unlock_shared(bigint) RETURNS boolean
  LANGUAGE internal AS 'pg_advisory_unlock_shared_int8';
  CREATE SEQUENCE allwrite.countdown INCREMENT -1 MINVALUE -100 MAXVALUE 100;
  CREATE FUNCTION allwrite.raw_pg_try_advisory_lock_shared(key bigint) RETURNS boolean
  RETURN CASE WHEN NOT pg_try_advisory_lock_shared(key) THEN false
              WHEN nextval('allwrite.countdown') = 0 THEN pg_cancel_backend(pg_backend_pid())
              ELSE true END;`

test('a cancelled upcall keeps none of the locks that the agent needs for its response', async () => {
  await using server = await testServer()
  const client = await connectDirectly(server, 'postgres')
  await client.query(cancellingLockSql + sqlFile('coordination/upcall.sql', { upcallSqlState }))
  for (const [index, lock] of ['yes', 'no', 'not yet'].entries()) {
    await client.query(`SELECT setval('allwrite.countdown', ${index + 1})`)
    assert.match((await client.query(`SELECT allwrite.ask_agent('anything')`)).join('\n'), /^E C57014/m, lock)
    assert(
      (await client.query(`SELECT FROM pg_locks WHERE locktype = 'advisory'`)).includes('C "SELECT 0\\u0000"'),
      lock,
    )
  }
  await client.end()
})
