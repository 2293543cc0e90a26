/** aws_s3 against MinIO. PostgreSQL's own COPY is the reference for every import and export. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync, readdirSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { after, before, test } from 'node:test'
import { gunzipSync, gzipSync } from 'node:zlib'
import {
  GetObjectCommand,
  HeadObjectCommand,
  ListMultipartUploadsCommand,
  PutObjectCommand,
  type S3Client,
} from '@aws-sdk/client-s3'
import type { Client } from 'pg'
import { from as copyFrom, to as copyTo } from 'pg-copy-streams'
import { countBulkLoads } from '#testing/bulk-loads.ts'
import { withClient } from '#testing/client.ts'
import { cancel, connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { needsS3, startS3, type TestS3 } from '#testing/s3.ts'
import { until } from '#testing/wait.ts'
import { addressOf, allow, configureAws, dumpOf, logsOf, openS3Client, startFunctionService } from './aws-peers.ts'
import { crash, currentNodeSql, useAwsEndpoints, valueOf } from './aws-peers.ts'

const skip = needsCluster || needsS3
const Bucket = 'backups'
let service: TestS3
let s3: S3Client
let cluster: Cluster

const on = <T>(node: number, use: (client: Client) => Promise<T>): Promise<T> => withClient(cluster.urlOf(node), use)
const put = (Key: string, Body: string | Buffer) => s3.send(new PutObjectCommand({ Bucket, Key, Body }))
const get = async (Key: string): Promise<Buffer> =>
  buffer((await s3.send(new GetObjectCommand({ Bucket, Key }))).Body as Readable)
const uploadsOf = async (Prefix: string): Promise<number> =>
  (await s3.send(new ListMultipartUploadsCommand({ Bucket, Prefix }))).Uploads?.length ?? 0

const importSql = `select aws_s3.table_import_from_s3($1, $2, $3, aws_commons.create_s3_uri('${Bucket}', $4, 'us-east-1'))`
const load = (client: Client, table: string, key: string, options = '(format csv)', columns = '') =>
  valueOf(client, importSql, [table, columns, options, key])
const save = async (client: Client, query: string, key: string, options?: string) =>
  (
    await client.query(`select * from aws_s3.query_export_to_s3($1, '${Bucket}', $2, options => $3)`, [
      query,
      key,
      options,
    ])
  ).rows[0]
const copyOut = (client: Client, query: string, options = ''): Promise<Buffer> =>
  buffer(client.query(copyTo(`copy (${query}) to stdout ${options && `(${options})`}`)))
const rowsOf = (client: Client, table: string) =>
  valueOf(client, `select array_agg(t::text order by t::text) from ${table} t`)

const allowed = { policy: { Statement: allow('s3:*', `arn:aws:s3:::${Bucket}/data/*`) } }

before(async () => {
  if (skip !== false) return
  service = await startS3()
  useAwsEndpoints(addressOf(service))
  s3 = openS3Client()
  cluster = await startCluster({ nodes: 2 })
  await configureAws(cluster, allowed)
  await on(1, (client) =>
    client.query(String.raw`create extension aws_s3 cascade; create role clerk; create role outsider;
      grant usage on schema aws_s3 to clerk; grant execute on all functions in schema aws_s3 to clerk;
      create table people (id int primary key, name text);
      create type pair as (a int, b text); create type mood as enum ('ok', 'so "so"'); create domain positive as int check (value > 0);
      create table samples (id int primary key, "odd, ""name""" text, b bytea, a text[], j json, t timestamptz, n numeric(8, 2), m mood, d positive, f boolean);
      insert into samples select i, v, convert_to(v, 'UTF8'), array[v, null], to_json(v), '2020-02-29 12:00+01', i / 3.0, 'so "so"', i, i > 3
        from unnest(array['', null, ' ', 'a,b', 'a;b|c', '"', '''', '\', '\.', '\N', 'NULL', '(x)', E'\t\b\f\x0b', E'line\r\nbreak\n', 'Grüße']) with ordinality u (v, i)`),
  )
  await assertAllEqual(cluster)
})
after(async () => {
  if (skip !== false) return
  s3.destroy()
  await service[Symbol.asyncDispose]()
  await cluster[Symbol.asyncDispose]()
})

test('an export has the bytes of COPY in every format', { skip }, () =>
  on(1, async (client) => {
    const queries = [
      'select * from samples order by id',
      'select "odd, ""name""" from samples order by id',
      'select * from samples where false',
      'select from samples',
      String.raw`select (1, 'a "b"')::pair as id, null as id2, '{"a": "\u0000"}'::json as j, 1.5::float8, 1.5::float8`,
    ]
    const formats = [
      '',
      'header',
      `delimiter '|', null 'NULL'`,
      'format csv',
      'format csv, header true, force_quote *',
      String.raw`format csv, header 1, delimiter ';', quote '''', escape '\', null '\N'`,
      `format csv, header, encoding 'LATIN1'`,
      'format binary',
    ]
    const cases = [
      ...queries.flatMap((query) => formats.map((options) => [query, options] as const)),
      ['select * from samples order by id', 'format csv, force_quote (id, "odd, ""name""")'],
      // In this encoding, the second bytes of these characters are a backslash and a vertical bar.
      ...['text', 'csv'].map(
        (name) => [`select 'ソ表ポ,ｱ"' as "表"`, `format ${name}, header, delimiter '|', encoding 'SJIS'`] as const,
      ),
    ] as const
    for (const [query, options] of cases) {
      const expected = await copyOut(client, query, options)
      const result = await save(client, `${query};`, 'data/out', options)
      assert.equal((await get('data/out')).toString('latin1'), expected.toString('latin1'), `${query} (${options})`)
      assert.deepEqual([result.files_uploaded, result.bytes_uploaded], ['1', String(expected.length)])
    }
    for (const [options, code] of [
      ['format xml', '22023'],
      [`delimiter 'ab'`, '0A000'],
      ['format csv, force_quote (missing)', '42703'],
      ['format csv); drop table samples; --', '42601'],
    ])
      assert.equal(await outcomeOf(save(client, 'select 1', 'data/out', options)), code, options)
  }),
)

test(
  'a large export has the bytes of COPY, also with long rows, gzip and at the reader endpoint',
  { skip },
  async () => {
    const query = `select i, repeat(md5(i::text), case when i % 9000 = 0 then 100000 else 12 end) from generate_series(1, 30000) i`
    const { reader }: { reader: string } = JSON.parse(await cluster.command(['status', '--json']))
    await withClient(reader, async (client) => {
      const expected = await copyOut(client, query, 'format csv')
      assert.deepEqual(await save(client, query, 'data/large', 'format csv'), {
        rows_uploaded: '30000',
        files_uploaded: '1',
        bytes_uploaded: String(expected.length),
      })
      assert((await get('data/large')).equals(expected))
      await save(client, query, 'data/large.gz', 'format csv, compression gzip')
      assert(gunzipSync(await get('data/large.gz')).equals(expected))
    })
  },
)

test('an import reads what an export wrote, and replicates it', { skip }, () =>
  on(1, async (client) => {
    await client.query('create table copies (like samples including all)')
    for (const options of ['', 'format csv, header', 'format binary', 'format csv, compression gzip']) {
      const { bytes_uploaded: bytes } = await save(client, 'table samples', 'data/round trip+ü.txt', options)
      await client.query('delete from copies')
      assert.equal(
        await load(client, 'copies', 'data/round trip+ü.txt', options),
        `15 rows imported into relation "copies" from file data/round trip+ü.txt of ${bytes} bytes`,
      )
      assert.deepEqual(await rowsOf(client, 'copies'), await rowsOf(client, 'samples'), options)
    }
    await client.query(`create table "Mixed" (id int generated always as identity primary key, "P" pair, r regclass,
      note text default 'default', twice int generated always as (id * 2) stored)`)
    await put('data/mixed', '7;(1,x);samples\n')
    await load(client, 'public."Mixed"', 'data/mixed', `DELIMITER ';' CSV`, 'ID, "P", r')
    assert.deepEqual(await rowsOf(client, '"Mixed"'), ['(7,"(1,x)",samples,default,14)'])
    await assertAllEqual(cluster)
  }),
)

test('every object of a split export can be imported, and gzip objects have a Content-Encoding', { skip }, () =>
  on(1, async (client) => {
    // The limits are scaled down from GiB to MiB. A writeset has the values as text, and 38 more bytes for each of these rows.
    const writesetBytesMax = 4 * 1024 * 1024
    await client.query('create table parts (id int, data bytea)')
    for (const [rows, repeats, format] of [
      [2_500, 250, 'format binary'],
      [1_250, 250, 'format csv, header, compression gzip'],
      [60_000, 0, 'format text'],
    ] as const) {
      const query = `select i, decode(repeat(left(md5(i::text), 8), ${repeats}), 'hex') from generate_series(1, ${rows}) i`
      const options = `${format}, file_size_mb 1`
      assert.equal((await save(client, query, 'data/split', options)).files_uploaded, '3', format)
      await client.query('truncate parts')
      for (const Key of ['data/split', 'data/split_part2', 'data/split_part3']) {
        const { ContentEncoding } = await s3.send(new HeadObjectCommand({ Bucket, Key }))
        assert.equal(ContentEncoding, format.includes('gzip') ? 'gzip' : undefined)
        await load(client, 'parts', Key, options)
      }
      assert.deepEqual(await rowsOf(client, 'parts'), await rowsOf(client, `(${query})`))
      const writesets = `select sum(length(p::text) + 38) from parts p group by xmin::text order by 1 desc`
      assert(Number(await valueOf(client, writesets)) < writesetBytesMax, format)
    }
    for (const size of ['', '0', '1.5', '65537', `'1GB'`])
      assert.equal(await outcomeOf(save(client, 'select 1', 'data/split', `file_size_mb ${size}`)), '22023', size)
  }),
)

test('an import error names the target table, and no staging table or file of the node', { skip }, () =>
  on(1, async (client) => {
    await client.query('create table "Größe $&" (id int primary key)')
    for (const [text, where] of [
      ['1\nx\n', 'COPY Größe $&, line 2, column id: "x"'],
      ['1\n1\n', undefined],
    ] as const) {
      await put('data/invalid', text)
      await assert.rejects(load(client, '"Größe $&"', 'data/invalid'), { where })
    }
  }),
)

test('EXECUTE on one function is enough, and opens only its direction', { skip }, () =>
  on(1, async (client) => {
    const importing = `select aws_s3.table_import_from_s3('granted', '', '', '${Bucket}', 'data/granted', '')`
    const exporting = `select aws_s3.query_export_to_s3('select 1', '${Bucket}', 'data/granted')`
    const signature = '(text, text, text, text, text, text)'
    await client.query(`create table granted (n int); grant insert on granted to public;
      create role importer; create role exporter; create role member in role exporter; create role no_usage; create role helper_only;
      grant usage on schema aws_s3 to importer, exporter, helper_only;
      grant execute on function aws_s3.table_import_from_s3${signature} to importer, no_usage;
      grant execute on function aws_s3.query_export_to_s3${signature} to exporter, no_usage;
      grant execute on function aws_s3._privileged to helper_only;
      create function import_for_all() returns text language sql security definer as $$${importing}$$;
      alter function import_for_all owner to importer`)
    await put('data/granted', '1\n')
    for (const role of ['importer', 'exporter', 'member', 'no_usage', 'helper_only', 'outsider']) {
      const [mayImport, mayExport] = [role === 'importer', role === 'exporter' || role === 'member']
      await client.query(`set session authorization ${role}`)
      for (const [sql, isAllowed] of [
        [importing, mayImport],
        [exporting, mayExport],
        [`select allwrite.aws_import('granted', '', '', '${Bucket}', 'data/granted', '', null, null, null)`, mayImport],
        [`select allwrite.aws_export('select 1', '${Bucket}', 'data/granted', '', '', '')`, mayExport],
        [`select aws_s3._privileged('hide_statement', '{}')`, false],
        [`select allwrite.aws_s3_execute('{postgres,hide_statement}')`, false],
        ['select import_for_all()', true],
      ] as const)
        assert.equal(await outcomeOf(client.query(sql)), isAllowed ? 'ok' : '42501', `${role}: ${sql}`)
    }
    assert.doesNotMatch(await dumpOf(cluster.urlOf(1)), /allwrite_s3_call|aws_s3_execute/)
  }),
)

const largeFile = Array.from({ length: 20_000 }, (_, id) => `${id},${'x'.repeat(100)}\n`).join('')
const largeImport = (table: string): string =>
  `aws_s3.table_import_from_s3('${table}', 'id, name', 'csv', '${Bucket}', 'data/bulk', '')`

test('a large import is a bulk load, unless it runs in a function or fires a trigger', { skip }, () =>
  on(1, async (client) => {
    await put('data/bulk', largeFile)
    await client.query(`create table bulk (id int primary key, name text, serial serial, token uuid default gen_random_uuid());
      grant all on bulk, bulk_serial_seq to clerk; create table audit (id int primary key)`)
    const loadsOf = async (work: () => Promise<unknown>): Promise<number> => {
      await client.query('truncate bulk')
      const loads = await countBulkLoads(cluster, client, work)
      assert.equal(await on(2, (other) => valueOf(other, 'select count(*) from bulk')), '20000')
      return loads
    }
    const asClerk = async () => {
      await client.query('set local role clerk')
      assert.match(String(await load(client, 'bulk', 'data/bulk', 'csv', 'id, name')), /^20000 rows imported/)
      await client.query(`update bulk set name = 'changed' where id = 7`)
    }
    assert.equal(await loadsOf(asClerk), 1)
    const betweenWrites = `insert into audit select n from generate_series(-3, -1) n where n <> -2 or length(${largeImport('bulk')} || n) > 0`
    assert.equal(await loadsOf(() => client.query(betweenWrites)), 1)
    assert.equal(await loadsOf(() => client.query(`do $$ begin perform ${largeImport('bulk')}; end $$`)), 0)
    await client.query(`create function record_row() returns trigger language plpgsql as $$ begin
        if new.id = 5 then insert into audit values (new.id); end if; return new; end $$;
      create trigger record_row before insert on bulk for each row execute function record_row()`)
    assert.equal(await loadsOf(() => client.query(`select ${largeImport('bulk')}`)), 0)
    assert.equal(await on(2, (other) => valueOf(other, 'select count(*) from audit')), '4')
  }),
)

test('writes after a large import that failed or was rolled back reach every node', { skip }, () =>
  on(1, async (client) => {
    await put('data/bulk', largeFile)
    await client.query(`create table taken (id int primary key, name text); insert into taken values (19999);
      create table discarded (like taken)`)
    assert.equal(await outcomeOf(client.query(`select ${largeImport('taken')}`)), '23505')
    await client.query('insert into taken values (-1)')
    await countBulkLoads(cluster, client, async () => {
      await client.query('savepoint s')
      assert.equal(await outcomeOf(load(client, 'taken', 'data/bulk')), '23505')
      await client.query('rollback to s; insert into taken values (-2); savepoint t')
      await load(client, 'discarded', 'data/bulk')
      await client.query(`rollback to t; do $$ begin perform ${largeImport('taken')};
        exception when unique_violation then insert into taken values (-3); end $$`)
    })
    assert.deepEqual(await on(2, (other) => rowsOf(other, 'taken')), ['(-1,)', '(-2,)', '(-3,)', '(19999,)'])
    assert.equal(await on(2, (other) => rowsOf(other, 'discarded')), null)
    assert.equal(await valueOf(client, `select allwrite.aws_load_step('taken', '{id}', null)`), false)
    assert.equal(await outcomeOf(client.query(`select allwrite.aws_load_step('taken', '{id}', 0)`)), '42501')
  }),
)

test('files as people save them load as COPY loads them, or fail with its line and cause', { skip }, () =>
  on(1, async (client) => {
    const csv = 'id,name\n1,Zoë\n2,"a, b"\n'
    const header = '(format csv, header)'
    const files: readonly (readonly [string, string | Buffer, string, 'ok' | RegExp])[] = [
      ['CRLF', csv.replaceAll('\n', '\r\n'), header, 'ok'],
      ['CR', csv.replaceAll('\n', '\r'), header, 'ok'],
      ['no final newline', csv.trim(), header, 'ok'],
      ['empty', '', header, 'ok'],
      ['BOM', `\uFEFF${csv}`, header, 'ok'],
      ['BOM without a header', `\uFEFF${csv.slice(8)}`, '(format csv)', /line 1.*UTF-8 byte order mark/s],
      ['BOM with HEADER MATCH', `\uFEFF${csv}`, '(format csv, header match)', /line 1.*UTF-8 byte order mark/s],
      ['UTF-16', Buffer.from(`\uFEFF${csv}`, 'utf16le'), header, /line 1.*UTF-16 byte order mark/s],
      ['Windows-1252', Buffer.from(csv, 'latin1'), `(format csv, header, encoding 'WIN1252')`, 'ok'],
      ['undeclared Windows-1252', Buffer.from(csv, 'latin1'), header, /line 2/],
      ['semicolons', csv.replaceAll(',', ';'), `(format csv, header, delimiter ';')`, 'ok'],
      ['undeclared semicolons', csv.replaceAll(',', ';'), header, /line 2/],
      ['title row', `Report\n${csv}`, header, /line 2/],
      ['empty last row', `${csv}\n`, header, /line 4/],
      ['mixed line ends', csv.replace('Zoë\n', 'Zoë\r\n'), header, /line 2/],
      ['skipped row', `${csv}x,y\n`, '(format csv, header, on_error ignore, reject_limit 1)', 'ok'],
    ]
    let warnings = ''
    client.on('notice', ({ message }) => (warnings += `\n${message}`))
    const resultOf = async (loading: () => Promise<unknown>) => {
      await client.query('delete from people')
      return loading().then(
        async () => ({ rows: await rowsOf(client, 'people'), where: undefined }),
        ({ message, where }: Error & { where: string }) => ({ message, where: /line \d+.*/.exec(where)?.[0] }),
      )
    }
    for (const [name, text, options, outcome] of files) {
      const bytes = Buffer.from(text)
      const expected = await resultOf(() =>
        pipeline(Readable.from([bytes]), client.query(copyFrom(`copy people from stdin ${options}`))),
      )
      for (const stored of [bytes, gzipSync(bytes)]) {
        await put('data/saved.csv', stored)
        warnings = ''
        const result = await resultOf(() => load(client, 'people', 'data/saved.csv', options))
        assert.deepEqual(result, expected, name)
        if (outcome === 'ok') assert('rows' in result && !warnings.includes('byte order'), name)
        else assert.match(`${result.where}${warnings}`, outcome, name)
      }
    }
    await client.query('delete from people')
    await put('data/cut.gz', gzipSync(csv).subarray(0, -4))
    assert.match((await errorOf(load(client, 'people', 'data/cut.gz', header))).detail, /gzip data is damaged/)
    assert.equal(await outcomeOf(load(client, 'people', 'data/missing')), '58P01')
    assert.equal(await rowsOf(client, 'people'), null)
  }),
)

