/**
 * Tests the pool in front of a whole cluster. Pooled sessions must behave like direct ones, and must fail over
 * transparently.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { connect as createConnection } from 'node:net'
import { after, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { join } from 'node:path'
import { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { startCluster, needsCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { fieldsOf } from '#testing/errors.ts'
import { waitForAllServing, waitForRowOnAllNodes } from '#testing/convergence.ts'
import { freePorts } from '#testing/ports.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'
import { slowTest } from '#testing/slow-test.ts'
import { condaForgeBinDir, libpqEnv, missing, run } from '#testing/tools.ts'
import { testSeconds, until } from '#testing/wait.ts'

const skip = needsCluster

let cluster: Cluster
let pool: ProxyProcess
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 3 })
  // Use few connections, so that sessions have to share them. Disable conflict masking and balancing, because some
  // tests need to observe conflicts.
  const settings = ['nodeConnectionsMax=4', 'MaxIdleConnectionsPercent=100', 'maskConflicts=', 'conflictBalancing=off']
  pool = await startProxy(
    cluster,
    'cluster',
    settings.flatMap((setting) => ['--pool', setting]),
  )
})
after(async () => {
  await pool?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const connect = async (): Promise<Client> => {
  const client = new Client({ connectionString: pool.url })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

const valueOf = async (client: Client, text: string, values?: unknown[]): Promise<unknown> => {
  const { rows } = await client.query<Record<string, unknown>>(text, values)
  return Object.values(rows[0] ?? {})[0]
}

slowTest('a session is pinned to its connection once a function changes a setting internally', { skip }, async () => {
  const client = await connect()
  const tenantOf = (one: Client) => valueOf(one, "SELECT coalesce(current_setting('hidden.tenant', true), '')")
  // Make the connection scan all functions once, while none of them changes a setting.
  await client.query(`CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$SELECT 'nothing'$$`)
  await client.query('SELECT enter()')
  // The pool also inspects SQL strings, so this one avoids the word set_config.
  await client.query(`DO $do$ BEGIN EXECUTE format('CREATE OR REPLACE FUNCTION enter() RETURNS text LANGUAGE sql AS %L',
    'SELECT set_' || $$config('hidden.tenant', 'mine', false)$$); END $do$`)
  await client.query('SELECT enter()')
  await client.query('DROP FUNCTION enter()')
  const crowd = await Promise.all(Array.from({ length: 12 }, connect))
  for (let round = 0; round < 3; round++) {
    assert.deepEqual(new Set(await Promise.all(crowd.map(tenantOf))), new Set(['']))
    assert.equal(await tenantOf(client), 'mine')
  }
  await Promise.all([client, ...crowd].map((one) => one.end()))
})

test('sessions keep their own settings and do not see each other’s', { skip }, async () => {
  const clients = await Promise.all(Array.from({ length: 12 }, connect))
  for (const [index, client] of clients.entries()) {
    await client.query(`SET work_mem = '${index + 1}MB'`)
    await client.query(`SET search_path = "$user", "s${index}"`)
    await client.query('SELECT set_config($1, $2, false)'.replace('$1', "'app.user'").replace('$2', `'u${index}'`))
    await client.query('BEGIN')
    await client.query("SET application_name = 'undone'")
    await client.query('SAVEPOINT s')
    await client.query("SET TimeZone = 'Asia/Tokyo'")
    await client.query('ROLLBACK TO s')
    await client.query("SET LOCAL statement_timeout = '1h'")
    await client.query(index % 2 === 0 ? 'COMMIT' : 'ROLLBACK')
  }
  // Run concurrently, so that every connection passes between sessions.
  await Promise.all(
    clients.map(async (client, index) => {
      for (let round = 0; round < 5; round++) {
        const shown = [
          await valueOf(client, 'SHOW work_mem'),
          await valueOf(client, 'SHOW search_path'),
          await valueOf(client, "SELECT current_setting('app.user')"),
          await valueOf(client, 'SHOW application_name'),
          await valueOf(client, 'SHOW statement_timeout'),
        ]
        const named = index % 2 === 0 ? 'undone' : ''
        assert.deepEqual(shown, [`${index + 1}MB`, `"$user", s${index}`, `u${index}`, named, '0'])
        assert.notEqual(await valueOf(client, 'SHOW TimeZone'), 'Asia/Tokyo')
      }
    }),
  )
  await Promise.all(clients.map((client) => client.end()))
})

/** Returns the number of nodes on which the advisory lock is unavailable. */
const lockedAt = async (key: number): Promise<number> => {
  const clients = await Promise.all(cluster.nodes.map((_, index) => cluster.connect(index + 1)))
  const free = await Promise.all(clients.map((client) => valueOf(client, `SELECT pg_try_advisory_xact_lock(${key})`)))
  await Promise.all(clients.map((client) => client.end()))
  return free.filter((isFree) => isFree !== true).length
}

