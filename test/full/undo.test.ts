/** `allwrite undo` reverses selected transactions, and keeps all other work. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual, checksums } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
let client: Client
let other: Client
before(async () => {
  if (skip !== false) return
  // Only the sessions of one thread can share a batch.
  cluster = await startCluster({ nodes: 2, args: ['--backtrack-window', '1h', '--threads', '1'] })
  ;[client, other] = await Promise.all([cluster.connect(1), cluster.connect(2)])
})
after(async () => {
  await Promise.all([client?.end(), other?.end()])
  await cluster?.[Symbol.asyncDispose]()
})

const column = async (sql: string, values: readonly unknown[] = []): Promise<unknown[]> =>
  (await client.query<unknown[]>({ text: sql, values: [...values], rowMode: 'array' })).rows.map(([value]) => value)
const rowsOf = (table: string): Promise<unknown[]> => column(`select t::text from ${table} t order by 1`)

/** Runs one transaction, and returns its ID. */
async function commit(sql: string): Promise<string> {
  await client.query(sql)
  return String((await column('select id from allwrite.find_transactions(max_count => 1)'))[0])
}

const undo = (...ids: readonly string[]): Promise<unknown> =>
  client.query('select * from allwrite.undo($1)', [ids.join()])
/** Returns the reasons for the conflicts that a call reports. */
const conflictsOf = (call: string, ids: string): Promise<unknown[]> =>
  column(
    `select r->>'conflict' from allwrite.${call}, jsonb_array_elements("rows") r where r->>'conflict' is not null order by 1`,
    [ids],
  )
const skipping = (ids: string): Promise<unknown[]> => conflictsOf('undo($1, skip_conflicts => true)', ids)

test('an undo restores tables of every kind, and can itself be undone', { skip }, async () => {
  const random = createRandom(testSeed())
  await client.query(`
    create table keyed (id int primary key, n int, large text, "__proto__" json, "a ""b""" char(3));
    create table child (id int generated always as identity primary key, parent int references keyed on delete cascade on update cascade, at timestamptz, f float8);
    create table alike (id int primary key, code text unique, twice int generated always as (id * 2) stored);
    create table keyless (a int, b text, p point, g int generated always as (a + 1) stored);
    create table ranked (id int primary key deferrable initially deferred, name text);
    create table parted (id int, part int, v numeric, primary key (id, part)) partition by list (part);
    create table parted_1 partition of parted for values in (1);
    create table parted_2 (v numeric, part int not null, id int not null);
    alter table parted attach partition parted_2 for values in (2);
    create table audit (what text);
    create function audit() returns trigger language plpgsql as $$ begin insert into audit values (tg_op); return null; end $$;
    create trigger audit after insert or update or delete on keyed for each row execute function audit();
    alter table keyed alter large set storage external`)
  await client.query(`
    insert into keyed select g, 0, repeat(md5(g::text), 200), '{ "a": 1 }', 'x' from generate_series(0, 9) g;
    insert into child (parent, at, f) select g, now(), 0.1 + g from generate_series(0, 9) g;
    insert into alike select g, g from generate_series(0, 9) g;
    insert into keyless select g % 3, 'x', '(1,2)' from generate_series(0, 9) g;
    insert into ranked select g, g from generate_series(1, 3) g;
    insert into parted select g, 1 + g % 2, 1.50 from generate_series(0, 9) g`)
  const text = (): string => random.pick(["'x'", String.raw`e'a\\b\t"{},\n\'ü'`, "''", 'null', "'null'"])
  const statements = (n: number): readonly string[] => [
    `update keyed set n = n + 1 where id < ${random.int(10)}`,
    `update keyed set large = repeat(md5('${n}'), ${random.int(300)}) where id % 4 = ${random.int(4)}`,
    `delete from keyed where id = ${random.int(10)}`,
    `insert into keyed values (${random.int(20)}, 1, ${text()}) on conflict do nothing`,
    `update keyed set id = id + ${100 * (n + 1)} where id = ${random.int(10)}`,
    `insert into child (parent) select min(id) from keyed`,
    `update child set id = default, f = f / 3, at = at + '1 day' where id % 3 = ${random.int(3)}`,
    `update alike set code = 'moved ' || code where id < 2; update alike set code = (select substr(code, 7) from alike a where a.id = 1 - alike.id) where id < 2`,
    `update alike set id = id + ${100 * (n + 1)} where id = ${2 + random.int(8)}`,
    `insert into keyless select ${random.int(3)}, ${text()} from generate_series(1, 3)`,
    `delete from keyless where ctid = (select min(ctid) from keyless where a = ${random.int(3)})`,
    `update keyless set b = ${text()} where a = ${random.int(3)}`,
    'update ranked set id = 4 - id',
    `update parted set part = 3 - part, v = v * 1.0 where id % 3 = ${random.int(3)}`,
  ]
  await client.query(`set timezone = 'Asia/Kolkata'; set extra_float_digits = -3; set datestyle = 'German'`)
  const [start] = await column('select latest_position from allwrite.backtrack_reach()')
  const atStart = await checksums(client)
  for (let round = 0; round < 4; round++) {
    const sums = await checksums(client)
    const ids: string[] = []
    for (let n = 3 * round; n < 3 * round + 3; n++)
      ids.push(
        await commit(['insert into audit values (null)', ...statements(n).filter(() => random.int(2) === 0)].join(';')),
      )
    const changed = await checksums(client)
    assert.deepEqual(await conflictsOf('undo_preview($1)', ids.join()), [])
    const reversal = await commit(`select * from allwrite.undo('${ids.join()}')`)
    assert.deepEqual(await checksums(client), sums, `seed ${random.seed}, round ${round}`)
    await undo(reversal)
    assert.deepEqual(await checksums(client), changed, `seed ${random.seed}, round ${round}`)
  }
  await client.query('select from allwrite.backtrack($1)', [start])
  assert.deepEqual(await checksums(client), atStart, 'a backtrack crosses the undos')
  await client.query('reset all')
  await assertAllEqual(cluster)
})

