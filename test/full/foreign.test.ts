/**
 * Foreign tables and servers, database settings, and languages. Their catalog entries are replicated, but foreign rows
 * are not.
 */
import assert from 'node:assert/strict'
import { readFileSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster()

const roundRobin = async (statements: readonly string[]): Promise<void> => {
  for (const [index, statement] of statements.entries()) {
    const client = await bench.on(1 + (index % 4))
    await client.query(statement).catch((error: unknown) => {
      throw new Error(`${statement}: ${fieldsOf(error).message}`, { cause: error })
    })
    await assertAllEqual(bench.cluster())
  }
  await assertSameCatalogs(bench.cluster())
}

const definitions = `(select string_agg(line, ' ' order by line) from (
  select concat(fdwname, fdwoptions, fdwacl) as line from pg_foreign_data_wrapper
  union all select concat(srvname, srvoptions, srvacl) from pg_foreign_server
  union all select concat(srvname, usename, umoptions) from pg_user_mappings
  union all select concat(ftrelid::regclass, ftoptions) from pg_foreign_table) lines)`

/** Returns true if the text appears in any agent or server log of the cluster. */
const isLogged = (needle: string): boolean => {
  const { dir } = bench.cluster()
  return readdirSync(dir, { recursive: true, encoding: 'utf8' })
    .filter((name) => /(^|\/)[^/]*log[^/]*$/.test(name) && !name.includes('pg_'))
    .some((name) => {
      try {
        return readFileSync(join(dir, name), 'utf8').includes(needle)
      } catch {
        return false
      }
    })
}

test('foreign tables reach one foreign server from every node; their rows are not replicated', { skip }, async () => {
  await using foreign = await startPlainServer()
  const url = new URL(foreign.url)
  await roundRobin([
    'create extension postgres_fdw',
    `create server far foreign data wrapper postgres_fdw options (host '127.0.0.1', port '${url.port}', dbname 'postgres')`,
    `create user mapping for postgres server far options (user 'postgres', password 'very-secret-word')`,
    `alter user mapping for postgres server far options (set password 'other-secret-word')`,
    'create table here (id int primary key, v text)',
    'create foreign table there (id int, v text) server far',
    `alter foreign table there add column w int`,
    `alter foreign table there drop column w`,
    `comment on server far is 'far away'`,
    `grant usage on foreign server far to public`,
  ])
  await bench.everywhere(definitions)
  const direct = new pg.Client({ connectionString: foreign.url })
  await direct.connect()
  await direct.query('create table there (id int primary key, v text)')
  await (await bench.on(2)).query(`insert into there values (1, 'by n2')`)
  for (const table of ['there', 'here']) await (await bench.on(3)).query(`insert into ${table} values (2, 'by n3')`)
  assert.equal(await bench.everywhere('select count(*) from there'), '2')
  await (await bench.on(4)).query('insert into here select id + 10, v from there')
  assert.equal(await bench.everywhere('select count(*) from here'), '3')
  // postgres_fdw identifies a row by its ctid on the foreign server, unless it can send the whole statement there.
  // Those ctids have no mark, which is otherwise an error once another node has printed one.
  await (await bench.on(2)).query('select ctid from here')
  const client = await bench.on(1)
  const [{ ctid }] = (await client.query('select ctid from there where id = 2')).rows
  const counts = []
  for (const sql of [
    `select from there where ctid = '${ctid}'`,
    'update there set v = v where random() < 2',
    `insert into there values (3, 'to delete')`,
    'delete from there using (values (3), (4)) v (id) where there.id = v.id',
  ])
    counts.push((await client.query(sql)).rowCount)
  assert.deepEqual(counts, [1, 2, 1, 1])
  await bench.setUp('create materialized view near as select * from there')
  assert.equal(await bench.everywhere('select count(*) from near'), '2')
  await bench.setUp('drop materialized view near')
  await (await bench.on(1)).query('begin; insert into there values (3); rollback')
  assert.deepEqual((await direct.query('select count(*)::int as n from there')).rows, [{ n: 2 }])
  const own = new URL(bench.cluster().urlOf(1))
  await direct.query(`create extension postgres_fdw;
    create server back foreign data wrapper postgres_fdw options (host '${own.hostname}', port '${own.port}', dbname 'postgres');
    create user mapping for postgres server back options (user '${own.username}', password '${own.password}');
    create foreign table here (id int, v text) server back`)
  assert.equal((await direct.query('update here set v = v where random() < 2')).rowCount, 3)
  await direct.query(
    `create schema remote; create table remote.empty (); create table remote."Current" (
       id int not null default 7, name text collate "C", twice int generated always as (2 * id) stored, at date[]);
     insert into remote."Current" default values`,
  )
  await roundRobin([
    'create schema imported',
    `import foreign schema remote from server far into imported options (import_default 'true')`,
    'do $$ begin import foreign schema remote limit to (empty) from server far into public; end $$',
  ])
  assert.equal(await bench.everywhere('select twice from imported."Current"'), '14')
  await bench.everywhere(
    `select array_agg((attrelid, attname, attnotnull, attcollation, attgenerated, attfdwoptions, pg_get_expr(adbin, adrelid)) order by attnum)
       from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum) where attrelid = 'imported."Current"'::regclass`,
  )
  await roundRobin(['drop schema imported cascade', 'drop foreign table empty'])
  await direct.end()
  assert.equal(isLogged('caught up'), true, 'the logs were found')
  assert.equal(isLogged('secret-word'), false, 'passwords of user mappings are in no log')
  await roundRobin(['drop foreign table there', 'drop user mapping for postgres server far', 'drop server far'])
})

test('commands that could bypass the agent are rejected', { skip }, async () => {
  const client = await bench.on(2)
  await bench.setUp('create foreign data wrapper dummy')
  for (const statement of [
    `create server own foreign data wrapper dummy options (host '/tmp')`,
    `create server own foreign data wrapper dummy options (host 'a,/tmp')`,
    `create server own foreign data wrapper dummy options (service 'x')`,
    `do $$ begin create server own foreign data wrapper dummy options (host '@x'); end $$`,
  ])
    assert.equal(await outcomeOf(client.query(statement)), '0A000', statement)
  await bench.setUp('drop foreign data wrapper dummy')
  await bench.everywhere(definitions)
})

test(
  'database settings apply to new sessions on every node, but not to the sessions of the agent',
  { skip },
  async () => {
    await bench.setUp(
      `alter database postgres set work_mem = '7MB'`,
      `alter database postgres set datestyle = 'German'`,
      `alter database postgres set bytea_output = 'escape'`,
      `alter database postgres set search_path = 'nowhere', public`,
      `alter database postgres set app.word = 'hello'`,
    )
    assert.equal(
      await bench.everywhere(`select current_setting('work_mem') || current_setting('app.word')`),
      '7MBhello',
    )
    await bench.setUp(
      'create table public.dated (id int primary key, at date, raw bytea, f float8)',
      String.raw`insert into public.dated values (1, '2026-02-03', '\x00ff', 0.1 + 0.2)`,
      `alter table public.dated add column added timestamptz default now()`,
    )
    await bench.serving()
    await assertAllEqual(bench.cluster())
    for (const statement of [
      `alter database postgres set role = 'allwrite'`,
      `alter database postgres set track_counts = off`,
      `alter database postgres set session_replication_role = 'replica'`,
      `alter database postgres set default_transaction_read_only from current`,
    ])
      assert.equal(await outcomeOf((await bench.on(3)).query(statement)), '0A000', statement)
    await bench.setUp('alter database postgres reset all')
    assert.equal(await bench.everywhere('select count(*) from pg_db_role_setting where setrole = 0'), '0')
  },
)

test('commands on languages, collation versions and security labels behave as in PostgreSQL', { skip }, async () => {
  await roundRobin([
    'create language spoken handler plpgsql_call_handler',
    'alter language spoken rename to written',
    `comment on language written is 'x'`,
    'drop language written',
    `create collation mine (locale = 'C', provider = libc)`,
    'alter collation mine refresh version',
    'drop collation mine',
    'create table labelled (id int primary key)',
  ])
  const outcome = await outcomeOf((await bench.on(2)).query(`security label on table labelled is 'x'`))
  assert.equal(outcome, '22023', 'PostgreSQL says that there is no provider')
})
