/** Bulk loads are excluded from decoding and replicated as COPY data. All nodes must store the origin's rows (ADR 73). */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { test } from 'node:test'
import type pg from 'pg'
import { from as copyFrom } from 'pg-copy-streams'
import { bulkLoadFiles, countBulkLoads } from '#testing/bulk-loads.ts'
import { withClient } from '#testing/client.ts'
import { cancel } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs, checksums } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { signal } from '#testing/processes.ts'
import { assertReplayEqual } from '#testing/replay.ts'
import { condaForgeBinDir, libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { assertOneWon, commitOutcome, useCluster, whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2, args: ['--backtrack-window', '1h'] })

/** Makes 3,000 rows large enough for a bulk load. */
const padding = 'x'.repeat(100)

const lines = (count: number, line: (n: number) => string, from = 1): string =>
  Array.from({ length: count }, (_, i) => `${line(from + i)}\n`).join('')

/** Returns rows for a table of an integer and a text. */
const padded = (count: number, from = 1): string => lines(count, (n) => `${n}\t${padding}`, from)

const copy = (client: pg.Client, sql: string, data: string | Buffer): Promise<void> => {
  const bytes = Buffer.from(data)
  const size = 50_001
  const pieces = Array.from({ length: Math.ceil(bytes.length / size) }, (_, i) =>
    bytes.subarray(i * size, (i + 1) * size),
  )
  return pipeline(Readable.from(pieces), client.query(copyFrom(sql)))
}

const valueOf = async (client: pg.Client, query: string): Promise<string> =>
  String((await client.query<{ value: unknown }>(`select (${query})::text as value`)).rows[0]?.value)

/** pg_dump must have the server's version. */
const binary = (name: string): string => join(condaForgeBinDir() ?? '', name)

const countLoads = (work: (client: pg.Client) => Promise<unknown>): Promise<number> =>
  bench.withClient(1, (client) => countBulkLoads(bench.cluster(), client, () => work(client)))

test('all nodes store the values that the origin stored, not the bytes that the client sent', { skip }, async () => {
  await bench.setUp(
    `create type mood as enum ('ok', 'sad')`,
    'create domain positive as int check (value > 0)',
    `create table stored (serial serial primary key, identity bigint generated always as identity, uuid uuid default gen_random_uuid(),
       clock timestamptz default clock_timestamp(), gone int, day date, at timestamptz, span interval, price numeric(6, 1), ratio float8,
       note text, mood mood, amount positive, twice int generated always as (amount * 2) stored, thrice int generated always as (serial * 3))`,
    'alter table stored drop column gone',
  )
  const row = (n: number): string =>
    `02/03/2026;2026-03-01 12:00;-1 2:00:00;1.26;0.1234567890123456;"é\t\\N\n""${padding}";${n % 2 ? 'sad' : ''};${n}`
  const loads = await countLoads(async (client) => {
    await client.query(
      `set local datestyle = 'SQL, DMY'; set local timezone = 'Asia/Tokyo'; set local intervalstyle = sql_standard; set local extra_float_digits = -5`,
    )
    await copy(
      client,
      `copy stored (day, at, span, price, ratio, note, mood, amount) from stdin (format csv, delimiter ';', header, encoding 'LATIN1')`,
      Buffer.from(`header\n${lines(5000, row)}`, 'latin1'),
    )
  })
  assert.equal(loads, 1)
  assert.equal(
    await bench.everywhere(`select concat_ws('|', day, at at time zone 'UTC', span, price, ratio, twice, thrice,
      note = e'é\\t\\\\N\\n"${padding}', (select count(distinct uuid) from stored)) from stored where amount = 7`),
    '2026-03-02|2026-03-01 03:00:00|-1 days -02:00:00|1.3|0.1234567890123456|14|21|t|5000',
  )
  await assertSameCatalogs(bench.cluster())
})