test('imports and exports run with the privileges and row security of the caller', { skip }, () =>
  on(1, async (client) => {
    await client.query(`create function is_unprivileged() returns boolean return current_user = 'clerk';
      create domain checked as text check (is_unprivileged() or value is null);
      create table notes (owner text, body checked, writer text default current_user); insert into notes values ('boss');
      alter table notes enable row level security; create policy own on notes using (owner = current_user);
      grant select, insert (owner, body) on notes to clerk`)
    await put('data/own', 'clerk,hello\n')
    await put('data/foreign', 'clerk,hello\nboss,forged\n')
    await client.query('set role outsider')
    assert.equal(await outcomeOf(save(client, 'select 1', 'data/notes')), '42501')
    await client.query('set role clerk')
    await load(client, 'notes', 'data/own', '(format csv)', 'owner, body')
    assert.match(
      (await errorOf(load(client, 'notes', 'data/foreign', '(format csv)', 'owner, body'))).message,
      /row-level security/,
    )
    // The privileges are checked before the download, which would fail with 58P01.
    for (const table of ['notes', 'people']) assert.equal(await outcomeOf(load(client, table, 'data/missing')), '42501')
    await save(client, 'select *, current_user from notes', 'data/notes', 'format csv')
    assert.equal(String(await get('data/notes')), 'clerk,hello,clerk,clerk\n')
    assert.equal(await outcomeOf(save(client, 'table people', 'data/notes')), '42501')
    assert.equal(
      await outcomeOf(load(client, 'notes', 'data/own', 'csv where is_unprivileged()', 'owner, body')),
      '42601',
    )
    assert.equal(await outcomeOf(load(client, 'notes', 'data/own', `(default 'x')`, 'owner, body')), '0A000')
  }),
)

