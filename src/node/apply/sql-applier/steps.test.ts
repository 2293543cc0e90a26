import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { deleteMessage, insertMessage, relationBody, relationMessage } from '../../../wire/pgoutput/testing/fixtures.ts'
import { MessageType } from '../../../wire/pgoutput/messages.ts'
import { createStepReader } from './steps.ts'

const t = relationBody('public', 't', 'd', [['id', 23, true]])
const empty = relationBody('public', 'empty', 'n', [])

const read = (...messages: Buffer[]): string[] => {
  const reader = createStepReader({ rootOf: () => undefined })
  for (const message of messages) {
    // Each definition begins a record.
    if (message[0] === MessageType.relation) reader.begin()
    reader.message(message)
  }
  const steps = reader.take()
  equal(reader.length, 0)
  return steps.slice(1).map((step) => (step.kind === 'insert' ? `insert ${step.table} ${step.rows.length}` : step.kind))
}

test('consecutive inserts become one step, up to the size limits of a statement', () => {
  const insert = insertMessage(0, ['1'])
  deepEqual(read(relationMessage(0, t), insert, insert, deleteMessage(0, 'K', ['1']), insert), [
    'insert "public"."t" 2',
    'change',
    'insert "public"."t" 1',
  ])
  const many = Array.from({ length: 20_000 }, () => insert)
  deepEqual(read(relationMessage(0, t), ...many), ['insert "public"."t" 16384', 'insert "public"."t" 3616'])
  const large = insertMessage(0, ['x'.repeat(700_000)])
  deepEqual(read(relationMessage(0, t), large, large), ['insert "public"."t" 1', 'insert "public"."t" 1'])
})

test('consecutive records with the same table and settings are merged, and others are separated by a session step', () => {
  const first = [relationMessage(3, t), insertMessage(3, ['1'])]
  deepEqual(read(...first, relationMessage(7, t), insertMessage(7, ['2'])), ['insert "public"."t" 2'])
  const other = relationBody('public', 'other', 'd', [['id', 23, true]])
  deepEqual(read(...first, relationMessage(0, other), insertMessage(0, ['2'])), [
    'insert "public"."t" 1',
    'session',
    'insert "public"."other" 1',
  ])
  const reader = createStepReader({ rootOf: () => undefined })
  for (const zone of ['Asia/Tokyo', 'Asia/Tokyo', undefined]) {
    reader.begin()
    if (zone !== undefined) reader.message(Buffer.from(`G{"TimeZone":"${zone}"}`))
    first.forEach((message) => reader.message(message))
  }
  deepEqual(
    reader.take().map((step) => (step.kind === 'session' ? step.session.settings : step.kind)),
    [{ TimeZone: 'Asia/Tokyo' }, 'insert', {}, 'insert'],
  )
})

test('rows of a table without columns are inserted one by one', () => {
  const row = insertMessage(0, [])
  deepEqual(read(relationMessage(0, empty), row, row), ['insert "public"."empty" 1', 'insert "public"."empty" 1'])
})

test('an insert that follows a delete from another partition is marked as a move and is not merged with later inserts', () => {
  const [open, done, other] = ['open', 'done', 'other'].map((name) =>
    relationBody('public', name, 'd', [['id', 23, true]]),
  )
  const reader = createStepReader({
    rootOf: ({ name }) => (name === 'other' ? undefined : { schema: 'public', name: 'task' }),
  })
  reader.begin()
  const relations = [relationMessage(0, open!), relationMessage(1, done!), relationMessage(2, other!)]
  for (const message of relations) reader.message(message)
  const [leaves, comes] = [deleteMessage(0, 'K', ['1']), insertMessage(1, ['1'])]
  for (const message of [
    leaves,
    comes,
    comes,
    leaves,
    insertMessage(0, ['1']),
    leaves,
    insertMessage(2, ['1']),
    leaves,
  ])
    reader.message(message)
  const taken = reader.take(true)
  equal(reader.length, 1, 'only the last delete waits for the next message')
  deepEqual(
    [...taken, ...reader.take()].map((step) => (step.kind === 'insert' ? (step.movedWithin ?? step.table) : step.kind)),
    [
      'session',
      'change',
      '"public"."task"',
      '"public"."done"',
      'change',
      '"public"."open"',
      'change',
      '"public"."other"',
      'change',
    ],
  )
})