test(
  'temporary tables, advisory locks, cursors, LISTEN and PREPARE pin a session to its connection',
  { skip },
  async () => {
    const one = await connect()
    const others = await Promise.all(Array.from({ length: 6 }, connect))
    const disturb = () => Promise.all(others.map((client) => client.query('SELECT pg_sleep(0.01)')))
    await one.query('CREATE TEMP TABLE mine (id int)')
    await disturb()
    await one.query('INSERT INTO mine VALUES (1)')
    await one.query('SELECT pg_advisory_lock(4711)')
    await disturb()
    assert.equal(await lockedAt(4711), cluster.nodes.length, 'held, and nobody has it at any node')
    await one.query('DECLARE held CURSOR WITH HOLD FOR SELECT 42')
    await one.query('PREPARE p AS SELECT 43')
    await disturb()
    assert.equal(await valueOf(one, 'SELECT id FROM mine'), 1)
    assert.equal(await valueOf(one, 'FETCH ALL FROM held'), 42)
    assert.equal(await valueOf(one, 'EXECUTE p'), 43)
    await one.query('DISCARD ALL')
    await assert.rejects(one.query('SELECT id FROM mine'), { code: '42P01' })
    await one.query('LISTEN heard')
    const heard = new Promise<string | undefined>((resolve) =>
      one.on('notification', ({ payload }) => resolve(payload)),
    )
    await others[1]?.query("NOTIFY heard, 'hello'")
    assert.equal(await heard, 'hello')
    await Promise.all([one, ...others].map((client) => client.end()))
  },
)

test('a cancel request affects only its own client’s statement', { skip }, async () => {
  const client = await connect()
  const other = await connect()
  const slow = client.query('SELECT pg_sleep(60)').then(() => ({ code: 'none' }), fieldsOf)
  const undisturbed = other.query('SELECT pg_sleep(1)')
  const { processID, secretKey } = client as unknown as { readonly processID: number; readonly secretKey: number }
  // A cancel request that arrives before the statement has no effect, as in PostgreSQL.
  const result = await until('the statement is cancelled', async () => {
    await cancel(processID, secretKey)
    return Promise.race([slow, new Promise<undefined>((resolve) => setTimeout(() => resolve(undefined), 100))])
  })
  assert.equal(result.code, '57014')
  await undisturbed
  await client.end()
  await other.end()
})

const cancel = async (pid: number, secret: number): Promise<void> => {
  const { hostname, port } = new URL(pool.url)
  const request = Buffer.alloc(16)
  request.writeInt32BE(16, 0)
  request.writeInt32BE(80_877_102, 4)
  request.writeInt32BE(pid, 8)
  request.writeInt32BE(secret, 12)
  const socket = createConnection({ host: hostname, port: Number(port) })
  socket.write(request)
  socket.resume()
  await once(socket, 'close')
}

const exporter = 'prometheus-pgbouncer-exporter'