test('imports and exports work in functions and triggers, and do not pin a pooled session', { skip }, () =>
  withClient(cluster.url, async (client) => {
    await client.query(`create table jobs (key text primary key); create table loaded (id int primary key, name text);
      create function run_job() returns trigger language plpgsql security definer as $$ begin
        perform aws_s3.table_import_from_s3('loaded', '', '(format csv)', '${Bucket}', new.key, 'us-east-1');
        perform aws_s3.query_export_to_s3('table loaded order by id', '${Bucket}/data', 'loaded');
        return new; end $$;
      create trigger run_job after insert on jobs for each row execute function run_job()`)
    await put('data/job1', '1,a\n')
    await put('data/job2', '2,b\n')
    await client.query(`insert into jobs values ('data/job1'), ('data/job2')`)
    assert.equal(String(await get('data/loaded')), '1\ta\n2\tb\n')
    await client.query('delete from loaded')
    await client.query('begin')
    await load(client, 'loaded', 'data/job1')
    await client.query('rollback')
    await client.query(
      `create table report as ${importSql.replace('$1, $2, $3', `'loaded', '', 'csv'`).replace('$4', `'data/job2'`)}`,
    )
    assert.deepEqual(await rowsOf(client, 'loaded'), ['(2,b)'])
    await assertAllEqual(cluster)
    const { http }: { http: string } = JSON.parse(await cluster.command(['status', '--json']))
    assert.doesNotMatch(
      await (await fetch(new URL('/metrics', http))).text(),
      /^allwrite_proxy_pinned_sessions.* [1-9]/m,
    )
  }),
)

