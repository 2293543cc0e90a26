import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { columns } from './columns.ts'
import { Entries, type Entry, type Reset } from './entries.ts'

const entryOf = (queryid: number, calls: number, fields: Partial<Entry> = {}): Entry => ({
  node: 1,
  userid: '10',
  dbid: '5',
  toplevel: true,
  since: 'start',
  minmaxSince: 'start',
  query: 'select',
  queryid: String(queryid),
  counters: columns.map((name) => (name === 'plans' ? 0 : calls)),
  ...fields,
})
const resetOf = (id: number, fields: Partial<Reset> = {}): Reset => ({
  id: String(id),
  at: new Date(id).toISOString(),
  userid: '0',
  dbid: '0',
  queryid: '0',
  minmaxOnly: false,
  ...fields,
})
const valuesOf = ({ all }: Entries, column = 'calls'): unknown[] =>
  all.map(({ counters }) => counters[columns.indexOf(column)])

test('an older copy of an entry does not replace a newer one, and an entry from before a crash stays', () => {
  const entries = new Entries()
  entries.merge([entryOf(1, 7), entryOf(1, 3), entryOf(1, 2, { since: 'restart' })])
  deepEqual(valuesOf(entries), [7, 2])
})

test('the pages after a version contain each changed entry once', () => {
  const entries = new Entries()
  entries.merge(Array.from({ length: 1_500 }, (_, id) => entryOf(id, 1)))
  const first = entries.changedAfter(0)
  const second = entries.changedAfter(first.version)
  deepEqual([first.hasMore, second.hasMore, [...first.entries, ...second.entries]], [true, false, entries.all])
  entries.merge([entryOf(3, 2), entryOf(4, 1)])
  deepEqual(entries.changedAfter(second.version).entries, [entryOf(3, 2)])
})

test('if the memory is full, the entries with the fewest calls are evicted', () => {
  const entries = new Entries(3_500)
  entries.merge([entryOf(1, 5), entryOf(2, 1), entryOf(3, 9), entryOf(4, 2)])
  deepEqual(valuesOf(entries), [5, 9, 2])
})

test('a reset affects only matching entries, and a forgotten reset is not applied again', () => {
  const entries = new Entries()
  entries.merge([entryOf(1, 5), entryOf(2, 6), entryOf(3, 7)])
  entries.apply(resetOf(1, { queryid: '1' }))
  entries.apply(resetOf(2, { queryid: '2', minmaxOnly: true }))
  deepEqual(
    [valuesOf(entries), valuesOf(entries, 'max_exec_time')],
    [
      [6, 7],
      [0, 7],
    ],
  )
  for (let id = 3; id < 200; id++) entries.apply(resetOf(id))
  deepEqual(entries.unknownOf([resetOf(1), resetOf(199), resetOf(200)]), [resetOf(200)])
})
