/** WITH HOLD cursors, whose queries run during COMMIT, work over any query and in any transaction. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'
import { useCluster, whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

async function connect(base: string, user = 'app') {
  const url = new URL(base)
  if (user === 'app') url.username = url.password = user
  const client = new Client({ connectionString: url.href })
  client.on('error', () => undefined)
  await client.connect()
  /** Returns the first column of all rows, separated by commas. */
  const column = async (text: string, values: unknown[] = []): Promise<string> =>
    (await client.query<unknown[]>({ text, values, rowMode: 'array' })).rows.map(([first]) => String(first)).join()
  const run = async (...statements: string[]): Promise<void> => {
    for (const sql of statements) await client.query(sql)
  }
  return { client, column, run, [Symbol.asyncDispose]: () => client.end() }
}

/** The session must be able to run statements while the journal is stopped. */
const onNode = (number: number, user?: string) =>
  connect(`${bench.cluster().urlOf(number)}?options=-c%20allwrite.consistency%3Deventual`, user)
const cursors = 'SELECT name FROM pg_cursors WHERE is_holdable ORDER BY 1'
const hold = (query: string, name = 'c'): string => `DECLARE ${name} CURSOR WITH HOLD FOR ${query}`

/** Returns the logged values, which must be the same on all nodes, and deletes them. */
async function takeLog(): Promise<string> {
  await assertAllEqual(bench.cluster())
  const logged = await bench.everywhere("SELECT coalesce(string_agg(n::text, ',' ORDER BY n), '') FROM log")
  await bench.setUp('DELETE FROM log')
  return logged
}

const waitsOnN1 = (condition: string): Promise<unknown> =>
  until(condition, async () => {
    const { rowCount } = await (
      await bench.on(1)
    ).query(`SELECT FROM pg_stat_activity WHERE usename = 'app' AND ${condition}`)
    return rowCount === 1
  })

test('a cursor is held over a view, row security and functions, and reading adds no record', { skip }, async () => {
  await bench.setUp(`CREATE ROLE app LOGIN PASSWORD 'app'; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app;
    CREATE TABLE item (id int PRIMARY KEY, v int DEFAULT 0); INSERT INTO item SELECT generate_series(1, 3);
    CREATE TABLE log (n int PRIMARY KEY);
    CREATE TABLE note (n int REFERENCES log DEFERRABLE INITIALLY DEFERRED);
    CREATE VIEW shown AS SELECT id FROM item;
    CREATE TABLE own AS SELECT generate_series(1, 5) AS id;
    ALTER TABLE own ENABLE ROW LEVEL SECURITY; CREATE POLICY low ON own USING (id <= 3);
    CREATE FUNCTION run(command text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE command; RETURN 1; END';
    CREATE FUNCTION logged(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO log VALUES (n) RETURNING n';
    CREATE FUNCTION same(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN n; END'`)
  await using direct = await onNode(1)
  await using pooled = await connect(bench.cluster().url)
  await direct.run('CREATE TEMPORARY VIEW mine AS SELECT same(id) AS id FROM item')
  const read = async (session: typeof direct, ...sources: string[]): Promise<void> => {
    for (const source of sources) {
      await session.column(hold(`SELECT same(id) FROM ${source} WHERE id > $1 ORDER BY 1`), [0])
      assert.equal(await session.column(cursors), 'c')
      assert.equal(await session.column('FETCH ALL c'), '1,2,3')
      await session.run('CLOSE c')
    }
  }
  await read(pooled, 'shown', 'own')
  await whileStopped(bench.cluster().journalPid(), () => read(direct, 'shown', 'own', 'mine'))
  await direct.run('BEGIN READ ONLY', hold('SELECT id FROM shown ORDER BY 1'), 'COMMIT')
  assert.equal(await direct.column('FETCH ALL c'), '1,2,3')
})

