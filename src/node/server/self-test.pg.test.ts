// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { testServerBuild } from './self-test.ts'
import { startTestServer } from './testing/server.ts'

test('each server build is tested once, and one that breaks a catalog edit is rejected at every start', async (t) => {
  await using server = await startTestServer()
  const dataDir = mkdtempSync(join(tmpdir(), 'tested-'))
  t.after(() => rmSync(dataDir, { recursive: true }))
  const admin = await server.connect()
  await admin.query('SET session_replication_role = replica')
  await testServerBuild(admin, dataDir)

  // Loses the column in which PostgreSQL 18.7 keeps the version of a row type.
  await admin.query(`DO $$ BEGIN EXECUTE replace(pg_get_functiondef('allwrite.shadow_row_types'::regproc),
    'INSERT INTO pg_attribute', 'attribute.attoptions := NULL; INSERT INTO pg_attribute'); END $$`)
  await testServerBuild(admin, dataDir, () => assert.fail('the same build is not tested again'))

  const file = join(dataDir, 'allwrite.tested')
  writeFileSync(file, readFileSync(file, 'utf8').replace('PostgreSQL 18', 'PostgreSQL 17'))
  const detail = /^The self-test ".* shadow relation" failed on PostgreSQL 18.*other attributes/
  for (const start of ['first', 'second'])
    await assert.rejects(testServerBuild(admin, dataDir), { code: 'configuration', detail }, start)
})
