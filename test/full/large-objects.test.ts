/** Large objects, as SQL clients and PostgreSQL's own programs use them. Expected results come from a plain server. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { servingPids } from '#testing/convergence.ts'
import { assertAllEqual, assertSameCatalogs, catalogs, checksums } from '#testing/equality.ts'
import { errorOf, fieldsOf, outcomeOf } from '#testing/errors.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { condaForgeBinDir, libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { commitOutcome, useCluster, whileStopped } from '../system/rules-cluster.ts'

const bench = useCluster({ nodes: 2, args: ['--backtrack-window', '1h'] })
const root = mkdtempSync(join(tmpdir(), 'allwrite-large-objects-'))
chmodSync(root, 0o777)
after(() => rmSync(root, { recursive: true, force: true }))

const [read, write] = [0x40000, 0x20000]

/** Declares a test after which the nodes must be equal, without any of them having been restarted or rebuilt. */
const replicates = (name: string, body: () => Promise<void>): void =>
  void test(name, { skip: needsCluster }, async () => {
    const pids = await servingPids(bench.cluster())
    await body()
    await assertAllEqual(bench.cluster())
    await assertSameCatalogs(bench.cluster())
    assert.deepEqual(await servingPids(bench.cluster()), pids)
  })

const value = async (client: Client, sql: string): Promise<string> =>
  String(Object.values((await client.query<object>(sql)).rows[0] ?? {})[0])

const textOf = (object: number | string): string => `convert_from(lo_get(${object}), 'UTF8')`

/** Returns each statement's rows, or its error with all the fields that psql shows. */
const transcript = async (client: Client, statements: readonly string[]): Promise<unknown[]> => {
  const results: unknown[] = []
  for (const statement of statements) {
    const result = await client.query(statement).then(
      ({ rows }) => rows,
      (thrown: Error & { where?: string }) => ({ ...fieldsOf(thrown), where: thrown.where }),
    )
    results.push([statement, result])
  }
  return results
}

const contents = async (client: Client): Promise<unknown> => [
  (await checksums(client))['large objects'],
  (await catalogs(client))['large_objects'],
]

const unlinkAll = 'select lo_unlink(oid) from pg_largeobject_metadata'

/** Asserts that the statements give the same results, and leave the same objects, as on a plain server. */
const assertLikePostgres = async (statements: readonly string[]): Promise<void> => {
  await bench.setUp(unlinkAll)
  await using plain = await startPlainServer()
  const expected = await withClient(plain.url, (client) => transcript(client, statements))
  const actual = await bench.withClient(1, (client) => transcript(client, statements))
  for (const [i, result] of actual.entries()) assert.deepEqual(result, expected[i])
  await assertAllEqual(bench.cluster())
  assert.deepEqual(await bench.withClient(2, contents), await withClient(plain.url, contents))
}

const lines = (script: string): string[] => script.trim().split(/;\s*\n\s*/)

const program = async (name: string, args: readonly string[], url: string, input = ''): Promise<string> => {
  const { code, stdout, stderr } = await run(join(condaForgeBinDir() ?? '', name), args, { env: libpqEnv(url), input })
  assert.equal(code, 0, stderr)
  return stdout
}

