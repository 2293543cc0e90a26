/** A node stores exactly what the origin node accepted, and does not validate it again (RULES 8). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { startPair, type Pair } from '#testing/pair.ts'
import { changeSilently, connectBypassingAgent } from '#testing/private-server.ts'
import { until } from '#testing/wait.ts'

const declared = `'<?xml version="1.0" encoding="UTF-8"?>\n<a/>'`
/** DDL in a transaction makes the other node apply its rows by SQL. */
const bySql = 'comment on schema public is null'

/** Each string is one transaction. The last is a query, whose result must be the plain server's on both nodes. */
const cases: Readonly<Record<string, readonly string[]>> = {
  'an XML declaration, also in arrays, row types and tables without a key': [
    'create type envelope as (body xml); create table t (id int primary key, x xml, a xml[], e envelope); create table keyless (x xml)',
    `insert into t values (1, ${declared}, array[${declared}::xml], row(${declared}::xml))`,
    `${bySql}; insert into t select 2, x, a, e from t; insert into keyless values ('<a/>'), (${declared}), ('<a/>')`,
    `delete from keyless where x::text <> '<a/>'`,
    'create table loaded as table t; alter table loaded add token uuid default gen_random_uuid()',
    `alter table t add later xml default ${declared}`,
    `create materialized view constant as select ${declared}::xml as x`,
    `select x, x::text, a[1]::text, (e).body::text, later::text from t union all select x, x::text, a[1]::text, (e).body::text, null from loaded
     union all select x, x::text, null, null, null from (table keyless union all table constant) k order by 2, 5`,
  ],
  'xml that cannot be parsed': [
    'create table t (id int primary key, x xml)',
    String.raw`insert into t values (1, xmlconcat(xmlparse(document '<!DOCTYPE a><a/>'), xmlparse(document '<!DOCTYPE b><b/>')))`,
    'select x::text from t',
  ],
  'overloaded names of functions and operators, and nested text search queries': [
    `create function own() returns int return 1; create table t (id int primary key, f regproc, o regoper, q tsquery, shown text generated always as (q::text) stored)`,
    String.raw`insert into t values (1, 'abs(int)'::regprocedure, '+(int,int)'::regoperator, $$a & (b:*AC & !('it''s' | ('c\\' | é))) <2> d$$), (2, 'own', '0', '')`,
    'create table loaded as table t',
    'select id, f, o, q, shown, tsquerysend(q) from (table t union all table loaded) x order by id',
  ],
  'object identifiers in keys, in rows without a key, and under names that the search_path shadows': [
    'create table named (); create table if not exists public.named (); create table t (k regclass primary key, n int); create table keyless (k regclass, n int)',
    `insert into t values ('s.named', 1), ('public.named', 2); insert into keyless table t`,
    `${bySql}; update t set n = n + 10; update keyless set n = n + 10; delete from keyless where n = 11`,
    'table t union all table keyless order by n',
  ],
  'duplicates of a primary key that is deferred or was dropped': [
    'create table t (id int primary key deferrable initially deferred, n int); create table u (id int primary key, n int)',
    'insert into t values (1, 1), (2, 2); insert into u values (1, 1)',
    `${bySql}; update t set id = 3 - id`,
    'alter table u drop constraint u_pkey; insert into u values (1, 2); delete from u where n = 1',
    'table t union all table u order by 1, 2',
  ],
  'updates of a table with an identity column': [
    'create table t (id int primary key, seq int generated always as identity, n int); create index on t (n)',
    'create table keyed (id int generated always as identity primary key, n int); create table keyless (seq int generated always as identity, n int)',
    'create table parts (seq int generated always as identity, n int) partition by list (n)',
    'create table one partition of parts for values in (1); create table other partition of parts default',
    'insert into t (id, n) values (1, 1), (2, 2), (3, 3); insert into keyed (n) values (1); insert into keyless (n) values (1), (1); insert into parts (n) values (1)',
    `${bySql}; update t set n = n + 1; update keyless set n = 2; update t set seq = default where id = 1; update keyed set id = default`,
    'update parts set n = 2, seq = default',
    'select seq, n from t union all table keyed union all table keyless union all table parts order by 1, 2',
  ],
  'deletes and NULL values in a column of a NOT NULL domain': [
    'create domain given as text not null check (value is not null); create table t (a int, b char(3), v given, primary key (a, b))',
    `insert into t select n, 'x', 'v' from generate_series(1, 5) n`,
    `${bySql}; delete from t where a > 2`,
    `insert into t select 9, 'y', t.v from (select) one left join t on false`,
    'table t order by a',
  ],
  'rows that a NOT VALID constraint exempts, when their table is rewritten': [
    'create table t (id int primary key, v int); insert into t values (1, null), (2, -1)',
    'alter table t add constraint given not null v not valid, add constraint positive check (v > 0) not valid',
    'alter table t add token uuid default gen_random_uuid()',
    'select id, v from t order by id',
  ],
  'a foreign key that only the origin session can validate': [
    'grant all on schema s to clerk; set role clerk; create table parent (id int primary key); create table child (id int)',
    'insert into parent values (1); insert into child values (1)',
    `alter table parent enable row level security, force row level security; create policy own on parent using (current_setting('app.admin', true) = 'on')`,
    `set app.admin = 'on'`,
    'alter table child add constraint k foreign key (id) references parent',
    'alter table child drop constraint k, add constraint k foreign key (id) references parent not valid',
    'alter table child validate constraint k',
    'alter table child alter id type bigint',
    `select convalidated from pg_constraint where conname = 'k'`,
  ],
  'a foreign key under policies that fail without the settings of the origin session': [
    'grant all on schema s to clerk; set role clerk; create table a (id int primary key, tenant int); create table b (like a)',
    ...['a', 'b'].map(
      (name) => `alter table ${name} enable row level security, force row level security;
        create policy own on ${name} using (tenant = current_setting('app.tenant')::int)`,
    ),
    'set app.tenant = 1',
    'alter table b add foreign key (id) references a',
    'insert into a values (1, 1); insert into b values (1, 1)',
    `create table parts (id int primary key) partition by list (id); create table one partition of parts for values in (1);
     create table two partition of parts for values in (2); insert into parts values (1); alter table b add foreign key (id) references parts`,
    'alter table parts detach partition two',
    'alter table b add foreign key (tenant) references a, no force row level security; alter policy own on b using (true)',
    `select polname, polcmd from pg_policy order by polrelid`,
  ],
  'privileges of a role that has been dropped': [
    'create role "gone ""for"" good"; create table t (id int primary key, acl aclitem[]); create table keyless (acl aclitem, n int)',
    `insert into t values (1, array['"gone ""for"" good"=r*/clerk', '=rw/clerk', 'clerk=a*d/"gone ""for"" good"']::aclitem[])`,
    `insert into keyless select unnest(acl), 0 from t; drop role "gone ""for"" good"; create role "new, ""too"" now"`,
    `update t set id = 2, acl = acl || '"new, ""too"" now"=w*d/clerk'::aclitem; update keyless set n = 1; create table loaded as table t`,
    `select id, regexp_replace(acl::text, '[0-9]{5,}', 'OID', 'g') from (table t union all table loaded) x`,
  ],
  'TRUNCATE beside partitioned tables that have no partitions': [
    `create table users (id int primary key); create table event (id int primary key, author int references users) partition by list (id);
     create table note (event int references event); create table scratch (id int); insert into users values (1); insert into scratch values (1)`,
    `create table whole (id int primary key) partition by list (id); create table one partition of whole for values in (1);
     create table bare partition of whole for values in (2) partition by list (id); create table pointer (id int references bare)`,
    `${bySql}; truncate scratch; truncate one`,
    'truncate users cascade',
    'truncate whole cascade',
    'table users union all table scratch',
  ],
  'CREATE TABLE AS under the name of a table that the transaction has written and renamed': [
    'create table log (line text)',
    `do $$ begin
       insert into log values ('a'); alter table log rename to first; create table log as table first with no data;
       insert into log values ('b'); alter table log rename to second; create table log as table first union all table second;
     end $$`,
    `select 1, * from first union all select 2, * from second union all select 3, * from log order by 1, 2`,
  ],
}

