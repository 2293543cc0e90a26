/** Tests the detection of custom settings, on which the isolation of pooled sessions depends (ADR 28). */
import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { startTestServer } from '../server/testing/server.ts'

const begin = 'BEGIN; SELECT allwrite.raw_pg_current_xact_id()'

test('a custom setting is detected exactly while the number of running transactions varies', async () => {
  await using server = await startTestServer()
  const [client, older, newer] = [await server.connect(), await server.connect(), await server.connect()]
  // A snapshot with seven running transactions needs a larger allocation than one with six.
  for (let open = 0; open < 6; open++) await (await server.connect()).query(begin)
  await client.query(`RESET ALL; SET app.tenant = 'a'`)
  const done = new AbortController()
  const checks = client
    .query(
      `SELECT count(*) FILTER (WHERE NOT allwrite.has_other_settings('{}'))::int AS missed,
              count(*) FILTER (WHERE allwrite.has_other_settings('{app.tenant}'))::int AS invented
         FROM generate_series(1, 300)`,
    )
    .finally(() => done.abort())
  while (!done.signal.aborted) {
    await older.query(begin)
    // A snapshot lists only the transactions that are older than a finished one.
    await newer.query(`${begin}; ROLLBACK`)
    await older.query('ROLLBACK')
  }
  deepEqual((await checks).rows, [{ missed: 0, invented: 0 }])
})