replicates('reads, writes, seeks, truncations and their errors are those of PostgreSQL', async () => {
  const writes = [0, 1, 2047, 2048, 2049, 5000, 10_000, 300_000].flatMap((start, i) =>
    [1, 2047, 2048, 4097].map((bytes) => `select lo_put(1, ${start}, repeat('${i}${bytes}', ${bytes})::bytea)`),
  )
  await assertLikePostgres([
    ...lines(`
      select lo_create(1), lo_from_bytea(2, ''), lo_from_bytea(3, repeat('three', 200000)::bytea), lo_create(4000000000);
      select lo_create(1);
      select lo_create(null), lo_open(null, ${write}), lo_open(1, null), lowrite(0, null), lo_put(1, 0, null), lo_unlink(null);
      select lo_put(9, 0, 'x');
      select lo_put(1, -1, 'x');
      select lo_unlink(9);
      select lo_open(9, ${write});
      select lo_open(1, 0);
      select lowrite(7, 'x');
      select lo_truncate(7, 0);
      select lowrite(lo_open(1, ${read}), 'x');
      select lo_truncate(lo_open(1, ${read}), 0);
      select lo_truncate(lo_open(1, ${write}), -1);
      select lo_truncate64(lo_open(1, ${write}), 5000000000000);
      select lo_put(1, 4398046509055, 'too far')`),
    ...writes,
    ...lines(`
      begin;
      select lo_open(2, ${read}), lo_open(2, ${read | write}), lo_open(3, ${write});
      select lowrite(1, 'abcdef'), lo_tell(1), lo_lseek(1, 2, 0), lowrite(1, 'X'), lo_tell(1), loread(1, 10), loread(0, 10);
      select lo_lseek64(1, 5000000000, 0), lowrite(1, 'sparse'), lo_lseek64(1, 0, 2), lowrite(1, '');
      select lo_truncate(2, 4096), lo_lseek(2, 9000, 0), lowrite(2, 'after a gap'), lo_truncate(2, 20000), lo_tell(2);
      savepoint s;
      select lo_truncate(1, 3), lo_unlink(3), lo_from_bytea(5, repeat('rolled back', 100000)::bytea);
      rollback to s;
      select lo_close(0), lo_open(1, ${write}), lowrite(0, 'another object');
      commit;
      begin;
      select lo_put(4000000000, 7000, 'first life'), lo_unlink(4000000000), lo_from_bytea(4000000000, 'second life');
      select lo_from_bytea(6, 'short life'), lo_unlink(6);
      commit;
      begin;
      select lo_truncate(lo_open(1, ${write}), 0), lo_unlink(2);
      rollback;
      begin read only;
      select length(loread(lo_open(1, ${read}), 100));
      select lo_put(1, 0, 'x');
      rollback;
      do $$ begin perform lo_create(1); exception when unique_violation then perform lo_from_bytea(7, 'caught'); end $$;
      do $$ begin perform lo_put(7, 1, 'A'); commit; perform lo_put(7, 2, 'B'); rollback; perform lo_create(8); end $$;
      do $$ begin perform lo_put(9, 0, 'x'); end $$;
      begin isolation level serializable;
      select lo_put(8, 0, 'serializable'), lo_unlink(7);
      commit;
      set session_replication_role = replica;
      select lo_from_bytea(10, 'as a replica'), lo_put(8, 0, 'S')`),
  ])
})

replicates('owners, privileges and comments are those of PostgreSQL', async () => {
  await assertLikePostgres(
    lines(`
      create role ann;
      create role "Bob B";
      alter default privileges for role ann grant select on large objects to "Bob B";
      set role ann;
      select lo_from_bytea(1, 'of ann'), lo_from_bytea(2, repeat('of ann', 100000)::bytea), lo_create(3);
      revoke all on large object 2 from "Bob B";
      grant update on large object 3 to "Bob B" with grant option;
      comment on large object 1 is 'first';
      select lo_import('/etc/hostname');
      set role "Bob B";
      select lo_get(1);
      select lo_get(2);
      select lo_put(1, 0, 'x');
      select lo_unlink(3);
      select lo_put(3, 0, 'by bob');
      grant update on large object 3 to public;
      drop owned by ann;
      reset role;
      create function open_as_owner() returns int language sql security definer return lo_open(2, ${write});
      create function create_as_owner() returns oid language sql security definer return lo_create(4);
      alter function create_as_owner() owner to ann;
      set role "Bob B";
      select lowrite(open_as_owner(), 'lent'), create_as_owner();
      reset role;
      begin;
      select lo_from_bytea(5, 'given away'), lo_create(6);
      alter large object 5 owner to "Bob B";
      comment on large object 6 is 'soon gone';
      select lo_unlink(6), lo_create(7);
      savepoint s;
      grant select on large object 7 to ann;
      rollback to s;
      select lo_create(8);
      commit;
      drop role "Bob B";
      do $$ begin create role cid; set local role cid; perform lo_from_bytea(9, repeat('of cid', 100000)::bytea); end $$;
      do $$ begin create role dan; alter large object 8 owner to dan; end $$;
      reassign owned by dan to ann;
      begin;
      drop owned by cid, "Bob B";
      select lo_from_bytea(9, 'again');
      drop role cid, dan;
      commit;
      select oid, lomowner::regrole, lomacl::text from pg_largeobject_metadata order by 1`),
  )
})