test('a bulk load allocates more sequence values than one range has', { skip }, async () => {
  await bench.setUp('create table numbered (id int generated always as identity (maxvalue 200000) primary key, v int)')
  assert.equal(await countLoads((client) => copy(client, 'copy numbered (v) from stdin', lines(60_000, String))), 1)
  await (await bench.on(2)).query('insert into numbered (v) select generate_series(1, 100)')
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select count(*) from numbered'), '60100')
})

test('binary COPY, COPY from a program and COPY that skips bad rows are bulk loads', { skip }, async () => {
  await bench.setUp('create table formats (id int primary key, v text)')
  const binaryRow = (n: number): Buffer => {
    const head = Buffer.from([0, 2, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, padding.length])
    head.writeInt32BE(n, 6)
    return Buffer.concat([head, Buffer.from(padding)])
  }
  const binary = Buffer.concat([
    Buffer.from('PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0', 'latin1'),
    ...Array.from({ length: 3000 }, (_, i) => binaryRow(i + 1)),
    Buffer.from([0xff, 0xff]),
  ])
  const loads = await countLoads(async (client) => {
    await client.query('truncate formats')
    await client.query(`copy formats (id) from program 'seq 10001 10010'`)
    await copy(client, 'copy formats from stdin (format binary)', binary)
    await copy(client, 'copy formats from stdin (on_error ignore)', `bad\trow\n${padded(3000, 3001)}`)
  })
  assert.equal(loads, 3)
  assert.equal(await bench.everywhere('select count(*) from formats'), '6010')
})

test('a bulk load obeys savepoints, and later statements can change its rows', { skip }, async () => {
  await bench.setUp('create table keyed (id int primary key, v text)', 'create table keyless (id int, v text)')
  for (const table of ['keyed', 'keyless']) {
    await bench.setUp(`insert into ${table} values (-1, 'old')`)
    const loads = await countLoads(async (client) => {
      const load = (from: number): Promise<void> => copy(client, `copy ${table} from stdin`, padded(3000, from))
      await client.query(`insert into ${table} values (0, 'before'); savepoint one`)
      await load(1)
      await client.query(`rollback to one; insert into ${table} values (-3, 'undone by the failed load')`)
      assert.equal(await outcomeOf(copy(client, `copy ${table} from stdin`, `${padded(3000)}bad\n`)), '22P02')
      await client.query(`rollback to one; insert into ${table} values (-2, 'after a failed load')`)
      await load(10_001)
      await client.query(`release one; update ${table} set v = 'changed' where id between 10001 and 10010`)
      await client.query(`savepoint two; delete from ${table} where id > 12000; rollback to two`)
      await load(20_001)
      await client.query(`delete from ${table} where id in (0, 10001, 20001)`)
    })
    assert.equal(loads, 3)
    assert.equal(
      await bench.everywhere(`select concat(count(*), ' ', count(*) filter (where v = 'changed')) from ${table}`),
      '6000 9',
    )
  }
})

test('a transaction whose only bulk load was rolled back commits, and replicates no rows', { skip }, async () => {
  await bench.setUp('create table discarded (id int primary key, v text)')
  const loads = await countLoads(async (client) => {
    await client.query('savepoint one')
    await copy(client, 'copy discarded from stdin', padded(3000))
    await client.query('rollback to one')
  })
  assert.equal(loads, 1)
  assert.equal(await bench.everywhere('select count(*) from discarded'), '0')
})

test('a CHECK that holds only in the origin session does not reject a bulk load on other nodes', { skip }, async () => {
  await bench.setUp('create table zoned (id int primary key, v text, at timestamptz, day date, check (at::date = day))')
  const row = (n: number): string => `${n}\t${padding}\t2026-03-01 ${n === 10 ? '01' : '12'}:00\t2026-03-01`
  const loads = await countLoads(async (client) => {
    await client.query(`set local timezone = 'Asia/Tokyo'`)
    await copy(client, 'copy zoned from stdin', lines(80_000, row))
  })
  assert.equal(loads, 1)
  assert.equal(await bench.everywhere('select count(*) from zoned'), '80000')
  await assertSameCatalogs(bench.cluster())
})