test("an undo and a backtrack compute indexes and columns in the session's time zone", { skip }, async () => {
  const settings = `set timezone = 'Asia/Kolkata'; set datestyle = 'SQL, DMY'; set intervalstyle = sql_standard`
  await other.query(`${settings}; set enable_seqscan = off; set allwrite.consistency = 'cluster'`)
  await client.query(settings)
  await client.query(`
    create function day_of(at timestamptz) returns date immutable language plpgsql as 'begin return at::date; end';
    create table visit (id int primary key, at timestamptz, span interval, code int unique, day date generated always as (day_of(at)) stored);
    create table noted (at timestamptz, span interval);
    create index on visit (day_of(at));
    create index on noted (day_of(at))`)
  await client.query(`
    insert into visit select g, '2020-03-04 20:00Z', '-1 day +2 hours', g from generate_series(1, 3) g;
    insert into noted select at, span from visit`)
  const [start] = await column('select latest_position from allwrite.backtrack_reach()')
  const before = await checksums(client)
  const reversals = [undo, () => client.query('select from allwrite.backtrack($1)', [start])]
  for (const reverse of reversals) {
    await reverse(
      await commit(`
        delete from visit where id = 1;
        update visit set at = at - interval '1 day' where id = 2;
        update visit set code = 4 where id = 3;
        update noted set at = at - interval '1 day'`),
    )
    assert.deepEqual(await checksums(client), before)
    for (const table of ['visit', 'noted'])
      assert.equal((await other.query(`select from ${table} where day_of(at) = '2020-03-05'`)).rowCount, 3)
  }
  await Promise.all([client.query('reset all'), other.query('reset all')])
  await assertAllEqual(cluster)
})

