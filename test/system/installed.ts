/**
 * Helpers for testing the package as npm installs it, outside a checkout.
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

/** Runs a program that must succeed, and returns its standard output. */
export const runSuccessfully = async (program: string, words: readonly string[], cwd: string): Promise<string> => {
  const { code, stdout, stderr } = await run(program, words, { cwd })
  assert.equal(code, 0, `${program} ${words.join(' ')}\n${stderr}\n${stdout}`)
  return stdout
}

/** Runs `use` with a temporary directory, and removes the directory afterwards. */
export const withTempDirectory = async (use: (folder: string) => Promise<void>): Promise<void> => {
  const folder = mkdtempSync(join(tmpdir(), 'allwrite-package-'))
  chmodSync(folder, 0o755) // the servers run as another user when we are root
  try {
    await use(folder)
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Installs an npm package specifier into a directory, and checks that a cluster started from it answers SQL. */
export const smokeTestPackage = async (folder: string, what: string): Promise<void> => {
  await runSuccessfully(
    'npm',
    ['install', '--prefix', folder, '--prefer-offline', '--no-audit', '--no-fund', what],
    folder,
  )
  await using cluster = await startCluster({ nodes: 2, bin: join(folder, 'node_modules', '.bin', 'allwrite') })
  const { hostname, port } = new URL(cluster.url)
  const consolePage = await fetch(`http://${hostname}:${Number(port) + 3}/console/`)
  assert.match(await consolePage.text(), /\/console\/assets\/.*\.js/, 'the web console is prebuilt')
  const [writer, reader] = [await cluster.connect(1), await cluster.connect(2)]
  try {
    await writer.query('create table greeting as select 1 as id')
    await reader.query("set allwrite.consistency to 'cluster'")
    assert.deepEqual((await reader.query('select id from greeting')).rows, [{ id: 1 }])
  } finally {
    await Promise.all([writer.end(), reader.end()])
  }
}