replicates('triggers, defaults and migrations can write large objects', async () => {
  await assertLikePostgres(
    lines(`
      create extension lo;
      create table image (id int primary key, raster lo);
      create trigger managed before update or delete on image for each row execute function lo_manage(raster);
      insert into image select n, lo_from_bytea(n, repeat('pixel', 100000)::bytea) from generate_series(1, 4) n;
      update image set raster = lo_from_bytea(11, 'new') where id = 1;
      update image set raster = null where id = 2;
      update image set id = 5 where id = 3;
      delete from image where id = 4;
      create table letter (id int primary key, body bytea, draft oid default lo_create(20));
      insert into letter values (21, 'dear');
      alter table letter alter body type oid using lo_from_bytea(id, body);
      create table copied as select lo_from_bytea(id + 1, 'copy') from letter;
      select * from image, letter, copied order by 1`),
  )
})

replicates('concurrent writers of different objects commit, and get different OIDs', async () => {
  await bench.setUp('create table doc (id int primary key, body oid)')
  const clients = [await bench.on(1), await bench.on(2)]
  for (const [i, client] of clients.entries()) {
    await client.query(`begin; select setseed(0)`)
    await client.query(`insert into doc select n, lo_from_bytea(0, n::text::bytea) from generate_series(${i}, 9, 2) n`)
  }
  await bench.withClient(1, (client) => client.query('grant select on large object 11 to public'))
  await bench.withClient(2, (client) => client.query('alter large object 3 owner to ann'))
  for (const client of clients) assert.equal(await commitOutcome(client), 'commit')
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select count(*) from doc where ${textOf('body')} = id::text`), '10')
})

replicates('of two transactions on different nodes that change one object, exactly one commits', async () => {
  const [one, two] = [await bench.on(1), await bench.on(2)]
  const changes = [
    `select lo_put(100, 0, 'start')`,
    `select lo_put(100, 90000, 'far away')`,
    `select lo_truncate(lo_open(100, ${write}), 10)`,
    'select lo_unlink(100)',
    'grant select on large object 100 to public',
  ]
  const pairs = [
    ...changes.flatMap((left, i) => changes.slice(i).map((right) => [left, right] as const)),
    ['select lo_create(101)', `select lo_from_bytea(101, 'mine')`],
    ['set local role eve; select lo_create(101)', 'drop role eve'],
    ['select lo_create(101)', 'alter default privileges grant select on large objects to eve'],
  ] as const
  for (const [i, [left, right]] of pairs.entries()) {
    await bench.setUp(
      `do $$ begin if to_regrole('eve') is null then create role eve; end if; end $$`,
      `${unlinkAll} where oid in (100, 101); select lo_from_bytea(100, repeat('x', 5000)::bytea)`,
    )
    await one.query(`begin; ${left}`)
    await two.query(`begin; ${right}`)
    // In odd rounds, neither node can learn of the other's commit before it appends its own.
    const pending = async () => [commitOutcome(one), commitOutcome(two)]
    const outcomes =
      i % 2 === 0
        ? [await commitOutcome(two), await commitOutcome(one)]
        : await Promise.all(await whileStopped(bench.cluster().journalPid(), pending))
    assert.deepEqual(outcomes.toSorted(), ['40001', 'commit'], `${left} and ${right}`)
  }
  await bench.setUp('drop owned by eve')
})

replicates('an open descriptor behaves as on one server when another node changes its object', async () => {
  await bench.setUp(`select lo_from_bytea(110, 'aaaa'), lo_from_bytea(111, 'aaaa')`)
  const [one, two] = [await bench.on(1), await bench.on(2)]
  const changeRemotely = async (sql: string, visible: string): Promise<void> => {
    await two.query(sql)
    await until('n1 has the change', () => bench.withClient(1, async (c) => (await value(c, visible)) === 'true'))
  }
  await one.query(`begin; select lo_open(110, ${read}), lo_open(110, ${read | write})`)
  await changeRemotely(`select lo_put(110, 2, 'bb')`, `select ${textOf(110)} = 'aabb'`)
  assert.equal(await value(one, `select loread(0, 4)`), 'aaaa')
  await one.query(`select lowrite(1, 'c'); commit`)
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select ${textOf(110)}`), 'cabb')

  await one.query(`begin isolation level repeatable read; select lo_open(110, ${write})`)
  await changeRemotely(`select lo_put(110, 3, 'd')`, `select ${textOf(110)} = 'cabd'`)
  assert.equal(await outcomeOf(one.query(`select lowrite(0, 'e')`)), '40001')
  await one.query('rollback')

  await one.query(`begin; select lo_open(111, ${write})`)
  await changeRemotely('select lo_unlink(111)', `select has_largeobject_privilege(111, 'select') is null`)
  assert.equal(await outcomeOf(one.query(`select lowrite(0, 'e')`)), '40001')
  await one.query('rollback')
})

