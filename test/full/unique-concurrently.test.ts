/** CREATE UNIQUE INDEX CONCURRENTLY lets writers continue, and leaves no duplicate on any node (ADR 21). */
import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import { DatabaseError, type Client } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
let [admin, job, near, far]: Client[] = []

const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
const indexes = (): Promise<unknown> =>
  value(
    admin!,
    `select string_agg(concat_ws(' ', indexrelid::regclass, indisunique, indisvalid), ', ') from pg_index
      where indrelid = 'member'::regclass and not indisprimary`,
  )

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  ;[admin, job, near, far] = await Promise.all([1, 1, 1, 2].map((node) => cluster.connect(node)))
  await far!.query(`set allwrite.consistency = 'cluster'`)
  await admin!.query(`create extension citext; create type mood as enum ('a', 'b'); create domain known as mood;
    create collation loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    create function twice(int) returns int immutable language sql return 2 * $1`)
})
beforeEach(async () => {
  if (skip) return
  await admin!
    .query(`drop table if exists member; create table member (id int primary key, email text, visits int default 0);
    insert into member select g, 'm' || g from generate_series(1, 500) g`)
  await assertAllEqual(cluster)
})
after(async () => {
  if (skip) return
  await using stopping = cluster
  await Promise.all([admin, job, near, far].map((client) => client!.end()))
  await assertAllEqual(stopping)
})

test(
  'writers continue while the index waits for an open transaction, and it then constrains all nodes',
  { skip },
  async () => {
    await job!.query(`begin; update member set email = 'changed' where id = 500`)
    const build = admin!.query('create unique index concurrently on member (email)')
    await until(
      'the build waits',
      async () => (await value(near!, 'select exists (select from pg_locks where not granted)')) === true,
    )
    for (const client of [near!, far!]) await client.query('update member set visits = visits + 1 where id = 1')
    await job!.query('commit')
    await build
    assert.equal(await indexes(), 'member_email_idx t t')
    for (const client of [near!, far!])
      assert.equal(await outcomeOf(client.query(`insert into member values (0, 'changed')`)), '23505')
    await Promise.all(
      [near!, far!].map((client, i) => client.query(`begin; insert into member values (${-1 - i}, 'new')`)),
    )
    const outcomes = await Promise.all([near!, far!].map((client) => outcomeOf(client.query('commit'))))
    assert.equal(outcomes.filter((outcome) => outcome === 'ok').length, 1)
    await admin!.query('alter table member add constraint member_email unique using index member_email_idx')
    await assertAllEqual(cluster)
  },
)

test('statement_timeout ends the wait for an open transaction, and the command can be repeated', { skip }, async () => {
  const command = 'create unique index concurrently member_email on member (email)'
  await job!.query('begin; update member set visits = 1 where id = 500')
  await admin!.query(`set statement_timeout = '2s'`)
  await assert.rejects(admin!.query(command), { code: '57014', message: /statement timeout/ })
  await admin!.query('reset statement_timeout')
  await job!.query('commit')
  await admin!.query(command)
  await until('the cancelled build is gone', async () => (await indexes()) === 'member_email t t')
})

test('a duplicate that commits after the first search fails the command, which leaves no index', { skip }, async () => {
  // The old snapshot keeps the second node's build from finishing until the writer has begun.
  await far!.query('begin isolation level repeatable read; select from member limit 1')
  const build = admin!
    .query('create unique index concurrently member_email on member (email)')
    .catch((error: unknown) => error)
  await until(
    'the first node has finished',
    async () =>
      (await value(
        near!,
        `select exists (select from pg_index where indexrelid::regclass::text ~ '^allwrite_unique_' and indisvalid)`,
      )) === true,
  )
  await job!.query(`begin; update member set email = 'm7' where id = 8`)
  await far!.query('commit')
  await until(
    'the command asks for its lock',
    async () =>
      (await value(
        near!,
        `select exists (select from pg_locks where relation = 'member'::regclass and mode = 'ShareLock')`,
      )) === true,
  )
  await near!.query('update member set visits = 1 where id = 1')
  await job!.query('commit')
  const error = await build
  assert(error instanceof DatabaseError)
  assert.deepEqual(
    [error.code, error.message, error.detail],
    ['23505', 'could not create unique index "member_email"', 'Key (email)=(m7) is duplicated.'],
  )
  assert.equal(await indexes(), null)
})

