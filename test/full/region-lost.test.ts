/**
 * `allwrite region lost` on a journal that a real cluster wrote. The test sets the journal aside itself, as a machine does
 * after a failover. regions.test.ts covers real failovers.
 */
import assert from 'node:assert/strict'
import { cpSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { missing, run } from '#testing/tools.ts'

const schema = `
  create schema app;
  create table app.account (id int generated always as identity primary key, name text, twice int generated always as (id * 2) stored);
  create table app."Entry ""x""" (id int primary key, account int references app.account on delete cascade, note text);
  create table app.heap (doc json, n int);
  create table app.emptied (id int);
  insert into app.account (name) values ('a'), ('b'), ('c');
  insert into app."Entry ""x""" values (1, 1, 'one'), (2, 2, 'two');
  insert into app.heap values ('{}', 1), ('{}', 1), (null, 2);
  insert into app.emptied values (1)`

const lost = [
  String.raw`insert into app.account (name) values (E'it''s\n\\! false\\'), (null)`,
  `update app.account set name = 'é' where id = 3`,
  'delete from app.account where id = 1',
  'update app."Entry ""x""" set id = 7 where id = 2',
  'delete from app.heap where ctid = (select min(ctid) from app.heap); update app.heap set n = 3 where doc is null',
  'truncate app.emptied',
  `alter table app.heap add column tag text default 'x'; insert into app.heap values ('[]', 4, 'y')`,
  'create index concurrently late on app.heap (n)',
  `insert into app.emptied select generate_series(1, 60000)`,
  // Bulk loads.
  'create table app.loaded (id text); insert into app.loaded select md5(n::text) from generate_series(1, 10000) n',
  'alter table app.loaded add column token uuid default gen_random_uuid()',
  'create table app.copied as select id, name from app.account',
  'create materialized view app.summary as select count(*) from app.copied',
]

const contentsSql = `select
  (select json_agg(t order by id) from app.account t) as accounts,
  (select json_agg(t order by id) from app."Entry ""x""" t) as entries,
  (select json_agg(t order by n) from app.heap t) as heap,
  (select count(token) from app.loaded) as loaded, (select count(*) from app.copied) as copied, (table app.summary) as summary,
  (select sum(id) from app.emptied) as sum, to_regclass('app.late') is not null as has_index`

interface Report {
  readonly epochs: readonly {
    readonly transactions: readonly { node: string; neverAcknowledged: boolean; changes: readonly object[] }[]
  }[]
}

test(
  'the report has exactly the lost commits, and its SQL export repeats them',
  { skip: needsCluster || missing('psql'), timeout: 600_000 },
  async (t) => {
    // With a window, the journal has old values, as it has with several regions.
    await using cluster = await startCluster({ nodes: 2, args: ['--backtrack-window', '1h'] })
    assert.match(await cluster.command(['region', 'lost']), /no lost transactions/)
    const [one, two] = await Promise.all([cluster.connect(1), cluster.connect(2)])
    for (const client of [one, two]) client.on('error', () => undefined)
    t.after(() => Promise.all([one.end(), two.end()]))
    const settledPosition = async (): Promise<number> => {
      await assertAllEqual(cluster)
      return JSON.parse(await cluster.command(['status', '--json'])).journalPosition
    }
    await one.query(schema)
    await one.query('create table race (id int primary key, who text)')
    const after = await settledPosition()

    for (const sql of lost) await one.query(sql)
    // Each pair of inserts has one winner. The loser's record may be in the journal too.
    const winners: string[] = []
    for (let id = 0; id < 10; id++) {
      for (const [at, client] of [one, two].entries())
        await client.query(`begin; insert into race values (${id}, 'n${at + 1}')`)
      const outcomes = await Promise.all([one, two].map((client) => outcomeOf(client.query('commit'))))
      winners.push(`${id} n${outcomes.indexOf('ok') + 1}`)
    }
    await two.query(`insert into race values (10, 'n2')`)
    const last = await settledPosition()
    const expected = (await one.query(contentsSql)).rows

    const root = join(cluster.dir, 'lost', '1')
    cpSync(join(cluster.dir, 'journal'), join(root, 'journal'), { recursive: true })
    mkdirSync(join(root, 'n1'))
    if (existsSync(join(cluster.dir, 'n1/verdicts')))
      cpSync(join(cluster.dir, 'n1/verdicts'), join(root, 'n1/verdicts'))
    const manifest = {
      version: 1,
      epoch: 1,
      region: 'us',
      after,
      last,
      survivingNodes: [2],
      time: new Date().toISOString(),
    }
    writeFileSync(join(root, 'lost.json'), JSON.stringify(manifest))

    const list = await cluster.command(['region', 'lost'])
    assert.match(list, /insert app.account: 2 rows/)
    assert.match(list, /insert app.emptied: 60000 rows/)
    assert.match(list, new RegExp(`^${lost.length + 11} lost transactions$`, 'm'))
    const { epochs }: Report = JSON.parse(await cluster.command(['region', 'lost', '--json']))
    const races = epochs[0]!.transactions.slice(lost.length)
    assert.deepEqual(
      races.map(({ node, neverAcknowledged, changes }) => ({ node, neverAcknowledged, changes })),
      [...winners, '10 n2'].map((winner) => {
        const [id, who] = winner.split(' ')
        const changes = [{ kind: 'insert', schema: 'public', table: 'race', new: { id, who } }]
        return { node: who, neverAcknowledged: who === 'n2', changes }
      }),
    )

    const script = join(cluster.dir, 'lost.sql')
    writeFileSync(script, await cluster.command(['region', 'lost', '--sql']))
    await one.query('drop schema app cascade; truncate race')
    await one.query(schema)
    const { code, stderr } = await run('psql', ['-X', '-v', 'discard_data=on', '-f', script, cluster.urlOf(1)])
    assert.equal(code, 0, stderr)
    assert.deepEqual((await one.query(contentsSql)).rows, expected)
    const { rows } = await one.query(`select id || ' ' || who as winner from race order by id`)
    assert.deepEqual(
      rows.map(({ winner }) => winner),
      winners.filter((winner) => winner.endsWith('n1')),
      'unacknowledged commits are not repeated',
    )
    await assertAllEqual(cluster)
    for (const client of [one, two]) await client.query(`insert into app.account (name) values ('after the script')`)
  },
)