replicates('no acknowledged write is lost when clients of the cluster endpoint contend for one object', async () => {
  await bench.setUp('select lo_create(120)')
  const written = await Promise.all(
    [0, 1, 2, 3].map((writer) =>
      withClient(bench.cluster().url, async (client) => {
        let text = ''
        for (let i = 0; i < 10; i++) {
          const outcome = await outcomeOf(client.query(`select lo_put(120, ${writer * 10 + i}, 'x')`))
          assert.match(outcome, /^(ok|40001)$/)
          text += outcome === 'ok' ? '78' : '00'
        }
        return text
      }),
    ),
  )
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select rpad(encode(lo_get(120), 'hex'), 80, '0')`), written.join(''))
})

replicates('the pool replays a transaction that lost a conflict on a large object', async () => {
  await bench.setUp(`select lo_from_bytea(121, 'aaa')`)
  await withClient(bench.cluster().url, async (client) => {
    await client.query('begin')
    await client.query(`select lowrite(lo_open(121, ${write}), 'b')`)
    // The write on the other node aborts the transaction, and the write on its own node waits for that.
    const others = [1, 2].map((node) => bench.withClient(node, (c) => c.query(`select lo_put(121, ${node}, 'c')`)))
    await Promise.all(others)
    await client.query(`select lo_close(0)`)
    assert.equal(await commitOutcome(client), 'commit')
  })
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select ${textOf(121)}`), 'bcc')
})

replicates('a replay never stores the OID of an object that was rolled back', async () => {
  await bench.setUp('create table scan (id int primary key, image oid default lo_create(0))', 'select lo_create(122)')
  await withClient(bench.cluster().url, async (client) => {
    await client.query(`begin; select lo_put(122, 0, 'a')`)
    await client.query('insert into scan values (1) returning *')
    await Promise.all([1, 2].map((node) => bench.withClient(node, (c) => c.query(`select lo_put(122, 0, 'b')`))))
    assert.equal(await commitOutcome(client), '40001')
  })
  await bench.setUp('drop table scan')
})

replicates('uploads of several megabytes do not conflict through the foreign keys of their rows', async () => {
  const file = join(root, 'upload')
  writeFileSync(file, randomBytes(3 * 1024 * 1024))
  await bench.setUp(
    'create table folder (id int primary key, visits int); insert into folder values (1, 0), (2, 0)',
    'create table upload (folder int references folder, body oid)',
  )
  const [one, two] = [bench.cluster().urlOf(1), bench.cluster().urlOf(2)]
  const script = [
    `begin; insert into upload values (1, lo_from_bytea(0, 'by SQL'));`,
    `\\lo_import ${file}`,
    'insert into upload values (1, :LASTOID);',
    `\\! ${join(condaForgeBinDir() ?? '', 'psql')} -X -p ${new URL(two).port} -c 'update folder set visits = 1 where id = 2'`,
    'commit;',
  ]
  await program('psql', ['-X', '-v', 'ON_ERROR_STOP=1'], one, script.join('\n'))
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select count(*) + (select sum(visits) from folder) from upload'), '3')
  await bench.setUp('drop table upload')
})

replicates('a write that bypasses the replaced functions is rejected (RULES 5)', async () => {
  await bench.setUp(
    `select lo_from_bytea(130, 'kept'), lo_create(133); create role fay; create role gus; alter large object 130 owner to fay`,
    `create function put_in_c(oid, bigint, bytea) returns void language internal as 'be_lo_put'`,
  )
  const expected = await bench.withClient(1, contents)
  for (const sql of [
    `select put_in_c(130, 0, 'x')`,
    `select lo_put(130, 0, 'y'), put_in_c(130, 9000, 'x')`,
    `select allwrite.raw_lo_from_bytea(0, 'x')`,
    `select allwrite.raw_lo_truncate(lo_open(130, ${write}), 1)`,
    `select lo_create(131), allwrite.raw_lo_create(132)`,
    `select allwrite.raw_lo_unlink(130), allwrite.raw_lo_create(130)`,
    `select allwrite.raw_lo_create(132); grant select on large object 132 to fay`,
    `create table made as select allwrite.raw_lo_create(132)`,
    `select lowrite(allwrite.raw_lo_open(130, ${write}), 'x')`,
    `select lo_open(130, ${write}), set_config('allwrite.descriptors', '133', true), lowrite(0, 'x')`,
    `select lo_open(130, ${write}), set_config('allwrite.descriptors', '133', true), lo_truncate(0, 1)`,
    `do $$ begin delete from pg_largeobject where loid = 130; end $$`,
    `do $$ begin delete from pg_largeobject_metadata where oid = 130; end $$`,
    `do $$ begin reassign owned by fay to gus; end $$`,
    `set local track_counts = off; select put_in_c(130, 0, 'x')`,
    `set local track_counts = off; select lo_create(132)`,
  ])
    assert.equal(await bench.withClient(1, (client) => outcomeOf(client.query(sql))), '0A000', sql)
  assert.deepEqual(await bench.withClient(1, contents), expected)
})

