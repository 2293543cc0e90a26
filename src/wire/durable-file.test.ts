import { deepEqual, equal, rejects } from 'node:assert/strict'
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { replaceFile, replaceFileSync } from './durable-file.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-durable-'))
after(() => rmSync(root, { recursive: true, force: true }))

function createOldFile(): { dir: string; path: string } {
  const dir = mkdtempSync(join(root, 'case-'))
  writeFileSync(join(dir, 'file'), 'old', { mode: 0o644 })
  return { dir, path: join(dir, 'file') }
}

const variants: readonly ((...args: Parameters<typeof replaceFile>) => Promise<void> | void)[] = [
  replaceFile,
  replaceFileSync,
]

for (const replace of variants) {
  test(`${replace.name} keeps the old content until the new one is complete, and makes the file private`, async () => {
    const { dir, path } = createOldFile()
    const seen: string[] = []
    await replace(path, 'new', {
      beforeRename: (temporary) => void seen.push(readFileSync(path, 'utf8'), readFileSync(temporary, 'utf8')),
    })
    deepEqual([...seen, readFileSync(path, 'utf8')], ['old', 'new', 'new'])
    equal(statSync(path).mode & 0o777, 0o600)
    deepEqual(readdirSync(dir), ['file'])
  })

  test(`if ${replace.name} fails, the old content stays and no temporary file is left`, async () => {
    const { dir, path } = createOldFile()
    const beforeRename = (): never => {
      throw new Error('disk full')
    }
    await rejects(async () => replace(path, 'new', { beforeRename }), /disk full/)
    equal(readFileSync(path, 'utf8'), 'old')
    deepEqual(readdirSync(dir), ['file'])
  })

  test(`${replace.name} discards a leftover temporary file instead of writing through it`, async () => {
    const { dir, path } = createOldFile()
    const [temporary, other] = [join(dir, 'temporary'), join(dir, 'other')]
    symlinkSync(path, temporary)
    await replace(other, 'new', { temporary })
    deepEqual([readFileSync(path, 'utf8'), readFileSync(other, 'utf8')], ['old', 'new'])
  })
}
