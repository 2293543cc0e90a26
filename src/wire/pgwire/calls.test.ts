import assert from 'node:assert/strict'
import { test } from 'node:test'
import { bindsNothing, calledName, callEnd, describesPortal, isFinalSync } from './calls.ts'
import { bindPlain, describe, execute, flush, frame, sync } from './messages.ts'

const call = Buffer.concat([bindPlain('', 'name'), describe('P', ''), execute('')])

test('a call is recognized with and without its Describe', () => {
  assert.deepEqual([callEnd(call, 0), calledName(call, 0), describesPortal(call, 0)], [call.length, 'name', true])
  const short = Buffer.concat([call, bindPlain('', ''), execute(''), sync])
  const at = call.length
  assert.deepEqual([calledName(short, at), describesPortal(short, at)], ['', false])
  assert.ok(isFinalSync(short, callEnd(short, at)))
  assert.ok(!isFinalSync(Buffer.concat([sync, sync]), 0))
})

test('an incomplete call is not recognized', () => {
  for (let length = 0; length < call.length; length++) assert.equal(callEnd(call.subarray(0, length), 0), 0)
})

test('messages that use a named portal or have another form are not a call', () => {
  for (const messages of [
    [bindPlain('p', 'name'), execute('')],
    [bindPlain('', 'name'), execute('p')],
    [bindPlain('', 'name'), describe('S', ''), execute('')],
    [bindPlain('', 'name'), describe('P', 'p'), execute('')],
    [bindPlain('', 'name'), flush, execute('')],
    [frame('B', Buffer.from('\0unterminated')), execute('')],
    [frame('B', Buffer.alloc(0)), execute('')],
  ])
    assert.equal(callEnd(Buffer.concat(messages), 0), 0)
})

test('only a Bind without parameters and with valid formats binds nothing', () => {
  const binds = (hex: string): boolean => bindsNothing(frame('B', Buffer.from(`0000${hex}`, 'hex')), 0)
  assert.deepEqual(['000000000000', '00010001000000010000'].map(binds), [true, true])
  assert.deepEqual(['00000001ffffffff0000', '0000000000010002', '0000', '00000000000000'].filter(binds), [])
})
