import { deepEqual, equal, ok, rejects } from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { position } from '../../core/ids.ts'
import {
  deleteMessage,
  emittedMessage,
  insertMessage,
  payloadOf,
  relationBody,
  relationMessage,
  streamAbort,
  streamStart,
  streamStop,
  truncateMessage,
} from '../../wire/pgoutput/testing/fixtures.ts'
import { createMessageJoiner, forEachMessage } from '../catalog/frames.ts'
import { noDependencies } from './dependencies.ts'
import { createDecoder, type StreamedTransaction } from './decoder.ts'
import type { RecordKeys } from './keys.ts'
import { loadParser } from '../parser/parser.ts'
import { createUploads } from '../order/uploads.ts'
import { buildWriteset } from './writeset.ts'

const capBytes = 16 * 1024 ** 3

const folder = mkdtempSync(join(tmpdir(), 'writeset-'))
after(() => rmSync(folder, { recursive: true, force: true }))

const t = relationBody('public', 't', 'd', [
  ['id', 23, true],
  ['v', 25, false],
])
const notification = relationBody('allwrite', 'notification', 'f', [
  ['channel', 25, true],
  ['payload', 25, true],
])
const statements = relationBody('allwrite', 'statements', 'd', [['entries', 25, false]])

/** Returns a captured transaction with these changes, built by the real decoder. */
const transactionOf = (changes: readonly Buffer[], rolledBack: readonly number[] = []): StreamedTransaction => {
  let captured: StreamedTransaction | undefined
  const decoder = createDecoder(
    {
      onCapture: (_message, transaction) => void (captured = transaction),
      onCommit: () => undefined,
      onGrown: () => undefined,
      onTripwire: () => undefined,
    },
    () => join(folder, 'spool'),
  )
  const feed = (message: Buffer): void => decoder.message(message, 0, message.length)
  feed(streamStart(10))
  for (const [at, message] of changes.entries()) decoder.message(message, 0, message.length, at)
  feed(streamStop())
  for (const subxid of rolledBack) feed(streamAbort(10, subxid))
  feed(emittedMessage('allwrite', 'nonce 10'))
  ok(captured)
  return captured
}

await loadParser()

/** @param onChunk receives the number of statement rows that have been parsed so far */
const build = async (transaction: StreamedTransaction, onChunk?: (parsed: number) => void) => {
  let parsed = 0
  let pauses = 0
  const seen: string[] = []
  const chunks: { transaction: number; index: number; bytes: Uint8Array }[] = []
  const keys: RecordKeys = {
    storedNames: () => undefined,
    containsNames: () => false,
    containsTid: () => false,
    row: (relation, change) => void seen.push(`${change.kind} ${relation.name}`),
    load: () => false,
    truncate: (relation) => void seen.push(`truncate ${relation.name}`),
    lockTable: () => undefined,
    lockTableWeakly: () => undefined,
    readTable: (relation) => void seen.push(`read ${relation.name}`),
    everyTable: () => undefined,
    databases: (dropped) => void seen.push(`databases ${dropped ?? ''}`),
    lockRow: () => undefined,
    setConflictScope: (reach) => void seen.push(`reaches ${reach}`),
    schema: ({ changes }) => void seen.push(`changes ${changes.join()}`),
    pack: () => Uint8Array.of(1),
  }
  try {
    const writeset = await buildWriteset(transaction, {
      keys,
      dependencies: noDependencies,
      // Each line is one statement: its LSN, then its text.
      statementsOf: (_, change) => {
        parsed += 1
        return [
          ...Buffer.from(change.new?.[0] ?? [])
            .toString()
            .matchAll(/^(\d+) (.*)$/gm),
        ].map(([, at, text = '']) => ({
          at: Number(at),
          statement: { text, role: 'r', settings: {} },
          tables: [{ schema: 'public', name: 'altered' }],
          kind: text.startsWith('CREATE') ? 'create table' : 'alter table',
          ...(text.startsWith('CREATE') ? { replaces: 600 } : {}),
          objects: ['public.altered'],
        }))
      },
      openChunks: createUploads({
        appendChunk: (number, index, bytes) => {
          chunks.push({ transaction: number, index, bytes })
          onChunk?.(parsed)
          // Leave gaps for other nodes' entries.
          return Promise.resolve(position(100 + 3 * chunks.length))
        },
        mayKeepAlive: () => false,
        space: { capBytes, segmentBytes: 0, directory: folder, freeBytes: () => Infinity },
      }).open,
      pause: () => Promise.resolve(void (pauses += 1)),
    })
    return { writeset, seen, chunks, pauses }
  } finally {
    transaction.log.dispose()
  }
}