let pair: Pair
let changesAtStart: number
before(async () => {
  if (skip !== false) return
  pair = await startPair({ nodes: 2 })
  changesAtStart = pair.cluster.changes.length
  for (const url of [pair.bare.url, pair.cluster.urlOf(1)])
    await withClient(url, (client) => client.query('create role clerk'))
})
after(() => pair?.[Symbol.asyncDispose]())

/** Runs the statements in schema s, and returns the rows of the last. */
const run = (url: string, statements: readonly string[]): Promise<unknown[][]> =>
  withClient(url, async (client) => {
    let rows: unknown[][] = []
    for (const text of ['set search_path = s', ...statements])
      ({ rows } = await client.query({ text, rowMode: 'array' }))
    return rows
  })

const emptySchema = 'drop schema if exists s cascade; create schema s'
const onNode = (number: number, statements: readonly string[]) =>
  run(pair.cluster.urlOf(number), [`set allwrite.consistency = 'cluster'`, ...statements])

const assertHealthy = async () => {
  await assertAllEqual(pair.cluster)
  await assertSameCatalogs(pair.cluster)
  assert.ok(
    pair.cluster.changes.slice(changesAtStart).every(({ state }) => state !== 'starting'),
    'no node was restarted',
  )
}

for (const [name, statements] of Object.entries(cases))
  test(`both nodes agree with a plain server on ${name}`, { skip }, async () => {
    const expected = await run(pair.bare.url, [emptySchema, ...statements])
    assert.deepEqual(await run(pair.cluster.urlOf(1), [emptySchema, ...statements]), expected)
    assert.deepEqual(await onNode(2, statements.slice(-1)), expected)
    assert.deepEqual(await onNode(2, ['select indexrelid::regclass from pg_index where not indisvalid']), [])
    await assertHealthy()
  })