test('the writes of a cursor’s query are replicated, wherever the cursor is declared', { skip }, async () => {
  const query = 'SELECT logged(id) FROM (SELECT id FROM item ORDER BY 1) i'
  const declare = `$q$${hold(query)}$q$`
  const ways = [
    [hold(query)],
    ['BEGIN ISOLATION LEVEL SERIALIZABLE', 'UPDATE item SET v = v + 1', hold(query), 'COMMIT AND CHAIN', 'ROLLBACK'],
    [`SELECT run(${declare})`],
    [hold(`SELECT run(${declare}) + run('SET CONSTRAINTS ALL IMMEDIATE')`, 'outermost'), 'CLOSE outermost'],
    [`DO $$ BEGIN COMMIT; EXECUTE ${declare}; COMMIT; UPDATE item SET v = 0; END $$`],
    [`DO $$ BEGIN COMMIT; EXECUTE ${declare}; END $$`],
  ]
  for (const url of [bench.cluster().urlOf(1), bench.cluster().url]) {
    await using session = await connect(url)
    for (const statements of ways) {
      await session.run(...statements)
      assert.equal(await session.column(cursors), 'c', statements.join('; '))
      assert.equal(await session.column('FETCH ALL c'), '1,2,3')
      await session.run('CLOSE c')
      assert.equal(await takeLog(), '1,2,3', statements.join('; '))
    }
  }
})

test('DDL and large objects are replicated from before a cursor and from inside its query', { skip }, async () => {
  await using session = await onNode(1, 'postgres')
  await session.run('BEGIN', "SELECT lo_from_bytea(70001, 'a')", 'CREATE TABLE earlier AS SELECT 1 AS n')
  await session.run(hold("SELECT lo_from_bytea(70002, 'b'), run('CREATE TABLE later AS SELECT 2 AS n')"), 'COMMIT')
  assert.equal(await session.column('FETCH ALL c'), '70002')
  await assertAllEqual(bench.cluster())
  const all = "SELECT concat(encode(lo_get(70001) || lo_get(70002), 'escape'), e.n, l.n) FROM earlier e, later l"
  assert.equal(await bench.everywhere(all), 'ab12')
})

test('a cursor keeps its position and its snapshot over a COMMIT that writes', { skip }, async () => {
  await using session = await connect(bench.cluster().url)
  await session.run(
    'BEGIN',
    'INSERT INTO log VALUES (1), (2)',
    'DECLARE c SCROLL CURSOR WITH HOLD FOR SELECT n FROM log ORDER BY 1',
  )
  assert.equal(await session.column('FETCH 1 c'), '1')
  await session.run('INSERT INTO log VALUES (3)', 'COMMIT')
  assert.equal(await session.column('FETCH ALL c'), '2')
  assert.equal(await session.column('FETCH BACKWARD ALL c'), '2,1')
  assert.equal(await takeLog(), '1,2,3')
})

test(
  'if a cursor’s query or a constraint on its writes fails, nothing commits and no cursor is left',
  { skip },
  async () => {
    await using session = await onNode(1)
    const failures = { '22012': 'SELECT 1 / (id - 3) FROM item', '23503': "SELECT run('INSERT INTO note VALUES (99)')" }
    for (const [code, query] of Object.entries(failures)) {
      await session.run('BEGIN', 'INSERT INTO log VALUES (1)', hold('SELECT 1', 'good'), hold(query))
      await assert.rejects(session.run('COMMIT'), { code })
      assert.equal(await session.column(cursors), '')
      const inProcedure = `DO $$ BEGIN COMMIT; INSERT INTO log VALUES (1); EXECUTE $q$${hold(query)}$q$; END $$`
      await assert.rejects(session.run(inProcedure), { code })
      assert.equal(await session.column(cursors), '')
    }
    assert.equal(await takeLog(), '')
    // A deferred constraint is checked after the query.
    await session.run(hold("SELECT run('INSERT INTO note VALUES (5)'), logged(5)"), 'DELETE FROM note')
    assert.equal(await takeLog(), '5')
  },
)

test(
  'other transactions commit while a cursor’s query runs, and a conflict with them is detected',
  { skip },
  async () => {
    await using blocker = await onNode(1, 'postgres')
    await using session = await onNode(1)
    for (const [rival, outcome, log] of [
      [2, 'ok', '1,2,3'],
      [1, '40001', '1,3'],
    ] as const) {
      await blocker.run('SELECT allwrite.raw_pg_advisory_lock(7)')
      await session.run('BEGIN', 'INSERT INTO log VALUES (1)', hold("SELECT run('SELECT pg_advisory_xact_lock(7)')"))
      await session.run("SET LOCAL allwrite.advisory_locks = 'node'")
      const committing = outcomeOf(session.client.query('COMMIT'))
      await waitsOnN1("wait_event = 'advisory'")
      await (await bench.on(2)).query('INSERT INTO log VALUES ($1)', [rival])
      await (await bench.on(1)).query("SET allwrite.consistency = 'cluster'; INSERT INTO log VALUES (3)")
      await blocker.run('SELECT pg_advisory_unlock(7)')
      assert.equal(await committing, outcome)
      assert.equal(await session.column(cursors), outcome === 'ok' ? 'c' : '')
      await session.run('CLOSE ALL')
      assert.equal(await takeLog(), log)
    }
  },
)

