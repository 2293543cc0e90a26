/** Checks that xmin and ctid work as on one server, and that a value from another server finds no other row. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { withClient } from '#testing/client.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { slowTest } from '#testing/slow-test.ts'
import { useSharedCluster } from '../rules-cluster.ts'

const bench = useSharedCluster()

/** Returns the first column of all results. */
const askOn =
  (client: pg.Client) =>
  async (text: string, ...values: unknown[]) =>
    [await client.query({ text, values, rowMode: 'array' })].flat().flatMap(({ rows }) => rows.map((row) => row[0]))

/** Checks that the cluster endpoint and one server give the same results. */
async function assertAsOnOneServer(play: (ask: ReturnType<typeof askOn>) => Promise<unknown>): Promise<void> {
  await using plain = await startPlainServer()
  const playOn = (url: string) => withClient(url, (client) => play(askOn(client)))
  assert.deepEqual(await playOn(bench.cluster().url), await playOn(plain.url))
}

slowTest('xmin changes with every UPDATE, and finds its row in every expression', () =>
  assertAsOnOneServer(async (ask) => {
    await ask(`create table doc (id int primary key, body text); insert into doc values (1, 'a');
      create view editable as select id, xmin as version from doc;
      create function save(version xid) returns setof int language sql
        as 'update doc set body = body where xmin = version returning id'`)
    const results = [
      await ask(`update doc set body = body returning xmin = pg_current_xact_id()::xid
                    and xmin::text::bigint = txid_current() % 4294967296 and age(xmin) = 0`),
    ]
    for (const read of ['select xmin from doc', 'select version from editable', 'select xmin::text::bigint from doc']) {
      for (const save of [
        'update doc set body = body where id = 1 and xmin = $1 returning id',
        'update doc set body = body where xmin = $1::integer returning id',
        'update doc set body = body where xmin::text::bigint = $1 returning id',
        'update doc d set body = body from (values ($1::xid)) v (version) where d.xmin = v.version returning id',
        'select save($1)',
      ]) {
        const [version] = await ask(read)
        results.push(await ask(save, version), await ask(save, version))
      }
    }
    return results
  }),
)

slowTest('a ctid matches the same rows as in PostgreSQL, however it is read and compared', () =>
  assertAsOnOneServer(async (ask) => {
    await ask(`create table twin (v text); insert into twin values ('a'), ('a'), ('b'), ('c');
      create view placed as select ctid as place from twin;
      create function places() returns setof tid language sql as 'select ctid from twin'`)
    const matches: unknown[] = []
    for (const read of [
      `select distinct ctid from twin where v = 'a' order by 1`,
      'select ctid::text from twin order by ctid desc',
      `select to_jsonb(place) #>> '{}' from placed`,
      `select format('%s', places())`,
      'begin; declare c cursor for select ctid from twin; fetch 2 c; commit',
    ]) {
      const [first, second] = await ask(read)
      for (const condition of [
        'ctid = $1',
        'ctid <> $1',
        'ctid > $1',
        'ctid::text = $1',
        'ctid = $1::text::tid',
        `ctid not in (select unnest(array[$1, '${second}']::tid[]))`,
        `ctid = any ('{"${second}"}') or ctid = $1`,
        `(ctid, v) = ($1, 'a')`,
        `ctid = '(0,3)' or ctid = $1`,
        `ctid::text = '(0,3)' or twin.ctid::varchar in ($1, '(0,4)')`,
        `'(0,3)' <> cast(ctid as text) and ctid::text <> all (array[$1]) and ctid::text <> all ('{"(0,4)"}')`,
        `ctid::text like '%,3)' or (ctid::text::point)[1] = ($1::text::point)[1] + 1`,
        `ctid between '(0,0)' and '(9,65535)' and ctid <= '(0,32767)' and ctid <> $1`,
      ]) {
        const sql = `select v from twin where ${condition} order by v`
        matches.push([read, await ask(sql, first), await ask(sql.replace('$1', `'${first}'`))])
      }
    }
    return matches
  }),
)

slowTest('the text of a ctid has the same numbers as in PostgreSQL, also in functions', () =>
  assertAsOnOneServer(async (ask) => {
    await ask(`create table spread as select generate_series(1, 500) as n;
      create function item_of(tid) returns int language sql as $$ select btrim(split_part($1::text, ',', 2), ')')::int $$`)
    return [
      await ask(`select concat(ctid::text::point, item_of(ctid), ' ', n) from spread order by ctid::text collate "C"`),
      await ask('select n from spread where ctid::text = $1 or ctid::text = any ($2)', '(1,2)', ['(0,7)', 'other']),
    ]
  }),
)

