import assert from 'node:assert/strict'
import { test } from 'node:test'
import { errorResponse, parseErrorFields, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { hideInstrumentedCopies } from './instrumented-copies.ts'

const schemas = new Map([
  ['pg_allwrite_2200', ''],
  ['pg_allwrite_77', '"Own".'],
])
const shown = (fields: Partial<ErrorFields>): ErrorFields =>
  parseErrorFields(
    hideInstrumentedCopies(
      errorResponse({ severity: 'ERROR', sqlState: '22000', message: 'm', ...fields }),
      schemas,
    ).subarray(5),
  )

test('messages show the original procedure names', () => {
  const where =
    'PL/pgSQL function pg_allwrite_77.p() line 3 at CALL\nPL/pgSQL function pg_allwrite_2200.q(integer) line 1 at CALL'
  assert.equal(
    shown({ where }).where,
    'PL/pgSQL function "Own".p() line 3 at CALL\nPL/pgSQL function q(integer) line 1 at CALL',
  )
  assert.equal(shown({ message: 'procedure pg_allwrite_2200.é() is odd' }).message, 'procedure é() is odd')
})

test('the context omits the agent’s commit trigger and keeps the lines of deferred triggers', () => {
  const commit = 'PL/pgSQL function p() line 5 at COMMIT'
  const own = 'PL/pgSQL function allwrite.allwrite_at_commit() line 16 at SQL statement'
  const deferred = `PL/pgSQL function f() line 1 at RAISE\n${commit}`
  assert.equal(shown({ where: deferred }).where, deferred)
  assert.equal(shown({ where: `SQL statement "SELECT 1"\n${own}\n${commit}` }).where, commit)
  assert.equal(shown({ where: `SQL statement "SELECT 1"\n${own}` }).where, undefined)
})
