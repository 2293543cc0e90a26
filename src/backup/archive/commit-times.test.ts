import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { encodeEntry } from '../../core/entry.ts'
import { incarnation, nodeId, position, xid } from '../../core/ids.ts'
import { CommitTimes } from './commit-times.ts'

const id = { node: nodeId(1), incarnation: incarnation(1), number: 1 }
const empty = new Uint8Array()
const record = {
  xid: xid(1n),
  early: position(0),
  late: position(0),
  schemaChange: false,
  keys: empty,
  changes: { kind: 'inline', bytes: empty },
} as const
const group = (ms?: number) => encodeEntry({ ...id, kind: 'group', records: [record], ...(ms !== undefined && { ms }) })
const chunk = encodeEntry({ ...id, kind: 'chunk', transaction: 1, index: 0, bytes: empty })

/** Reads the payloads from position 1, all at the time 9,000. */
const timesOf = (payloads: readonly Uint8Array[], times = new CommitTimes()): number[] =>
  payloads.map((payload, index) => times.timeOf({ position: position(index + 1), id, payload }, 9_000))

test('a commit keeps its time if the archiver reads it late, and after a chunk', () => {
  deepEqual(timesOf([group(5_000), chunk, group(6_000)]), [5_000, 5_000, 6_000])
})

test('a group that another has overtaken gets the time of that one', () => {
  deepEqual(timesOf([group(6_000), group(5_000)]), [6_000, 6_000])
})

test('a group of release 0.5.0 gets the time at which it was read', () => {
  deepEqual(timesOf([group()]), [9_000])
})

test('a wrong clock cannot move a commit out of the period in which it was appended', () => {
  const times = new CommitTimes()
  times.observeEnd({ position: position(0), ms: 6_000 })
  times.observeEnd({ position: position(0), ms: 7_000 })
  times.observeEnd({ position: position(2), ms: 8_000 })
  deepEqual(timesOf([group(1), group(7_500), group(1), group(99_000)], times), [7_000, 7_500, 8_000, 9_000])
})