test('a row that names a temporary object is rejected, because other nodes lack the object', { skip }, async () => {
  const statements = [
    emptySchema,
    'create table t (k regclass[])',
    'create temp table mine ()',
    `insert into t values ('{t, mine}')`,
  ]
  await assert.rejects(onNode(1, statements), { code: '0A000', message: /s\.t\.k/ })
  await assertHealthy()
})

test('every node finds a row in a table that is hash-partitioned by an enum', { skip }, async () => {
  /** Takes OIDs on one node only, so that its counter overtakes the other's. */
  const skipOids = `select count(pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')) from generate_series(1, 5000)`
  await onNode(2, [emptySchema, skipOids])
  await onNode(1, [
    `create type currency as enum ('eur', 'usd', 'gbp'); create table entry (c currency) partition by hash (c)`,
    ...[0, 1, 2].map((n) => `create table entry_${n} partition of entry for values with (modulus 3, remainder ${n})`),
    `alter type currency add value 'chf'`,
    `alter type currency add value 'jpy' before 'eur'`,
  ])
  await onNode(2, [
    `alter type currency add value 'sek'`,
    'insert into entry select unnest(enum_range(null::currency))',
  ])
  const labels = ['jpy', 'eur', 'usd', 'gbp', 'chf', 'sek']
  const lookups = labels.map((label) => `select c::text from entry where c = '${label}'`).join(' union all ')
  for (const number of [1, 2]) {
    assert.deepEqual((await onNode(number, [lookups])).flat(), labels)
    assert.deepEqual((await onNode(number, ['select c::text as label from entry order by c'])).flat(), labels)
  }
  await assertHealthy()
})

const builds = {
  'an expression': 'create unique index i on t ((code::int)) where id > 0',
  'a constraint after a comment': '/* keys */ alter table t add constraint i unique (code)',
  'an attached partition': 'alter table whole attach partition t default',
}

