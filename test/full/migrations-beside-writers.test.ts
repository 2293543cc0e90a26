/** DDL succeeds alongside busy writers and other DDL, and causes no errors for other clients. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { assertInTime, testSeconds, until } from '#testing/wait.ts'
import { useFourNodes } from '../system/four-nodes.ts'
import { hotWriters } from './hot-writers.ts'

const { cluster, clients, on, equalEverywhere, roundRobin } = useFourNodes()

test('DDL on a table that all other nodes write continuously succeeds, and the writers continue', async (context) => {
  const client = on(4)
  await client.query('create table hot (id bigint primary key, node int, times int not null default 0, note text)')
  await assertAllEqual(cluster())
  const hot = await hotWriters(cluster(), 'hot', [1, 1, 2, 2, 3, 3])
  const told: { sql: string; code: string; ms: number }[] = []
  const deadline = performance.now() + testSeconds(3) * 1000
  try {
    for (let round = 0; round < 3 || performance.now() < deadline; round++) {
      for (const sql of [
        `alter table hot add column c${round} int default ${round}`,
        `create index on hot (node, c${round})`,
        `alter table hot alter column note type varchar(${100 + round})`,
      ]) {
        await hot.allWritten()
        const began = performance.now()
        const code = await outcomeOf(client.query(sql))
        told.push({ sql, code, ms: Math.round(performance.now() - began) })
      }
    }
    await hot.allWritten()
  } finally {
    await hot.stop()
  }
  const slowest = Math.max(...told.map(({ ms }) => ms))
  const lost = told.filter(({ code }) => code !== 'ok')
  context.diagnostic(
    `${told.length} changes, ${lost.length} lost, ms: ${told.map(({ ms }) => ms).join(' ')}; ${hot.inserted} inserts, ` +
      `${hot.updated} updates, longest pause of a writer ${hot.pauseMs} ms`,
  )
  assert.deepEqual(lost, [])
  assertInTime(context, slowest < 15_000, `a schema change took ${slowest} ms`)
  assertInTime(context, hot.pauseMs < 10_000, `a writer waited ${hot.pauseMs} ms`)
  assert.deepEqual(hot.refused, [])
  await equalEverywhere()
  const { rows } = await on(1).query<{ inserted: string; updated: string }>(
    'select count(*) as inserted, coalesce(sum(times), 0) as updated from hot',
  )
  assert.deepEqual(rows[0], { inserted: String(hot.inserted), updated: String(hot.updated) })
})

test('application instances that create their tables concurrently at startup end up with the same tables', async () => {
  for (let round = 0; round < 5; round++) {
    const table = `started_${round}`
    const start = `create table if not exists ${table} (id serial primary key, t text unique); insert into ${table} (t) values`
    const outcomes = await Promise.all(clients.map((client, i) => outcomeOf(client.query(`${start} ('${i}')`))))
    assert.deepEqual(outcomes, Array(4).fill('ok'))
    await equalEverywhere()
    for (const client of clients) await client.query(`insert into ${table} default values`)
  }
  await equalEverywhere()
})

test('swapping the names of two tables while all other nodes write loses no row and fails no writer', async () => {
  await on(1).query('create table live (id int primary key, node int, times int default 0)')
  await on(1).query('create table spare (like live including all)')
  await assertAllEqual(cluster())
  const writers = await hotWriters(cluster(), 'live', [2, 3, 4])
  for (let swaps = 0; swaps < 5; swaps++) {
    await writers.allWritten()
    await until('they have swapped', async () => {
      for (const sql of [
        'begin',
        'alter table live rename to swapped',
        'alter table spare rename to live',
        'alter table swapped rename to spare',
      ])
        if ((await outcomeOf(on(1).query(sql))) !== 'ok') break
      return (
        (
          await on(1)
            .query('commit')
            .catch(() => undefined)
        )?.command === 'COMMIT'
      )
    })
  }
  await writers.allWritten()
  await writers.stop()
  await equalEverywhere()
  const { rows } = await on(1).query<{ live: number; both: number }>(
    'select (select count(*)::int from live) as live, (select count(*)::int from live) + (select count(*)::int from spare) as both',
  )
  assert.deepEqual([writers.refused, rows[0]?.both], [[], writers.inserted])
  assert.ok((rows[0]?.live ?? 0) > 0 && rows[0]?.live !== rows[0]?.both, 'both have been written to')
})

test('migrations in explicit transactions succeed alongside continuous writers', async (context) => {
  const client = on(4)
  await client.query('create table booking (id bigint primary key, node int, times int not null default 0, note text)')
  await assertAllEqual(cluster())
  const writers = await hotWriters(cluster(), 'booking', [1, 1, 2, 2, 3, 3])
  const told: { tries: number; ms: number }[] = []
  try {
    for (let round = 0; round < 3; round++) {
      for (const migration of [
        [
          'begin',
          `alter table booking add column c${round} int default 0`,
          `create index on booking (c${round})`,
          'commit',
        ],
        [
          'begin',
          `create table line${round} (id int primary key, booking bigint references booking)`,
          `insert into line${round} values (1, (select min(id) from booking))`,
          `alter table booking add constraint positive${round} check (times >= 0)`,
          'commit',
        ],
      ]) {
        await writers.allWritten()
        const began = performance.now()
        let tries = 1
        while (!(await migrated(client, migration))) tries += 1
        told.push({ tries, ms: Math.round(performance.now() - began) })
      }
    }
    await writers.allWritten()
  } finally {
    await writers.stop()
  }
  const first = told.filter(({ tries }) => tries === 1).length
  context.diagnostic(
    `${first} of ${told.length} at the first try, ms: ${told.map(({ ms }) => ms).join(' ')}; ${writers.inserted} inserts, ` +
      `longest pause of a writer ${writers.pauseMs} ms`,
  )
  // A table reservation is only advisory, so a migration can still conflict with a commit that was in flight. Without
  // reservations, none succeeded on the first attempt.
  assert(first >= told.length - 2, `${first} of ${told.length} at the first try`)
  assert.deepEqual(writers.refused, [])
  await equalEverywhere()
})

/** Runs a migration's statements. Returns false if it had a serialization failure and was rolled back. */
const migrated = async (client: pg.Client, statements: readonly string[]): Promise<boolean> => {
  for (const sql of statements) {
    const { code, message } = await client.query(sql).then(() => ({ code: '', message: '' }), fieldsOf)
    if (code === '') continue
    assert.equal(code, '40001', `${sql}: ${message}`)
    await client.query('rollback')
    return false
  }
  return true
}

