// test:full only: it starts a server several times.
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import pg from 'pg'
import { nodeId } from '../../core/ids.ts'
import { initDatabase, locateBinaries, runtimeDir, startPostgres, type StopMode } from '../../postgres/index.ts'
import { ageDataDir } from '../../postgres/testing/age-data-dir.ts'
import { createTestDirectory } from '../../postgres/testing/test-directory.ts'
import { separateRowIdentifiers } from './row-identifiers.ts'

const folder = createTestDirectory()
const [dataDir, socketDir] = [join(folder.path, 'pgdata'), runtimeDir(folder.path)]
const password = 'not a secret'
const binaries = await locateBinaries()

before(() => initDatabase({ binaries, dataDir, password, fsync: false }))
after(() => {
  folder[Symbol.dispose]()
  rmSync(socketDir, { recursive: true, force: true })
})

/** Starts the server, runs the SQL, stops the server, and returns the ID of one more transaction. */
async function nextXid(sql = '', mode: StopMode = 'fast'): Promise<number> {
  const settings = { fsync: 'off', autovacuum: 'off', wal_level: 'logical' }
  const logFile = join(folder.path, 'log')
  const server = await startPostgres({ binaries, dataDir, socketDir, port: 5432, settings, logFile })
  const client = new pg.Client({ host: socketDir, port: 5432, user: 'allwrite', password, database: 'postgres' })
  try {
    await client.connect()
    await client.query(sql)
    return Number((await client.query('select txid_current() as id')).rows[0].id)
  } finally {
    await client.end()
    await server.stop(mode)
  }
}

const separate = (node: number): Promise<void> => separateRowIdentifiers(binaries, dataDir, nodeId(node))

const isSkip = (from: number, to: number) => to - from > 2 ** 20
const needsRow = `do $$ begin assert (select count(*) from kept) = 1; end $$`

test('a copy skips transaction IDs once and keeps its rows', async () => {
  const first = await nextXid('create table kept as select 1')
  await separate(1)
  const second = await nextXid(needsRow)
  assert.ok(isSkip(first, second))
  await separate(1)
  assert.equal(await nextXid(), second + 1)
})

test('a server that needs its WAL keeps its IDs until a later start', async () => {
  const crashed = await nextXid('', 'immediate')
  await separate(3)
  const withSlot = await nextXid(`select pg_create_logical_replication_slot('kept', 'pgoutput')`)
  await separate(3)
  const withoutSlot = await nextXid(`select pg_drop_replication_slot('kept')`)
  await separate(3)
  const last = await nextXid(needsRow)
  assert.deepEqual(
    [isSkip(crashed, withoutSlot), withSlot < withoutSlot, isSkip(withoutSlot, last)],
    [false, true, true],
  )
})

test('a skip across the wraparound begins the next epoch', async () => {
  await ageDataDir(binaries, dataDir, { xid: 2 ** 32 - 1000 })
  await separate(4)
  assert.ok((await nextXid(needsRow)) > 2 ** 32)
})
