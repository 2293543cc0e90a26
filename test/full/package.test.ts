/** The npm package is a complete product when it is installed outside a checkout. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { withTempDirectory, root, runSuccessfully, smokeTestPackage } from '../system/installed.ts'

test('a package made by npm pack is installed, starts a cluster, and answers SQL', () =>
  withTempDirectory(async (folder) => {
    // Skip the build scripts. The code is already compiled, since this test is running.
    const words = ['pack', '--ignore-scripts', '--silent', '--pack-destination', folder]
    const file = (await runSuccessfully('npm', words, root)).trim()
    assert.match(file, /^allwrite-.*\.tgz$/)
    await smokeTestPackage(folder, join(folder, file))
  }))