slowTest(
  'Debian’s PgBouncer exporter scrapes the admin database and reports the pool’s clients',
  { skip: skip || missing(exporter) },
  async () => {
    const port = await freePorts(1)
    const url = new URL(pool.url)
    const databaseName = url.pathname.slice(1)
    url.pathname = '/pgbouncer'
    const { PGHOST = '', PGPORT = '', PGUSER = '', ...env } = libpqEnv(url.href)
    const clients = await Promise.all(Array.from({ length: 5 }, connect))
    for (const client of clients) await client.query('SELECT 1')
    const args = ['--pgbouncer-host', PGHOST, '--pgbouncer-port', PGPORT, '--pgbouncer-user', PGUSER]
    const child = spawn(exporter, [...args, '--host', '127.0.0.1', '--port', String(port)], {
      env: { ...process.env, ...env },
      stdio: 'ignore',
    })
    const ended = once(child, 'exit')
    try {
      const metrics = await until('the exporter answers', async () => {
        assert.equal(child.exitCode, null, 'the exporter runs')
        const response = await fetch(`http://127.0.0.1:${port}/metrics`).catch(() => undefined)
        return response?.text()
      })
      const values = new Map(
        [...metrics.matchAll(/^(pgbouncer_\w+)(?:\{(.*)\})? (.+)$/gm)].map(([, name, labels = '', value]) => [
          `${name}{${labels}}`,
          Number(value),
        ]),
      )
      const ofPool = `{database="${databaseName}",user="${PGUSER}"}`
      assert.equal(values.get(`pgbouncer_active_clients${ofPool}`), 5)
      assert.equal(values.get(`pgbouncer_waiting_clients${ofPool}`), 0)
      // The exporter itself counts as a client.
      assert.equal(values.get('pgbouncer_used_clients{}'), 6)
      const requests = values.get(`pgbouncer_requests_total{database="${databaseName}"}`) ?? 0
      assert(requests >= 5, `${requests} requests`)
      assert.equal(values.get(`pgbouncer_pool_size{database="${databaseName}"}`), 4)
    } finally {
      child.kill('SIGTERM')
      await ended
      await Promise.all(clients.map((client) => client.end()))
    }
  },
)

slowTest(
  'pgbench runs with prepared statements and more clients than connections, and the nodes stay equal',
  { skip: skip || missing('pgbench') },
  async (context) => {
    const env = libpqEnv(pool.url)
    const made = await run('pgbench', ['-i', '-q', '-s', '1'], { env })
    assert.equal(made.code, 0, made.stderr)
    // Use one thread per client, because pgbench blocks in PQprepare() without serving the thread's other clients.
    const { code, stdout, stderr } = await run(
      'pgbench',
      ['-n', '-M', 'prepared', '-T', String(testSeconds(3)), '-c', '16', '-j', '16', '--max-tries=0'],
      { env },
    )
    assert.equal(code, 0, `${stderr}\n${stdout}`)
    assert.doesNotMatch(stderr, /aborted|error/i)
    context.diagnostic(/tps = [\d.]+/.exec(stdout)?.[0] ?? '')
    await assertAllEqual(cluster)
  },
)

/**
 * Runs one client's mix of explicit transactions and autocommit statements. Returns the acknowledged IDs and all
 * errors.
 */
const work = async (client: Client, worker: number, isOver: () => boolean) => {
  const acknowledged: string[] = []
  const errors: string[] = []
  for (let n = 0; !isOver(); n++) {
    const id = `${worker}-${n}`
    try {
      if (n % 4 === 0) await client.query('INSERT INTO ledger VALUES ($1)', [id])
      else if (n % 4 === 1) {
        const shown = await valueOf(client, `INSERT INTO ledger VALUES ('${id}') RETURNING id`)
        if (shown !== id) errors.push(`${id}: shown as ${String(shown)}`)
      } else {
        await client.query('BEGIN')
        await client.query(`UPDATE counter SET n = n + 1 WHERE worker = ${worker}`)
        await client.query('INSERT INTO ledger VALUES ($1)', [id])
        await client.query('COMMIT')
      }
      acknowledged.push(id)
    } catch (thrown) {
      const { code, message, detail } = fieldsOf(thrown)
      errors.push(`${id}: ${code} ${message} ${detail}`)
      await client.query('ROLLBACK').catch(() => undefined)
    }
  }
  return { acknowledged, errors }
}