const messagesOf = (bytes: Uint8Array): Buffer[] => {
  const got: Buffer[] = []
  forEachMessage(bytes, (message) => got.push(Buffer.from(message)))
  return got
}

test('a small transaction is stored inline, with its changes in order and keys for each', async () => {
  const { writeset, seen } = await build(
    transactionOf([
      relationMessage(500, t, 10),
      insertMessage(500, ['1', 'a'], 10),
      truncateMessage([500], 0, 10),
      deleteMessage(500, 'K', ['1', null], 10),
    ]),
  )
  deepEqual(seen, ['insert t', 'truncate t', 'delete t'])
  ok(writeset.changes.kind === 'inline')
  deepEqual(messagesOf(writeset.changes.bytes), [
    relationMessage(0, t),
    insertMessage(0, ['1', 'a']),
    truncateMessage([0], 0),
    deleteMessage(0, 'K', ['1', null]),
  ])
  deepEqual([writeset.schemaChange, writeset.empty, writeset.keys], [false, false, Uint8Array.of(1)])
})

test('the search_path and settings precede the changes, and do not make a writeset non-empty', async () => {
  const path = Buffer.from('H["tenant","public"]')
  const settings = Buffer.from('G{"TimeZone":"Asia/Tokyo"}')
  const transaction = transactionOf([relationMessage(500, t, 10), insertMessage(500, ['1', 'a'], 10)])
  transaction.searchPath = ['tenant', 'public']
  transaction.settings = { TimeZone: 'Asia/Tokyo' }
  const { writeset, seen } = await build(transaction)
  ok(writeset.changes.kind === 'inline')
  deepEqual(messagesOf(writeset.changes.bytes), [path, settings, relationMessage(0, t), insertMessage(0, ['1', 'a'])])
  deepEqual(seen, ['insert t'])
  const nothing = transactionOf([])
  nothing.searchPath = ['tenant']
  equal((await build(nothing)).writeset.empty, true)
})

test('a notification is replicated without keys or its delete, and by itself conflicts with nothing', async () => {
  const told = [
    relationMessage(8, notification, 10),
    insertMessage(8, ['a', 'x'], 10),
    deleteMessage(8, 'O', ['a', 'x'], 10),
  ]
  const alone = await build(transactionOf(told))
  ok(alone.writeset.changes.kind === 'inline')
  deepEqual(messagesOf(alone.writeset.changes.bytes), [relationMessage(0, notification), insertMessage(0, ['a', 'x'])])
  deepEqual(
    [alone.seen, alone.writeset.notifies, alone.writeset.empty, alone.writeset.keys],
    [[], true, false, new Uint8Array(0)],
  )
  const besides = await build(transactionOf([...told, relationMessage(500, t, 10), insertMessage(500, ['1', 'a'], 10)]))
  deepEqual([besides.seen, besides.writeset.notifies, besides.writeset.keys], [['insert t'], true, Uint8Array.of(1)])
})

test('statements captured at the end of a transaction are placed at their positions, and the rows that a bulk load replaces are dropped', async () => {
  const u = relationBody('public', 'u', 'd', [['id', 23, true]])
  const row = (id: string): Buffer => insertMessage(500, [id, 'a'], 10)
  const said = [
    '2 ALTER TABLE before',
    '3 ALTER TABLE between',
    '6 CREATE TABLE public.u (id int)',
    '9 ALTER TABLE last',
  ]
  const { writeset, seen } = await build(
    transactionOf([
      relationMessage(500, t, 10),
      row('1'),
      row('2'),
      row('3'),
      relationMessage(600, u, 10),
      insertMessage(600, ['4'], 10),
      relationMessage(9, statements, 10),
      insertMessage(9, [said.join('\n')], 10),
    ]),
  )
  equal(seen.filter((key) => key === 'changes public.altered').length, said.length)
  equal(writeset.schemaChange, true)
  ok(writeset.changes.kind === 'inline')
  const shown = messagesOf(writeset.changes.bytes).map((message) => {
    const type = message.toString('latin1', 0, 1)
    return type === 'Q' ? (JSON.parse(message.toString('utf8', 1)) as { text: string }).text : type
  })
  const [before, between, create, last] = said.map((line) => line.slice(2))
  deepEqual(shown, ['R', 'I', before, 'I', between, 'I', 'R', create, 'R', last])
})

