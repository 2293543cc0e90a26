/** Advisory locks are cluster-wide and behave as they do on a single PostgreSQL server (ADR 49). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'

let cluster: Cluster
before(async () => {
  cluster = await startCluster({ nodes: 4 })
  const client = await cluster.connect(1)
  await client.query(`create table stock (id int primary key, n int not null default 0);
    create table sold (n int not null);
    create table account (name text not null);
    insert into stock select i from generate_series(1, 20) i`)
  await client.end()
})
after(() => cluster?.[Symbol.asyncDispose]())

const withClients = async (nodes: readonly number[], use: (...clients: Client[]) => Promise<void>): Promise<void> => {
  const clients = await Promise.all(nodes.map((node) => cluster.connect(node)))
  const notices: unknown[] = []
  for (const client of clients) client.on('notice', ({ message }) => notices.push(message))
  try {
    await use(...clients)
  } finally {
    await Promise.all(clients.map((client) => client.end().catch(() => undefined)))
  }
  assert.deepEqual(notices, [], 'what the server tells its agent is not for clients')
}

const valueOf = async (client: Client, sql: string): Promise<unknown> => {
  const { rows } = await client.query<Record<string, unknown>>(sql)
  return Object.values(rows[0] ?? {})[0]
}

const rounds = 15

/** Runs `work` `rounds` times on each of eight clients, two per node. */
const everywhere = (work: (client: Client, round: number) => Promise<void>): Promise<void> =>
  withClients([1, 2, 3, 4, 1, 2, 3, 4], async (...clients) => {
    await Promise.all(
      clients.map(async (client) => {
        for (let i = 0; i < rounds; i++) await work(client, i)
      }),
    )
  })

test('the holder of an advisory lock sees all writes of earlier holders, so read-modify-write from all nodes loses no update', async () => {
  await everywhere(async (client) => {
    await client.query('select pg_advisory_lock(1)')
    const n = Number(await valueOf(client, 'select n from stock where id = 1'))
    await client.query('update stock set n = $1 where id = 1', [n + 1])
    await client.query('select pg_advisory_unlock(1)')
  })
  await withClients([1], async (client) => {
    assert.equal(await valueOf(client, 'select n from stock where id = 1'), 8 * rounds)
  })
  await assertAllEqual(cluster)
})

/** Runs a function with this body, and makes its first attempt lose a conflict afterwards. Returns its outcome. */
const loseOnce = async (client: Client, other: Client, watcher: Client, body: string): Promise<string> => {
  await client.query(`create or replace function contend() returns void language plpgsql as $$ begin ${body};
    update stock set n = n + 1 where id = 20; perform pg_advisory_xact_lock(900); end $$`)
  await watcher.query('select pg_advisory_lock(900)')
  const outcome = outcomeOf(client.query('select contend()'))
  await until(
    'the function waits',
    async () =>
      (await valueOf(watcher, 'select exists (select from pg_locks where objid = 900 and not granted)')) === true,
  )
  await other.query('update stock set n = n + 1 where id = 20')
  await watcher.query('select pg_advisory_unlock(900)')
  return outcome
}

test('a node retries a statement only if it has left the session-level locks as they were', async () => {
  await withClients([1, 2, 1], async (client, other, watcher) => {
    for (const [body, outcome, count] of [
      ['perform pg_advisory_lock(901)', '40001', 3],
      ['perform pg_try_advisory_lock(901)', '40001', 3],
      ['perform pg_advisory_unlock(901)', '40001', 1],
      ['perform pg_advisory_lock_shared(9, 1), pg_advisory_unlock(901)', '40001', 1],
      ['perform pg_advisory_lock(901), pg_advisory_unlock(901)', 'ok', 2],
      ['perform pg_advisory_lock_shared(9, -1), pg_advisory_unlock_shared(9, -1)', 'ok', 2],
      ['perform pg_advisory_xact_lock(901)', 'ok', 2],
    ] as const) {
      await client.query('set client_min_messages = error; select pg_advisory_lock(901), pg_advisory_lock(901)')
      const actual = await loseOnce(client, other, watcher, body)
      const held = await valueOf(client, 'select sum(pg_advisory_unlock(901)::int)::int from generate_series(1, 9)')
      assert.deepEqual([body, actual, held], [body, outcome, count])
      await client.query('select pg_advisory_unlock_all()')
    }
  })
})