test('an undo and a backtrack fail if a generated column would not get its earlier value', { skip }, async () => {
  const inZone = (zone: string, sql: string): string => `set timezone = '${zone}'; ${sql}`
  await client.query(`
    create function local_day(at timestamptz) returns date immutable language plpgsql as 'begin return at::date; end';
    create table stay (id int primary key, at timestamptz, note text, day date generated always as (local_day(at)) stored);
    create table loose_stay (like stay including generated);
    create table watched_stay (like stay including all);
    create table long_stay (id int primary key, at timestamptz, nights int default 1, day date generated always as (local_day(at) + nights) stored);
    create trigger unchanged before update on watched_stay for each row execute function suppress_redundant_updates_trigger()`)
  for (const table of ['stay', 'loose_stay', 'watched_stay', 'long_stay'])
    await client.query(inZone('Asia/Tokyo', `insert into ${table} values (1, '2020-03-04 20:00Z')`))
  const before = await checksums(client)
  const mistakes = [
    inZone('Asia/Tokyo', 'delete from stay'),
    inZone('Asia/Tokyo', `update stay set at = at + interval '1 day'`),
    inZone('Asia/Tokyo', `update stay set at = at + interval '5 hours'`), // the day stays
    inZone('UTC', 'update stay set at = at'), // only the day changes
    inZone('Asia/Tokyo', `update loose_stay set at = at + interval '5 hours'`),
    inZone('Asia/Tokyo', `update long_stay set at = at + interval '5 hours'`), // only one of two inputs changes
    inZone('Asia/Tokyo', 'update long_stay set nights = 2'),
    inZone('Asia/Tokyo', `update watched_stay set note = 'x'`), // with such a trigger, every UPDATE computes the day
  ]
  for (const mistake of mistakes) {
    for (const isUndo of [true, false]) {
      const [start] = await column('select latest_position from allwrite.backtrack_reach()')
      const id = await commit(mistake)
      const reverse = `select from allwrite.${isUndo ? `undo('${id}')` : `backtrack('${String(start)}')`}`
      await client.query(`set timezone = 'UTC'`)
      const { message, detail } = await errorOf(client.query(reverse))
      assert.match(`${message} ${detail}`, /generated column "day" .* would get another value/, mistake)
      await client.query(`set timezone = 'Asia/Tokyo'`)
      await client.query(reverse)
      assert.deepEqual(await checksums(client), before, mistake)
    }
  }
  await undo(await commit(inZone('UTC', `update stay set note = 'x'`)))
  assert.deepEqual(await column('select day::text from stay'), ['2020-03-05'], 'another column needs no setting')
  await client.query('reset all')
})

test('an undo finds rows through the index of a primary key of any collation or domain', { skip }, async () => {
  await client.query(`
    create collation any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    create domain in_tokyo as text check (current_setting('timezone') = 'Asia/Tokyo');
    set timezone = 'Asia/Tokyo'`)
  for (const [n, type] of ['text', 'varchar(9) collate "und-x-icu"', 'text collate any_case', 'in_tokyo'].entries()) {
    await client.query(`create table named_${n} (name ${type} primary key, v int)`)
    await client.query(`insert into named_${n} select 'a' || g, g from generate_series(1, 1000) g; analyze named_${n}`)
    const before = await rowsOf(`named_${n}`)
    const mistake = `update named_${n} set name = upper(name) where v = 1; update named_${n} set v = 0 where v <= 50`
    const id = await commit(mistake)
    const scans = async (): Promise<number> =>
      Number((await column(`select pg_stat_get_xact_numscans('named_${n}'::regclass)`))[0])
    await client.query('begin')
    const scansBefore = await scans()
    await undo(id)
    assert.ok((await scans()) - scansBefore < 10, `${type}: the table is not scanned for each row`)
    await client.query('commit')
    assert.deepEqual(await rowsOf(`named_${n}`), before, type)
    const [start] = await column('select latest_position from allwrite.backtrack_reach()')
    await client.query(`${mistake}; insert into named_${n} values ('new')`)
    await client.query('select from allwrite.backtrack($1)', [start])
    assert.deepEqual(await rowsOf(`named_${n}`), before, type)
  }
  await client.query('reset all')
})