replicates('files can be imported and exported by clients and by the server', async () => {
  const [source, target] = [join(root, 'source'), join(root, 'target')]
  const bytes = randomBytes(3 * 1024 * 1024 + 5)
  writeFileSync(source, bytes, { mode: 0o644 })
  const cluster = bench.cluster()
  await bench.setUp('create role loader; grant execute on function lo_import(text) to loader')
  for (const [url, sql] of [
    [cluster.url, `\\lo_import ${source} 'a comment'`],
    [cluster.urlOf(1), `\\lo_import ${source}`],
    [cluster.urlOf(1), `select lo_import('${source}', 140)`],
    [cluster.urlOf(1), `set role loader; select lo_import('${source}')`],
  ] as const) {
    const object = /(\d+)\s*$/.exec(await program('psql', ['-XAt', '-c', sql], url))?.[1]
    await assertAllEqual(cluster)
    for (const command of [`\\lo_export ${object} ${target}`, `select lo_export(${object}, '${target}')`]) {
      await program('psql', ['-X', '-c', command], cluster.urlOf(2))
      assert(bytes.equals(readFileSync(target)), `${sql}, then ${command}`)
      rmSync(target)
    }
  }
  const oids = `select string_agg(oid::text, ' ' order by oid) from pg_proc where proname ~ '^lo(_|write)' and pronamespace = 11`
  assert.match(await bench.everywhere(oids), /21474\d{5}$/)
})

replicates('pg_dump and pg_restore keep objects, owners, privileges and comments', async () => {
  const cluster = bench.cluster()
  const inDatabase = (name: string): string => Object.assign(new URL(cluster.url), { pathname: name }).href
  await bench.setUp(
    'drop function put_in_c',
    `${unlinkAll} where length(lo_get(oid)) > 1000000`,
    'create database restored',
    'create database restored_at_once',
  )
  const expected = await bench.withClient(1, contents)
  const dump = join(root, 'dump')
  await program('pg_dump', ['-Fc', '-f', dump], cluster.url)
  await program('pg_restore', ['-d', 'restored', dump], cluster.url)
  await program('pg_restore', ['-d', 'restored', '--clean', '--if-exists', dump], cluster.url)
  await program('pg_restore', ['-d', 'restored_at_once', '--single-transaction', dump], cluster.url)
  await assertAllEqual(cluster)
  for (const name of ['restored', 'restored_at_once'])
    assert.deepEqual(await withClient(inDatabase(name), contents), expected)
})

replicates('vacuumlo removes the objects that no row refers to', async () => {
  const { url } = bench.cluster()
  await bench.setUp(
    `create table kept as select lo_from_bytea(150, 'kept') as body`,
    `select lo_from_bytea(n, 'orphan') from generate_series(151, 155) n`,
  )
  await program('vacuumlo', ['--limit', '3', 'postgres'], url)
  await assertAllEqual(bench.cluster())
  const left = `select string_agg(oid::text, ' ') from pg_largeobject_metadata where oid between 150 and 155`
  assert.equal(await bench.everywhere(left), '150')
})

replicates('a backtrack is rejected if it would leave a large object in a later state', async () => {
  await bench.setUp('create table memo (id int primary key); insert into memo values (1)')
  const client = await bench.on(1)
  const target = await value(client, 'select latest_position from allwrite.backtrack_reach()')
  const backtrack = (table: string | null) => client.query('select allwrite.backtrack($1, $2)', [target, table])
  await bench.setUp(`delete from memo; update doc set body = lo_from_bytea(0, 'newer') where id = 7`)
  assert.match((await errorOf(backtrack(null))).message, /cannot backtrack past a change to a large object/)
  await backtrack('doc')
  assert.equal(await value(client, `select ${textOf('body')} from doc where id = 7`), '7')
  await bench.setUp('delete from image')
  for (const table of ['image', 'doc']) assert.equal(await outcomeOf(backtrack(table)), '0A000')
  await backtrack('memo')
  assert.equal(await value(client, 'select count(*) from memo'), '1')
})