test('a lock that a CHECK constraint acquires is held only by the writing session', async () => {
  await withClients([1, 2, 3], async (...clients) => {
    await clients[0]!.query('create table checked (k int check (pg_try_advisory_lock(k)))')
    for (const client of clients) {
      await client.query("set lock_timeout = '20s'; select pg_advisory_lock(902); insert into checked values (902)")
      await client.query('select pg_advisory_unlock_all()')
    }
  })
  await assertAllEqual(cluster)
})

test('under a transaction-level advisory lock, earlier inserts are visible and no transaction conflicts', async () => {
  await everywhere(async (client, round) => {
    // The table has no unique key, so only the lock prevents duplicate names.
    await client.query("begin; select pg_advisory_xact_lock(hashtext('account'))")
    const name = `n${round % 10}`
    const { rowCount } = await client.query('select from account where name = $1', [name])
    if (rowCount === 0) await client.query('insert into account values ($1)', [name])
    else await client.query('update account set name = name where name = $1', [name])
    await client.query('commit')
  })
  await withClients([1], async (client) => {
    assert.equal(await valueOf(client, 'select count(*)::int from account'), 10)
  })
  await assertAllEqual(cluster)
})

test('pg_try_advisory_lock() succeeds for exactly one session, and the shared variant succeeds for many', async () => {
  await withClients([1, 2, 3, 4], async (...clients) => {
    for (let key = 0; key < 10; key++) {
      const got = await Promise.all(clients.map((client) => valueOf(client, `select pg_try_advisory_lock(2, ${key})`)))
      assert.equal(got.filter((one) => one === true).length, 1, got.join())
    }
    const shared = 'select pg_try_advisory_xact_lock_shared(3)'
    for (const client of clients) await client.query('begin')
    for (const client of clients) assert.equal(await valueOf(client, shared), true)
    const [one, other] = [clients[0]!, clients[1]!]
    assert.equal(await valueOf(other, 'select pg_try_advisory_xact_lock(3)'), false)
    for (const client of clients) await client.query('commit')
    await until('nobody has it any more', async () => (await valueOf(one, 'select pg_try_advisory_lock(3)')) === true)
    // The two-argument form with the same number is a different lock.
    assert.equal(await valueOf(other, 'select pg_try_advisory_lock(0, 3)'), true)
  })
})

test('an advisory lock is reentrant, and is released with its savepoint, transaction or session', async () => {
  await withClients([1, 2], async (one, other) => {
    const free = (): Promise<boolean> =>
      valueOf(other, 'select pg_try_advisory_lock(4)').then(async (got) => {
        if (got === true) await other.query('select pg_advisory_unlock(4)')
        return got === true
      })
    await one.query('select pg_advisory_lock(4), pg_advisory_lock(4)')
    assert.equal(await free(), false)
    // The holder can acquire the lock again while another session waits for it.
    const waits = other.query('select pg_advisory_lock(4)')
    await one.query('select pg_advisory_lock(4)')
    for (let i = 0; i < 3; i++) assert.equal(await valueOf(one, 'select pg_advisory_unlock(4)'), true)
    await waits
    await other.query('select pg_advisory_unlock(4)')

    await one.query('begin; savepoint s; select pg_advisory_xact_lock(4)')
    assert.equal(await free(), false)
    await one.query('rollback to s')
    assert.equal(await free(), true)
    await one.query('select pg_advisory_xact_lock(4); commit')
    assert.equal(await free(), true)
    await one.query('select pg_advisory_lock(4)')
    const last = other.query('select pg_advisory_lock(4)')
    await one.end()
    await last
  })
})

test('a timeout ends the wait for a lock held on another node and leaves no lock behind', async () => {
  await withClients([1, 2, 3], async (one, other, third) => {
    await one.query('select pg_advisory_lock(5)')
    await other.query("set lock_timeout = '300ms'")
    assert.equal(await outcomeOf(other.query('select pg_advisory_lock(5)')), '55P03')
    await other.query("reset lock_timeout; set statement_timeout = '300ms'")
    assert.equal(await outcomeOf(other.query('select pg_advisory_lock(5)')), '57014')
    await other.query('reset statement_timeout')
    await one.query('select pg_advisory_unlock(5)')
    await third.query('select pg_advisory_lock(5)')
    assert.equal(
      await valueOf(
        other,
        'select count(*)::int from pg_locks where pid = pg_backend_pid() and locktype = $$advisory$$',
      ),
      0,
    )
  })
})