for (const [name, build] of Object.entries(builds))
  test(
    `the index of ${name} is valid on a node whose old snapshot sees a row that it cannot hold`,
    { skip },
    async () => {
      await onNode(1, [
        emptySchema,
        'grant all on schema s to clerk; set role clerk; create table t (id int primary key, code text); create table other (); alter table t enable row level security, force row level security',
        'create table whole (id int not null, code text) partition by list (id); create index on whole ((code::int))',
        `reset role; insert into t values (1, '1'), (2, (select string_agg(md5(n::text), '') from generate_series(1, 1000) n)), (3, '3')`,
      ])
      await assertAllEqual(pair.cluster)
      await withClient(pair.cluster.urlOf(2), async (report: Client) => {
        await report.query('begin isolation level repeatable read; table s.other')
        await onNode(1, ['delete from t where id = 2', 'select from t where id = 3 for update'])
        // Allwrite's own transactions on the origin node can also see the row for a moment.
        await until('the origin node has built the index', () => onNode(1, [build]).then(() => true))
        await onNode(2, ['table other'])
        await report.query('set local enable_seqscan = off')
        const { rows } = await report.query(`select count(*)::int from s.t where code > ''`)
        assert.deepEqual(rows, [{ count: 3 }], 'the old snapshot still sees the deleted row')
      })
      const found = await onNode(2, [
        'set enable_seqscan = off',
        `select id from t where code::int in (1, 3) and id > 0 order by 1`,
      ])
      assert.deepEqual(found.flat(), [1, 3])
      await assertHealthy()
    },
  )

test(
  'a replication slot on another node shows an update that changes nothing, and no change for a rewrite',
  { skip },
  async () => {
    await onNode(1, [
      emptySchema,
      'create table t (id int primary key, body text); create table child (id int references t); alter table t alter body set storage external',
      `insert into t values (1, repeat('x', 10000)), (2, 'y'); insert into child values (1)`,
    ])
    await onNode(2, [`select pg_create_logical_replication_slot('rewrite', 'test_decoding')`])
    await onNode(1, [
      'alter table t add token uuid default gen_random_uuid()',
      `${bySql}; update child set id = id`,
      'delete from t where id = 2',
    ])
    const changes = await onNode(2, [
      `select data from pg_logical_slot_get_changes('rewrite', null, null) where data ~ '^table'`,
    ])
    await onNode(2, [`select pg_drop_replication_slot('rewrite')`])
    assert.deepEqual(changes.flat(), [
      'table s.child: UPDATE: old-key: id[integer]:1 new-tuple: id[integer]:1',
      'table s.t: DELETE: id[integer]:2',
    ])
    await assertHealthy()
  },
)

test('a row without a key is found if only one of the two nodes prints its XML declaration', { skip }, async () => {
  const plain = `'<a/>'`
  await onNode(1, [
    emptySchema,
    'create table t (n int, body xml)',
    `insert into t values (1, ${plain}), (2, ${declared})`,
  ])
  await assertAllEqual(pair.cluster)
  // Release 0.3.0 left nodes and archives in these states.
  await changeSilently(pair.cluster, 2, `update s.t set body = (case n when 1 then ${declared} else ${plain} end)::xml`)
  await onNode(1, ['delete from t where n = 1', `update t set body = '<b/>'`])
  await assertHealthy()
})

test(
  'every node stores the same bounds of a seg, although the type prints fewer digits than it holds',
  { skip },
  async () => {
    await onNode(1, [
      emptySchema,
      `create extension seg schema s; create table t (id int primary key, v seg, a seg[]); insert into t values (1, '1.23456789 .. 7', '{0.1(+-)0.07}')`,
      `grant all on schema s to clerk; grant all on t to clerk; set role clerk; insert into t values (2, '<2.718281828', '{~3.14159265}')`,
    ])
    await assertHealthy()
    const bounds = [
      'select array[seg_lower(v), seg_upper(v), seg_lower(a[1]), seg_upper(a[1])]::text from t order by id',
    ]
    assert.deepEqual(await onNode(2, bounds), await onNode(1, bounds))
    await onNode(1, ['drop table t; drop extension seg'])
    await assertHealthy()
  },
)