test('an undo and a backtrack compare keys as PostgreSQL does', { skip }, async () => {
  await client.query(`
    create type mood as enum ('sad', 'glad');
    create domain known_mood as mood;
    create table by_mood (k known_mood primary key, v int);
    create table by_code (k char(3) collate "C" primary key, v int);
    create table uses_code (k text collate "und-x-icu" references by_code, v int)`)
  await client.query(`
    insert into by_mood values ('sad', 1); insert into by_code values ('a', 1); insert into uses_code values ('a  ', 1)`)
  const [start] = await column('select latest_position from allwrite.backtrack_reach()')
  const before = await checksums(client)
  for (const reverse of [undo, () => client.query('select from allwrite.backtrack($1)', [start])]) {
    await reverse(await commit('update by_mood set v = 2; update by_code set v = 2; update uses_code set v = 2'))
    assert.deepEqual(await checksums(client), before)
  }
})

test('an undo keeps a row if the transactions together changed only a generated column', { skip }, async () => {
  await client.query(
    'create table larger (a int, b int, id int primary key, g int generated always as (greatest(a, b)) stored)',
  )
  await client.query('insert into larger values (5, 1, 1)')
  const first = await commit('update larger set a = 9')
  await client.query('update larger set b = 7')
  await undo(first, await commit('update larger set a = 5'))
  assert.deepEqual(await rowsOf('larger'), ['(5,7,1,7)'])
})

test('an undo under concurrent writers gives the same tables as a run that omits the mistake', { skip }, async () => {
  for (const schema of ['live', 'control']) {
    await client.query(`create schema ${schema};
      create table ${schema}.account (id int primary key, balance int not null, fee int);
      create table ${schema}.transfer (id text primary key, source int references ${schema}.account, target int);
      insert into ${schema}.account select g, 0, g from generate_series(1, 20) g;
      insert into ${schema}.transfer select 'old ' || g, g, g from generate_series(1, 20) g`)
  }
  await assertAllEqual(cluster)
  const random = createRandom(testSeed())
  const committed: string[] = []
  let stopped = false
  const write = async (node: number): Promise<void> => {
    const own = random.fork()
    const writer = await cluster.connect(node)
    await writer.query('set search_path = live')
    for (let i = 0; !stopped; i++) {
      const [source, target] = [1 + own.int(20), 1 + own.int(20)]
      const sql = `insert into transfer values ('${node} ${i}', ${source}, ${target});
        update account set balance = balance + (id = ${target})::int - (id = ${source})::int where id in (${source}, ${target})`
      const outcome = await outcomeOf(writer.query(sql))
      if (outcome === 'ok') committed.push(sql)
      else assert.match(outcome, /^40/)
    }
    await writer.end()
  }
  const moreCommits = (): Promise<unknown> => {
    const count = committed.length + 15
    return until('the writers commit', () => committed.length >= count)
  }
  const writers = Promise.all([write(1), write(2)])
  try {
    for (const undoer of [other, client]) {
      await moreCommits()
      const mistake = `update live.account set fee = 0; delete from live.transfer where id like 'old%'; insert into live.transfer values ('wrong', 1, 1)`
      await until('the mistake commits', async () => (await outcomeOf(client.query(mistake))) === 'ok')
      await moreCommits()
      const [id] = await column(
        `select id from allwrite.find_transactions(only_table => 'live.account', sort => 'largest') where deleted = 20 order by position desc`,
      )
      const { rows } = await undoer.query(
        'select table_name, inserted::int, updated::int, deleted::int from allwrite.undo($1)',
        [id],
      )
      assert.deepEqual(rows, [
        { table_name: 'live.account', inserted: 0, updated: 20, deleted: 0 },
        { table_name: 'live.transfer', inserted: 20, updated: 0, deleted: 1 },
      ])
    }
    await moreCommits()
  } finally {
    stopped = true
    await writers
  }
  await client.query(`set local search_path = control; ${committed.join(';')}`)
  await assertAllEqual(cluster)
  for (const table of ['account', 'transfer'])
    assert.deepEqual(await rowsOf(`live.${table}`), await rowsOf(`control.${table}`))
})

