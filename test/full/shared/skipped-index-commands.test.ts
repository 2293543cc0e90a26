import assert from 'node:assert/strict'
import { test } from 'node:test'
import { startPlainServer } from '#testing/plain-server.ts'
import { WireSession } from '#testing/wire-differential/client.ts'
import { execution, query, sync } from '#testing/wire-differential/script.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const bench = useSharedCluster()

const warnsOutsideBlock = 'set local work_mem = 8000'

const transcriptOf = async (url: string) => {
  const session = await WireSession.open(new URL(url), 60_000)
  await session.send([query('create table indexed (a int)')])
  const transcript = []
  for (const command of [
    'create index concurrently if not exists plain_a on indexed (a)',
    'create unique index concurrently if not exists unique_a on indexed (a)',
    'drop index concurrently if exists plain_a',
  ].flatMap((sql) => [sql, sql]))
    transcript.push(command, await session.send([...execution(command), ...execution(warnsOutsideBlock), sync]))
  await session.end()
  return transcript
}

test('a concurrent index command leaves its batch in a transaction block only if it was not skipped', async () => {
  await using plain = await startPlainServer()
  assert.deepEqual(await transcriptOf(bench.cluster().url), await transcriptOf(plain.url))
})
