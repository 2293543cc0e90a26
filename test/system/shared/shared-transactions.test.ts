/**
 * Tests statement batching (src/node/session/batching). Autocommit statements of several clients run in one transaction,
 * and no client can observe it.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { withClient } from '#testing/client.ts'
import { startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { fieldsOf } from '#testing/errors.ts'
import { assertAllEqual } from '#testing/equality.ts'

/** Each thread batches its own sessions, and the shards use two. */
const clientsMax = 16

let cluster: Cluster
let clients: pg.Client[] = []
before(async () => {
  cluster = await startCluster({ nodes: 2 })
  clients = await Promise.all(Array.from({ length: clientsMax }, () => cluster.connect(1)))
  await ask(`create table counter (id int primary key, n int not null default 0, note text unique)`)
  await ask('insert into counter select g from generate_series(1, 100) g')
})
after(async () => {
  await Promise.all(clients.map((client) => client.end()))
  await cluster?.[Symbol.asyncDispose]()
})

const ask = async (sql: string, values: readonly unknown[] = []): Promise<pg.QueryResult> => {
  const client = await cluster.connect(1)
  try {
    return await client.query(sql, [...values])
  } finally {
    await client.end()
  }
}

type Row = { readonly id: number; readonly n: number; readonly xmin?: string }

/**
 * Runs a prepared statement on all clients concurrently. A session is batched only after the agent has seen a few of
 * its statements.
 */
const together = (sql: string, valuesOf: (client: number) => readonly unknown[]): Promise<pg.QueryResult<Row>[]> =>
  Promise.all(
    clients.map((client, i) => client.query<Row>({ name: sql.slice(-60), text: sql, values: [...valuesOf(i)] })),
  )

/** Returns the number of distinct transactions that last changed the clients' rows. */
const transactions = async (): Promise<number> =>
  Number(
    (await ask('select count(distinct xmin::text) as found from counter where id <= $1', [clientsMax])).rows[0].found,
  )

test('concurrent statements commit in one transaction, and each client gets its own result', async () => {
  const add = 'update counter set n = n + $2 where id = $1 returning id, n'
  const sums = clients.map(() => 0)
  let fewest = clientsMax
  for (let round = 1; round <= 30; round++) {
    const results = await together(add, (i) => [i + 1, i * round])
    for (const [i, { rows, command, rowCount }] of results.entries()) {
      sums[i] = (sums[i] ?? 0) + i * round
      assert.deepEqual([rows, command, rowCount], [[{ id: i + 1, n: sums[i] }], 'UPDATE', 1])
    }
    fewest = Math.min(fewest, await transactions())
  }
  assert.ok(fewest < clientsMax / 2, `${fewest} transactions for ${clientsMax} statements at best`)
  await assertAllEqual(cluster)
})

test('a row that all clients increment is incremented once per client', async () => {
  const [before] = (await ask('select n from counter where id = 50')).rows
  const seen = new Set<number>()
  for (let round = 0; round < 20; round++) {
    const results = await together('update counter set n = n + 1 where id = $1 returning id, n', () => [50])
    for (const { rows } of results) seen.add(rows[0]?.n ?? 0)
  }
  assert.equal(seen.size, 20 * clientsMax, 'no value is told twice')
  assert.equal(Math.max(...seen), before.n + 20 * clientsMax)
  await assertAllEqual(cluster)
})

test('an error goes to the client that caused it and affects no other', async () => {
  for (let round = 0; round < 10; round++) {
    const notes = clients.map((_, i) => (i < 2 ? `same ${round}` : `own ${round} ${i}`))
    const results = await Promise.allSettled(
      clients.map((client, i) =>
        client.query(`update counter set note = '${notes[i]}' where id = ${i + 1} returning note`),
      ),
    )
    const codes = results.map((result) =>
      result.status === 'rejected' ? fieldsOf(result.reason).code : result.value.rows[0].note,
    )
    assert.deepEqual(codes.slice(2), notes.slice(2))
    assert.deepEqual(codes.slice(0, 2).sort(), ['23505', `same ${round}`])
  }
  await assertAllEqual(cluster)
})

