import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test, type TestContext } from 'node:test'
import { Client } from 'pg'
import { initDatabase, locateBinaries, runtimeDir, startPostgres } from '../../postgres/index.ts'
import { npmPackage } from '../../postgres/npm-package.ts'
import { reindexChangedCollations, type CollationsContext } from './collations.ts'
import { startPair } from './testing/server-pair.ts'

const password = 'not a secret'
const folder = mkdtempSync(join(tmpdir(), 'collations-'))
chmodSync(folder, 0o711)
const runtime = runtimeDir(folder)
const dataDir = join(folder, 'data')

after(() => {
  for (const path of [folder, runtime]) rmSync(path, { recursive: true, force: true })
})

const withServer = async (pgBin: string | undefined, run: (connect: () => Promise<Client>) => Promise<void>) => {
  const binaries = await locateBinaries(pgBin)
  await using server = await startPostgres({
    binaries,
    dataDir,
    socketDir: runtime,
    port: 5432,
    settings: { fsync: 'off' },
    logFile: join(folder, 'log'),
  })
  const clients: Client[] = []
  try {
    await run(async () => {
      const client = new Client({
        host: server.socketDir,
        port: 5432,
        user: 'allwrite',
        password,
        database: 'postgres',
      })
      clients.push(client)
      await client.connect()
      await client.query('SET session_replication_role = replica')
      return client
    })
  } finally {
    await Promise.all(clients.map((client) => client.end()))
  }
}

/**
 * Unicode 11 added Georgian capitals. ICU 60 sorts them last, and newer versions sort them next to their lower-case
 * forms.
 */
const words = ['ა', 'ბ', 'Ა', 'Ბ', 'a', 'z', '中', '🥰', '1']

const schema = `
  CREATE EXTENSION amcheck;
  CREATE TABLE word (word text COLLATE "und-x-icu" PRIMARY KEY, plain text, n int);
  CREATE INDEX word_unicode ON word (plain COLLATE unicode);
  CREATE INDEX word_expression ON word (n) WHERE plain < 'b' COLLATE "de-x-icu";
  CREATE INDEX word_plain ON word (plain);
  CREATE TYPE span AS RANGE (subtype = text, collation = "und-x-icu");
  CREATE TABLE spans (during span PRIMARY KEY);
  CREATE TABLE part (word text COLLATE "und-x-icu") PARTITION BY RANGE (word);
  CREATE TABLE part_low PARTITION OF part FOR VALUES FROM (MINVALUE) TO ('中');
  CREATE TABLE part_high PARTITION OF part FOR VALUES FROM ('中') TO (MAXVALUE);`

const contextOf = (test: TestContext) => {
  const told: string[] = []
  const context: CollationsContext = {
    database: 'postgres',
    onProgress: (text) => told.push(text),
    log: {
      info: (fields) => test.diagnostic(JSON.stringify(fields)),
      warn: (fields, message) => told.push(`${message} ${JSON.stringify(fields)}`),
      error: (fields, message) => told.push(`${message} ${JSON.stringify(fields)}`),
    },
  }
  return { told, context }
}

const files = `SELECT relname, relfilenode FROM pg_class WHERE relname ~ '^(word|spans)_' ORDER BY 1`
const filesOf = async (client: Client): Promise<Map<string, number>> =>
  new Map(
    (await client.query<{ relname: string; relfilenode: number }>(files)).rows.map((row) => [
      row.relname,
      row.relfilenode,
    ]),
  )

test('after an ICU version change, indexes find every row and clients get no warning', async (context) => {
  const old = npmPackage()
  await initDatabase({ binaries: await locateBinaries(old.folder), dataDir, password, fsync: false })
  await withServer(old.folder, async (connect) => {
    const client = await connect()
    await client.query(schema)
    await client.query('INSERT INTO word SELECT w, w, 1 FROM unnest($1::text[]) w', [words])
    await client.query(`INSERT INTO spans SELECT span(w, NULL) FROM unnest($1::text[]) w`, [words])
    await client.query('INSERT INTO part SELECT unnest($1::text[])', [words])
  })
  await withServer(undefined, async (connect) => {
    const client = await connect()
    const { rows } = await client.query(
      `SELECT FROM pg_collation WHERE collversion <> pg_collation_actual_version(oid)`,
    )
    if (rows.length === 0) return context.skip('conda-forge’s PostgreSQL is not installed')
    const check = (): Promise<unknown> => client.query(`SELECT bt_index_check('word_pkey', true)`)
    await assert.rejects(check(), /item order invariant violated|lacks matching index tuple/)

    const before = await filesOf(client)
    const { told, context: first } = contextOf(context)
    await reindexChangedCollations(client, first)
    assert.match(told.join('\n'), /^rebuilding 4 indexes.*\n.*another partition.*"public\.part_high"\}$/)
    const rebuilt = [...(await filesOf(client))]
      .filter(([name, file]) => before.get(name) !== file)
      .map(([name]) => name)
    assert.deepEqual(rebuilt, ['spans_pkey', 'word_expression', 'word_pkey', 'word_unicode'])

    await check()
    const later = await connect()
    const notices: unknown[] = []
    later.on('notice', (notice) => notices.push(notice))
    await later.query('SET enable_seqscan = off')
    for (const word of words) {
      const found = await later.query('SELECT FROM word WHERE word = $1', [word])
      assert.equal(found.rowCount, 1, word)
    }
    assert.deepEqual(notices, [])

    const again = contextOf(context)
    await reindexChangedCollations(client, again.context)
    assert.deepEqual(again.told, [], 'once')
  })
})

test('an index that reads the time zone is made invalid, because a rebuild could store other entries', async (context) => {
  const pair = await startPair()
  context.after(() => pair.close())
  const { agent } = pair.nodes[0]
  await agent.query(`SET search_path = public; SET timezone = 'Asia/Tokyo';
    CREATE FUNCTION local_day(at timestamptz) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT at::date';
    CREATE FUNCTION folded(name text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower(name)';
    CREATE TABLE visit (name text COLLATE "und-x-icu", at timestamptz);
    CREATE INDEX by_day ON visit (name, local_day(at)); CREATE INDEX by_name ON visit (folded(name));
    INSERT INTO allwrite.index_build VALUES ('by_day'::regclass, '{"TimeZone": "UTC", "DateStyle": "ISO, MDY"}');
    RESET timezone; UPDATE pg_collation SET collversion = '1' WHERE collname = 'und-x-icu'`)
  const { told, context: collations } = contextOf(context)
  await reindexChangedCollations(agent, collations)
  const { rows } = await agent.query('SELECT indexrelid::regclass::text AS name FROM pg_index WHERE NOT indisvalid')
  assert.deepEqual(rows, [{ name: 'by_day' }])
  assert.equal((await agent.query('TABLE allwrite.index_build')).rowCount, 0)
  assert.match(told.join('\n'), /^rebuilding 2 indexes.*\n.*until you run REINDEX.*"public\.by_day"\}$/)
})