test('if the transaction fails certification, its cursor is closed', { skip }, async () => {
  await using session = await onNode(1)
  await session.run('BEGIN ISOLATION LEVEL SERIALIZABLE', 'SELECT * FROM item', hold('SELECT logged(1)'))
  await (await bench.on(2)).query('UPDATE item SET v = v + 1')
  await assert.rejects(session.run('COMMIT'), { code: '40001' })
  assert.equal(await session.column(cursors), '')
  assert.equal(await takeLog(), '')
})

test(
  'if the transaction is rolled back locally and then applied from the journal, its cursor survives',
  { skip },
  async () => {
    await using session = await onNode(1)
    await using admin = await onNode(1, 'postgres')
    await admin.run("SET allwrite.process_ids = 'node'")
    const pid = await session.column('SELECT allwrite.raw_pg_backend_pid()')
    await session.run('BEGIN', 'INSERT INTO log VALUES (1), (2)', hold('SELECT n FROM log ORDER BY 1'))
    const isIn = (condition: string) => async () =>
      (await admin.column(`SELECT count(*) FROM pg_stat_get_activity(${pid}) WHERE ${condition}`)) === '1'
    const { committing } = await whileStopped(bench.cluster().journalPid(), async () => {
      const outcome = outcomeOf(session.client.query('COMMIT'))
      // The upcall before the capture waits only for a moment, and the one after it until the journal responds.
      await until('the COMMIT has paused', isIn("wait_event = 'advisory' AND query_start < now() - interval '2 s'"))
      await admin.run(`SELECT allwrite.raw_pg_cancel_backend(${pid})`)
      await until('the COMMIT has failed', isIn("state = 'idle'"))
      return { committing: outcome }
    })
    assert.equal(await committing, 'ok')
    assert.equal(await session.column('FETCH ALL c'), '1,2')
    assert.equal(await takeLog(), '1,2')
  },
)

test('the pool does not replay a transaction that has fetched from an earlier cursor', { skip }, async () => {
  await using session = await connect(bench.cluster().url, 'postgres')
  await session.run(hold('SELECT generate_series(1, 9)'), 'BEGIN', 'MOVE 2 c', 'UPDATE item SET v = v + 1')
  const other = await bench.on(3 - Number(await session.column('SELECT node FROM allwrite.node')))
  await other.query('UPDATE item SET v = v + 1')
  await assert.rejects(session.run('COMMIT'), { code: '40001' })
  assert.equal(await session.column('FETCH 1 c'), '3')
})

test('a cursor whose query closes all cursors cannot make its transaction commit uncaptured', { skip }, async () => {
  await using session = await onNode(1)
  // PostgreSQL runs cursors in the order of their names' hashes. The lower bits of these hashes are zero.
  const nameWith = (zeroBits: number): Promise<string> =>
    session.column(
      `SELECT n FROM (SELECT 'c' || generate_series(1, 9e6::int) AS n) names WHERE hashtext(n) & $1 = 0 LIMIT 1`,
      [2 ** zeroBits - 1],
    )
  const commit = async (name: string, n: number): Promise<string> => {
    await session.run('BEGIN', `INSERT INTO log VALUES (${n})`, hold(`SELECT run('CLOSE ALL')`, name))
    const outcome = await outcomeOf(session.client.query('COMMIT'))
    await session.run('CLOSE ALL')
    return outcome
  }
  assert.equal(await commit('c', 1), 'ok')
  assert.equal(await commit(await nameWith(8), 2), 'ok')
  assert.equal(await commit(await nameWith(17), 3), '0A000')
  assert.equal(await takeLog(), '1,2')
})