test(
  'kill -9 of agents under load causes no client error, and every acknowledged transaction is applied once',
  { skip },
  async (context) => {
    const admin = await connect()
    await admin.query('CREATE TABLE ledger (id text)')
    await admin.query('CREATE TABLE counter (worker int PRIMARY KEY, n int NOT NULL)')
    await admin.query('INSERT INTO counter SELECT g, 0 FROM generate_series(0, 7) g')
    const clients = await Promise.all(Array.from({ length: 8 }, connect))
    let over = false
    const running = clients.map((client, worker) => work(client, worker, () => over))
    for (const number of [1, 2]) {
      await new Promise((resolve) => setTimeout(resolve, 200))
      const before = await valueOf(admin, 'SELECT count(*) FROM ledger')
      const agent = (await cluster.status()).find(({ id }) => id === `n${number}`)?.agentPid
      process.kill(agent ?? 0, 'SIGKILL')
      await until(
        'work goes on',
        async () => Number(await valueOf(admin, 'SELECT count(*) FROM ledger')) > Number(before) + 50,
      )
      await until(`n${number} serves again`, async () =>
        (await cluster.status()).some(({ id, state }) => id === `n${number}` && state === 'serving'),
      )
    }
    over = true
    const results = await Promise.all(running)
    const acknowledged = results.flatMap((result) => result.acknowledged)
    const errors = results.flatMap((result) => result.errors)
    const { rows } = await admin.query<{ id: string; times: string }>(
      'SELECT id, count(*) AS times FROM ledger GROUP BY id',
    )
    const found = new Map(rows.map(({ id, times }) => [id, Number(times)]))
    context.diagnostic(`${acknowledged.length} acknowledged; ${errors.length} errors`)
    assert.deepEqual(
      acknowledged.filter((id) => found.get(id) !== 1),
      [],
      'acknowledged, and not there exactly once',
    )
    assert.deepEqual(
      [...found].filter(([, times]) => times > 1),
      [],
      'there twice',
    )
    assert.deepEqual(errors, [])
    await Promise.all([admin, ...clients].map((client) => client.end()))
    await assertAllEqual(cluster)
  },
)

slowTest('a transaction fails over with the generated values that its client has already seen', { skip }, async () => {
  const client = await connect()
  await client.query(`CREATE TABLE placed (id serial PRIMARY KEY, code uuid DEFAULT gen_random_uuid(), at timestamptz DEFAULT now());
      CREATE TABLE line (id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, placed int REFERENCES placed)`)
  await assertAllEqual(cluster)
  // SHOW runs on the write node.
  const place = String(await valueOf(client, 'SHOW data_directory'))
  await client.query('BEGIN')
  const seen = (await client.query<{ id: number }>('INSERT INTO placed DEFAULT VALUES RETURNING *')).rows
  const lines = await client.query('INSERT INTO line (placed) VALUES ($1), ($1) RETURNING id', [seen[0]?.id])
  const agent = (await cluster.status()).find(({ id }) => place.includes(`/${id}/`))?.agentPid
  process.kill(agent ?? 0, 'SIGKILL')
  await client.query('COMMIT')
  assert.deepEqual((await client.query('SELECT * FROM placed')).rows, seen)
  assert.deepEqual((await client.query('SELECT id FROM line ORDER BY id')).rows, lines.rows)
  await client.end()
  await waitForAllServing(cluster)
  await assertAllEqual(cluster)
})

/** Opens a transaction on the cluster endpoint, which hides conflicts, and takes the next invoice number in it. */
const takeNumber = async (client: Client, table: string): Promise<unknown> => {
  await client.query('BEGIN ISOLATION LEVEL SERIALIZABLE')
  return valueOf(
    client,
    `INSERT INTO ${table} (number) SELECT coalesce(max(number), 0) + 1 FROM ${table} RETURNING number, id`,
  )
}

for (const cause of ['conflict', 'failover'])
  test(`a replay never restores a value that was computed from data, after a ${cause}`, { skip }, async () => {
    const table = `invoice_${cause}`
    const place = String(await withClient(cluster.url, (client) => valueOf(client, 'SHOW data_directory')))
    // The pool hides only the conflicts between nodes.
    const firstUrl = cause === 'conflict' ? cluster.urlOf(place.includes('/n1/') ? 2 : 1) : cluster.url
    await withClient(firstUrl, (first) =>
      withClient(cluster.url, async (second) => {
        await first.query(`CREATE TABLE ${table} (id serial PRIMARY KEY, number int NOT NULL)`)
        await assertAllEqual(cluster)
        assert.deepEqual([await takeNumber(first, table), await takeNumber(second, table)], [1, 1])
        await first.query('COMMIT')
        if (cause === 'failover') {
          const node = (await cluster.status()).find(({ id }) => place.includes(`/${id}/`))
          process.kill(node?.agentPid ?? assert.fail('the write node is running'), 'SIGKILL')
        }
        await assert.rejects(second.query('COMMIT'), { code: '40001', detail: /different results/ })
        await takeNumber(second, table)
        await second.query('COMMIT')
        assert.deepEqual(await valueOf(second, `SELECT array_agg(number ORDER BY number) FROM ${table}`), [1, 2])
      }),
    )
    await waitForAllServing(cluster)
    await assertAllEqual(cluster)
  })

