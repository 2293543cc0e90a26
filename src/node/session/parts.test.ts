import assert from 'node:assert/strict'
import { PassThrough } from 'node:stream'
import type { Socket } from 'node:net'
import { test } from 'node:test'
import { nodeId, position } from '../../core/ids.ts'
import { errorResponse } from '../../wire/pgwire/errors.ts'
import { readParameter } from '../../wire/pgwire/messages.ts'
import { conflictError, shiftPosition, withoutOwnContext } from './protocol/errors.ts'
import { StatementNames } from './protocol/names.ts'
import { BufferedOutput, bufferedBytesMax } from './protocol/output-buffer.ts'
import type { ClassifiedStatement } from '../statement/contract.ts'
import { RequestedReadOnly } from './core/read-only-setting.ts'

const harmless: ClassifiedStatement = {
  kind: 'readOnly',
  text: '',
  tag: '',
  offset: 0,
  copyOut: false,
  catalogState: 0,
}
const journaled: ClassifiedStatement = { kind: 'journaled', text: '', tag: '', offset: 0 }

function output(): { out: BufferedOutput; written: () => string } {
  const stream = new PassThrough()
  const out = new BufferedOutput(stream as unknown as Socket, () => undefined)
  return { out, written: () => ((stream.read() as Buffer | null) ?? Buffer.alloc(0)).toString() }
}

test('dropping the output buffer discards results but keeps notifications and reports', () => {
  const { out, written } = output()
  out.hold()
  out.push(Buffer.from('row'))
  out.pushAsynchronous(Buffer.from('fact'))
  out.drop()
  out.push(Buffer.from('-again'))
  out.drop()
  out.push(Buffer.from('-last'))
  assert.ok(out.holding)
  out.release()
  out.flush()
  assert.equal(written(), 'fact-last')
})

test('results beyond the buffer limit are sent and cannot be discarded', () => {
  const { out, written } = output()
  out.hold()
  out.push(Buffer.alloc(bufferedBytesMax + 1, 'x'))
  assert.ok(!out.holding)
  out.drop()
  out.flush()
  assert.equal(written().length, bufferedBytesMax + 1)
})

test('adjacent slices are merged into one write', () => {
  const { out, written } = output()
  const chunk = Buffer.from('abcdef')
  out.append(chunk, 0, 2)
  out.append(chunk, 2, 4)
  out.append(chunk, 5, 6)
  out.flush()
  assert.equal(written(), 'abcdf')
})

test('the requested read-only setting follows SET, SET LOCAL, ROLLBACK and COMMIT as in PostgreSQL', () => {
  const readOnlyEffect = new RequestedReadOnly(false)
  readOnlyEffect.set(true, false)
  assert.equal(readOnlyEffect.text, 'on')
  readOnlyEffect.ended(false)
  assert.equal(readOnlyEffect.text, 'off')
  assert.equal(readOnlyEffect.report(), undefined)
  readOnlyEffect.set(true, true)
  assert.equal(readOnlyEffect.text, 'on')
  readOnlyEffect.ended(true)
  assert.equal(readOnlyEffect.text, 'off')
  readOnlyEffect.set(true, false)
  readOnlyEffect.ended(true)
  const report = readOnlyEffect.report()
  assert.deepEqual(report && readParameter(report), ['default_transaction_read_only', 'on'])
  assert.equal(readOnlyEffect.report(), undefined, 'told once')
  readOnlyEffect.set(undefined, false)
  assert.equal(readOnlyEffect.text, 'off')
})

test('a name maps to the statement that the server confirmed, and a failed Parse changes nothing', () => {
  const names = new StatementNames()
  names.parsing('a', journaled, Buffer.alloc(2))
  assert.equal(names.statement('a'), journaled, 'the batch sees its own Parse')
  names.parsed('a', journaled)
  names.settled()
  names.parsing('a', harmless, Buffer.alloc(2))
  names.settled()
  names.bind('', names.statement('a'))
  assert.equal(names.portal(''), journaled)
  names.transactionEnded()
  assert.equal(names.portal(''), undefined)
  names.deallocate(undefined, true)
  assert.equal(names.statement('a'), undefined, 'unknown code')
})

test('a session with too many prepared statements forgets its queries before its COMMIT', () => {
  const names = new StatementNames()
  const commit = { kind: 'commit', text: 'commit', tag: 'COMMIT', offset: 0, chain: false } as const
  names.parsed('c', commit)
  for (let index = 0; index < 10_000; index++) names.parsed(`s${index}`, harmless)
  assert.equal(names.statement('c'), commit)
  assert.equal(names.statement('s0'), undefined)
})

test('an error’s position is shifted by the offset of its statement', () => {
  const frame = errorResponse({ severity: 'ERROR', sqlState: '42601', message: 'm', position: '9', file: 'scan.l' })
  const moved = errorResponse({ severity: 'ERROR', sqlState: '42601', message: 'm', position: '109', file: 'scan.l' })
  assert.deepEqual(shiftPosition(frame, 100), moved)
  const none = errorResponse({ severity: 'ERROR', sqlState: '42601', message: 'm' })
  assert.deepEqual(shiftPosition(none, 100), none)
})

test('an error’s context keeps the client’s functions and omits the agent’s', () => {
  const error = { severity: 'ERROR', sqlState: '55P03', message: 'm', line: '1' } as const
  const own = `SQL statement "SELECT allwrite.lock_elsewhere()"\nPL/pgSQL function allwrite.ask_agent(text) line 9 at IF\nPL/pgSQL function at_ddl_end() line 9 at PERFORM`
  const theirs = 'SQL statement "drop table größe"\nPL/pgSQL function migrate() line 3 at EXECUTE'
  assert.deepEqual(withoutOwnContext(errorResponse({ ...error, where: own })), errorResponse(error))
  const both = errorResponse({ ...error, where: `${own}\n${theirs}` })
  assert.deepEqual(withoutOwnContext(both), errorResponse({ ...error, where: theirs }))
})

test('a conflict error names the key, table, node and position if they are known', () => {
  const base = {
    table: 'public.accounts',
    key: 'Key (id)=(42)',
    winner: nodeId(2),
    position: position(123),
    reason: 'certification',
  } as const
  assert.equal(
    conflictError(base).detail,
    'Key (id)=(42) of table "public.accounts" was changed by node n2 at position 123.',
  )
  assert.equal(
    conflictError({ ...base, key: undefined, winner: undefined, position: undefined }).detail,
    'Table "public.accounts" was changed by another node.',
  )
  assert.match(
    conflictError({ ...base, table: '' }).detail ?? '',
    /^An object that the transaction had locked was changed/,
  )
  assert.match(conflictError({ ...base, table: 'schema' }).detail ?? '', /schema was changed by node n2/)
  assert.match(conflictError({ ...base, reason: 'too_old' }).detail ?? '', /older than the certification window/)
})