replicates('deletes and truncations are replicated after a rolled-back statement has paused streaming', async () => {
  await bench.setUp(
    'create table pair (a int primary key, b int unique); insert into pair select n, n from generate_series(1, 9) n',
    'create table emptied as select 1 as a',
  )
  const client = await bench.on(1)
  const upsert = 'insert into pair values (0, 1) on conflict (a) do nothing'
  for (const [i, last] of ['delete from pair where a = 2', 'truncate emptied'].entries()) {
    await client.query(`begin; insert into pair values (${10 + i}); savepoint s`)
    assert.equal(await outcomeOf(client.query(upsert)), '23505')
    await client.query(`rollback to s; ${last}; commit`)
  }
  await client.query(`do $$ begin ${upsert}; exception when unique_violation then delete from pair where a = 3; end $$`)
  await client.query(`begin; savepoint s; select lo_from_bytea(0, repeat('x', 1000000)::bytea); rollback to s`)
  await client.query('delete from pair where a = 4; commit')
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select count(*) from pair'), '8')
  assert.equal(await bench.everywhere('select count(*) from emptied'), '0')
})

replicates(
  'a delete is replicated after a ROLLBACK TO in the extended protocol has left streaming paused',
  async () => {
    await bench.setUp('create table twin (a int primary key, b int unique); insert into twin values (1, 1), (2, 2)')
    const client = await bench.on(1)
    const prepared = (text: string) => client.query({ text, name: text })
    await client.query('begin; savepoint s')
    assert.equal(await outcomeOf(prepared('insert into twin values (0, 1) on conflict (a) do nothing')), '23505')
    for (const text of ['rollback to s', 'delete from twin where a = 2', 'commit']) await prepared(text)
    assert.equal(await bench.everywhere('select count(*) from twin'), '1')
  },
)

replicates('a delete is replicated while streaming is paused, even if track_counts has hidden it', async () => {
  await bench.setUp('create table duo (a int primary key, b int unique); insert into duo values (1, 1), (2, 2)')
  const client = await bench.on(1)
  await client.query('begin; savepoint s')
  assert.equal(await outcomeOf(client.query('insert into duo values (0, 1) on conflict (a) do nothing')), '23505')
  await client.query('rollback to s; set local track_counts = off; delete from duo where a = 2; reset track_counts')
  await client.query('commit')
  assert.equal(await bench.everywhere('select count(*) from duo'), '1')
})

replicates('a transaction that becomes READ ONLY while streaming is paused is rejected and loses nothing', async () => {
  await bench.setUp(
    'create table couple (a int primary key, b int unique); insert into couple select n, n from generate_series(1, 9) n',
  )
  const client = await bench.on(1)
  const upsert = 'insert into couple values (0, 1) on conflict (a) do nothing'
  const readOnly = ['set transaction read only', `select set_config('transaction_read_only', 'on', true)`]
  for (const last of readOnly) {
    await client.query('begin; savepoint s')
    assert.equal(await outcomeOf(client.query(upsert)), '23505')
    await client.query(`rollback to s; release s; delete from couple where a = 2; ${last}`)
    assert.equal(await outcomeOf(client.query('commit')), '0A000')
  }
  const inCode = `do $$ begin insert into couple values (10);
    begin ${upsert}; exception when unique_violation then delete from couple where a = 4; end;
    set transaction read only; end $$`
  assert.equal(await outcomeOf(client.query(inCode)), '0A000')
  await client.query(`begin; savepoint s; select lo_from_bytea(0, repeat('x', 1000000)::bytea); rollback to s`)
  await client.query('release s; delete from couple where a = 5; set transaction read only')
  assert.equal(await outcomeOf(client.query('commit')), '0A000')
  // If streaming is not paused, or a later row has resumed it, the transaction commits.
  await client.query('begin; savepoint s; rollback to s; release s; delete from couple where a = 6')
  await client.query('set transaction read only; commit')
  await client.query('begin; savepoint s')
  assert.equal(await outcomeOf(client.query(upsert)), '23505')
  await client.query('rollback to s; release s; delete from couple where a = 7; insert into couple values (11)')
  await client.query('set transaction read only; commit')
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select string_agg(a::text, ' ' order by a) from couple`), '1 2 3 4 5 8 9 11')
})