test(
  'rows that later transactions changed are listed, and stop the undo unless they are skipped',
  { skip },
  async () => {
    await client.query(
      'create table item (id int primary key, price int, stock int); insert into item select g, 5, 1 from generate_series(1, 6) g',
    )
    const mistake =
      await commit(`update item set price = 0 where id <= 3; delete from item where id = 4; update item set id = 50 where id = 5;
    insert into item values (7, 0, 0)`)
    await client.query(`update item set stock = 2 where id in (1, 7, 50); update item set price = 9 where id = 2; delete from item where id = 3;
    insert into item values (4, 8, 8)`)
    const later = await rowsOf('item')
    const reasons = [
      'another row has the same primary key',
      'the row has been changed',
      'the row has been changed',
      'the row no longer exists',
    ]
    await client.query('begin read only')
    assert.deepEqual(await conflictsOf('undo_preview($1)', mistake), reasons)
    await client.query('commit')
    const preview = await cluster.command(['undo', mistake])
    assert.match(preview, /^public.item: 2 updated, 4 in conflict$/m)
    assert.match(preview, /conflict {2}update \(id: 2\): the row has been changed; price is 9 instead of 0/)
    const { code, detail } = await errorOf(undo(mistake))
    assert.deepEqual([code, detail.split('\n').length], ['55000', 4])
    assert.deepEqual(await rowsOf('item'), later)
    assert.match(await cluster.command(['undo', mistake, '--yes', '--skip-conflicts']), /2 updated, 4 skipped/)
    assert.deepEqual(await rowsOf('item'), ['(1,5,2)', '(2,9,1)', '(4,8,8)', '(5,5,2)', '(6,5,1)', '(7,0,2)'])
  },
)

test('an undo of several transactions does not discard one between them', { skip }, async () => {
  await client.query('create table counter (id int primary key, n int); insert into counter values (1, 0), (2, 0)')
  const first = await commit('update counter set n = n + 1')
  await client.query('update counter set n = n + 10 where id = 1')
  const second = await commit('update counter set n = n + 1')
  assert.deepEqual(await skipping(`${second} ${first}`), [
    'another transaction changed the row between the selected ones',
  ])
  assert.deepEqual(await rowsOf('counter'), ['(1,12)', '(2,0)'])
})

test('a later change is a conflict even if the row has the same values again', { skip }, async () => {
  await client.query(`create table ticket (id int primary key, status text, n int check (n >= 0));
    insert into ticket select g, 'open', 0 from generate_series(1, 4) g`)
  const first = await commit(`update ticket set status = 'void' where id < 4`)
  await client.query(`update ticket set status = 'paid' where id in (1, 4); delete from ticket where id = 2`)
  await client.query(`update ticket set status = 'void', n = 1 where id < 4; insert into ticket values (2, 'void', 2)`)
  const second = await commit(`update ticket set status = 'void' where id = 4`)
  await client.query('alter table ticket drop constraint ticket_n_check, disable trigger user')
  assert.equal((await conflictsOf('undo_preview($1)', first)).length, 2)
  assert.match((await skipping(`${first} ${second}`)).join(), /^(?:the row was written again at position \d+,?){2}$/)
  assert.deepEqual(await rowsOf('ticket'), ['(1,void,1)', '(2,void,2)', '(3,open,1)', '(4,paid,0)'])
})

test(
  'conflicts are found for each column, between the selected transactions and after a delete',
  { skip },
  async () => {
    await client.query(`create table line (id int primary key, price int, n int, note text, total int generated always as (price * n) stored);
    insert into line select g, 10, 1 from generate_series(1, 3) g`)
    const first = await commit('update line set price = 99; delete from line where id = 3')
    await client.query(
      `update line set n = 2, note = 'kept' where id = 1; update line set price = 5 where id = 2; insert into line values (3)`,
    )
    await client.query('update line set price = 99 where id = 2; delete from line where id = 3')
    const second = await commit(`update line set note = 'wrong'`)
    assert.equal((await skipping(`${first} ${second}`)).length, 2)
    assert.deepEqual(await rowsOf('line'), ['(1,10,2,kept,20)', '(2,99,1,wrong,99)'])
  },
)