test('a statement that waits for a row lock blocks no other client and can be cancelled', async () => {
  const holder = await cluster.connect(1)
  await holder.query('begin')
  await holder.query('update counter set n = 0 where id = 1')
  const [first, ...others] = clients as [pg.Client, ...pg.Client[]]
  const pid = (await first.query('select pg_backend_pid() as pid')).rows[0].pid
  const update = 'update counter set n = n + 1 where id = $1'
  const waits = first.query(update, [1]).then(
    () => 'done',
    (error: unknown) => fieldsOf(error).code,
  )
  // The other clients keep running statements during the wait, and none of them blocks.
  for (let round = 0; round < 5; round++) await Promise.all(others.map((client, i) => client.query(update, [i + 2])))
  await ask('select pg_cancel_backend(pid) from pg_stat_activity where wait_event_type = $1 and pid = $2', [
    'Lock',
    pid,
  ])
  const early = await Promise.race([waits, new Promise((resolve) => setTimeout(resolve, 5_000, 'late'))])
  await holder.query('rollback')
  await holder.end()
  assert.equal(early, '57014')
})

test('a client that disconnects during a batch affects no other client', async () => {
  const [{ total: before }] = (await ask('select sum(n) as total from counter where id > 60')).rows
  let told = 0
  for (let round = 0; round < 5; round++) {
    const leaver = await cluster.connect(1)
    for (let i = 0; i < 6; i++) await leaver.query('update counter set n = n where id = 99')
    const left = leaver.query('update counter set n = n where id = 99').catch(() => undefined)
    const all = together('update counter set n = n + 1 where id = $1', (i) => [61 + i])
    leaver.on('error', () => undefined)
    leaver.connection.stream.destroy()
    told += (await all).filter(({ rowCount }) => rowCount === 1).length
    await left
  }
  const [{ total }] = (await ask('select sum(n) as total from counter where id > 60')).rows
  assert.equal(told, 5 * clientsMax)
  assert.equal(Number(total) - Number(before), told)
  await assertAllEqual(cluster)
})

test('each statement is parsed and formatted with its own session’s settings', async () => {
  await ask('create table moment (id int primary key, at text)')
  await ask('insert into moment select g from generate_series(1, $1::int) g', [clientsMax])
  const zones = ['UTC', 'Asia/Tokyo']
  for (const [i, client] of clients.entries()) await client.query(`set timezone = '${zones[i % 2]}'`)
  for (let round = 0; round < 10; round++) {
    const at = `update moment set at = to_char('2026-01-01 00:00+00'::timestamptz, 'HH24') where id = $1 returning at as n`
    const results = await together(at, (i) => [i + 1])
    assert.deepEqual(
      results.map(({ rows }) => rows[0]?.n),
      clients.map((_, i) => (i % 2 === 0 ? '00' : '09')),
    )
  }
  for (const client of clients) await client.query('reset timezone')
  await assertAllEqual(cluster)
})

test('a trigger created later runs for each statement in its own client’s session', async () => {
  const touch = 'update counter set n = n + 1 where id = $1 returning id, n, note'
  for (let round = 0; round < 8; round++) await together(touch, (i) => [i + 1])
  await ask(`create function sign() returns trigger language plpgsql as $$
    begin new.note := new.id || ' ' || coalesce(current_setting('app.who', true), '') || clock_timestamp(); return new; end $$`)
  await ask('create trigger sign before update on counter for each row execute function sign()')
  for (const [i, client] of clients.entries()) await client.query(`set app.who = 'user ${i}, '`)
  for (let round = 0; round < 8; round++) {
    const results = await together(touch, (i) => [i + 1])
    for (const [i, { rows }] of results.entries()) assert.match(JSON.stringify(rows), new RegExp(`user ${i}, `))
  }
  await assertAllEqual(cluster)
})

