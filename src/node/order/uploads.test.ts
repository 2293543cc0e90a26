import { deepEqual, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { position } from '../../core/ids.ts'
import { createUploads, type UploadsOptions } from './uploads.ts'

const gibibyte = 1024 ** 3
const window = 100
const byte = Uint8Array.of(1)

const setUp = (options: Partial<UploadsOptions> = {}) => {
  const journal = { last: 0, isFull: false, freeBytes: Infinity, chunks: [] as string[] }
  const uploads = createUploads({
    window,
    mayKeepAlive: () => true,
    space: { capBytes: 16 * gibibyte, segmentBytes: 0, directory: '/journal', freeBytes: () => journal.freeBytes },
    async appendChunk(_transaction, index, bytes) {
      if (journal.isFull) throw new AllwriteError('journal_full', 'full')
      journal.chunks.push(`${index}:${bytes.length}`)
      return position(++journal.last)
    },
    ...options,
  })
  const pass = async (entries: number): Promise<void> => {
    for (let count = 0; count < entries; count++, await nextTurn()) uploads.see(position(++journal.last), 1)
  }
  return { journal, uploads, pass }
}

test('a waiting transaction appends empty chunks until it is sealed, and its record covers them', async () => {
  const { journal, uploads, pass } = setUp()
  const upload = uploads.open()
  await upload.append(byte)
  journal.isFull = true
  await pass(30)
  journal.isFull = false
  await pass(30)
  const changes = upload.seal()
  await pass(window)
  deepEqual(journal.chunks, ['0:1', '1:0', '2:0'])
  deepEqual(changes, {
    kind: 'chunked',
    transaction: 1,
    chunks: 3,
    first: 1,
    last: 59,
    byteLength: 1,
    isKeptAlive: true,
  })
})

test('before cluster version 6, a transaction is not kept alive', async () => {
  const { uploads, pass } = setUp({ mayKeepAlive: () => false })
  const upload = uploads.open()
  await upload.append(byte)
  await pass(window)
  deepEqual(upload.seal(), { kind: 'chunked', transaction: 1, chunks: 1, first: 1, last: 1, byteLength: 1 })
})

test('a transaction whose chunks are more than a window apart gets no record', async () => {
  const { journal, uploads } = setUp()
  const upload = uploads.open()
  await upload.append(byte)
  journal.last += window - 1
  await upload.append(byte)
  journal.last += window
  await upload.append(byte)
  throws(() => upload.seal(), { sqlState: '40001' })
})

test('a transaction that cannot fit is rejected with the remedy', async () => {
  const { journal, uploads } = setUp()
  await rejects(uploads.open().reserve(13 * gibibyte), {
    sqlState: '54000',
    detail: `Its changes take 13.0 GiB, but the journal's cap of 16.0 GiB allows 12.0 GiB.`,
    hint: /--journal-cap to at least 18GiB/,
  })
  journal.freeBytes = 5 * gibibyte
  await rejects(uploads.open().reserve(6 * gibibyte), { sqlState: '53100', hint: /file system of \/journal/ })
})

test('a transaction gets no record if later entries could push its first chunk out of the journal', async () => {
  const { uploads } = setUp()
  uploads.see(position(1), 20 * gibibyte)
  const upload = uploads.open()
  await upload.append(byte)
  uploads.see(position(2), 14 * gibibyte)
  await upload.append(byte)
  uploads.see(position(3), gibibyte)
  await rejects(upload.append(byte), { sqlState: '54000', hint: /--journal-cap/ })
  throws(() => upload.seal(), { sqlState: '54000' })
})

test('transactions that fit only one at a time wait for each other, but small ones do not', async () => {
  const { uploads } = setUp()
  const admitted: number[] = []
  const all = [6, 6, 7, 7, 0.001].map((size, index) => {
    const upload = uploads.open()
    void upload.reserve(size * gibibyte).then(() => admitted.push(index))
    return upload
  })
  for (const [ends, expected] of [
    [4, [0, 1, 4]],
    [0, [0, 1, 4]],
    [1, [0, 1, 4, 2]],
    [2, [0, 1, 4, 2, 3]],
  ] as const) {
    all[ends]?.close()
    await nextTurn()
    deepEqual(admitted, expected)
  }
})

test('a transaction regularly waits until the other nodes have read its earlier chunks', async () => {
  const awaited: number[] = []
  const upload = setUp({ whenOthersRead: async (at) => void awaited.push(at) }).uploads.open()
  for (let count = 0; count < 24; count++) await upload.append(byte)
  deepEqual(awaited, [7, 15])
})
