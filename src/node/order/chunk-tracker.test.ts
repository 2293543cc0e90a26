import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { windowDefault } from '../../core/certifier.ts'
import { decodeEntry, encodeEntry } from '../../core/entry.ts'
import { position } from '../../core/ids.ts'
import type { ChunkedChanges, Entry } from '../../core/writeset.ts'
import { MemoryJournal } from '../../journal/testing/memory-journal.ts'
import { createChunkTracker, findFirstNeeded, readChunksOf } from './chunk-tracker.ts'
import { appendId, chunkOf, fenceOf, groupOf, makeRecord } from './testing/fixtures.ts'

const claim = (transaction: number, first: number, last: number, chunks: number): ChunkedChanges => ({
  kind: 'chunked',
  transaction,
  chunks,
  first: position(first),
  last: position(last),
  byteLength: chunks,
})

const see = (tracker: ReturnType<typeof createChunkTracker>, at: number, entry: Entry): void =>
  tracker.see(position(at), entry)

test('the oldest unclaimed chunk pins retention until its record is applied', () => {
  const tracker = createChunkTracker()
  equal(tracker.oldest(position(8)), undefined)
  see(tracker, 5, chunkOf(appendId(1, 1, 1), 1, 0))
  see(tracker, 6, chunkOf(appendId(2, 1, 1), 1, 0))
  see(tracker, 7, chunkOf(appendId(1, 1, 2), 1, 1))
  equal(tracker.oldest(position(8)), 5)
  see(tracker, 8, groupOf(appendId(1, 1, 3), [makeRecord({ changes: claim(1, 5, 7, 2) })]))
  equal(tracker.oldest(position(7)), 5)
  equal(tracker.oldest(position(8)), 6)
})

test('a fence drops only the chunks of older incarnations of the same node', () => {
  const tracker = createChunkTracker()
  see(tracker, 5, chunkOf(appendId(1, 1, 1), 1, 0))
  see(tracker, 6, chunkOf(appendId(2, 1, 1), 1, 0))
  see(tracker, 7, fenceOf(appendId(1, 2, 0)))
  equal(tracker.oldest(position(8)), 6)
})

test('chunks whose record never arrives stop pinning retention after one window', () => {
  const tracker = createChunkTracker()
  see(tracker, 5, chunkOf(appendId(1, 1, 1), 1, 0))
  see(tracker, 9, chunkOf(appendId(1, 1, 2), 2, 0))
  const idle = (at: number): void => see(tracker, at, groupOf(appendId(3, 1, at), [makeRecord()]))
  idle(5 + windowDefault)
  equal(tracker.oldest(position(8)), 5, 'a record could still commit')
  idle(6 + windowDefault)
  equal(tracker.oldest(position(8)), 9)
  idle(10 + windowDefault)
  equal(tracker.oldest(position(8)), undefined)
})

test('each chunk renews the pin of the first, and an unseen first chunk pins everything', () => {
  const [tracker, restarted] = [createChunkTracker(10), createChunkTracker(10)]
  for (let index = 0; index < 5; index++) see(tracker, 5 + 10 * index, chunkOf(appendId(1, 1, index), 1, index))
  equal(tracker.oldest(position(45)), 5)
  see(restarted, 45, chunkOf(appendId(1, 1, 4), 1, 4))
  equal(restarted.oldest(position(45)), 1)
})

test('a copy needs one window of entries, and all chunks of the transactions that were open at its position', async () => {
  await using journal = new MemoryJournal()
  for (let at = 1; at <= 100; at++) {
    const id = appendId(1, 1, at - 1)
    const isChunk = at >= 20 && at <= 70 && at % 10 === 0
    const record = makeRecord(at === 75 ? { changes: claim(1, 20, 70, 6) } : {})
    await journal.append(id, encodeEntry(isChunk ? chunkOf(id, 1, at / 10 - 2) : groupOf(id, [record])))
  }
  const neededAt = (applied: number, first = 1): Promise<number> =>
    findFirstNeeded(
      journal,
      { first: position(first), applied: position(applied), window: 10 },
      new AbortController().signal,
    )
  deepEqual(await Promise.all([5, 19, 25, 39, 55, 75].map((applied) => neededAt(applied))), [1, 9, 15, 20, 20, 65])
  equal(await neededAt(74), 20)
  equal(await neededAt(74, 40), 40)
})

const decode = (stored: { id: Entry; payload: Uint8Array }): Entry => decodeEntry(stored.id, stored.payload)

const read = async (journal: MemoryJournal, origin: { node: number; incarnation: number }, changes: ChunkedChanges) => {
  const got: number[] = []
  const signal = new AbortController().signal
  for await (const bytes of readChunksOf(journal, origin, changes, decode, signal)) got.push(...bytes)
  return got
}

test('chunks are read back in order, skipping other nodes, transactions and incarnations', async () => {
  await using journal = new MemoryJournal()
  const put = async (entry: Entry): Promise<number> => journal.append(entry, encodeEntry(entry))
  await put(fenceOf(appendId(1, 1, 0)))
  await put(fenceOf(appendId(2, 1, 0)))
  await put(chunkOf(appendId(1, 1, 1), 1, 0, Uint8Array.of(66)))
  await put(fenceOf(appendId(1, 2, 0)))
  const first = await put(chunkOf(appendId(1, 2, 1), 1, 0, Uint8Array.of(1)))
  await put(chunkOf(appendId(1, 2, 2), 2, 0, Uint8Array.of(77)))
  await put(chunkOf(appendId(2, 1, 1), 1, 1, Uint8Array.of(88)))
  await put(groupOf(appendId(1, 2, 3), [makeRecord()]))
  const last = await put(chunkOf(appendId(1, 2, 4), 1, 1, Uint8Array.of(2)))
  deepEqual(await read(journal, { node: 1, incarnation: 2 }, claim(1, first, last, 2)), [1, 2])
  deepEqual(await read(journal, { node: 1, incarnation: 1 }, claim(1, 1, last, 1)), [66])
  await rejects(read(journal, { node: 1, incarnation: 2 }, claim(1, first, last - 1, 2)), { code: 'journal_corrupt' })
})