/** Binds and executes the unnamed statement again, without a Parse. Resolves to the command tag. */
const bindAgain = (client: pg.Client, values: readonly unknown[]): Promise<string> =>
  new Promise((resolve, reject) => {
    let tag = ''
    client.query({
      submit(connection: pg.Connection) {
        connection.bind({ values: [...values] } as never, true)
        connection.execute({}, true)
        connection.sync()
      },
      handleCommandComplete: ({ text }: { readonly text: string }) => void (tag = text),
      handleReadyForQuery: () => resolve(tag),
      handleError: reject,
    } as never)
  })

test('a client can bind its unnamed statement again', async () => {
  const [client] = clients as [pg.Client]
  const update = 'update moment set at = $2 where id = $1'
  for (let i = 0; i < 8; i++) await client.query(update, [1, `first ${i}`])
  assert.equal(await bindAgain(client, ['1', 'again']), 'UPDATE 1')
  await client.query('begin')
  assert.equal(
    await bindAgain(client, ['2', 'none']).catch((error: unknown) => fieldsOf(error).code),
    '26000',
    'BEGIN was a Query',
  )
  await client.query('rollback')
  await client.query(update, [1, 'parsed elsewhere'])
  await client.query({ name: 'other', text: 'select at from moment where id = $1', values: [1] })
  assert.equal(await bindAgain(client, ['1', 'parsed here']), 'UPDATE 1')
  assert.equal((await ask('select at from moment where id = 1')).rows[0].at, 'parsed here')
})

test('a session writes to the temporary table that a function created for it', async () => {
  const [client, other] = clients as [pg.Client, pg.Client]
  await ask(`create function hide() returns void language plpgsql as $$
    begin create temp table moment (id int primary key, at text); insert into pg_temp.moment values (1, 'mine'); end $$`)
  await client.query('select hide()')
  for (let i = 0; i < 12; i++) {
    await Promise.all([
      client.query('update moment set at = $1 where id = 1', [`mine ${i}`]),
      other.query('update moment set at = $1 where id = 1', [`all ${i}`]),
    ])
  }
  assert.equal((await client.query('select at from moment where id = 1')).rows[0].at, 'mine 11')
  assert.equal((await ask('select at from moment where id = 1')).rows[0].at, 'all 11')
  await client.query('drop table pg_temp.moment')
})

/** Runs a test on a new session. `warm` makes the node batch the session's next write. */
const batched = (work: (client: pg.Client, warm: () => Promise<void>) => Promise<void>): Promise<void> =>
  withClient(cluster.urlOf(1), async (client) => {
    const warm = async (): Promise<void> => {
      for (let i = 0; i < 12; i++) await client.query('delete from typed where id = $1', [0])
    }
    await ask('drop table if exists typed; create table typed (id int primary key, a int, at timestamptz)')
    await warm()
    await work(client, warm)
  })

test('an unnamed statement is parsed again each time', () =>
  batched(async (client, warm) => {
    const insert = "insert into typed values ($1, $2, 'now') returning *"
    const [first] = (await client.query(insert, [1, '007'])).rows
    await ask('alter table typed alter a type text, add b int default 3')
    await warm()
    const [second] = (await client.query(insert, [2, '007'])).rows
    assert.deepEqual([first.a, second.a, second.b, second.at > first.at], [7, '007', 3, true])
  }))

test('an unnamed statement that is bound again keeps its parameter types across DDL', () =>
  batched(async (client) => {
    await client.query('insert into typed (id, a) values ($1, $2)', [1, 1])
    await ask('alter table typed alter a type text')
    await bindAgain(client, ['2', '007'])
    assert.deepEqual((await ask('select a from typed where id = 2')).rows, [{ a: '7' }])
  }))