test('two mistakes in one column are undone together, even if the later one has been undone', { skip }, async () => {
  await client.query('create table rate (id int primary key, n int); insert into rate values (1, 1)')
  const [first, second] = [await commit('update rate set n = n + 10'), await commit('update rate set n = n * 2')]
  await undo(first, second, await commit(`select from allwrite.undo('${second}')`))
  assert.deepEqual(await rowsOf('rate'), ['(1,1)'])
})

test('a repeated undo changes nothing, even in a table without a key', { skip }, async () => {
  await client.query('create table tally (n int); insert into tally values (1), (1), (2)')
  for (const mistake of ['delete from tally where n = 1', 'insert into tally values (2)']) {
    const id = await commit(mistake)
    await undo(id)
    assert.equal(await outcomeOf(undo(id)), '55000')
    await skipping(id)
    assert.deepEqual(await rowsOf('tally'), ['(1)', '(1)', '(2)'])
  }
})

test('the list of transactions shows no password', { skip }, async () => {
  await client.query(`create role teller password 'secret'`)
  assert.match(
    String(await column(`select ddl from allwrite.find_transactions(max_count => 1)`)),
    /teller password \?$/i,
  )
})

test('an undo violates no constraint, and does not cascade to later rows', { skip }, async () => {
  await client.query(`
    create table person (id int primary key, email text unique, seat int unique deferrable, low int, high int, check (low <= high));
    create table pet (id int primary key, owner int references person on delete cascade);
    create table booking (id int primary key, during int4range, exclude using gist (during with &&) deferrable);
    insert into person select g, g, g, 5, 9 from generate_series(1, 6) g;
    insert into pet values (1, 1), (2, 2), (5, 5); insert into booking values (1, '[1,5)'), (2, '[5,9)')`)
  const mistake =
    await commit(`delete from person where id in (1, 2, 3); update person set low = 0 where id in (4, 6); delete from pet where id = 5;
    insert into person (id) values (7), (8); delete from booking`)
  await client.query(`insert into person (id, email, seat) values (11, '1', null), (13, null, 3); update person set high = 1 where id = 4;
    delete from person where id = 5; insert into pet values (7, 7); insert into booking values (3, '[2,3)')`)
  assert.equal((await errorOf(undo(mistake))).code, '55000')
  const constraints = (await skipping(mistake)).map((reason) => /"(\w+)"$/.exec(String(reason))?.[1])
  assert.deepEqual(constraints.toSorted(), [
    'booking_during_excl',
    'person_check',
    'person_email_key',
    'person_seat_key',
    'pet_owner_fkey',
    'pet_owner_fkey',
    'pet_owner_fkey',
  ])
  assert.deepEqual(await column('select id from person order by 1'), [2, 4, 6, 7, 11, 13])
  assert.deepEqual(await column('select low from person where id in (4, 6) order by id'), [0, 5])
  assert.deepEqual(
    [await rowsOf('pet'), await column('select id from booking order by 1')],
    [
      ['(2,2)', '(7,7)'],
      [2, 3],
    ],
  )
  await assertAllEqual(cluster)
})

test(
  'a row that moved between partitions is not duplicated, and foreign keys to partitions hold',
  { skip },
  async () => {
    await client.query(`create table job (id int, state text, note text, primary key (id, state)) partition by list (state);
    create table job_open partition of job for values in ('open'); create table job_done partition of job for values in ('done');
    create table invoice (id int, state text, foreign key (id, state) references job);
    insert into job select g, 'open' from generate_series(1, 3) g`)
    const mistake = await commit(`update job set state = 'done'`)
    await client.query(`create table job_late partition of job for values in ('late')`)
    await client.query(`update job set note = 'x' where id = 1; insert into invoice values (2, 'done')`)
    assert.equal((await skipping(mistake)).length, 4)
    assert.deepEqual(await rowsOf('job'), ['(1,done,x)', '(2,done,)', '(3,open,)'])
  },
)

