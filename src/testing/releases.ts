/**
 * Earlier releases, built from this repository's history. A build takes about a minute and never changes, so all checkouts
 * of a user share one cache, `$XDG_CACHE_HOME/allwrite-releases`. Deleting it is safe.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { chmodSync, cpSync, existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, symlinkSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { run } from './tools.ts'

/** The checkout: this file is compiled to dist/testing/. */
const checkout = fileURLToPath(new URL('../..', import.meta.url))

/** Root's servers run as another user, who must be able to read the PostgreSQL binaries in a build's `node_modules`. */
const userCache = process.getuid?.() === 0 ? '/var/cache' : join(homedir(), '.cache')
const cache = join(process.env['XDG_CACHE_HOME'] ?? userCache, 'allwrite-releases')

/** For node:test's `skip`: returns a reason if the checkout lacks the commit, as a shallow clone does. */
export const needsRelease = (commit: string): string | false =>
  spawnSync('git', ['cat-file', '-e', `${commit}^{commit}`], { cwd: checkout }).status !== 0 &&
  `missing: commit ${commit} in git's history`

/** Builds the release unless it is cached, and returns the path of its `bin/allwrite`. */
export async function buildRelease(commit: string): Promise<string> {
  const folder = join(cache, commit)
  const bin = join(folder, 'bin/allwrite')
  if (existsSync(bin)) return bin
  mkdirSync(cache, { recursive: true })
  const partial = mkdtempSync(`${folder}.partial-`)
  try {
    chmodSync(partial, 0o755)
    const archive = join(partial, 'release.tar')
    await runStep('git', ['archive', '--output', archive, commit], checkout)
    await runStep('tar', ['-xf', archive], partial)
    await runStep('npm', ['ci', '--no-audit', '--no-fund'], partial)
    // Another test file may have built the same release in the meantime.
    if (!existsSync(bin)) renameSync(partial, folder)
  } finally {
    rmSync(partial, { recursive: true, force: true })
  }
  return bin
}

/** Copies this checkout's build to `folder`, where it counts as another installation. Returns its `bin/allwrite`. */
export function installCopy(folder: string): string {
  for (const part of ['bin', 'dist/main', 'dist/console/web', 'src/node', 'package.json'])
    cpSync(join(checkout, part), join(folder, part), { recursive: true })
  symlinkSync(join(checkout, 'node_modules'), join(folder, 'node_modules'))
  return join(folder, 'bin/allwrite')
}

async function runStep(program: string, words: readonly string[], cwd: string): Promise<void> {
  const { code, stdout, stderr } = await run(program, words, { cwd })
  assert.equal(code, 0, `${program} ${words.join(' ')}\n${stderr}\n${stdout}`)
}
