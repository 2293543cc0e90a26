import assert from 'node:assert/strict'
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { exportPrefix, linesOf, readDataMessages, type ExportedRows } from './bulk-loads.ts'
import { parseCopyRows } from './copy-text.ts'

const dir = mkdtempSync(join(tmpdir(), 'bulk-loads-'))
after(() => rmSync(dir, { recursive: true }))

const exported = (content: string): ExportedRows => {
  const file = join(dir, `${exportPrefix}1`)
  writeFileSync(file, content)
  const load = {
    schema: 's',
    name: 't',
    columns: ['v'],
    settings: {},
    existing: false,
    generated: false,
    freeze: false,
  }
  return { load, file, bytes: Buffer.byteLength(content), rows: content.split('\n').length - 1 }
}

const parse = (lines: string, columns: number): (string | null)[][] =>
  [...parseCopyRows(Buffer.from(lines), columns)].map((row) => row.map((value) => value?.toString() ?? null))

test('the messages of a load hold the whole file in whole lines, even if a line is longer than a piece', () => {
  const content = `${'é-short\n'.repeat(100_000)}${'x'.repeat(700_000)}\n\nlast\n`
  const pieces = [...readDataMessages(exported(content))].map((message) => linesOf(message).toString())
  assert.equal(pieces.join(''), content)
  assert.ok(pieces.length > 3)
  assert.ok(pieces.every((piece) => piece.endsWith('\n')))
})

test('a missing or truncated file fails the transaction instead of losing rows', () => {
  const rows = exported('a\nb\n')
  assert.throws(() => [...readDataMessages({ ...rows, bytes: 6 })], { sqlState: '40001' })
  assert.throws(() => [...readDataMessages({ ...rows, file: `${rows.file}.gone` })], { sqlState: '40001' })
})

test('the agent reads no file other than an exported one', () => {
  const rows = exported('a\n')
  const [other, link] = [join(dir, 'other'), `${rows.file}.link`]
  writeFileSync(other, 'b\n')
  symlinkSync(other, link)
  for (const file of [other, link]) assert.throws(() => [...readDataMessages({ ...rows, file })], { sqlState: '40001' })
})

test('COPY text is parsed into the stored values, and NULL differs from its own spelling', () => {
  assert.deepEqual(parse('\\N\t\\\\N\t\na\\tb\\nc\\\\\t\\b\\f\\r\\v\tN\n', 3), [
    [null, '\\N', ''],
    ['a\tb\nc\\', '\b\f\r\v', 'N'],
  ])
  assert.deepEqual(parse('\n\n', 1), [[''], ['']])
  assert.deepEqual(parse('\n\n', 0), [[], []])
})

test('a row that is incomplete or has another number of columns is an error', () => {
  for (const lines of ['a\tb', 'a\n', 'a\tb\tc\n', 'a\t'])
    assert.throws(() => parse(lines, 2), { code: 'journal_corrupt' })
})