test('a request does not wait for the table of a batched statement that preceded it', () =>
  batched(async (client) => {
    await client.query('insert into typed (id) values ($1)', [1])
    await withClient(cluster.urlOf(1), async (holder) => {
      // If the request waits, the holder loses its session.
      await holder.query(`set idle_in_transaction_session_timeout = '20s'; begin; lock table typed`)
      await client.query({ name: 'unrelated', text: 'select 1' })
      await holder.query('commit')
    })
    assert.equal(await bindAgain(client, ['2']), 'INSERT 0 1')
  }))

test('a prepared statement keeps its parameter types and its columns across DDL', () =>
  batched(async (client, warm) => {
    const keyed = { name: 'keyed', text: 'insert into typed (id, a) values ($1, $2) returning id' }
    const whole = { name: 'whole', text: 'insert into typed (id) values ($1) returning *' }
    await client.query({ ...keyed, values: [1, 1] })
    for (const id of [2, 3]) await client.query({ ...whole, values: [id] })
    await ask('alter table typed alter a type text')
    await warm()
    await client.query({ ...keyed, values: [4, '007'] })
    await assert.rejects(client.query({ ...whole, values: [5] }), { code: '0A000' })
    assert.deepEqual((await ask('select id, a from typed where id > 3')).rows, [{ id: 4, a: '7' }])
  }))

test('a deferred foreign key is not checked before a cascade has deleted its rows', () =>
  batched(async (client, warm) => {
    await ask(`create table project (id int primary key, org int references typed on delete cascade);
      create table task (project int references project on delete cascade, org int references typed initially deferred);
      insert into typed values (1); insert into project values (1, 1); insert into task values (1, 1)`)
    await warm()
    assert.equal((await client.query('delete from typed where id = $1', [1])).rowCount, 1)
    await assert.rejects(client.query('insert into task values (null, $1)', [1]), { code: '23503' })
    await ask('drop table task, project')
  }))

test('a prepared statement rejects a bad parameter without waiting for its table', () =>
  batched(async (client) => {
    const texts = ['update typed set a = $1', 'update typed set a = $1 returning a']
    const run = (text: string, value: string): Promise<unknown> => client.query({ name: text, text, values: [value] })
    for (const text of texts) await run(text, '1')
    await withClient(cluster.urlOf(1), async (holder) => {
      await holder.query('begin; lock table typed')
      for (const text of texts) await assert.rejects(run(text, 'bad'), { code: '22P02' })
    })
  }))

test('the statements of different clients do not share now()', async () => {
  const ways = [
    { byDefault: 'now()' },
    { byDefault: 'current_timestamp' },
    { value: "'now'" },
    { value: '$2', parameters: ['now'] },
  ]
  for (const [at, { byDefault = 'null', value = 'default', parameters = [] }] of ways.entries()) {
    await ask(`create table reading${at} (n int, at timestamptz default ${byDefault})`)
    for (let round = 0; round < 12; round++)
      await together(`insert into reading${at} values ($1, ${value})`, (i) => [i, ...parameters])
    const { rows } = await ask(`select count(distinct xmin::text)::int as transactions from reading${at}`)
    assert.deepEqual(rows, [{ transactions: 12 * clientsMax }])
  }
})

test('a statement that is prepared anew reads its literals under the current schema and settings', () =>
  batched(async (client, warm) => {
    await ask("create type mood as enum ('a', 'b'); create table noted (id int, at timestamptz, mood mood)")
    const text = "insert into noted values ($1, '2020-01-01', 'a')"
    const changes = [
      "set timezone = 'UTC'",
      "set timezone = 'Asia/Tokyo'",
      "alter type mood rename value 'a' to 'c'; alter type mood rename value 'b' to 'a'",
    ]
    for (const [id, change] of changes.entries()) {
      await client.query(change)
      await warm()
      await client.query({ name: `noted${id}`, text, values: [-1] })
      await client.query({ name: `noted${id}`, text, values: [id] })
    }
    const { rows } = await ask(`select concat_ws(' ', extract(hour from at at time zone 'UTC'), mood) as row
      from noted where id >= 0 order by id`)
    assert.deepEqual(rows, [{ row: '0 c' }, { row: '15 c' }, { row: '15 a' }])
  }))
