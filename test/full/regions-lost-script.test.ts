/** The script of `allwrite region lost --sql`, after a real failover and later writes in the new primary region. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { startMachine, type Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { missing, run } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

const skip = needsCluster || needsTestBed || missing('psql')
if (skip === false) enterTestBed()

const rowsOf = ({ cluster }: Machine, sql: string): Promise<unknown[][]> =>
  withClient(cluster.url, async (client) => (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows)

const runAll = ({ cluster }: Machine, transactions: readonly string[]): Promise<void> =>
  withClient(cluster.url, async (client) => {
    for (const sql of transactions) await client.query(sql)
  })

test(
  'the script of lost transactions keeps newer data, creates no orphan, advances sequences and reports each conflict',
  { skip, timeout: 900_000 },
  async () => {
    const bed = createTestBed(2)
    const [here, there] = [bed.hosts[0]!, bed.hosts[1]!]
    const us = await startMachine(here, 1, undefined, ['--region', 'us'])
    await using oldPrimary = us.cluster
    // These tables exist before the cluster has a second region.
    await runAll(us, [
      `create table account (id serial primary key, balance int, email text unique, document text);
       create table child (account int references account on delete cascade);
       create table computed (id int primary key, n int, v int generated always as (n) virtual)`,
      `insert into account (balance, email, document) select 100, g, (select string_agg(md5(n::text), '') from generate_series(1, 3000) n) from generate_series(1, 5) g;
       insert into computed values (1, 1)`,
    ])
    const identity = `select relreplident from pg_class where relname = 'account'`
    assert.deepEqual(await rowsOf(us, identity), [['d']], 'a cluster without regions logs no old rows')
    const eu = await startMachine(there, 2, us, ['--region', 'eu'])
    await using newPrimary = eu.cluster
    await until('the table logs old rows', async () => (await rowsOf(us, identity))[0]?.[0] === 'f')
    await runAll(eu, ['insert into child values (5)'])
    assert.deepEqual(await rowsOf(eu, identity), [['f']])

    bed.cut(here, there)
    bed.cut(there, here)
    await runAll(us, [
      `update account set email = 'new' where id = 1`,
      'insert into child values (2)',
      'update account set balance = balance + (id - 3.5) * 20 where id in (3, 4)',
      'delete from account where id = 5',
      'update computed set n = 2',
      'truncate child',
      'create table fresh (id serial primary key)',
      'insert into fresh default values',
      'insert into account (balance) values (7)',
      `insert into account (id, balance, email) values (-1, 0, 'lost')`,
      'insert into child values (-1)',
      'update account set balance = 9 where id = -1',
      `create sequence "Invoice"; create table invoice (code text primary key default 'INV-' || nextval('"Invoice"'))`,
      'insert into invoice default values',
      `update account set email = 'paid' where id = 3`,
      'alter table computed rename to archived',
      'insert into child values (1)',
    ])
    await newPrimary.command(['region', 'failover', 'eu', '--allow-data-loss'])
    await untilSucceeds('the new primary serves', () => rowsOf(eu, 'select'))
    await runAll(eu, [
      'update account set balance = balance - 50 where id in (1, 3)',
      'delete from account where id = 2',
      'insert into child values (5)',
      `insert into account (id, balance, email) values (-1, 0, 'newer')`,
    ])
    bed.heal()
    await until(
      'the old primary has set its journal aside',
      async () => /^17 lost/m.test(await oldPrimary.command(['region', 'lost'])),
      { msMax: 240_000, everyMs: 2_000 },
    )

    const { epochs } = JSON.parse(await oldPrimary.command(['region', 'lost', '--json']))
    assert.deepEqual(
      epochs[0].transactions[0].changes[0].old,
      { email: '1' },
      'the journal omits the large value that did not change',
    )
    const input = await oldPrimary.command(['region', 'lost', '--sql'])
    const { code, stderr } = await run('psql', ['-X', '-f', '-', newPrimary.url], { input })
    assert.equal(code, 3, stderr)
    const warnings = stderr.match(/(?<=is skipped: ).*/g) ?? []
    const expected = [
      /key \(2\) is not present/,
      /{"id": "3"} .* now has {"balance": "50"}/,
      /key \(5\) is still referenced/,
      /does not contain the old values/,
      /TRUNCATE/,
      /another row has the same primary key/,
      /key \(-1\) refers to a row .* that a skipped transaction created/,
      /"-1".* a skipped transaction wrote the row/,
      /"3".* a skipped transaction wrote the row/,
      /its DDL could discard/,
      /follows skipped DDL/,
    ]
    assert.equal(warnings.length, expected.length, stderr)
    for (const [at, pattern] of expected.entries()) assert.match(warnings[at]!, pattern)
    assert.deepEqual(await rowsOf(eu, 'select id, balance, email, length(document) from account order by id'), [
      [-1, 0, 'newer', null],
      [1, 50, 'new', 96_000],
      [3, 50, '3', 96_000],
      [4, 100, '4', 96_000],
      [5, 100, '5', 96_000],
      [6, 7, null, null],
    ])
    assert.deepEqual(await rowsOf(eu, 'table child'), [[5], [5]])
    assert.deepEqual(await rowsOf(eu, 'select n from computed'), [[1]])
    await runAll(
      eu,
      ['fresh', 'account', 'invoice'].map((table) => `insert into ${table} default values`),
    )
  },
)