/** Retries until there is no serialization failure, and returns the number of failures. */
const insist = async (run: () => Promise<unknown>): Promise<number> => {
  for (let conflicts = 0; ; conflicts++) {
    try {
      await run()
      return conflicts
    } catch (thrown) {
      if (fieldsOf(thrown).code !== '40001') throw thrown
    }
  }
}

/**
 * Two clients on different nodes increment a counter, and swap roles each round. One uses an explicit transaction. The
 * other commits an autocommit UPDATE between that transaction's UPDATE and its COMMIT, so the explicit transaction
 * loses.
 * @returns the number of conflicts reported to the clients
 */
const raise = async (pair: readonly [Client, Client], rounds: number): Promise<number> => {
  let told = 0
  for (let round = 0; round < rounds; round++) {
    const [loser, winner] = round % 2 === 0 ? pair : [pair[1], pair[0]]
    let won: Promise<number> | undefined
    told += await insist(async () => {
      await loser.query('BEGIN')
      try {
        await loser.query('UPDATE raised SET n = n + 1')
        won ??= insist(() => winner.query('UPDATE raised SET n = n + 1'))
        // If both sessions are on the same node by now, the autocommit UPDATE waits for the explicit transaction.
        await Promise.race([won, delay(1_000)])
        await loser.query('COMMIT')
      } catch (thrown) {
        await loser.query('ROLLBACK')
        throw thrown
      }
    })
    told += (await won) ?? 0
  }
  return told
}

/** Connects clients until two are on different nodes. Returns all of them, with those two first. */
const connectApart = async (connectionString: string): Promise<readonly [Client, Client, ...Client[]]> => {
  const clients: Client[] = []
  const places = new Map<unknown, Client>()
  while (places.size < 2) {
    assert(clients.length < 20, 'all sessions are at one node')
    const client = new Client({ connectionString })
    client.on('error', () => undefined)
    clients.push(client)
    await client.connect()
    await client.query("SET allwrite.routing = 'balanced'")
    places.set(await valueOf(client, "SELECT current_setting('data_directory')"), client)
  }
  const [one, other] = [...places.values()]
  if (one === undefined || other === undefined) throw new Error('two places have two clients')
  return [one, other, ...clients.filter((client) => client !== one && client !== other)]
}

slowTest(
  'maskConflicts hides conflicts on a counter across nodes and loses no increment; without it, clients get 40001',
  { skip },
  async () => {
    const rounds = 20
    const port = await freePorts(1)
    await using masking = await startProxy(cluster, 'cluster', [
      '--pool',
      'conflictBalancing=off',
      '--http-port',
      String(port),
    ])
    const counted = async (): Promise<number> => {
      const metrics = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text()
      return Number(/^allwrite_proxy_masked_conflicts_total\{endpoint="cluster"\} (\d+)$/m.exec(metrics)?.[1])
    }
    const maker = await connect()
    await maker.query('CREATE TABLE raised (n int NOT NULL)')
    await maker.query('INSERT INTO raised VALUES (0)')
    await assertAllEqual(cluster)
    assert.equal(await counted(), 0)
    const [one, other, ...more] = await connectApart(masking.url)
    assert.equal(await raise([one, other], rounds), 0)
    assert((await counted()) > 0)
    const [third, fourth, ...others] = await connectApart(pool.url)
    assert((await raise([third, fourth], rounds)) > 0)
    await assertAllEqual(cluster)
    assert.equal(await valueOf(maker, 'SELECT n FROM raised'), 4 * rounds)
    await Promise.all([maker, one, other, ...more, third, fourth, ...others].map((client) => client.end()))
  },
)

const serverOf = (client: Client): Promise<unknown> => valueOf(client, "SELECT current_setting('data_directory')")