test('duplicates are those of the index’s own equality, expressions and predicate', { skip }, async () => {
  await admin!
    .query(`alter table member add name citext, add feeling known, add tags int[], add code char(3), add price numeric;
    update member set name = 'Ann', email = 'ß', feeling = 'a', tags = '{1,null}', code = 'x', price = 1.0 where id = 1;
    update member set name = 'ANN', email = 'M3', feeling = 'a', tags = '{1,null}', code = 'x ', price = 1.00 where id = 2`)
  for (const [definition, outcome] of Object.entries({
    '(name)': '23505',
    '((name::text))': 'ok',
    '(email collate loose)': '23505',
    '(lower(email))': '23505',
    '(email text_pattern_ops desc) include (price)': 'ok',
    '(feeling)': '23505',
    '(tags)': '23505',
    '(code, price)': '23505',
    '(code, id)': 'ok',
    '(price) where id > 1': 'ok',
    '(name, id, (visits / 0))': '22012',
    '(twice(id))': 'ok',
    '(twice(visits))': '23505',
    '(code) nulls not distinct': '23505',
    '(missing)': '42703',
  })) {
    assert.equal(
      await outcomeOf(admin!.query(`create unique index concurrently made on member ${definition}`)),
      outcome,
      definition,
    )
    assert.equal(await indexes(), outcome === 'ok' ? 'made t t' : null, definition)
    if (outcome === 'ok') await admin!.query('drop index made')
  }
})

test('the command succeeds while another node writes the table without a pause', { skip }, async () => {
  const state = { isDone: false }
  const build = admin!
    .query('create unique index concurrently made on member (email)')
    .finally(() => (state.isDone = true))
  const write = async (): Promise<void> => {
    for (let id = 501; !state.isDone; id++) await far!.query(`insert into member values (${id}, 'm${id}')`)
  }
  await Promise.all([build, write()])
  assert.equal(await indexes(), 'made t t')
  await assertAllEqual(cluster)
})

test(
  'a name that is taken gives PostgreSQL’s error or notice, also if two sessions create it at once',
  { skip },
  async () => {
    const create = (client: Client, clause = '') =>
      outcomeOf(client.query(`create unique index concurrently ${clause} member_email on member (email)`))
    assert.deepEqual((await Promise.all([create(admin!), create(near!)])).sort(), ['42P07', 'ok'])
    assert.equal(await create(far!, 'if not exists'), 'ok')
    assert.equal(await indexes(), 'member_email t t')
    assert.equal(await outcomeOf(admin!.query('create unique index concurrently on nothing (email)')), '42P01')
  },
)

test('stale statistics do not make the search for duplicates quadratic', { skip, timeout: 300_000 }, async () => {
  await admin!.query(`alter table member set (autovacuum_enabled = off);
    insert into member select g, 'same' from generate_series(501, 30000) g`)
  await admin!.query('analyze member')
  await admin!.query("update member set email = 'm' || id")
  await admin!.query("set statement_timeout = '60s'")
  const outcome = await outcomeOf(admin!.query('create unique index concurrently member_email on member (email)'))
  await admin!.query('reset statement_timeout')
  assert.deepEqual([outcome, await indexes()], ['ok', 'member_email t t'])
})

test('if the write node fails during the build, the pool completes the command on another node', { skip }, async () => {
  await cluster.command(['write-node', 'n2', '--database', 'postgres'])
  const pooled = await connectTo(cluster.url)
  far!.on('error', () => undefined)
  await job!.query('begin; update member set visits = 1 where id = 500')
  const build = pooled.query('create unique index concurrently member_email on member (email)')
  await until('the build has begun', async () => (await indexes()) !== null)
  await cluster.command(['kill', 'n2'])
  await job!.query('commit')
  await build
  assert.equal(await indexes(), 'member_email t t')
  await pooled.end()
  await cluster.command(['start', 'n2'], 120_000)
})
