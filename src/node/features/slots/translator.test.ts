import assert from 'node:assert/strict'
import { test } from 'node:test'
import { position, xid } from '../../../core/ids.ts'
import { createRandom, testSeeds, type Random } from '../../../core/testing/random.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'
import { createChangeFilter } from '../../replication/stream.ts'
import { dialectOf } from './dialects.ts'
import {
  formatLabel,
  labelRecords,
  lsnAfter,
  lsnOfChange,
  positionBefore,
  withOwnLsns,
  type Label,
  type RecordLabel,
} from './labels.ts'
import { Translator, UnlabelledChangeError } from './translator.ts'

const token = 'secret'
const uint32 = (value: number): Buffer => Buffer.from(value.toString(16).padStart(8, '0'), 'hex')

/** A record inserts one row for each of its relations. The ID of a row is unique. */
interface Record {
  readonly label: RecordLabel
  readonly rows: readonly { readonly relation: number; readonly id: number }[]
}

const recordOf = (bytes: number, id = 1): WritesetRecord => ({
  xid: xid(BigInt(id)),
  early: position(0),
  late: position(0),
  schemaChange: false,
  keys: new Uint8Array(),
  changes: { kind: 'inline', bytes: new Uint8Array(bytes) },
})

function randomJournal(random: Random): Record[][] {
  let ids = 0
  return Array.from({ length: 12 }, (_, at) => {
    const records = Array.from({ length: 1 + random.int(4) }, () => recordOf(100, ++ids))
    return labelRecords(position(at + 1), 1, records, 0).map((label) => ({
      label,
      rows: Array.from({ length: random.int(3) }, () => ({ relation: random.int(3), id: ++ids })),
    }))
  })
}

/** Builds pgoutput's messages. It describes a relation once, and omits a transaction without output. */
class Wal {
  readonly messages: Buffer[] = []
  readonly #described = new Set<number>()

  label(label: Label, isTransactional = false): void {
    const content = Buffer.from(formatLabel(token, label))
    const head = [Buffer.from([0x4d, Number(isTransactional)]), Buffer.alloc(8), Buffer.from('allwrite_flush\0')]
    this.messages.push(Buffer.concat([...head, uint32(content.length), content]))
  }

  transaction(localXid: number, records: readonly Record[], isLabelled: boolean): void {
    if (!isLabelled && records.every(({ rows }) => rows.length === 0)) return
    this.messages.push(Buffer.concat([Buffer.from('B'), Buffer.alloc(16), uint32(localXid)]))
    for (const { label, rows } of records) {
      if (isLabelled) this.label({ kind: 'record', record: label, localXid: undefined }, true)
      for (const { relation, id } of rows) {
        if (!this.#described.has(relation))
          this.messages.push(Buffer.concat([Buffer.from('R'), uint32(relation), Buffer.from('public\0t\0')]))
        this.#described.add(relation)
        this.messages.push(Buffer.concat([Buffer.from('I'), uint32(relation), uint32(id)]))
      }
    }
    this.messages.push(Buffer.from('C'))
  }
}

/** A node merges remote entries. Its own records commit in any order, and those that it loses are applied afterwards. */
function randomWal(random: Random, journal: readonly Record[][]): Wal {
  const wal = new Wal()
  let merged: Record[] = []
  const applyMerged = (): void => {
    if (merged.length > 0) wal.transaction(9_999, merged, true)
    merged = []
  }
  for (const [at, records] of journal.entries()) {
    if (random.chance(0.5)) merged.push(...records)
    else {
      applyMerged()
      for (const { label } of records) wal.label({ kind: 'record', record: label, localXid: label.xid })
      if (random.chance(0.3)) wal.label({ kind: 'progress', lsn: lsnAfter(at) })
      merged = records.filter(() => random.chance(0.2))
      const committed = records.filter((record) => !merged.includes(record))
      while (committed.length > 0) {
        const [record] = committed.splice(random.int(committed.length), 1)
        wal.transaction(record!.label.xid, [record!], false)
      }
    }
    if (random.chance(0.5)) applyMerged()
  }
  applyMerged()
  wal.label({ kind: 'progress', lsn: lsnAfter(journal.length) })
  return wal
}

/** Returns a line for each event except progress, and checks the order of progress and of descriptions. */
function translate({ messages }: Wal, start: bigint): string[] {
  const lines: string[] = []
  const described = new Set<number>()
  let reached = 0n
  const translator = new Translator({
    dialect: dialectOf('pgoutput', new Map()),
    isVisible: createChangeFilter('pgoutput'),
    token,
    start,
    emit(event) {
      if (event.kind === 'progress') return void (reached = event.lsn)
      assert(event.commit >= reached, 'no transaction follows a progress that covers it')
      const type = event.data.toString('latin1', 0, 1)
      if (type === 'R') return void described.add(event.data.readUInt32BE(1))
      if (type === 'I') assert(described.has(event.data.readUInt32BE(1)), 'a relation is described before its change')
      lines.push(`${type} ${event.xid} ${event.lsn}${type === 'I' ? ` ${event.data.readUInt32BE(5)}` : ''}`)
    },
  })
  for (const message of messages) translator.push(message)
  return lines
}

test("every node's WAL yields the journal's transactions in order, from any start", () => {
  for (const seed of testSeeds(300)) {
    const random = createRandom(seed)
    const journal = randomJournal(random)
    const start = random.pick(journal.flat()).label.commit + BigInt(random.int(2))
    const wanted = journal
      .flat()
      .filter(({ label, rows }) => label.commit >= start && rows.length > 0)
      .flatMap(({ label: { xid: id, first, commit }, rows }) => [
        `B ${id} ${first}`,
        ...rows.map((row, at) => `I ${id} ${first + BigInt(2 * at)} ${row.id}`),
        `C ${id} ${commit + 1n}`,
      ])
    assert.deepEqual(translate(randomWal(random, journal), start), wanted, `seed ${seed}`)
  }
})

test('a change without a label fails the stream, unless it precedes the start', () => {
  const [label] = labelRecords(position(1), 1, [recordOf(10)], 0)
  const wal = new Wal()
  wal.label({ kind: 'progress', lsn: lsnAfter(1) })
  wal.transaction(7, [{ label: label!, rows: [{ relation: 1, id: 1 }] }], false)
  assert.deepEqual(translate(wal, lsnAfter(2)), [])
  assert.throws(() => translate(wal, lsnAfter(1)), UnlabelledChangeError)
})

test('the LSNs of the largest group stay within its position', () => {
  const labels = labelRecords(
    position(5),
    1,
    Array.from({ length: 512 }, () => recordOf(2_560)),
    0,
  )
  assert.equal(labels[0]?.first, lsnAfter(4))
  assert.equal(positionBefore(labels.at(-1)!.commit + 1n), 5)
})

test('a node with its own LSNs for a record shares none with the others, and all precede the commit', () => {
  for (const bytes of [20, 21, 22, 23]) {
    const [label] = labelRecords(position(5), 1, [recordOf(bytes)], 0)
    const [common, own] = [label!, withOwnLsns(label!)].map(
      (each) => new Set(Array.from({ length: bytes }, (_, index) => lsnOfChange(each, index))),
    )
    assert(common!.isDisjointFrom(own!))
    assert([...common!, ...own!].every((lsn) => lsn >= label!.first && lsn < label!.commit))
  }
})
