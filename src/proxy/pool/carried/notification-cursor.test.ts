import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { markChannel } from '../../../core/notification-marks.ts'
import { fc } from '../../../core/testing/property.ts'
import { NotificationCursor, readNotification } from './notification-cursor.ts'

const mark = { channel: markChannel, payload: '7:unique' }
const channels = new Set(['a', 'b'])
const notification = fc.record({ channel: fc.constantFrom('a', 'b', 'other'), payload: fc.constantFrom('', 'x', 'é') })

test('the received and the missed notifications together are those of the journal, even if their payloads are equal', async () => {
  await fc.assert(
    fc.property(fc.array(notification), fc.array(notification), fc.nat(), (before, all, cut) => {
      const wanted = all.filter(({ channel }) => channels.has(channel)).map((one) => ({ ...one }))
      const received = wanted.slice(0, cut % (wanted.length + 1))
      const cursor = new NotificationCursor()
      for (const one of [mark, ...before, { ...mark, payload: '8:next' }, ...received]) cursor.record(one)
      equal(cursor.mark, '8:next')
      deepEqual([...received, ...cursor.missed(all, channels)!.map(readNotification)], wanted)
    }),
  )
})

test('a cursor gives no result if its client has received a notification that the journal lacks', () => {
  for (const local of [
    { channel: 'a', payload: 'local' },
    { channel: 'new', payload: 'journaled' },
  ]) {
    const cursor = new NotificationCursor()
    for (const one of [mark, local]) cursor.record(one)
    equal(cursor.missed([{ channel: 'a', payload: 'journaled' }], channels), undefined)
  }
})

test('a client gets nothing of the channel of the marks, and a malformed mark moves no cursor', () => {
  const cursor = new NotificationCursor()
  deepEqual([cursor.record(mark), cursor.record({ ...mark, payload: `' or true` })], [false, false])
  equal(cursor.mark, mark.payload)
})
