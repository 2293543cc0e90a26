import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { createInspector } from './inspector.ts'
import { finishPrepared, preparedName } from './prepared-transactions.ts'
import { queryOf } from './server.ts'
import { startTestServer, type TestServer } from './testing/server.ts'

let bed: TestServer
before(async () => void (bed = await startTestServer()))
after(() => bed[Symbol.asyncDispose]())

const begin = async () => {
  const query = queryOf(await bed.connect())
  await query('BEGIN')
  const [row] = await query('SELECT allwrite.raw_pg_backend_pid() AS pid, allwrite.raw_pg_current_xact_id() AS xid')
  const [pid, xid] = [Number(row?.['pid']), BigInt(row?.['xid'] ?? '')]
  return { query, pid, xid, prepare: () => query(`PREPARE TRANSACTION ${preparedName(pid, xid)}`) }
}

test(
  'a prepared transaction that blocks an apply is reported as the backend that prepared it',
  { timeout: 60_000 },
  async () => {
    const [holder, waiter, admin] = [await begin(), await begin(), queryOf(await bed.connect())]
    await holder.query('LOCK allwrite.read_probe')
    await holder.prepare()
    const waiting = waiter.query('LOCK allwrite.read_probe')
    let blockers: readonly number[] = []
    while (blockers.length === 0) blockers = await createInspector(admin).blockersOf([waiter.pid])
    assert.deepEqual(blockers, [holder.pid])
    assert.equal(await finishPrepared(admin, holder.pid, holder.xid, false), false)
    await waiting
  },
)

test('a rollback waits for a PREPARE that is still running', async () => {
  const [late, admin] = [await begin(), queryOf(await bed.connect())]
  const finished = finishPrepared(admin, late.pid, late.xid, false)
  for (let i = 0; i < 3; i++) await admin('SELECT')
  await late.prepare()
  assert.equal(await finished, false)
  assert.deepEqual(await admin('TABLE pg_prepared_xacts'), [])
})

test('a start rolls back a prepared transaction, also in a database that allows no connections', async () => {
  const admin = await bed.connect()
  await admin.query('CREATE DATABASE closed')
  const client = await bed.server.connectSpare('test', 'closed')
  await admin.query('ALTER DATABASE closed ALLOW_CONNECTIONS false')
  await client.query(`BEGIN; PREPARE TRANSACTION ${preparedName(1, 1n)}`)
  await client.end()
  await bed.crash()
  const query = queryOf(await bed.connect())
  assert.deepEqual(await query('TABLE pg_prepared_xacts'), [])
  assert.deepEqual(await query(`SELECT datallowconn FROM pg_database WHERE datname = 'closed'`), [
    { datallowconn: 'f' },
  ])
})
