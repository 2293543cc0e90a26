import assert from 'node:assert/strict'
import { test } from 'node:test'
import { eventOfStatus, nextState, statusOfState, type TransactionEvent, type TransactionState } from './state.ts'
import { Status } from '../../../wire/pgwire/messages.ts'

const states: TransactionState[] = ['idle', 'implicit', 'explicit', 'failed', 'submitted']
const events: TransactionEvent[] = ['I', 'T', 'E', 'openedImplicit', 'adopted', 'submitted', 'ended']

test('only the outcome ends the submitted state, never a backend status', () => {
  assert.deepEqual(
    events.filter((event) => nextState('submitted', event) !== undefined),
    ['ended'],
  )
})

test('a client statement never ends an implicit transaction, which would be an uncertified commit', () => {
  assert.equal(nextState('implicit', 'I'), undefined)
})

test('only an open transaction is submitted', () => {
  assert.deepEqual(
    states.filter((state) => nextState(state, 'submitted') !== undefined),
    ['implicit', 'explicit'],
  )
})

test('an implicit transaction appears to the client as no transaction', () => {
  assert.deepEqual(states.map(statusOfState), [Status.idle, Status.idle, Status.open, Status.failed, Status.idle])
  assert.deepEqual([Status.idle, Status.open, Status.failed].map(eventOfStatus), ['I', 'T', 'E'])
})
