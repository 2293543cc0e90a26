/**
 * The product as npm installs it outside of a checkout.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { startCluster } from '#testing/cluster.ts'
import { run } from '#testing/tools.ts'

/** The checkout: this file is compiled to dist/test/system/. */
export const root = fileURLToPath(new URL('../../..', import.meta.url))

/** Runs a program to its end, and returns what it printed. */
export const succeed = async (program: string, words: readonly string[], cwd: string): Promise<string> => {
  const { code, stdout, stderr } = await run(program, words, { cwd })
  assert.equal(code, 0, `${program} ${words.join(' ')}\n${stderr}\n${stdout}`)
  return stdout
}

/** A folder for as long as `use` runs. */
export const inFolder = async (use: (folder: string) => Promise<void>): Promise<void> => {
  const folder = mkdtempSync(join(tmpdir(), 'allwrite-package-'))
  chmodSync(folder, 0o755) // the servers run as another user when we are root
  try {
    await use(folder)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Installs what npm takes for a package into a folder; a cluster of it answers SQL. */
export const tryPackage = async (folder: string, what: string): Promise<void> => {
  await succeed('npm', ['install', '--prefix', folder, '--prefer-offline', '--no-audit', '--no-fund', what], folder)
  await using cluster = await startCluster({ nodes: 2, bin: join(folder, 'node_modules', '.bin', 'allwrite') })
  const [writer, reader] = [await cluster.connect(1), await cluster.connect(2)]
  try {
    await writer.query('create table greeting as select 1 as id')
    await reader.query("set allwrite.consistency to 'cluster'")
    assert.deepEqual((await reader.query('select id from greeting')).rows, [{ id: 1 }])
  } finally {
    await Promise.all([writer.end(), reader.end()])
  }
}
