/**
 * Restrictions on sessions of a reader endpoint. Their transactions are READ ONLY whatever the client's settings are,
 * and this module rejects the statements that would make one READ WRITE. A write that bypasses this check through a
 * function is rejected at submission.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Restriction } from '../../contract.ts'
import type { ClassifiedQuery, ClassifiedStatement, RejectedStatement } from '../../statement/contract.ts'

const readOnlySqlState = '25006'
const hint = 'Connect to the cluster endpoint to write.'

export const readerRestriction: Restriction = {
  kind: 'reader',
  names: '',
  keys: new Uint8Array(0),
  refusal: () =>
    new AllwriteError('unsupported', 'cannot write through a reader endpoint', { sqlState: readOnlySqlState, hint }),
}

/** Replaces the statements that a reader session may not run with rejections. */
export const restrictForReader = (query: ClassifiedQuery): ClassifiedQuery =>
  query.statements.some(mayWrite)
    ? { statements: query.statements.map((statement) => (mayWrite(statement) ? rejectionOf(statement) : statement)) }
    : query

const mayWrite = (statement: ClassifiedStatement): boolean =>
  statement.kind === 'concurrently' ||
  ((statement.kind === 'begin' || statement.kind === 'setting') && statement.modes?.readOnly === false)

const rejectionOf = (statement: ClassifiedStatement): RejectedStatement => {
  const { text, tag, offset } = statement
  if (statement.kind === 'concurrently') {
    const concurrently = /INDEX/.test(tag) ? ' CONCURRENTLY' : ''
    const message = `cannot execute ${tag}${concurrently} in a read-only transaction`
    return { kind: 'refused', text, tag, offset, message, sqlState: readOnlySqlState, hint }
  }
  // A BEGIN without an access mode is made READ ONLY (statement/sent-text.ts). An explicit READ WRITE must fail, so
  // that the client does not assume it took effect.
  const message = 'cannot set transaction read-write mode on a reader endpoint'
  return { kind: 'refused', text, tag, offset, message, sqlState: readOnlySqlState, hint }
}