test('a view or a rule’s condition with a constant that depends on the clock is rejected', { skip }, async () => {
  await onNode(1, [emptySchema, 'create table t (at timestamptz)'])
  for (const constant of [`'[now,)'::tstzrange`, `'{now}'::date[]`, `'(now)'::t`, `'now()'::timestamp`])
    await assert.rejects(onNode(1, [`create view v as select ${constant}`]), { code: '0A000' })
  for (const moment of [
    `'now'`,
    '$$today$$',
    `'12:00 tomorrow'`,
    `'1:00 pm today'`,
    `'n'\n'ow'`,
    String.raw`e'n\x6fw'`,
  ])
    await assert.rejects(onNode(1, [`create rule r as on insert to t where new.at > ${moment} do instead nothing`]), {
      code: '0A000',
    })
  await onNode(1, [`create rule r as on insert to t where new.at between '2020-01-01' and now() do instead nothing`])
  await assertHealthy()
})

test('LIKE copies the declared bounds of an identity sequence, on whichever node it runs', { skip }, async () => {
  const setUp = [
    emptySchema,
    `create table a (id bigint generated always as identity primary key, "Down" int generated always as identity (increment -2 minvalue -9000000 cycle))`,
    'insert into a default values',
  ]
  const copies = (suffix: number) => [
    `create table b${suffix} (like /* the original */ s."a" including all)`,
    `do $$ begin create table c${suffix} (like a including identity); end $$`,
    `create table d${suffix} (id bigint generated always as identity (maxvalue 99), a_id bigint references a, code text check (code like 'x%'))`,
    'create temp table staged (like a including all)',
    'insert into staged select from generate_series(1, 70000)',
    `select sequencename::text, min_value, max_value, cycle from pg_sequences where schemaname ~ '^(s$|pg_temp)' and (sequencename !~ '\\d' or sequencename ~ '${suffix}') order by 1`,
  ]
  await run(pair.bare.url, setUp)
  await onNode(1, setUp)
  for (const number of [1, 2])
    assert.deepEqual(await onNode(number, copies(number)), await run(pair.bare.url, copies(number)))
  const declaredBounds = [
    `select table_name::text, identity_minimum::text, identity_maximum::text from information_schema.columns where table_schema = 's' order by 1, 2`,
  ]
  assert.deepEqual(await onNode(2, declaredBounds), await run(pair.bare.url, declaredBounds))
  await assertHealthy()
})

test('the types and functions of an extension have the same OIDs on all nodes', { skip }, async () => {
  const oids = [
    `select 'citext'::regtype::oid, 'hstore[]'::regtype::oid, 'earth'::regtype::oid, 'hstore_hash_extended'::regproc::oid`,
  ]
  await onNode(1, [
    emptySchema,
    'create extension citext; create extension earthdistance cascade',
    `create extension hstore version '1.4'`,
    'alter extension hstore update',
  ])
  assert.deepEqual(await onNode(2, oids), await onNode(1, oids))
  await assertHealthy()
})

test('a publication of a partitioned table shows its TRUNCATE on another node', { skip }, async () => {
  await onNode(1, [
    emptySchema,
    `create table t (id int primary key) partition by list (id); create table one partition of t for values in (1);
     create table other partition of t default; create publication feed for table t with (publish_via_partition_root)`,
  ])
  await onNode(2, [`select pg_create_logical_replication_slot('feed', 'pgoutput')`])
  await onNode(1, [
    'insert into t values (1)',
    'truncate t',
    'truncate one',
    `${bySql}; truncate t`,
    'insert into t values (2)',
  ])
  const kinds = await onNode(2, [
    `select chr(get_byte(data, 0)) from pg_logical_slot_get_binary_changes('feed', null, null, 'proto_version', '1', 'publication_names', 'feed')`,
  ])
  await onNode(2, [`select pg_drop_replication_slot('feed')`, 'drop publication feed'])
  assert.equal(kinds.join('').replaceAll(/[^IT]/g, ''), 'ITTI')
  await assertHealthy()
})

test('a role that is valid until now expires at the same time on all nodes', { skip }, async () => {
  await onNode(1, [`create role leaver valid until 'now'`, 'create role other', `alter role other valid until 'now'`])
  const times = [`select rolvaliduntil::text from pg_roles where rolname in ('leaver', 'other') order by rolname`]
  assert.deepEqual(await onNode(2, times), await onNode(1, times))
})