test('adding columns with volatile defaults to populated tables while all nodes write leaves the nodes equal and the values unique', async () => {
  await roundRobin([
    'create table visit (what text, node int)',
    `insert into visit select 'v' || n % 100, 0 from generate_series(1, 5000) n`,
    'create table page (id int primary key, v text unique)',
    `insert into page select n, n from generate_series(1, 500) n`,
    'create sequence tally',
    // This CHECK must not be evaluated again on other nodes, where the agent's role writes the rows.
    `create table own (id int primary key check (current_user <> 'allwrite'))`,
    'insert into own values (1), (2)',
  ])
  const stop = new AbortController()
  const writers = [1, 2, 4].map(async (number) => {
    const client = await cluster().connect(number)
    for (let turn = 0; !stop.signal.aborted; turn++) {
      const id = 1000 + turn * 4 + number
      const inserts = [
        `insert into visit (what, node) values ('w', ${number})`,
        `insert into page values (${id}, ${id})`,
      ]
      for (const insert of inserts) {
        const outcome = await outcomeOf(client.query(insert))
        assert(['ok', '40001'].includes(outcome), `${insert}: ${outcome}`)
      }
      await delay(30)
    }
    await client.end()
  })
  try {
    await on(3).query('alter table visit add column id bigserial primary key')
    await on(1).query(
      'alter table page add column token uuid not null unique default gen_random_uuid(), add seen float8 default random()',
    )
    await on(3).query('alter table own add column r float8 default random()')
    // This needs more values than the node's sequence range has, so the agent leases more and retries the statement.
    await on(2).query(`alter table visit add column number int default nextval('tally')`)
    const client = on(4)
    await client.query('begin')
    await client.query('alter table page add column lost bigserial')
    await client.query('rollback')
    await client.query('begin')
    await client.query('insert into page (id, v) values (1, 1) on conflict (id) do nothing')
    const changed = await migrated(client, [
      'alter table page add column n int generated by default as identity',
      `update page set v = v || '-' || n where id <= 500`,
    ])
    if (changed) assert(['ok', '40001'].includes(await outcomeOf(client.query('commit'))))
  } finally {
    stop.abort()
    await Promise.all(writers)
  }
  await Promise.all(
    [1, 2, 3, 4].map((number) =>
      on(number).query(`insert into visit select 'last', ${number} from generate_series(1, 100)`),
    ),
  )
  await equalEverywhere()
  const { rows } = await on(1).query<{ ids: boolean; numbers: boolean; tokens: boolean; old: string }>(
    `select count(distinct id) = count(*) as ids, count(distinct number) = count(*) as numbers,
            count(*) filter (where node = 0) as old, (select count(distinct token) = count(*) from page) as tokens from visit`,
  )
  assert.deepEqual(rows[0], { ids: true, numbers: true, old: '5000', tokens: true })
})

test('a migration commits on the first attempt alongside unrelated DDL in the same and another database, and alongside new roles', async () => {
  await on(1).query('create database annex')
  const elsewhere = await cluster().connect(3, 'annex')
  let running = true
  let made = 0
  const others = async (client: pg.Client, statement: (n: number) => string): Promise<void> => {
    for (let n = 0; running; n++) {
      await client.query(statement(n))
      made++
    }
  }
  const beside = Promise.all([
    others(elsewhere, (n) => `create table there_${n} (id serial primary key)`),
    others(on(2), (n) => `create table beside_${n} (id serial primary key, name text unique)`),
    others(on(4), (n) => `create role passing_${n}`),
  ])
  const migrations = async (): Promise<void> => {
    for (let n = 0; n < 5; n++) {
      await on(1).query('begin')
      await on(1).query(`create table module_${n} (id serial primary key, name text not null)`)
      await on(1).query(`insert into module_${n} (name) values ('a')`)
      const before = made
      await until('others have changed the schema meanwhile', () => Promise.resolve(made > before + 3))
      await on(1).query(`alter table module_${n} add column more int default 7`)
      await on(1).query(`create view module_${n}_names as select name from module_${n}`)
      assert.equal(await outcomeOf(on(1).query('commit')), 'ok')
    }
  }
  await migrations().finally(() => (running = false))
  await beside
  await elsewhere.end()
  await equalEverywhere()
})

test('an open migration does not block migrations of other tables, on the same node or another', async () => {
  await on(1).query('create table slow (id int primary key); create table quick (id int primary key)')
  await assertAllEqual(cluster())
  const slow = await cluster().connect(1)
  clients.push(slow)
  await slow.query('begin; alter table slow add note text')
  for (const number of [1, 2]) {
    const since = performance.now()
    await on(number).query(`begin; alter table quick add by_${number} text; commit`)
    assert(performance.now() - since < 10_000, 'it has not waited for its turn until it gave up')
  }
  await slow.query('commit')
  await equalEverywhere()
})