for (const [table, statements] of Object.entries({
  explicit: ['BEGIN', 'UPDATE explicit SET n = n + 1', 'COMMIT'],
  autocommit: ['UPDATE autocommit SET n = n + 1'],
}))
  slowTest(`balanced sessions whose ${table} transactions conflict move to the write node`, { skip }, async () => {
    await using balanced = await startProxy(cluster, 'cluster', [])
    const clients = await connectApart(balanced.url)
    const maker = await connect()
    await maker.query(`CREATE TABLE ${table} (n int NOT NULL); INSERT INTO ${table} VALUES (0)`)
    await assertAllEqual(cluster)
    const console = new Client({ connectionString: balanced.url.replace(/[^/]*$/, 'pgbouncer') })
    await console.connect()
    const writeNode = await serverOf(maker)
    let committed = 0
    const increment = async (client: Client): Promise<unknown> => {
      for (let i = 0; i < 10; i++, committed++) for (const sql of statements) await client.query(sql)
      return serverOf(client)
    }
    await until('all sessions run on the write node, and the table is listed', async () => {
      const servers = await Promise.all(clients.map(increment))
      const { rows } = await console.query<Record<string, string | null>>('SHOW CONFLICTS')
      const isListed = rows.some((row) => row['table'] === table && row['home'] !== null && Number(row['at_home']) > 0)
      return isListed && servers.every((server) => server === writeNode)
    })
    await assertAllEqual(cluster)
    assert.equal(await valueOf(maker, `SELECT n FROM ${table}`), committed)
    await Promise.all([maker, console, ...clients].map((client) => client.end()))
  })

slowTest('balanced sessions that lock a row first wait for each other, and get no conflict', { skip }, async () => {
  await using balanced = await startProxy(cluster, 'cluster', ['--pool', 'maskConflicts='])
  const clients = await connectApart(balanced.url)
  await clients[0].query('CREATE TABLE locked_first (n int NOT NULL); INSERT INTO locked_first VALUES (0)')
  const increment = async (client: Client): Promise<void> => {
    await client.query('BEGIN')
    const n = Number(await valueOf(client, 'SELECT n FROM locked_first FOR UPDATE'))
    await client.query('UPDATE locked_first SET n = $1', [n + 1])
    await client.query('COMMIT')
  }
  for (let i = 0; i < 5; i++) await Promise.all(clients.map(increment))
  assert.equal(await valueOf(clients[0], 'SELECT n FROM locked_first'), 5 * clients.length)
  await Promise.all(clients.map((client) => client.end()))
})

slowTest('a pinned balanced session that loses a conflict keeps its node and its state', { skip }, async () => {
  await using balanced = await startProxy(cluster, 'cluster', [])
  const clients = await connectApart(balanced.url)
  const maker = await connect()
  await maker.query('CREATE TABLE met (n int NOT NULL); INSERT INTO met VALUES (0)')
  await assertAllEqual(cluster)
  const loser = (await serverOf(clients[0])) === (await serverOf(maker)) ? clients[1] : clients[0]
  await loser.query('CREATE TEMP TABLE mine AS SELECT 7 AS n')
  const server = await serverOf(loser)
  await loser.query('BEGIN')
  await loser.query('UPDATE met SET n = n + (SELECT n FROM mine)')
  await maker.query('UPDATE met SET n = n + 1')
  await loser.query('COMMIT')
  assert.deepEqual([await serverOf(loser), await valueOf(loser, 'SELECT n FROM met')], [server, 8])
  await Promise.all([maker, ...clients].map((client) => client.end()))
})

slowTest('a role that is dropped and recreated does not reuse the old role’s connections', { skip }, async () => {
  const owner = await connect()
  for (const password of ['one', 'other']) {
    await owner.query(`DROP ROLE IF EXISTS passing; CREATE ROLE passing LOGIN PASSWORD '${password}'`)
    await assertAllEqual(cluster)
    const url = Object.assign(new URL(pool.url), { username: 'passing', password }).href
    for (let times = 0; times < 4; times++) {
      const client = new Client({ connectionString: url })
      await client.connect()
      await client.query(`SET application_name = 'p${times}'`)
      assert.equal(await valueOf(client, 'SELECT current_user'), 'passing')
      await client.end()
    }
  }
  await owner.query('DROP ROLE passing')
  await owner.end()
})