test('SQL reaches only the objects that the policy allows, and cannot name an address', { skip }, () =>
  on(1, async (client) => {
    await put('private', '9,secret\n')
    for (const [bucket, path, region, code] of [
      [Bucket, 'private', 'us-east-1', '42501'],
      ['other', 'data/x', 'us-east-1', '42501'],
      [Bucket, 'data/../private', 'us-east-1', '22023'],
      [`${Bucket}/data/..`, 'private', 'us-east-1', '22023'],
      [`http://${addressOf(service)}/${Bucket}`, 'data/x', 'us-east-1', '22023'],
      [`arn:aws:s3:::${Bucket}`, 'data/x', 'us-east-1', '22023'],
      [Bucket, 'data/x', `${addressOf(service)}/`, '22023'],
      [null, null, null, '22023'],
    ])
      for (const sql of [
        `select aws_s3.table_import_from_s3('people', '', 'csv', $1::text, $2, $3)`,
        `select aws_s3.query_export_to_s3('select 1', $1::text, $2, $3)`,
      ])
        assert.equal(await outcomeOf(client.query(sql, [bucket, path, region])), code, `${bucket} ${path} ${region}`)
    assert.equal(await outcomeOf(load(client, 'people', 'data/%2e%2e/private')), '58P01')
  }),
)

