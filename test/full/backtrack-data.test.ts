/** Tests backtracking to an earlier state and forward again, on all nodes at once. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { serverHung } from '#testing/agent-errors.ts'
import { allwriteBin, needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual, checksums } from '#testing/equality.ts'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { run } from '#testing/tools.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
let clients: readonly Client[] = []
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 2, args: ['--backtrack-window', '1h'] })
  clients = await Promise.all([cluster.connect(1), cluster.connect(2)])
})
after(async () => {
  await Promise.all(clients.map((client) => client.end()))
  await cluster?.[Symbol.asyncDispose]()
})

const latest = async (client: Client): Promise<string> => {
  const { rows } = await client.query<{ at: string }>(
    'select latest_position::text as at from allwrite.backtrack_reach()',
  )
  return rows[0]!.at
}

const kinds = `
  create table keyed (id int primary key, n int, large text);
  create table child (id int generated always as identity primary key, parent int references keyed, doc json);
  create table alike (id int primary key, code text unique, twice int generated always as (id * 2) stored);
  create table keyless (a int, b text);
  create table parted (id int, part int, v numeric, primary key (id, part)) partition by list (part);
  create table parted_1 partition of parted for values in (1);
  create table parted_2 partition of parted for values in (2)`

test(
  'tables of every kind can be backtracked to any earlier position and forward again, and the nodes stay equal',
  { skip },
  async () => {
    const random = createRandom(testSeed())
    await clients[0]!.query(kinds)
    await clients[0]!.query('insert into keyed select g, 0 from generate_series(0, 29) g')
    const some = (): number => random.int(30)
    const text = (): string => random.pick(["'x'", "e'a\\\\b\\t\"{},\\n\\'ü'", "''", 'null', "'null'"])
    const statements = (): string =>
      random.pick([
        `update keyed set n = n + 1 where id < ${some()}`,
        `update keyed set large = repeat(md5(id::text), ${some() * 40}) where id % 7 = ${random.int(7)}`,
        `delete from keyed where id = ${some()}`,
        `insert into keyed values (${some()}, 1, ${text()}) on conflict do nothing`,
        `update keyed set id = id + 100 where id = ${some()}`,
        `insert into child (parent, doc) values (${some()}, '[${some()}]')`,
        `delete from child where id % 3 = ${random.int(3)}`,
        `insert into alike values (${some()}, ${some()}) on conflict do nothing`,
        `begin; update alike set code = 'spare' where id = (select min(id) from alike); update alike set code = (select min(id)::text || 'm' from alike) where id = (select max(id) from alike); commit`,
        `insert into keyless select ${random.int(3)}, ${text()} from generate_series(1, 3)`,
        `delete from keyless where a = ${random.int(3)}`,
        `update keyless set b = ${text()} where a = ${random.int(3)}`,
        `insert into parted values (${some()}, ${1 + random.int(2)}, 1.50) on conflict do nothing`,
        `update parted set part = 3 - part where id % 5 = ${random.int(5)} and not exists (select from parted p where p.id = parted.id and p.part <> parted.part)`,
      ])
    const moments: { readonly at: string; readonly sums: object }[] = []
    const note = async (client: Client): Promise<void> => {
      moments.push({ at: await latest(client), sums: await checksums(client) })
    }
    for (let i = 0; i < 60; i++) {
      const client = random.pick(clients)
      // The statement may violate a constraint.
      await client.query(statements()).catch(() => client.query('rollback'))
      if (i % 6 === 0) await note(client)
    }
    for (let i = 0; i < 8; i++) {
      const client = random.pick(clients)
      const { at, sums } = random.pick(moments)
      await client.query('select * from allwrite.backtrack($1)', [at])
      assert.deepEqual(await checksums(client), sums, `seed ${random.seed}: back to ${at}`)
      await note(client)
    }
    await assertAllEqual(cluster)
  },
)

test('a backtrack under concurrent writes undoes whole transactions and loses no later one', { skip }, async () => {
  await clients[0]!.query(`
    create table account (id int primary key, balance int not null);
    create table transfer (id text primary key, source int, target int);
    insert into account select g, 0 from generate_series(1, 20) g`)
  const before = await latest(clients[0]!)
  const random = createRandom(testSeed())
  const acknowledged = new Map<string, number>()
  let stopped = false
  const write = async (node: number): Promise<void> => {
    const own = random.fork()
    const client = await cluster.connect(node)
    for (let i = 0; !stopped; i++) {
      const [source, target, id] = [1 + own.int(20), 1 + own.int(20), `${node} ${i}`]
      const since = performance.now()
      await client
        .query(
          `with t as (insert into transfer values ('${id}', ${source}, ${target}))
           update account set balance = balance + (id = ${target})::int - (id = ${source})::int where id in (${source}, ${target})`,
        )
        .then(
          () => acknowledged.set(id, since),
          () => undefined,
        )
    }
    await client.end()
  }
  const writers = [write(1), write(2)]
  let over = 0
  for (const client of [clients[0]!, clients[1]!, clients[0]!]) {
    await runFor(300)
    await client.query('select * from allwrite.backtrack($1)', [before])
    over = performance.now()
  }
  await runFor(300)
  stopped = true
  await Promise.all(writers)
  await assertAllEqual(cluster)
  const { rows } = await clients[1]!.query<{ wrong: string; ids: string[] }>(`
    select (select count(*) from account a where balance <> (select count(*) filter (where target = a.id) - count(*) filter (where source = a.id) from transfer))::text as wrong,
           (select array_agg(id) from transfer) as ids`)
  assert.equal(rows[0]!.wrong, '0', 'each balance is what the transfers make of it')
  const there = new Set(rows[0]!.ids)
  const later = [...acknowledged].filter(([, since]) => since > over).map(([id]) => id)
  assert(later.length > 0)
  assert.deepEqual(
    later.filter((id) => !there.has(id)),
    [],
  )
})

test(
  'a lagging node resolves a target among all earlier commits, also those that it has not applied',
  { skip },
  async () => {
    const [writer, lagging] = [clients[0]!, clients[1]!]
    await writer.query('create table late (id serial primary key, label text)')
    await assertAllEqual(cluster)
    const { rows } = await lagging.query<{ pid: number }>(
      `select pid from pg_stat_get_activity(null) join pg_database d on d.oid = datid
      where backend_type = 'logical replication apply worker' and datname = current_database()`,
    )
    const worker = rows[0]!.pid
    const targets = {
      position: () => latest(writer),
      time: async (): Promise<string> => {
        await runFor(20)
        const now = new Date().toISOString()
        await runFor(20)
        return now
      },
    }
    cluster.expectErrors(serverHung)
    const kept: { label: string }[] = []
    for (const [label, takeTarget] of Object.entries(targets)) {
      let backtracked: Promise<unknown>
      process.kill(worker, 'SIGSTOP')
      try {
        await writer.query('insert into late (label) values ($1)', [label])
        kept.push({ label })
        const target = await takeTarget()
        await writer.query(`insert into late (label) values ('undone')`)
        backtracked = lagging.query(`select * from allwrite.backtrack($1, 'late')`, [target])
        await Promise.race([backtracked, runFor(300)])
      } finally {
        process.kill(worker, 'SIGCONT')
      }
      await backtracked
      assert.deepEqual((await lagging.query('select label from late order by id')).rows, kept)
      await assertAllEqual(cluster)
    }
  },
)

test('a lagging node resolves a table and its partitions after it has caught up', { skip }, async () => {
  const [writer, lagging] = [clients[0]!, clients[1]!]
  await writer.query(`
    create function slow_copy(v int) returns int immutable language plpgsql as $$
      begin perform pg_catalog.pg_sleep(least(v, 1)); return v; end $$;
    create table slow (id int primary key, v int);
    create index on slow (slow_copy(v));
    insert into slow values (1, 0)`)
  const [split, addSecond] = [
    'create table split (id int primary key, v int) partition by list (id)',
    'create table second partition of split for values in (2)',
  ]
  const swap = `alter table split rename to retired; ${split}; ${addSecond}`
  const cases = [
    { before: '', ddl: addSecond, values: [0, 0] },
    { before: addSecond, ddl: 'alter table split detach partition second', values: [0, 1] },
    { before: '', ddl: swap, values: [1, 0] },
  ]
  for (const { before: setUp, ddl, values } of cases) {
    await writer.query('drop table if exists split, retired, second')
    await writer.query(`${split}; create table first partition of split for values in (1); ${setUp}`)
    await assertAllEqual(cluster)
    await writer.query(`update slow set v = v + 1; ${ddl}`)
    await writer.query('insert into first values (1, 0); insert into second values (2, 0)')
    const target = await latest(writer)
    await writer.query('update first set v = 1; update second set v = 1')
    await lagging.query(`select * from allwrite.backtrack($1, 'split')`, [target])
    const { rows } = await lagging.query<{ v: number }>('table first union all table second order by id')
    assert.deepEqual(
      rows.map(({ v }) => v),
      values,
      ddl,
    )
  }
  await writer.query('create schema earlier')
  await assertAllEqual(cluster)
  await lagging.query('begin; set local search_path = earlier, public')
  await writer.query('update slow set v = v + 1; create table earlier.second (id int)')
  await assert.rejects(lagging.query(`select allwrite.backtrack($1, 'second')`, [await latest(writer)]), {
    code: '40001',
  })
  await lagging.query('rollback')
  await writer.query('drop schema earlier cascade')
  // A table that no longer exists must not stand for all tables.
  const target = await latest(writer)
  await assert.rejects(writer.query('select allwrite.backtrack($1, 4294967295::regclass)', [target]), { code: '42P01' })
  await writer.query('drop table slow, split, retired')
  await assertAllEqual(cluster)
})

test(
  'a backtrack or an undo of one table crosses no DDL, whatever name or root the table had then',
  { skip },
  async () => {
    const client = clients[0]!
    const attach = (table: string): string => `alter table s.root attach partition s.${table} for values in (1)`
    const rewrite = (table: string): string => `alter table s.${table} alter v type int using v * 100`
    const nest = 'alter table s.middle attach partition s.leaf for values in (1)'
    const detach = (table: string): string => `alter table s.root detach partition s.${table}`
    const cases: [setUp: string, later: string[], table: string][] = [
      ['', [rewrite('leaf'), attach('leaf')], 's.root'],
      ['', [rewrite('leaf'), attach('leaf')], 's.leaf'],
      [
        '',
        ['alter table s.leaf rename to old', 'create table s.leaf (like s.old including all)', attach('leaf')],
        's.leaf',
      ],
      [nest, [rewrite('middle'), attach('middle')], 's.leaf'],
      [nest, [rewrite('middle'), 'alter table s.middle rename to renamed'], 's.leaf'],
      [attach('leaf'), [rewrite('root'), detach('leaf')], 's.leaf'],
      [attach('leaf'), [rewrite('root'), `${detach('leaf')}; alter table s.leaf rename to renamed`], 's.renamed'],
      [`${nest}; ${attach('middle')}`, [rewrite('root'), detach('middle')], 's.leaf'],
      ['', ['alter table s.leaf rename to renamed'], 's.renamed'],
      ['', ['alter schema s rename to renamed'], 'renamed.leaf'],
      ['', [`alter type s.mood rename value 'old' to 'was'; alter type s.mood rename value 'new' to 'old'`], 's.leaf'],
    ]
    for (const [setUp, later, table] of cases) {
      await client.query(`
      create schema s;
      create type s.mood as enum ('old', 'new');
      create table s.leaf (id int primary key, v int, mood s.mood);
      create table s.root (like s.leaf including all) partition by list (id);
      create table s.middle (like s.leaf including all) partition by list (id);
      insert into s.leaf values (1, 1, 'old');
      ${setUp}`)
      const target = await latest(client)
      await client.query(`update s.leaf set v = 2, mood = 'new'`)
      const { rows } = await client.query('select id from allwrite.find_transactions(max_count => 1)')
      for (const sql of later) await client.query(sql)
      const [rejected, label] = [{ code: '0A000' }, `${later.join('; ')}: ${table}`]
      await assert.rejects(client.query('select allwrite.backtrack($1, $2)', [target, table]), rejected, label)
      await assert.rejects(client.query('select allwrite.undo($1, $2)', [rows[0].id, table]), rejected, label)
      await client.query('drop schema if exists s, renamed cascade')
    }
  },
)

test('a backtrack of a relation whose rows are not in the journal fails', { skip }, async () => {
  const client = clients[0]!
  await client.query('create table shown (id int primary key); create view showing as table shown')
  await client.query('create temp table own (id int)')
  const target = await latest(client)
  const backtrack = (table: string) => client.query('select allwrite.backtrack($1, $2)', [target, table])
  await assert.rejects(backtrack('showing'), { code: '42809' })
  await assert.rejects(backtrack('own'), { code: '0A000' })
  await client.query('begin; alter table shown rename to hidden')
  await assert.rejects(backtrack('hidden'), { code: '0A000' })
  await client.query('rollback; drop table own; drop table shown cascade')
})

test(
  'a row’s history lists the time, node, role and values of each change, and a preview lists the transactions',
  { skip },
  async () => {
    await clients[0]!.query(`create table item (id int primary key, price int); insert into item values (1, 10)`)
    const at = await latest(clients[0]!)
    await clients[1]!.query('update item set price = 0')
    await clients[1]!.query('delete from item')
    const { rows } = await clients[1]!.query(
      `select node, role, what, before, after, "time" > now() - interval '5 min' as timely from allwrite.history('item', '1')`,
    )
    const common = { role: 'postgres', timely: true }
    assert.deepEqual(rows, [
      { ...common, node: 'n1', what: 'insert', before: null, after: { id: '1', price: '10' } },
      { ...common, node: 'n2', what: 'update', before: { price: '10' }, after: { id: '1', price: '0' } },
      { ...common, node: 'n2', what: 'delete', before: { id: '1', price: '0' }, after: null },
    ])
    const preview = await clients[0]!.query(
      `select node, table_name, updated::int, deleted::int from allwrite.backtrack_preview($1, 'item')`,
      [at],
    )
    assert.deepEqual(preview.rows, [
      { node: 'n2', table_name: 'public.item', updated: 0, deleted: 1 },
      { node: 'n2', table_name: 'public.item', updated: 1, deleted: 0 },
    ])
  },
)

test('the status reports the earliest backtrack point', { skip }, async () => {
  const told = await until('the status tells it', async () => {
    const { stdout } = await run(allwriteBin, ['status', '--json', '--data', cluster.dir])
    return (JSON.parse(stdout) as { backtrack?: { earliestPosition: number; earliestTime: string } }).backtrack
  })
  const { rows } = await clients[0]!.query<{ earliest: string; time: Date }>(
    'select earliest_position::text as earliest, earliest_time as time from allwrite.backtrack_reach()',
  )
  assert.deepEqual(told, { earliestPosition: Number(rows[0]?.earliest), earliestTime: rows[0]?.time.toISOString() })
})

test(
  'a backtrack past a change without old rows is rejected, and the error names the change and its position',
  { skip },
  async () => {
    const [client] = clients
    await client!.query('create table emptied (id int primary key); insert into emptied values (1)')
    const at = await latest(client!)
    await client!.query('truncate emptied')
    const back = (table: string): Promise<unknown> =>
      client!.query('select * from allwrite.backtrack($1, $2::regclass)', [at, table])
    await assert.rejects(back('emptied'), /cannot backtrack past TRUNCATE of table "public.emptied" at position \d+/)
    await client!.query('create table altered (id int primary key); insert into altered values (1)')
    await client!.query('alter table altered add column n int')
    await assert.rejects(
      back('altered'),
      /cannot backtrack past schema change "create table altered.*" at position \d+/,
    )
    await assert.rejects(
      client!.query(`select * from allwrite.backtrack('1 day ago')`),
      /is before the earliest backtrack point/,
    )
  },
)

test('a backtrack of all tables crosses DDL that changes no table, however it is spelled', { skip }, async () => {
  const [client] = clients
  await client!.query('create table crossed (id serial primary key); insert into crossed default values')
  const at = await latest(client!)
  for (const sql of [
    `select setval('crossed_id_seq', 50)`,
    '/* migration 7 */ create index on crossed (id)',
    'create view crossing as table crossed; alter view crossing rename id to number; drop view crossing',
    'insert into crossed default values',
  ])
    await client!.query(sql)
  await client!.query('select * from allwrite.backtrack($1)', [at])
  assert.deepEqual((await client!.query('table crossed')).rows, [{ id: 1 }])
})

