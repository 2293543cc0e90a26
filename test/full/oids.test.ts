/** Objects have the same OIDs on all nodes, whatever else takes OIDs on them (ADR 112). No node may be rebuilt for that. */
import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import type pg from 'pg'
import { serverLost } from '#testing/agent-errors.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameOids } from '#testing/equality.ts'
import { fieldsOf } from '#testing/errors.ts'
import { connectBypassingAgent } from '#testing/private-server.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { useCluster, whileStopped } from '../system/rules-cluster.ts'

const bench = useCluster({ nodes: 2 })

const assertEqualOids = async (): Promise<void> => {
  await assertAllEqual(bench.cluster())
  await assertSameOids(bench.cluster())
  await bench.everywhere(`select array_agg(indexrelid order by indexrelid) from pg_index i join pg_class c on c.oid = i.indrelid
    where c.relnamespace = 'public'::regnamespace`)
}

const migration = (name: string): string => `create role ${name}; create schema ${name};
  create type ${name}_state as enum ('new'); alter type ${name}_state add value 'paid';
  create table ${name} (id serial primary key, parent int references ${name}, state ${name}_state default 'paid', body text unique);
  create function ${name}(${name}) returns text return $1.body; insert into ${name} (body) values ('first')`

const takeId = async (client: pg.Client): Promise<string> =>
  (await client.query('select pg_current_xact_id()::text as id')).rows[0].id

/** Returns the status, or the SQLSTATE. */
const statusOf = (client: pg.Client, id: string): Promise<string | null> =>
  client.query('select pg_xact_status($1) as status', [id]).then(
    ({ rows }) => rows[0].status,
    (error: unknown) => fieldsOf(error).code,
  )

const waitUntilNoIdIsOpen = async (): Promise<void> => {
  // A node expires the IDs of others once it has had a client.
  await bench.on(1)
  const server = await connectBypassingAgent(bench.cluster(), 1)
  try {
    const floors = 'select from allwrite.transaction_floor where floor is not null'
    await until('no node has an open transaction ID', async () => (await server.query(floors)).rowCount === 0)
  } finally {
    await server.end()
  }
}

describe('OIDs', { skip: needsCluster }, () => {
  test('OIDs are equal although both nodes store TOAST values during the DDL', async () => {
    let isRunning = true
    const upload = (number: number): Promise<void> =>
      bench.withClient(number, async (client) => {
        await client.query('create temporary table draft (body text storage external)')
        for (; isRunning;) await client.query(`insert into draft select repeat('x', 3000) from generate_series(1, 5)`)
      })
    const uploads = Promise.all([upload(1), upload(2)])
    try {
      for (const number of [1, 2, 1]) {
        await (
          await bench.on(number)
        ).query(migration(`toasted${await bench.everywhere('select count(*) from pg_enum')}`))
        await assertEqualOids()
      }
    } finally {
      isRunning = false
      await uploads
    }
  })

  test('OIDs are equal after concurrent DDL on two nodes, and after DDL that was rolled back', async () => {
    const [n1, n2] = [await bench.on(1), await bench.on(2)]
    await n2.query(`begin; ${migration('undone')}; rollback`)
    await bench.setUp(migration('kept'))
    await n1.query('begin; create role left_one; create table left_one (id serial primary key)')
    await n2.query('begin; create role right_one; create table right_one (id serial primary key)')
    await n1.query('commit')
    await n2.query('commit')
    await assertEqualOids()
  })

  test('temporary tables on one node survive DDL on another whose counter passes their OIDs', async () => {
    await bench.withClient(2, async (client) => {
      await client.query(
        `do $$ begin for i in 1..20 loop execute format('create temp table r%s (id serial primary key)', i); end loop; end $$`,
      )
      await bench.setUp(migration('beside'))
      await client.query('select from r1, r20')
    })
    await assertEqualOids()
  })

  test('pg_xact_status() knows the ID that its own transaction has just taken', async () => {
    for (const level of ['read committed', 'repeatable read', 'read committed']) {
      await waitUntilNoIdIsOpen()
      const n2 = await bench.on(2)
      await n2.query(`begin isolation level ${level}`)
      const { rows } = await n2.query('select pg_xact_status(pg_current_xact_id()) as status')
      await n2.query('commit')
      assert.deepEqual(rows, [{ status: 'in progress' }], level)
    }
  })

  test('pg_xact_status() does not call an ID that is newer than the snapshot too old', async () => {
    await waitUntilNoIdIsOpen()
    await bench.withClient(2, async (reader) => {
      await reader.query('begin isolation level repeatable read; select 1')
      assert.equal(await statusOf(reader, await takeId(await bench.on(2))), '40001')
    })
  })

  test('OIDs are equal after a crash, and pg_xact_status() is right about earlier transactions or fails', async () => {
    const closed = await takeId(await bench.on(2))
    await waitUntilNoIdIsOpen()
    const { agentPid, postgresPid } = (await bench.cluster().status()).find(({ id }) => id === 'n2') ?? {}
    const running = await bench.cluster().connect(2)
    await running.query('begin')
    const lost = await takeId(running)
    const open = await takeId(await bench.on(2))
    bench.cluster().expectErrors(serverLost)
    // If n1 expires the open IDs before n2 returns, the rows of their commits stay.
    await whileStopped(agentPid!, async () => {
      signal(postgresPid!, 'SIGKILL')
      await waitUntilNoIdIsOpen()
    })
    await (await bench.on(1)).query(migration('while_down'))
    await until('the server has been restarted', async () => {
      const restarted = (await bench.cluster().status()).find(({ id }) => id === 'n2')?.postgresPid
      return typeof restarted === 'number' && restarted !== postgresPid
    })
    await bench.serving()
    await bench.setUp(migration('after_crash'))
    await assertEqualOids()
    const n2 = await bench.on(2)
    await n2.query(`insert into after_crash (parent, body) select id, 'second' from after_crash`)
    await assertAllEqual(bench.cluster())
    const [first, second, third] = [await statusOf(n2, closed), await statusOf(n2, lost), await statusOf(n2, open)]
    assert.deepEqual([first, second], ['0A000', '0A000'])
    // The agent may have closed that ID just before it was stopped.
    assert.match(String(third), /^(committed|0A000)$/)
  })
})