slowTest('currval() and lastval() return the session’s own value, never another session’s', { skip }, async () => {
  const [one, two, three] = await Promise.all([connect(), connect(), connect()])
  await one.query('CREATE TABLE drawn (id serial PRIMARY KEY)')
  await waitForRowOnAllNodes(cluster, `SELECT 1 FROM pg_class WHERE relname = 'drawn_id_seq'`)
  const mixed = await Promise.all(
    [one, two, three].map(async (client, index) => {
      const wrong: string[] = []
      for (let round = 0; round < 30; round++) {
        const drawn =
          index === 2
            ? await valueOf(client, "SELECT nextval('drawn_id_seq')")
            : await valueOf(client, 'INSERT INTO drawn DEFAULT VALUES RETURNING id')
        const last = await valueOf(client, 'SELECT lastval()').catch((thrown: unknown) => fieldsOf(thrown).code)
        if (String(last) !== String(drawn)) wrong.push(`${round}: ${String(last)} for ${String(drawn)}`)
      }
      return wrong
    }),
  )
  assert.deepEqual(mixed.flat(), [])
  await Promise.all([one, two, three].map((client) => client.end()))
})

slowTest('the read-only settings report the same values as on one PostgreSQL', { skip }, async () => {
  const client = await connect()
  const mode = "current_setting('transaction_read_only') || current_setting('default_transaction_read_only')"
  for (const sql of ['SELECT 1', 'BEGIN', 'COMMIT', 'SET default_transaction_read_only = on', 'BEGIN READ WRITE']) {
    await client.query(sql)
    const expected = sql.startsWith('SET') ? 'onon' : sql === 'BEGIN READ WRITE' ? 'offon' : 'offoff'
    assert.equal(await valueOf(client, `SELECT ${mode}, pg_is_in_recovery()`), expected, sql)
  }
  await client.end()
})

/** Binaries of the server's version, because an older pg_dump refuses to dump it. */
const programs = condaForgeBinDir()

slowTest(
  'pg_dump and pg_restore work with parallel jobs',
  { skip: skip || (programs === undefined && 'no pg_dump') },
  async () => {
    const client = await connect()
    await client.query(`CREATE SCHEMA shop;
    CREATE TABLE shop.item (id serial PRIMARY KEY, name text NOT NULL);
    CREATE TABLE shop.sale (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item int REFERENCES shop.item, at timestamptz DEFAULT now());
    CREATE VIEW shop.sold AS SELECT item, count(*) FROM shop.sale GROUP BY item;
    CREATE FUNCTION shop.one() RETURNS int LANGUAGE sql AS 'SELECT 1'`)
    for (let i = 0; i < 4; i++)
      await client.query(`CREATE TABLE shop.part${i} AS SELECT n, repeat('x', 50) AS t FROM generate_series(1, 500) n`)
    await client.query(
      `INSERT INTO shop.item (name) SELECT 'item ' || n FROM generate_series(1, 300) n; INSERT INTO shop.sale (item) SELECT id FROM shop.item`,
    )
    const folder = join(cluster.dir, 'dump')
    const env = libpqEnv(pool.url)
    const succeed = async (name: string, ...args: string[]): Promise<void> => {
      const { code, stderr } = await run(join(programs ?? '', name), args, { env, msMax: 180_000 })
      assert.equal(code, 0, `${name}: ${stderr}`)
    }
    await succeed('pg_dump', '-Fd', '-j', '3', '-n', 'shop', '-f', folder)
    const plain = await run(join(programs ?? '', 'pg_dump'), ['--schema-only'], { env, msMax: 180_000 })
    assert.match(plain.stdout, /^CREATE TABLE shop\.item /m)
    assert.doesNotMatch(plain.stdout, /^GRANT .* (?:allwrite|pg_catalog)\./m, 'nothing of the cluster’s own')
    await client.query('CREATE DATABASE again')
    await succeed('pg_restore', '-j', '3', '-d', 'again', folder)
    const restored = new Client({ connectionString: Object.assign(new URL(pool.url), { pathname: '/again' }).href })
    await restored.connect()
    const counts =
      'SELECT (SELECT count(*) FROM shop.item) || $$ $$ || (SELECT count(*) FROM shop.sold) || $$ $$ || (SELECT count(*) FROM shop.part3)'
    assert.equal(await valueOf(restored, counts), '300 300 500')
    assert.ok(Number(await valueOf(restored, `INSERT INTO shop.item (name) VALUES ('new') RETURNING id`)) > 300)
    await restored.end()
    await client.end()
  },
)