test('a backtrack restores NULL elements in a session with array_nulls off', { skip }, async () => {
  const [client] = clients
  await client!.query(
    `create table listed (id int primary key, items text[]); insert into listed values (1, array['a', null])`,
  )
  const at = await latest(client!)
  await client!.query('delete from listed; set array_nulls = off')
  await client!.query(`select * from allwrite.backtrack($1, 'listed')`, [at])
  await client!.query('reset array_nulls')
  assert.deepEqual((await client!.query('select items from listed')).rows, [{ items: ['a', null] }])
})

test('a backtrack undoes an exchange of deferred primary keys', { skip }, async () => {
  const [client] = clients
  await client!.query(`create table ranked (id int primary key deferrable initially deferred, name text);
    insert into ranked values (1, 'a'), (2, 'b'), (3, 'c')`)
  const rows = async () => (await client!.query('table ranked order by id')).rows
  const [before, at] = [await rows(), await latest(client!)]
  await client!.query('update ranked set id = 4 - id')
  await client!.query(`select * from allwrite.backtrack($1, 'ranked')`, [at])
  assert.deepEqual(await rows(), before)
})

test('a backtrack restores regclass values, also those that name no relation', { skip }, async () => {
  const [client] = clients
  await client!.query(`create domain relation as regclass; create table named (id regclass primary key, other relation);
    insert into named values (0, 4000000000::oid), ('named', 'pg_class');
    create table unkeyed (id regclass)`)
  const rows = async () => (await client!.query('select id::text, other::text from named order by id')).rows
  const [before, at] = [await rows(), await latest(client!)]
  await client!.query(
    `delete from named where id <> 0; update named set other = 'named'; insert into unkeyed values ('named')`,
  )
  const history = await client!.query(`select what from allwrite.history('named', 'named') where position > $1`, [at])
  assert.deepEqual(history.rows, [{ what: 'delete' }])
  await client!.query('select * from allwrite.backtrack($1)', [at])
  assert.equal((await client!.query('table unkeyed')).rowCount, 0)
  assert.deepEqual(await rows(), before)
})
