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
