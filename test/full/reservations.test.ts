/** Table reservations and remote table locks end with the work that needs them, and delay no other work. */
import assert from 'node:assert/strict'
import { afterEach, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { outcomeOf } from '#testing/errors.ts'
import { useCluster } from '../system/rules-cluster.ts'

const options = { skip: needsCluster, timeout: 180_000 }
const bench = useCluster({ nodes: 2 })

const clients: Client[] = []
const connect = async (node: number): Promise<Client> => clients[clients.push(await bench.cluster().connect(node)) - 1]!
afterEach(() => Promise.all(clients.splice(0).map((client) => client.end())))

const tableSql = (name: string): string =>
  `create table ${name} (id int primary key, n int); insert into ${name} values (1, 0), (2, 0);`

for (const [number, end] of ['select 1 / 0', 'rollback to s', 'rollback and chain'].entries())
  test(`after "${end}", other nodes can read the table that the transaction has altered`, options, async () => {
    await bench.setUp(tableSql(`undone${number}`))
    const [migration, reader] = [await connect(1), await connect(2)]
    await reader.query("set lock_timeout = '20s'")
    await migration.query('begin')
    if (end.endsWith(' s')) await migration.query('savepoint s')
    await migration.query(`alter table undone${number} add note text`)
    await outcomeOf(migration.query(end))
    assert.equal(await outcomeOf(reader.query(`select * from undone${number}`)), 'ok')
    await migration.query('rollback')
  })

for (const [number, first] of ['alter table % add a int', 'update % set n = 1 where id = 1'].entries())
  test(`of two migrations that deadlock across nodes after "${first}", one fails`, options, async () => {
    const tables = [`left${number}`, `right${number}`]
    await bench.setUp(tables.map(tableSql).join(''))
    const migrations = [await connect(1), await connect(2)]
    for (const [i, client] of migrations.entries()) {
      await client.query('begin')
      await client.query(first.replace('%', tables[i]!))
    }
    const finish = async (client: Client, i: number): Promise<string> => {
      const outcome = await outcomeOf(client.query(`alter table ${tables[1 - i]} add b int`))
      return outcome === 'ok' ? outcomeOf(client.query('commit')) : client.query('rollback').then(() => outcome)
    }
    assert.match((await Promise.all(migrations.map(finish))).toSorted().join(), /^40(001|P01),ok$/)
  })

test('DDL in a DO block commits in a transaction block beside writers on another node', options, async () => {
  await bench.setUp(tableSql('guarded'))
  const [migration, writer] = [await connect(1), await connect(2)]
  const state = { isOver: false }
  const writing = (async () => {
    while (!state.isOver) await writer.query('update guarded set n = n + 1 where id = 1')
  })()
  try {
    for (const column of ['a', 'b', 'c']) {
      await migration.query('begin')
      await migration.query(`do $$ begin if true then alter table guarded add ${column} int; end if; end $$`)
      await migration.query('commit')
    }
  } finally {
    state.isOver = true
    await writing
  }
})

test(
  'a reservation delays no table of the same name, and does not make another migration time out',
  options,
  async () => {
    await bench.setUp(`create schema one; create schema other; ${tableSql('one.orders')} ${tableSql('other.orders')}`)
    const [migration, second, writer] = [await connect(1), await connect(1), await connect(2)]
    await writer.query("set lock_timeout = '500ms'; set search_path = other")
    await migration.query('begin')
    await migration.query('create index on one.orders (n)')
    assert.equal(await outcomeOf(writer.query('update orders set n = 1 where id = 1')), 'ok')
    await writer.query('set search_path = one')
    assert.equal(await outcomeOf(writer.query('update orders set n = 1 where id = 1')), '55P03')
    await second.query("begin; set local lock_timeout = '1500ms'")
    await second.query('alter table other.orders add note text')
    await second.query('commit')
    await migration.query('commit')
  },
)

test('a writer that waits for a reservation does not count as idle', options, async () => {
  await bench.setUp(tableSql('awaited'))
  const [migration, writer] = [await connect(1), await connect(2)]
  await migration.query('begin')
  await migration.query('create index on awaited (n)')
  await writer.query("begin; set local idle_in_transaction_session_timeout = '3s'")
  const written = outcomeOf(writer.query('update awaited set n = 1 where id = 1; commit'))
  assert.equal(await Promise.race([written, delay(4_000, 'waits')]), 'waits')
  await migration.query('rollback')
  assert.equal(await written, 'ok')
})
