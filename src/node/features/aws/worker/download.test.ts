import assert from 'node:assert/strict'
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { gzipSync } from 'node:zlib'
import { saveObject } from './download.ts'

test('gzip is detected across chunks, and the size limit applies after decompression', async (context) => {
  const dir = await mkdtemp(join(tmpdir(), 'allwrite-download-'))
  context.after(() => rm(dir, { recursive: true }))
  const file = join(dir, 'object')
  await writeFile(file, '')
  const text = 'x'.repeat(1000)
  const stored = gzipSync(text)
  const body = () => Readable.from([stored.subarray(0, 1), stored.subarray(1)])
  assert.equal(await saveObject(body(), file, 1000), stored.length)
  assert.equal(await readFile(file, 'utf8'), text)
  await assert.rejects(saveObject(body(), file, 999), { sqlState: '54000' })
})