test(
  'a deadlock between sessions of several nodes ends with 40P01 for one of them',
  { skip: needsCluster },
  async () => {
    await withClients([1, 2, 3], async (...clients) => {
      for (const [i, client] of clients.entries()) await client.query(`begin; select pg_advisory_xact_lock(6, ${i})`)
      const outcomes = await Promise.all(
        clients.map(async (client, i) => {
          const outcome = await outcomeOf(client.query(`select pg_advisory_xact_lock(6, ${(i + 1) % 3})`))
          await client.query('rollback')
          return outcome
        }),
      )
      assert.deepEqual(outcomes.sort(), ['40P01', 'ok', 'ok'])
    })
  },
)

test(
  'with allwrite.advisory_locks = node, a lock excludes only sessions on the same node',
  { skip: needsCluster },
  async () => {
    await withClients([1, 1, 2], async (one, beside, other) => {
      for (const client of [one, beside, other]) await client.query("set allwrite.advisory_locks = 'node'")
      await one.query('select pg_advisory_lock(7)')
      assert.equal(await valueOf(beside, 'select pg_try_advisory_lock(7)'), false)
      assert.equal(await valueOf(other, 'select pg_try_advisory_lock(7)'), true)
      assert.equal(
        fieldsOf(await other.query("set allwrite.advisory_locks = 'all'").catch((error: unknown) => error)).code,
        '22023',
      )
    })
  },
)

test('kill -9 of an agent releases the advisory locks of its sessions', { skip: needsCluster }, async () => {
  await withClients([4, 2], async (killed, other) => {
    await killed.query('select pg_advisory_lock(8)')
    const waits = other.query('select pg_advisory_lock(8)')
    const agent = (await cluster.status()).find(({ id }) => id === 'n4')?.agentPid
    assert(agent != null)
    signal(agent, 'SIGKILL')
    await waits
    await until('n4 serves again', async () => (await cluster.status()).every(({ state }) => state === 'serving'))
  })
})

test(
  'a failover fails a transaction that has acquired a session-level lock, and its session keeps the lock',
  { skip: needsCluster },
  async () => {
    await cluster.command(['write-node', 'n4'])
    const [holder, other] = [await connectTo(cluster.url), await connectTo(cluster.url)]
    for (const client of [holder, other])
      await until('it writes on n4', async () => {
        await client.query('begin')
        const node = await valueOf(client, 'select node from allwrite.node')
        await client.query('rollback')
        return node === 4
      })
    await holder.query('begin; do $$ begin perform pg_advisory_lock(10); end $$')
    await other.query('begin; do $$ begin perform pg_advisory_lock(11), pg_advisory_unlock(11); end $$')
    await cluster.command(['kill', 'n4'])
    assert.equal((await other.query('commit')).command, 'COMMIT')
    assert.equal(await outcomeOf(holder.query('commit')), '40001')
    assert.equal(await valueOf(other, 'select pg_try_advisory_lock(10)'), false)
    assert.equal(await valueOf(holder, 'select pg_advisory_unlock(10)'), true)
    assert.equal(await valueOf(other, 'select pg_try_advisory_lock(10)'), true)
    await Promise.all([holder.end(), other.end()])
    await cluster.command(['start', 'n4'])
    await waitForAllServing(cluster)
  },
)

test(
  'a hung node loses its advisory locks, and the former holder cannot commit after the node resumes',
  { skip: needsCluster },
  async () => {
    await withClients([3, 1], async (hung, other) => {
      await hung.query('begin; select pg_advisory_xact_lock(9); insert into sold values (1)')
      const agent = (await cluster.status()).find(({ id }) => id === 'n3')?.agentPid
      assert(agent != null)
      signal(agent, 'SIGSTOP')
      try {
        await other.query('select pg_advisory_lock(9)')
        await other.query('insert into sold values (2)')
      } finally {
        signal(agent, 'SIGCONT')
      }
      assert.notEqual(await outcomeOf(hung.query('commit')), 'ok')
      assert.equal(await valueOf(other, 'select string_agg(n::text, $$,$$) from sold'), '2')
    })
    await assertAllEqual(cluster)
  },
)
