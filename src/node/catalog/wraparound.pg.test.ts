/** Schema `allwrite` on servers whose transaction ids and OIDs wrap around during the test. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { createWaivers } from '../apply/sql-applier/waivers.ts'
import { replicateTransaction, startPair, transact, type TestNode, type TestPair } from './testing/server-pair.ts'

const epoch = 2 ** 32

let pair: TestPair
let origin: TestNode
let other: TestNode

before(async () => {
  pair = await startPair({ xid: epoch - 200, oid: epoch - 4000 })
  ;[origin, other] = pair.nodes
  for (const { agent } of pair.nodes) await agent.query('SELECT allwrite.scan_reused_xids()')
})
after(() => pair.close())

const everywhere = async (...statements: string[]): Promise<void> =>
  replicateTransaction(origin, await transact(origin.user, statements), other)

const numberOf = async ({ agent }: TestNode, sql: string): Promise<number> =>
  Number((await agent.query<{ value: string }>(`SELECT (${sql})::text AS value`)).rows[0]?.value)

const relationsOf = async ({ agent }: TestNode): Promise<unknown> =>
  (await agent.query(`SELECT oid, relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1`)).rows

/** Consumes transaction ids until `xid` is the next one. */
const advanceTo = async ({ agent }: TestNode, xid: number): Promise<void> => {
  await agent.query(`DO $$ BEGIN WHILE pg_current_xact_id() < '${xid - 1}' LOOP COMMIT; END LOOP; END $$`)
}

test('DDL and triggers work while frozen catalog rows appear to be in the future', async () => {
  await everywhere(
    'CREATE TABLE t (id int PRIMARY KEY)',
    'CREATE FUNCTION noop() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$',
    'CREATE TRIGGER noop BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION noop()',
  )
  await transact(origin.bob, ['CREATE TEMP TABLE scratch (a int)'])
  await transact(origin.user, ['INSERT INTO t VALUES (1)'])
})

test('relations get the same names and OIDs on both nodes before, across and after OID wraparound', async () => {
  const remaining = epoch - (await numberOf(origin, 'allwrite.consume_oids(1)'))
  assert.ok(remaining > 210 && remaining < 4000)
  // The command begins in the last block but one, skips 16 OIDs as a later command of its transaction, takes 250 and straddles the wraparound.
  await origin.agent.query('SELECT allwrite.use_oid_blocks(6)')
  const columns = Array.from({ length: 80 }, (_, i) => `c${i} int NOT NULL UNIQUE`).join(', ')
  await everywhere(
    `SELECT set_config('allwrite.led_oids', '{}', true), allwrite.consume_oids(${remaining - 210})`,
    `CREATE TABLE across (id serial PRIMARY KEY, ${columns})`,
  )
  assert.ok((await numberOf(origin, `'public.across'::regclass::oid`)) > epoch - 210)
  assert.ok((await numberOf(origin, `'public.across_c79_key'::regclass::oid`)) < 2 ** 31)
  await everywhere('CREATE TABLE later (id serial PRIMARY KEY)')
  await everywhere('ALTER TABLE t ADD mail text UNIQUE', 'ALTER TABLE later ADD UNIQUE (id)')
  assert.deepEqual(await relationsOf(other), await relationsOf(origin))
})

test('own_write recognizes subtransactions on both sides of the epoch boundary, and no frozen row', async () => {
  const { agent } = origin
  // initdb used the first ids of an epoch. This test does not look at its rows.
  await agent.query(`DELETE FROM allwrite.reused_xid WHERE xid < '${epoch + 10}'`)
  await advanceTo(origin, epoch - 2)
  await agent.query('BEGIN; CREATE TEMP TABLE written (a int)')
  for (let i = 0; i < 3; i++) await agent.query('SAVEPOINT s; INSERT INTO written VALUES (1); RELEASE s')
  const own = await agent.query('SELECT xmin::text FROM written WHERE allwrite.own_write(xmin)')
  assert.deepEqual(own.rows, [{ xmin: String(epoch - 1) }, { xmin: '3' }, { xmin: '4' }])
  assert.equal(await numberOf(origin, 'SELECT count(*) FROM pg_proc WHERE allwrite.own_write(xmin) AND oid > 16383'), 0)
  await agent.query('ROLLBACK')
})

test('a transaction that gets the id of a frozen catalog row fails with 40001, and its first retry commits', async () => {
  const frozen = await numberOf(origin, `SELECT xmin FROM pg_event_trigger WHERE evtname = 'allwrite_login'`)
  // As if a migration had followed the installation.
  await origin.agent.query(
    `INSERT INTO allwrite.reused_xid SELECT (${epoch + frozen} + i)::text::xid8 FROM generate_series(1, 500) i ON CONFLICT DO NOTHING`,
  )
  await advanceTo(origin, epoch + frozen)
  const statements = ['INSERT INTO t VALUES (2)', 'COMMENT ON TABLE t IS NULL', 'ALTER TABLE t ADD retried int']
  const error: unknown = await transact(origin.user, statements).catch((thrown: unknown) => thrown)
  assert.equal((error as { code?: string }).code, '40001')
  await everywhere(...statements)

  // A replay is retried as often as it takes, with all its checks.
  const waivers = createWaivers()
  assert.deepEqual([waivers.add(error), waivers.add(error), waivers.waived.size], [true, true, 0])

  await everywhere('CREATE TABLE second_epoch (id serial PRIMARY KEY)')
  assert.deepEqual(await relationsOf(other), await relationsOf(origin))
})
