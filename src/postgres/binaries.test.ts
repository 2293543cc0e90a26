import { equal, match, ok, rejects } from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { AllwriteError } from '../core/errors.ts'
import { locateBinaries } from './binaries.ts'
import { createTestDirectory } from './testing/test-directory.ts'

function fakeServer(folder: string, answer: string): void {
  for (const name of ['postgres', 'initdb']) {
    writeFileSync(join(folder, name), `#!/bin/sh\necho '${answer}'\n`, { mode: 0o755 })
  }
}

const configuration = (words: RegExp) => (error: unknown) => {
  ok(error instanceof AllwriteError)
  equal(error.code, 'configuration')
  match(error.message, words)
  ok(error.hint, 'the error has a hint')
  return true
}

test('the PostgreSQL that Allwrite provides is found and runs', async () => {
  const { major, version, postgres } = await locateBinaries()
  equal(major, 18)
  match(version, /^18\./)
  ok(postgres.startsWith('/'))
})

test('the user’s own binaries are used if they have the supported major version', async () => {
  using folder = createTestDirectory()
  fakeServer(folder.path, 'postgres (PostgreSQL) 18.1 (Debian 18.1-1)')
  equal((await locateBinaries(folder.path)).major, 18)
})

test('an older PostgreSQL is rejected, and the error names its version', async () => {
  using folder = createTestDirectory()
  fakeServer(folder.path, 'postgres (PostgreSQL) 16.2')
  await rejects(locateBinaries(folder.path), configuration(/16\.2 is too old/))
})

test('a newer major version, which was never tested, is rejected', async () => {
  using folder = createTestDirectory()
  for (const version of ['19.0', '19beta1']) {
    fakeServer(folder.path, `postgres (PostgreSQL) ${version}`)
    await rejects(locateBinaries(folder.path), configuration(/is too new/))
  }
})

test('a directory without PostgreSQL binaries is rejected, and the error names the path', async () => {
  using folder = createTestDirectory()
  await rejects(locateBinaries(folder.path), configuration(/cannot execute ".*postgres"/))
})