test('rolled-back changes are not replicated, and a writeset without changes is empty', async () => {
  const changes = [relationMessage(500, t, 12), insertMessage(500, ['1', 'a'], 12)]
  const { writeset, seen } = await build(transactionOf(changes, [12]))
  deepEqual([writeset.empty, seen], [true, []])
})

test('a large transaction is split into chunks that together contain all its changes', async () => {
  // Include a message larger than a chunk, and many messages within one chunk.
  const values = [...Array.from({ length: 900 }, (_, i) => 'x'.repeat(1 + i * 3)), 'y'.repeat(2_500_000), 'z']
  const { writeset, chunks, seen } = await build(
    transactionOf([
      relationMessage(500, t, 10),
      ...values.map((value, i) => insertMessage(500, [String(i), value], 10)),
    ]),
  )
  const { changes } = writeset
  ok(changes.kind === 'chunked')
  equal(seen.length, values.length)
  deepEqual(
    chunks.map(({ transaction, index }) => [transaction, index]),
    chunks.map((_, i) => [1, i]),
  )
  deepEqual(
    [changes.transaction, changes.chunks, changes.first, changes.last],
    [1, chunks.length, 103, 100 + 3 * chunks.length],
  )
  ok(chunks.length > 2 && chunks.every(({ bytes }) => bytes.length <= 1024 * 1024))
  equal(
    changes.byteLength,
    chunks.reduce((sum, { bytes }) => sum + bytes.length, 0),
  )
  const got: Buffer[] = []
  const joiner = createMessageJoiner((message) => got.push(Buffer.from(message)))
  for (const { bytes } of chunks) joiner.push(bytes)
  joiner.end()
  const expected = payloadOf([relationMessage(0, t), ...values.map((value, i) => insertMessage(0, [String(i), value]))])
  ok(payloadOf(got).equals(expected))
})

test('statements that hold the rows of a table are appended as they are read, so memory stays bounded', async () => {
  const parts = 12
  const rows = Array.from({ length: parts }, (_, part) => insertMessage(600, [`0 ${part} ${'x'.repeat(1 << 20)}`], 10))
  const readAhead: number[] = []
  const { chunks } = await build(transactionOf([relationMessage(600, statements, 10), ...rows]), (parsed) => {
    // The first pass over all parts keeps none of them.
    readAhead.push(parsed - parts - readAhead.length)
  })
  ok(Math.max(...readAhead) <= 2, `parts read ahead of their chunk: ${readAhead.join()}`)
  const placed = messagesOf(Buffer.concat(chunks.map(({ bytes }) => bytes))).flatMap(
    (message) => /"text":"(\d+) /.exec(message.toString('latin1', 0, 20))?.[1] ?? [],
  )
  deepEqual(placed.map(Number), [...rows.keys()])
})

test('a large transaction yields to other work after each of its statements', async () => {
  const lines = Array.from(
    { length: 50 },
    (_, index) => `0 ALTER TABLE t${index} ADD c text DEFAULT '${'x'.repeat(6000)}'`,
  )
  const { pauses } = await build(
    transactionOf([relationMessage(600, statements, 10), insertMessage(600, [lines.join('\n')], 10)]),
  )
  ok(pauses >= 2 * lines.length, `${pauses} pauses in two passes`)
})

test('a transaction whose loads together exceed the journal is rejected before anything is appended', async () => {
  const loads = relationBody('allwrite', 'bulk_load', 'f', [['exported', 25, true]])
  const load = insertMessage(700, [JSON.stringify({ bytes: capBytes / 2 })], 10)
  const transaction = transactionOf([relationMessage(700, loads, 10), load, load])
  let chunks = 0
  await rejects(
    build(transaction, () => chunks++),
    { sqlState: '54000', hint: /--journal-cap to at least 22GiB/ },
  )
  equal(chunks, 0)
})
