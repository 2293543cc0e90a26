/** What npm installs outside of a checkout is a whole product. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { inFolder, root, succeed, tryPackage } from './installed.ts'

test('a package made by npm pack is installed, starts a cluster, and answers SQL', () =>
  inFolder(async (folder) => {
    // Compiled already: this file was.
    const words = ['pack', '--ignore-scripts', '--silent', '--pack-destination', folder]
    const file = (await succeed('npm', words, root)).trim()
    assert.match(file, /^allwrite-.*\.tgz$/)
    await tryPackage(folder, join(folder, file))
  }))