test("a caller's credentials are used, are bound by the policy, and appear in no log, error or dump", { skip }, () =>
  on(1, async (client) => {
    const secret = service.env['AWS_SECRET_ACCESS_KEY'] ?? ''
    const call = (key: string, given: string) =>
      `aws_s3.table_import_from_s3('people', '', 'csv', aws_commons.create_s3_uri('${Bucket}', '${key}', 'us-east-1'),
         aws_commons.create_aws_credentials('tester', '${given}', ''))`
    await put('data/one', '100,a\n')
    await client.query(`set log_min_messages = notice; select ${call('data/one', secret)}`)
    const errors = [
      await errorOf(client.query(`select ${call('data/one', 'wrong-secret')}`)),
      await errorOf(client.query(`select ${call('private', secret)}`)),
      await errorOf(client.query(`do $$ begin perform ${call('data/one', secret)}; end $$`)),
    ]
    assert.deepEqual(
      errors.map(({ code }) => code),
      ['58000', '42501', '23505'],
    )
    const dump = await dumpOf(cluster.urlOf(2))
    assert.match(dump, /GRANT ALL ON FUNCTION aws_s3.query_export_to_s3/)
    const logs = logsOf(cluster)
    assert.match(logs, /could not read object "data\/one"/)
    assert.doesNotMatch(logs, / ask -?\d+ /, 'an upcall contains the credentials in base64')
    for (const text of [JSON.stringify(errors), dump, logs])
      assert.deepEqual(
        [secret, 'wrong-secret'].filter((one) => text.includes(one)),
        [],
      )
  }),
)

