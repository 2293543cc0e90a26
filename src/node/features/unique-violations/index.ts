/**
 * Cross-node unique violations: a transaction chooses a key under its locks, while a transaction on another node
 * commits the same key.
 *
 * On a single server, `max(n) + 1` is unused if the parent row is locked FOR UPDATE, because any other transaction that
 * needs the next number waits. In a cluster, a transaction on another node may have held the same lock. The later of
 * the two loses, normally at COMMIT (ADR 13). If the winner's row is applied before that, the loser's INSERT collides
 * with it. That is not a real duplicate, because a retry would not hit it. The client therefore gets a serialization
 * failure.
 *
 * The error stays a duplicate if the row existed when the locks were taken, if it came from this node, or if the
 * transaction holds no locks, because a single server would report it too. It also stays one after a SAVEPOINT, with
 * which an application prepares for the error. If the transaction has lost its locks, COMMIT reports that.
 *
 * @module
 */
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import {
  conflictError,
  errorFrame,
  sqlFile,
  type Feature,
  type SessionHandle,
  type SessionHooks,
} from '../../feature-api.ts'
import { createKeyWriterLookup, type KeyWriterLookup } from './key-writer.ts'

/** After a failed COMMIT, the transaction has already ended. */
const failedTransactionOf = ({ state, request, work }: SessionHandle): SessionHandle['work'] =>
  (state === 'idle' && request.lastTransaction) || work

/** Whether this error may be a cross-node unique violation, which must be checked before it is sent to the client. */
const mayBeCrossNodeViolation = (session: SessionHandle, { sqlState, constraint, detail }: ErrorFields): boolean =>
  (sqlState === '23505' || sqlState === '23P01') &&
  constraint !== undefined &&
  detail !== undefined &&
  failedTransactionOf(session).early !== undefined &&
  failedTransactionOf(session).savepoints.length === 0 &&
  // Rows that a SERIALIZABLE transaction has read count as locked.
  (failedTransactionOf(session).mayLock || failedTransactionOf(session).modes.isolation === 'serializable')

/**
 * Returns the error frame for the client: a serialization failure if another node took the key, and otherwise the
 * original.
 */
async function resolveUniqueViolation(
  session: SessionHandle,
  keyTaken: KeyWriterLookup,
  error: ErrorFields,
  frame: Buffer,
): Promise<Buffer> {
  const { early, held, since } = failedTransactionOf(session)
  const known = held ?? early ?? session.options.nodeApi.applied()
  try {
    const taken = await keyTaken({ error, known, since, formats: session.settings.reported })
    return taken === undefined ? frame : errorFrame(conflictError(taken))
  } catch (thrown) {
    session.options.log.warn({ error: String(thrown) }, 'could not determine which transaction wrote a duplicate key')
    return frame
  }
}

export const uniqueViolationHooks = (session: SessionHandle, keyTaken: KeyWriterLookup): SessionHooks => ({
  withholdsError: (fields) => mayBeCrossNodeViolation(session, fields),
  replaceError: (fields, frame) =>
    mayBeCrossNodeViolation(session, fields) ? resolveUniqueViolation(session, keyTaken, fields, frame) : undefined,
})

export const uniqueViolations: Feature = {
  sql: sqlFile('features/unique-violations/schema.sql'),
  inThread: ({ query }) => ({ session: (session) => uniqueViolationHooks(session, createKeyWriterLookup(query)) }),
}