test('a large transaction is undone, and one table of it can be left alone', { skip }, async () => {
  await client.query(
    'create table many (id int primary key, v text); create table heap (id int); create table note (id int); create table untouched ()',
  )
  const mistake =
    await commit(`insert into many select g, md5(g::text) from generate_series(1, 20000) g; insert into heap select id % 100 from many;
    insert into note values (1)`)
  for (const table of ['many', 'heap', 'untouched'])
    await client.query('select from allwrite.undo($1, $2)', [mistake, table])
  assert.deepEqual([await rowsOf('many'), await rowsOf('heap'), await rowsOf('note')], [[], [], ['(1)']])
})

test('an undo is rejected if DDL, TRUNCATE or missing old values keep it from being exact', { skip }, async () => {
  const attempt = async (later: string): Promise<string> => {
    await client.query(`drop schema if exists s, s2 cascade; create schema s; create type s.mood as enum ('a', 'b');
      create table s.t (id int primary key, m s.mood, n int); insert into s.t values (1, 'a', 1)`)
    const mistake = await commit('delete from s.t')
    await client.query(later)
    return undo(mistake).then(
      async () => (await rowsOf('s.t')).join(),
      (error: Error) => error.message,
    )
  }
  assert.equal(
    await attempt(
      'create index on s.t (n); alter table s.t add check (n > 0); create table s.u (id int references s.t)',
    ),
    '(1,a,1)',
  )
  assert.match(
    await attempt('alter table s.t drop n, add n int'),
    /before schema change "alter table s.t drop n.*" at position \d+/,
  )
  assert.match(await attempt('truncate s.t'), /before TRUNCATE of table "s.t"/)
  assert.match(await attempt('alter table s.t rename to u'), /"s.t", because it has been dropped or renamed/)
  assert.match(await attempt('alter table s.t rename to u; create table s.t (like s.u)'), /before (a )?schema change/)
  assert.match(
    await attempt('alter schema s rename to s2; create schema s; create table s.t (like s2.t)'),
    /before (a )?schema change/,
  )
  assert.match(await attempt(`alter type s.mood rename value 'a' to 'c'`), /before (a )?schema change/)
  await assert.rejects(undo(await commit('truncate s.t')), /because it contains TRUNCATE/)
  await assert.rejects(undo(await commit('alter table s.t add x int')), /because it contains (a )?schema change/)
  await client.query(
    'create table computed (id int primary key, n int, v int generated always as (n) virtual); insert into computed values (1, 1)',
  )
  assert.match(
    (await errorOf(undo(await commit('update computed set n = 2')))).detail,
    /does not contain the old values/,
  )
})

test('an undo reverses one statement of a batch, and keeps the statements of other clients', { skip }, async () => {
  await client.query(`create table batched (id int primary key, n int);
    create table batched_child (id int primary key references batched on delete cascade)`)
  const writers = await Promise.all([1, 1, 1, 1, 1].map((node) => cluster.connect(node)))
  const statements = [
    'insert into batched values (4, 0) on conflict do nothing',
    'update batched set n = 1 where id = 0',
    'with gone as (delete from batched where id = 1) update batched set n = 9 where id = 2',
    'update batched set n = 1 where id = 3',
    'insert into batched values (5, 0)',
  ]
  await until('the mistake shares a transaction with two other statements', async () => {
    await client.query(
      'delete from batched; insert into batched select generate_series(1, 3), 0; insert into batched_child values (1)',
    )
    await Promise.all(writers.map((writer, i) => writer.query(statements[i]!)))
    return (
      (await column('select 1 from batched where xmin::text = (select xmin::text from batched where id = 2)')).length >=
      3
    )
  })
  await Promise.all(writers.map((writer) => writer.end()))
  const [id] = await column(`select id from allwrite.find_transactions(only_table => 'batched_child', max_count => 1)`)
  await undo(String(id))
  assert.deepEqual(await rowsOf('batched'), ['(1,0)', '(2,0)', '(3,1)', '(4,0)', '(5,0)'])
  assert.deepEqual(await rowsOf('batched_child'), ['(1)'])
  await assertAllEqual(cluster)
})

