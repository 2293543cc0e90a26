/** Text that the agent sends through a client's backend keeps its meaning, whatever the client's encoding. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { connectWireClient, query, type WireClient } from '#testing/wire-client.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

/** Runs SQL that has one character per byte, and returns the SQLSTATE of its error. */
const failureOf = async (client: WireClient, sql: string): Promise<string | undefined> =>
  /(?:^|, )E (\w{5})/.exec(await client.request(query(sql, 'latin1')))?.[1]

const connectIn = async (encoding: string): Promise<WireClient> => {
  const client = await connectWireClient(bench.cluster().url)
  assert.equal(await failureOf(client, `set client_encoding = '${encoding}'`), undefined)
  return client
}

test('a procedure or DO block that commits keeps its literals and names in any client encoding', { skip }, async () => {
  await bench.setUp(
    'create table job (id serial primary key, state text)',
    `create procedure "€nde"() language plpgsql as $$ begin insert into job (state) values ('済'); commit; end $$`,
    `create procedure prüfe() language plpgsql as $$ begin insert into job (state) values ('geprüft €'); call "€nde"(); end $$`,
  )
  await using client = await connectIn('WIN1252')
  assert.equal(await failureOf(client, 'call pr\xfcfe()'), undefined)
  const block = `do $$ begin insert into job (state) values ('\x80'); commit; call pr\xfcfe(); end $$`
  assert.equal(await failureOf(client, block), undefined)
  const escaped = String.raw`do E'begin insert into job (state) values (''\u20ac''); commit; end'`
  assert.equal(await failureOf(client, escaped), '0A000')
  assert.equal(
    await bench.everywhere(`select string_agg(state, ',' order by id) from job`),
    'geprüft €,済,€,geprüft €,済',
  )
})

test('a concurrent build of a unique index rejects a name that the encoding would change', { skip }, async () => {
  await bench.setUp('create table part (id int primary key, n int)', 'insert into part values (1, 0)')
  await using client = await connectIn('WIN1252')
  assert.equal(await failureOf(client, `create unique index concurrently "c\x80" on part (n)`), '0A000')
  assert.equal(await bench.everywhere(`select count(*) from pg_index where indrelid = 'part'::regclass`), '1')
})