test('after a bulk load has failed, the later writes of its session are replicated', { skip }, async () => {
  await bench.setUp('create table failing (id int primary key, v text)')
  await bench.withClient(1, async (client) => {
    const error = await errorOf(copy(client, 'copy failing from stdin', padded(4000) + padded(1)))
    assert.equal(error.code, '23505')
    await client.query(`insert into failing values (1, 'kept')`)
  })
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select string_agg(v, ',') from failing`), 'kept')
})

test('a cancel ends a COPY that has not yet sent enough data for a bulk load', { skip }, async () => {
  await bench.setUp('create table cancelled (id int primary key, v text)')
  for (const url of [bench.cluster().urlOf(1), bench.cluster().url]) {
    await withClient(url, async (client) => {
      const stream = client.query(copyFrom('copy cancelled from stdin'))
      let hasFailed = false
      const outcome = outcomeOf(finished(stream.on('error', () => (hasFailed = true))))
      await new Promise((resolve) => stream.write(padded(10), resolve))
      await cancel(client)
      // The backend usually handles the cancel only after it has read more data.
      if (!hasFailed) stream.end(padded(5000, 11))
      assert.equal(await outcome, '57014')
    })
  }
  assert.equal(await bench.everywhere('select count(*) from cancelled'), '0')
})

test('a bulk load keeps its place among the schema changes of its transaction', { skip }, async () => {
  const loads = await countLoads(async (client) => {
    await client.query('create table draft (id int, v text)')
    await copy(client, 'copy draft from stdin', padded(3000))
    await client.query('truncate draft')
    await copy(client, 'copy draft from stdin (freeze)', padded(4000))
    await client.query(`alter table draft rename to final; alter table final add primary key (id), add extra int default 7;
      insert into final select n, md5(random()::text) from generate_series(5001, 15000) n;
      create table derived as select id, random() as r, 'final'::regclass as source from final;
      delete from derived where id = 1; alter table final drop column v`)
  })
  assert.equal(loads, 4)
  assert.equal(await bench.everywhere(`select concat(count(*), ' ', sum(extra)) from final`), '14000 98000')
  assert.equal(await bench.everywhere(`select count(*) from derived where source = 'final'::regclass`), '13999')
  await assertSameCatalogs(bench.cluster())
})

test('a bulk load routes rows to partitions, whatever the order of their columns', { skip }, async () => {
  await bench.setUp(
    'create table parted (id int primary key, v text) partition by range (id)',
    'create table parted_low partition of parted for values from (0) to (1000)',
    'create table parted_empty partition of parted for values from (-5) to (0)',
    'create table parted_high (v text, id int not null)',
    'alter table parted attach partition parted_high default',
  )
  const loads = await countLoads(async (client) => {
    await copy(client, 'copy parted from stdin', padded(6000))
    await client.query('update parted set id = 9000 where id = 1')
  })
  assert.equal(loads, 2)
  assert.equal(await bench.everywhere('select count(*) from parted_high'), '5002')
})

test(
  'a small statement, or one that runs user code, is decoded together with what that code writes',
  { skip },
  async () => {
    await bench.setUp(
      'create table audit (n int)',
      `create function audited() returns text language sql as 'insert into audit values (1) returning ''a'''`,
      `create function on_insert() returns trigger language plpgsql as 'begin perform audited(); return null; end'`,
      'create table triggered (id int, v text)',
      'create trigger t before insert on triggered execute function on_insert()',
      'create table defaulted (id int, v text, w text default audited())',
      'create function valid(text) returns boolean language sql immutable return length($1) > 0',
      'create table checked (id int, v text check (valid(v)))',
      'create table ruled (id int, v text)',
      'create rule r as on insert to ruled do also insert into audit values (2)',
      'create table plain (id int, v text)',
    )
    const loads = await countLoads(async (client) => {
      for (const table of ['triggered', 'defaulted', 'checked'])
        await copy(client, `copy ${table} (id, v) from stdin`, padded(3000))
      await copy(client, 'copy plain from stdin where id > 1 or audited() is not null', padded(3000))
      await copy(client, 'copy plain from stdin', padded(10))
      await client.query(`lock table plain; insert into plain select 1, 'small'`)
      const series = `select n, '${padding}'::char(100) from generate_series(1, 3000) n`
      await client.query(`insert into plain ${series} where (select audited()) = 'a'`)
      await client.query(`insert into ruled ${series}`)
    })
    assert.equal(loads, 0)
    assert.equal(
      await countLoads((client) => client.query(`create table called as select audited(), lo_from_bytea(0, 'x')`)),
      1,
    )
    assert.equal(await bench.everywhere('select count(*) from audit'), '6004')
  },
)

test('of two bulk loads with a common key on two nodes, only one commits', { skip }, async () => {
  await bench.setUp('create table contested (id int primary key, v text)')
  const clients = [await bench.on(1), await bench.on(2)] as const
  // The first size has row keys, and the second only the table's key.
  for (const [from, count] of [
    [1, 3000],
    [10_001, 5000],
  ] as const) {
    for (const [i, client] of clients.entries()) {
      await client.query('begin')
      await copy(client, 'copy contested from stdin', padded(count, from + i * (count - 1)))
    }
    assertOneWon(await Promise.all([commitOutcome(clients[0]), commitOutcome(clients[1])]), `${count} rows`)
    await assertAllEqual(bench.cluster())
  }
  assert.equal(await bench.everywhere('select count(*) from contested'), '8000')
})

test('a bulk load replicates only its own rows while other sessions write the table', { skip }, async () => {
  await bench.setUp('create table shared (id int, v text)')
  const loads = await countLoads(async (client) => {
    await copy(client, 'copy shared from stdin', padded(5000))
    await copy(await bench.on(2), 'copy shared from stdin', padded(5000))
    await (await bench.on(1)).query(`insert into shared values (0, 'local')`)
    await copy(client, 'copy shared from stdin', padded(5000))
  })
  assert.equal(loads, 2)
  assert.equal(await bench.everywhere('select count(*) from shared'), '15001')
})

test('a bulk load and the deletion of a row that it references do not both commit', { skip }, async () => {
  await bench.setUp(
    'create table parent (id int primary key)',
    'insert into parent values (1), (2), (3)',
    'create table child (id int primary key, v text, parent int references parent, sibling int references child)',
  )
  const children = (parent: number, from: number): string =>
    lines(5000, (n) => `${n}\t${padding}\t${parent}\t${from}`, from)
  assert.equal(await countLoads((client) => copy(client, 'copy child from stdin', children(1, 1))), 1)
  const [loader, deleter] = [await bench.on(1), await bench.on(2)]
  assert.equal(await outcomeOf(copy(loader, 'copy child from stdin', children(9, 10_001))), '23503')
  await loader.query('begin')
  await copy(loader, 'copy child from stdin', children(2, 10_001))
  await deleter.query('begin; delete from parent where id = 2')
  assertOneWon(await Promise.all([commitOutcome(loader), commitOutcome(deleter)]), 'load and delete')
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select count(*) from child where parent not in (table parent)'), '0')
})

test('an ordinary role needs only INSERT for a bulk load, and row security applies to it', { skip }, async () => {
  await bench.setUp(
    'create role loader',
    'grant create on schema public to loader',
    'create table granted (id int primary key, v text)',
    'create table secured (id int primary key, v text)',
    'grant insert on granted, secured to loader',
    'alter table secured enable row level security',
    'create policy low on secured for insert with check (id <= 10000)',
  )
  const rows = (count: number): string => `select n, md5(n::text) from generate_series(1, ${count}) n`
  const loads = await countLoads(async (client) => {
    await client.query('set local role loader; create table owned (id int primary key check (id > 0), v text)')
    await copy(client, 'copy granted from stdin', padded(3000))
    await copy(client, 'copy owned from stdin', padded(3000))
    await client.query('savepoint s')
    assert.equal(await outcomeOf(copy(client, 'copy secured from stdin', padded(3000))), '0A000')
    await client.query('rollback to s')
    assert.equal(await outcomeOf(client.query(`insert into secured ${rows(10_001)}`)), '42501')
    await client.query('rollback to s')
    assert.equal(await outcomeOf(client.query(`select allwrite.begin_load('', '0', '')`)), '42501')
    await client.query(`rollback to s; insert into secured ${rows(10_000)}`)
  })
  assert.equal(loads, 3)
  assert.equal(await countLoads((client) => copy(client, 'copy owned from stdin', padded(3000, 5001))), 1)
  assert.equal(await bench.everywhere('select count(*) from secured'), '10000')
})

test("no node runs a table owner's code as a superuser while it applies a bulk load", { skip }, async () => {
  await bench.setUp(
    'create role indexer',
    'grant create on schema public to indexer',
    `set role indexer;
     create function caller(int) returns int immutable language plpgsql as $$ begin
       if current_user <> 'indexer' then raise exception 'called by %', current_user; end if; return $1; end $$;
     create table indexed (id int, v text);
     create unique index on indexed (caller(id));
     insert into indexed values (1, e'it''s\\t\\\\'), (2, null)`,
  )
  const rewrite = 'set local role indexer; alter table indexed add r float8 default random()'
  assert.equal(await countLoads((client) => client.query(rewrite)), 1)
  await assertSameCatalogs(bench.cluster())
})

test('change data capture on every node shows the same rows for a bulk load, each once', { skip }, async () => {
  await bench.setUp(
    'create table captured (id int primary key, v text)',
    'create table captured_generated (id int primary key, v text, twice int generated always as (id * 2) stored)',
    'create publication loads for table captured, captured_generated',
  )
  const clients = [await bench.on(1), await bench.on(2)]
  for (const client of clients) await client.query(`select pg_create_logical_replication_slot('loads', 'pgoutput')`)
  const loads = await countLoads(async (client) => {
    await copy(client, 'copy captured from stdin', padded(3000))
    await copy(client, 'copy captured_generated from stdin', padded(3000))
  })
  assert.equal(loads, 1, 'the publication omits the generated column, so its table is decoded')
  // The values of an Insert message follow its type and the table's OID.
  const inserts = `select concat(count(*), ' ', md5(string_agg(substr(data, 6), '' order by substr(data, 6))))
     from pg_logical_slot_peek_binary_changes('loads', null, null, 'proto_version', '1', 'publication_names', 'loads')
    where get_byte(data, 0) = ascii('I')`
  const streams = []
  for (const client of clients) {
    await until('the commit is flushed', async () => (await valueOf(client, inserts)) !== '0 ')
    streams.push(await valueOf(client, inserts))
    await client.query(`select pg_drop_replication_slot('loads')`)
  }
  await bench.setUp('drop publication loads')
  assert.match(streams[0] ?? '', /^6000 /)
  assert.equal(streams[1], streams[0])
})

test('a backtrack removes the rows of a bulk load', { skip }, async () => {
  await bench.setUp(
    'create table undone (id int primary key, v text, twice int generated always as (id * 2) stored)',
    'create table undone_keyless (id int, v text)',
    `insert into undone values (0, 'old'); insert into undone_keyless values (1, '${padding}')`,
  )
  const other = await bench.on(2)
  const before = await checksums(other)
  const position = await valueOf(other, 'select latest_position from allwrite.backtrack_reach()')
  const loads = await countLoads(async (client) => {
    const rows = `${padded(3000)}-1\t\\N\n-2\ta\\tb\\\\N\\n\n`
    await copy(client, 'copy undone from stdin', rows)
    await copy(client, 'copy undone_keyless from stdin', rows)
    await client.query(`update undone set v = 'changed' where id < 3; delete from undone_keyless where id = 2`)
  })
  assert.equal(loads, 2)
  await other.query('select from allwrite.backtrack($1)', [position])
  assert.deepEqual(await assertAllEqual(bench.cluster()), before)
})

test('pgbench -i and pg_restore load their rows in bulk', { skip }, async (context) => {
  const cluster = bench.cluster()
  const dir = mkdtempSync(join(tmpdir(), 'bulk-'))
  context.after(() => rmSync(dir, { recursive: true }))
  const dump = join(dir, 'dump')
  const tool = async (name: string, url: string, ...args: string[]): Promise<void> => {
    const { code, stderr } = await run(binary(name), args, { env: libpqEnv(url) })
    assert.equal(code, 0, stderr)
  }
  const loadsSoFar = async (): Promise<number> =>
    Number(await valueOf(await bench.on(1), `pg_stat_get_tuples_inserted('allwrite.bulk_load'::regclass)`))
  const assertBulk = async (name: string, ...args: string[]): Promise<void> => {
    const before = await loadsSoFar()
    await tool(name, cluster.urlOf(1), ...args)
    await until(`${name} ${args.join(' ')} has made a bulk load`, async () => (await loadsSoFar()) > before)
    await assertAllEqual(cluster)
    assert.equal(await bench.everywhere('select count(*) from pgbench_accounts'), '100000')
  }
  await assertBulk('pgbench', '-i')
  await assertBulk('pgbench', '-i', '-I', 'dtGp', '--partitions', '2')
  await tool('pgbench', cluster.url, '-i', '-I', 'dtgpf')
  await assertAllEqual(cluster)
  await tool('pg_dump', cluster.urlOf(2), '-Fc', '-t', 'pgbench_*', '-f', dump)
  await assertBulk('pg_restore', '-d', 'postgres', '--clean', '-j', '2', dump)
  await assertBulk('pg_restore', '-d', 'postgres', '--clean', '--single-transaction', dump)
  await assertSameCatalogs(cluster)
})

test('a bulk load in autocommit mode reports its row count through the cluster endpoint', { skip }, async () => {
  await bench.setUp('create table counted (id int primary key, v text)')
  const input = `copy counted from stdin;\n${padded(5000)}\\.\nselect count(*) from counted;\n`
  const { stdout, stderr } = await run(binary('psql'), ['-XAt'], { env: libpqEnv(bench.cluster().url), input })
  assert.equal(stdout + stderr, 'COPY 5000\n5000\n')
  await withClient(bench.cluster().url, async (client) => {
    await client.query('begin; truncate counted')
    const { rowCount } = await client.query(
      'insert into counted select n, md5(n::text) from generate_series(1, 9000) n',
    )
    assert.equal(rowCount, 9000)
    assert.equal(await commitOutcome(client), 'commit')
  })
})

test(
  'an acknowledged bulk load survives a crash of all processes, and the journal alone restores it',
  { skip },
  async () => {
    await bench.setUp('create table durable (id int primary key, v text)')
    const cluster = bench.cluster()
    await cluster.reload()
    const { agentPid } = cluster.nodes[1]!
    await whileStopped(agentPid, async () => {
      await copy(await bench.on(1), 'copy durable from stdin', padded(5000))
      signal(agentPid, 'SIGKILL')
      await cluster.killEverything()
    })
    await cluster.restart()
    await bench.serving()
    await assertAllEqual(cluster)
    assert.equal(await bench.everywhere('select count(*) from durable'), '5000')
    await until('the files of finished loads are removed', () => bulkLoadFiles(bench.cluster()).length === 0)
    await assertReplayEqual(cluster)
  },
)