test('an export that is cancelled, fails or loses its session leaves no object and no parts', { skip }, async () => {
  // The query sends more than one part, and then waits for a lock.
  await on(1, (client) =>
    client.query(`create function rows_until_lock(i int) returns text language plpgsql as $$ begin
      if i = 15000 then perform pg_advisory_xact_lock_shared(1); raise 'the query failed'; end if; return repeat('x', 1000); end $$`),
  )
  const sql = `aws_s3.query_export_to_s3('select rows_until_lock(i) from generate_series(1, 20000) i', '${Bucket}', 'data/unfinished')`
  await on(1, async (holder) => {
    const endings: readonly (readonly [string, string, (client: Client, pid: unknown) => Promise<unknown>])[] = [
      [`select ${sql}`, '57014', (client) => cancel(client)],
      [`select ${sql}`, '57P01', (_, pid) => holder.query('select pg_terminate_backend($1)', [pid])],
      [`select ${sql}`, 'P0001', () => holder.query('commit')],
      [`do $$ begin perform ${sql}; exception when others then null; end $$`, 'ok', () => holder.query('commit')],
    ]
    for (const [statement, expected, end] of endings) {
      await holder.query('begin; select pg_advisory_xact_lock(1)')
      const client = await connectTo(cluster.urlOf(1))
      const pid = await valueOf(client, 'select pg_backend_pid()')
      const outcome = outcomeOf(client.query(statement))
      await until('the upload has begun', async () => (await uploadsOf('data/unfinished')) === 1)
      await end(client, pid)
      assert.equal(await outcome, expected)
      await until('the parts are removed', async () => (await uploadsOf('data/unfinished')) === 0)
      await assert.rejects(get('data/unfinished'), { name: 'NoSuchKey' })
      await client.end()
      await holder.query('rollback')
    }
  })
})