test('transactions that share a position are undone separately', { skip }, async () => {
  await client.query('create table shared (id int primary key)')
  const writers = await Promise.all([1, 1, 1, 1].map((node) => cluster.connect(node)))
  let next = 0
  const id = await until('two transactions share a position', async () => {
    for (const writer of writers) await writer.query(`begin; insert into shared values (${next++})`)
    await Promise.all(writers.map((writer) => writer.query('commit')))
    const [found] = await column(
      `select id from allwrite.find_transactions(only_table => 'shared') where id like '%:%'`,
    )
    return typeof found === 'string' && found
  })
  await Promise.all(writers.map((writer) => writer.end()))
  await assert.rejects(undo(id.split(':')[0]!), /position \d+ has \d transactions/)
  await undo(id)
  assert.equal((await rowsOf('shared')).length, next - 1)
})

test(
  'a transaction can be found by time, table, role, kind and size, and bad input is rejected',
  { skip },
  async () => {
    await client.query(`create table found (id int); create role clerk; grant all on found to clerk`)
    const large = await commit('insert into found select generate_series(1, 50)')
    const [time] = await column('select clock_timestamp()::text')
    const deletion = await commit('delete from found where id = 1')
    for (let i = 0; i < 5; i++) await client.query('update found set id = id where id = 2')
    const ids = (filter: string): Promise<unknown[]> =>
      column(`select id from allwrite.find_transactions(only_table => 'found', ${filter})`)
    assert.deepEqual(await ids(`sort => 'largest', max_count => 1`), [large])
    assert.deepEqual(await ids(`only_kind => 'delete', since => '1 year ago'`), [deletion])
    assert.deepEqual(await ids(`since => '${String(time)}', sort => 'oldest', max_count => 1`), [deletion])
    assert.deepEqual(await ids(`since => '${large}', until => '${deletion}', only_role => 'postgres'`), [
      deletion,
      large,
    ])
    assert.deepEqual(await ids(`only_role => 'clerk'`), [])
    assert.equal((await ids(`only_kind => 'ddl'`)).length, 1)
    await client.query(`select allwrite.undo('${deletion}')`)
    assert.deepEqual(await column(`select kinds::text from allwrite.find_transactions(max_count => 2)`), [
      '{insert,undo}',
      '{update}',
    ])
    const listed = await cluster.command([
      'transactions',
      '--table',
      'found',
      '--sort',
      'largest',
      '--limit',
      '1',
      '--since',
      '1h ago',
    ])
    assert.match(listed, new RegExp(`position ${large}  n1  postgres  public.found: 50 inserted`))
    for (const wrong of ['', 'x', '1.5', `${large}:99`, '999999999'])
      assert.equal(await outcomeOf(undo(wrong)), '22023', wrong)
    await assert.rejects(undo('0'), /before the earliest backtrack point/)
    await client.query('begin; set local role clerk')
    assert.equal(await outcomeOf(undo(large)), '42501')
    await client.query('rollback')
    await assertAllEqual(cluster)
  },
)

test('a publication can omit the generated columns of a table that kept its old rows', { skip }, async () => {
  await client.query(`create schema published; create table published.t (id int primary key, n int, g int generated always as (n) stored);
    insert into published.t values (1, 1)`)
  await client.query('create publication of_schema for tables in schema published')
  await client.query('update published.t set n = 2')
  await assertAllEqual(cluster)
  assert.equal((await other.query('update published.t set n = 3')).rowCount, 1)
})