test('a ctid finds its row on its own node, and is rejected on another one, as text and in binary', async () => {
  await bench.setUp('create table note as select generate_series(1, 3) as n')
  const [here, there] = [askOn(await bench.on(1)), askOn(await bench.on(2))]
  const [text] = await here('select ctid from note where n = 2')
  const client = await bench.on(1)
  await client.query('begin; declare c binary cursor for select ctid from note where n = 2')
  const sent: Buffer[] = []
  const connection = Reflect.get(client, 'connection')
  connection.stream.on('data', (chunk: Buffer) => sent.push(chunk))
  await client.query({ text: 'fetch c; commit', types: { getTypeParser: () => String } })
  // node-postgres decodes all results as UTF-8, so take the value from its DataRow: 16 bytes, 1 column of 6 bytes.
  const [bytes, head] = [Buffer.concat(sent), Buffer.from('4400000010000100000006', 'hex')]
  const binary = bytes.subarray(bytes.indexOf(head) + head.length).subarray(0, 6)
  for (const value of [text, binary]) {
    assert.deepEqual(await here('select n from note where ctid = $1', value), [2])
    for (const condition of ['ctid = $1', 'ctid <> $1', 'ctid > $1'])
      await assert.rejects(there(`delete from note where ${condition}`, value), { code: '55000' })
  }
  await assert.rejects(there('delete from note where ctid <> all ($1)', [text]), { code: '55000' })
  await assert.rejects(there('delete from note where ctid::text = $1', text), { code: '55000' })
  assert.deepEqual(await there('select count(*)::int from note'), [3])
})

test('a ctid without its mark is rejected once another node has returned ctids, but a range bound is not', async () => {
  await bench.setUp('create table parsed as select generate_series(1, 3) as n')
  const [here, there] = [askOn(await bench.on(1)), askOn(await bench.on(2))]
  await here('select ctid from parsed')
  const [place] = await there('select ctid::text::point::text from parsed where n = 2')
  assert.equal(place, '(0,2)')
  await assertAllEqual(bench.cluster())
  for (const condition of ['ctid = $1', 'ctid > $1', 'ctid::text = $1'])
    await assert.rejects(here(`delete from parsed where ${condition}`, place), { code: '55000', hint: /ctid_marks/ })
  assert.deepEqual(await here(`select n from parsed where ctid between '(0,0)' and '(9,65535)'`), [1, 2, 3])
  const unchecked = `set local allwrite.ctid_marks = off; select ctid from parsed where ctid = '(0,2)'`
  assert.deepEqual(await here(unchecked), ['(0,2)'])
})

slowTest('a node takes its mark under an old snapshot, and in a parallel worker', async () => {
  await bench.setUp('create table scanned as select 1 as n')
  const places: unknown[] = []
  for (const [node, setting] of [
    [3, 'transaction_read_only'],
    [4, 'debug_parallel_query'],
  ] as const) {
    const ask = askOn(await bench.on(node))
    await ask(`begin isolation level repeatable read; set local ${setting} = on; select from scanned`)
    const [place] = await ask(`select format('%s', ctid) from scanned`)
    assert.deepEqual(await ask('select n from scanned where ctid = $1', place), [1])
    await ask('commit')
    places.push(place)
  }
  assert.equal(new Set([...places, '(0,1)']).size, 3)
})

test('a permanent table stores a ctid only as text, which another node then rejects', async () => {
  await bench.setUp('create table item as select 1 as n', 'create type spot as (at tid[])')
  const [here, there] = [askOn(await bench.on(1)), askOn(await bench.on(2))]
  for (const sql of ['create table todo as select ctid as at from item', 'create table todo (at spot[])'])
    await assert.rejects(here(sql), { code: '0A000' })
  await here(`create temp table scratch as select ctid as at from item;
    create table todo as select ctid::text as at from item`)
  await assertAllEqual(bench.cluster())
  const join = 'select n from item, todo where item.ctid = at::tid'
  assert.deepEqual(await here(`${join}; select n from item, scratch where item.ctid = at`), [1, 1])
  await assert.rejects(there(join), { code: '55000' })
})

slowTest('a permanent definition cannot contain a ctid, which would find another row on other nodes', async () => {
  await bench.setUp('create table shown as select 1 as n')
  const ask = askOn(await bench.on(1))
  const [place] = await ask('select ctid from shown')
  for (const definition of [
    `view picked as select n from shown where ctid = '${place}'`,
    `view picked as select n from shown where ctid = any ('{"${place}"}')`,
    `view picked as select n from shown where ctid < '(9,0)'`,
    `function picked() returns int return (select n from shown where ctid = '${place}')`,
    `policy picked on shown using (ctid = '${place}')`,
  ])
    await assert.rejects(ask(`create ${definition}`), { code: '0A000', message: /tid constant/ }, definition)
  await ask(`create view picked as select ctid as at, null::tid as other, '(0,1)'::point from shown`)
})

slowTest(
  'the nodes use distant transaction IDs, so that an xmin from one matches no row version on another',
  async () => {
    await bench.setUp('create table edited (id int primary key, n int)', 'insert into edited values (1, 0)')
    const nodes = [askOn(await bench.on(1)), askOn(await bench.on(2))]
    const versions = [new Set<unknown>(), new Set<unknown>()]
    for (let round = 0; round < 100; round++) {
      const at = round % 2
      versions[at]!.add((await nodes[at]!('update edited set n = n + 1 returning xmin'))[0])
    }
    const [one, other] = versions.map((set) => [...set].map(Number))
    assert.deepEqual([one!.length, other!.length], [50, 50])
    // Counters that began together would be a few dozen apart. Two random ones are this close once in 100,000 clusters.
    assert.ok(Math.abs(one![0]! - other![0]!) > 300, `${one![0]} and ${other![0]}`)
  },
)