test('a conflict retries an import, but not a completed export', { skip }, () =>
  on(1, async (client) => {
    await client.query(`create table counter (id int primary key, n int); insert into counter values (1, 0); create table raced (n int);
      create function lose() returns int language plpgsql as $$ begin
        update counter set n = n where n % 2 = 0; if found then perform set_config('application_name', 'losing', true), pg_sleep(60); end if; return 0; end $$`)
    await assertAllEqual(cluster)
    await put('data/raced', '1\n')
    const race = async (sql: string): Promise<string> => {
      const outcome = outcomeOf(client.query(`select ${sql}, lose()`))
      await on(1, (observer) =>
        until('the statement waits', async () =>
          Boolean(
            await valueOf(
              observer,
              `select count(*) > 0 from pg_stat_get_activity(null) where application_name = 'losing'`,
            ),
          ),
        ),
      )
      await on(2, (other) => other.query('update counter set n = n + 1'))
      const result = await outcome
      await client.query('update counter set n = 0')
      await assertAllEqual(cluster)
      return result
    }
    assert.equal(await race(`aws_s3.table_import_from_s3('raced', '', '', '${Bucket}', 'data/raced', '')`), 'ok')
    assert.deepEqual(await rowsOf(client, 'raced'), ['(1)'])
    assert.equal(await race(`aws_s3.query_export_to_s3('table raced', '${Bucket}', 'data/raced')`), '40001')
  }),
)