test('the copy that a failed REINDEX CONCURRENTLY leaves on one node can be dropped', { skip }, async () => {
  await onNode(1, [emptySchema, 'create table t (id int); create index i on t (id); create index other on t (id)'])
  await withClient(pair.cluster.urlOf(1), async (writer) => {
    await writer.query('begin; insert into s.t values (1)')
    await assert.rejects(onNode(1, [`set lock_timeout = '100ms'`, 'reindex index concurrently i']), { code: '55P03' })
    await writer.query('commit')
  })
  // TRUNCATE makes the copy valid. The agent drops it after a while.
  await onNode(1, ['truncate t'])
  assert.match(await pair.cluster.command(['verify', '--fast']), /the nodes are equal/)
  await onNode(1, ['drop index if exists other, i_ccnew'])
  await assertHealthy()
})

test(
  'an index that is invalid on one node changes neither ATTACH PARTITION nor CLUSTER ON there',
  { skip },
  async () => {
    await onNode(1, [
      emptySchema,
      `create table log (n int); create function note(i int) returns void language sql as 'insert into s.log values (i)';
     create function noted(i int) returns int immutable language plpgsql as $$ begin perform s.note(i); return i; end $$`,
      'create table t (id int) partition by list (id); create table part partition of t for values in (1); insert into t values (1)',
      'create index on t (noted(id))',
    ])
    const indexes = `select indexrelid::regclass::text, indisvalid from pg_index
    where indrelid = 'part'::regclass and indexrelid::regclass::text !~ '_ccnew' order by 1`
    const reattach = 'alter table t detach partition part; alter table t attach partition part for values in (1)'
    await onNode(1, [reattach, `${reattach}; truncate t; insert into t values (1)`])
    await onNode(1, ['alter table part cluster on part_noted_idx'])
    assert.deepEqual(await onNode(1, [indexes]), [['part_noted_idx', true]])
    assert.deepEqual(await onNode(2, [indexes]), [['part_noted_idx', false]])
    // As on one server, an invalid index cannot serve the partitioned table, so all nodes build another.
    await onNode(2, [reattach])
    assert.deepEqual(await onNode(1, [indexes]), [
      ['part_noted_idx', true],
      ['part_noted_idx1', false],
    ])
    assert.deepEqual(await onNode(2, [indexes]), [
      ['part_noted_idx', false],
      ['part_noted_idx1', true],
    ])
    await onNode(1, [emptySchema])
    await assertHealthy()
  },
)

test('a background index build gives way to a transaction that it waits for and then blocks', { skip }, async () => {
  await onNode(1, [emptySchema, 'create table t (id int)'])
  await onNode(2, ['table t'])
  await withClient(pair.cluster.urlOf(2), async (client) => {
    await client.query('begin; lock table s.t in row exclusive mode')
    await onNode(1, ['create index concurrently i on t (id)'])
    const waits = `select from pg_locks where locktype = 'virtualxid' and not granted and waitstart < clock_timestamp() - interval '100 ms'`
    const observer = await connectBypassingAgent(pair.cluster, 2)
    await until('the build on n2 waits', async () => (await observer.query(waits)).rows.length > 0)
    await observer.end()
    await client.query('lock table s.t in share mode')
    await client.query('rollback')
  })
  await until(
    'n2 has built the index',
    async () => (await onNode(2, ['select from pg_index where not indisvalid'])).length === 0,
  )
  await assertHealthy()
})

test('a value that names a dropped role is the same on all nodes', { skip }, async () => {
  const skipOids = `select count(pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')) from generate_series(1, 5000)`
  await onNode(2, [emptySchema, skipOids])
  await onNode(1, [
    'create role team; create role "Top level" in role team role clerk; create table t (who regrole, n int)',
    'do $$ begin create role nested in role team; create role second; end $$',
    `insert into t select who::regrole, 0 from unnest(array['team', '"Top level"', 'nested', 'second']) who`,
  ])
  assert.deepEqual(
    await onNode(2, [`select pg_has_role('clerk', 'team', 'member'), pg_has_role('nested', 'team', 'member')`]),
    [[true, true]],
  )
  await onNode(2, ['drop role team, "Top level", nested, second', 'update t set n = 1'])
  const values = ['select who::text, n from t order by 1']
  assert.deepEqual(await onNode(2, values), await onNode(1, values))
  await assertHealthy()
})
