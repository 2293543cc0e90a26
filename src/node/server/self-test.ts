/**
 * Tests the techniques that edit PostgreSQL's catalogs, once for each build of the server. PostgreSQL does not support
 * such edits, so even a minor release can break one. For example, 18.7 began to keep the version of a row type in
 * `pg_attribute.attoptions`.
 *
 * A file in the data directory records the build that has passed, so a copy of the directory needs no second test.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { ensureOwned, serverIdentity } from '../../postgres/index.ts'
import { replaceFile } from '../../wire/durable-file.ts'
import type { SqlClient } from '../catalog/install.ts'
import { sqlFile } from '../catalog/sql-file.ts'

/** The objects of a test exist only in this schema, and only until its rollback. */
const begin = `BEGIN; SET LOCAL event_triggers = off; SET LOCAL plpgsql.check_asserts = on;
  CREATE SCHEMA "allwrite self-test"; SET LOCAL search_path = "allwrite self-test"`

/** A lost connection, a deadlock, a lack of resources, a cancel or an I/O error says nothing about the build. */
const isInconclusive = (error: Error): boolean => !('code' in error) || /^(08|40|53|57|58|E)/.test(String(error.code))

/**
 * Runs the tests of self-test.sql unless this build has passed them. Call it before the capture starts.
 * @param admin the agent's connection, with `session_replication_role = replica`
 * @param install makes the schema `allwrite` current. It is called only if the tests run.
 * @throws AllwriteError configuration if a test fails
 */
export async function testServerBuild(admin: SqlClient, dataDir: string, install?: () => Promise<void>): Promise<void> {
  const script = sqlFile('server/self-test.sql')
  const build = String((await admin.query('SELECT pg_catalog.version()')).rows[0]?.['version'])
  const passed = `${build}\n${createHash('sha256').update(script).digest('hex')}\n`
  const file = join(dataDir, 'allwrite.tested')
  if (existsSync(file) && readFileSync(file, 'utf8') === passed) return
  await install?.()
  for (const test of script.split('\n-- ### ').slice(1)) await runTest(admin, test, build)
  const beforeRename = (path: string): void => ensureOwned(path, serverIdentity())
  // A node must be able to start on a full disk. It then repeats the tests at its next start.
  await replaceFile(file, passed, { durable: false, beforeRename }).catch(() => undefined)
}

/** @param test the test's name, and then lines of SQL that raise an error if it fails */
async function runTest(admin: SqlClient, test: string, build: string): Promise<void> {
  try {
    await admin.query(`${begin};\n-- ${test}`)
  } catch (cause) {
    if (!(cause instanceof Error) || isInconclusive(cause)) throw cause
    throw new AllwriteError('configuration', 'this build of PostgreSQL is not compatible with Allwrite', {
      detail: `The self-test "${test.split('\n', 1)[0]}" failed on ${build}: ${cause.message}.`,
      hint: 'Upgrade Allwrite, or select the previous PostgreSQL binaries with --pg-bin.',
      cause,
    })
  } finally {
    await admin.query('ROLLBACK')
  }
}