test('the pool does not repeat an export after a conflict or a failover', { skip }, () =>
  withClient(cluster.url, async (client) => {
    await client.query('create table exported (id int primary key, n int); insert into exported values (1, 0)')
    for (const interrupt of [
      (node: number) => on(3 - node, (other) => other.query('update exported set n = n + 1')),
      (node: number) => crash(cluster, node),
    ]) {
      await assertAllEqual(cluster)
      await client.query('begin')
      await client.query('update exported set n = n + 1')
      // A replay would return the same result to the client, and write a different object.
      await save(client, `select ${currentNodeSql}, gen_random_uuid()`, 'data/once')
      const original = String(await get('data/once'))
      await interrupt(Number.parseInt(original))
      assert.equal(await outcomeOf(client.query('commit')), '40001')
      assert.equal(String(await get('data/once')), original)
    }
  }),
)

test('a cancel ends a stalled transfer, a broken download imports nothing, and no file remains', { skip }, async () => {
  await using stalling = await startFunctionService()
  useAwsEndpoints(stalling.address)
  await cluster.stop()
  await cluster.restart()
  await on(1, async (client) => {
    const start = (response: ServerResponse) =>
      new Promise((resolve) => response.writeHead(200, { 'Content-Length': 1000 }).write('200,a\n', resolve))
    for (const transfer of [() => load(client, 'people', 'data/slow'), () => save(client, 'select 1', 'data/slow')]) {
      let isClosed = false
      stalling.reset(async ({ url }, response) => {
        const closed = once(response, 'close')
        if (url.includes('GetObject')) await start(response)
        await closed
        isClosed = true
      })
      const outcome = outcomeOf(transfer())
      await until('the request has arrived', () => stalling.calls.length > 0)
      await cancel(client)
      assert.equal(await outcome, '57014')
      // The agent would give up by itself after 30 s.
      await until('the request is closed', () => isClosed, { msMax: 20_000 })
    }
    stalling.reset((_, response) => start(response).then(() => response.destroy()))
    assert.equal(await outcomeOf(load(client, 'people', 'data/broken')), '58000')
    assert.equal(await valueOf(client, 'select count(*) from people where id = 200'), '0')
    const exchange = join(cluster.dir, 'n1', 'exchange')
    assert(existsSync(exchange))
    await until('the files are removed', () => readdirSync(exchange).length === 0)
  })
})

test('a broken download resumes unless the object was replaced, also with a legacy name', { skip }, async () => {
  await using breaking = await startFunctionService()
  useAwsEndpoints(breaking.address)
  await configureAws(cluster, { policy: { Statement: allow('s3:GetObject', 'arn:aws-us-gov:s3:::Old_Bucket/*') } })
  await cluster.stop()
  await cluster.restart()
  const object = '301,a\n302,b\n303,c\n'
  const serve = (bytesPerResponse: number, versionAt: (offset: number) => string): void =>
    breaking.reset(async ({ headers }, response) => {
      const offset = Number(/\d+/.exec(headers.range ?? '0'))
      response.writeHead(offset > 0 ? 206 : 200, {
        ETag: versionAt(offset),
        'Content-Length': object.length - offset,
        'Content-Range': `bytes ${offset}-${object.length - 1}/${object.length}`,
      })
      await new Promise((resolve) => response.write(object.slice(offset, offset + bytesPerResponse), resolve))
      response.destroy()
    })
  await on(1, async (client) => {
    const sql = `select aws_s3.table_import_from_s3('resumed', '', 'csv', 'Old_Bucket', 'a//b', 'us-gov-west-1')`
    await client.query('create table resumed (like people)')
    serve(10, String)
    assert.match((await errorOf(client.query(sql))).detail, /replaced during the download/)
    serve(1, () => 'same')
    assert.deepEqual([await outcomeOf(client.query(sql)), breaking.calls.length], ['58000', 5])
    serve(10, () => 'same')
    await client.query(sql)
    assert.deepEqual(await rowsOf(client, 'resumed'), ['(301,a)', '(302,b)', '(303,c)'])
    assert.match(breaking.calls[0]?.url ?? '', /^\/Old_Bucket\/a\/\/b\?/)
  })
})
