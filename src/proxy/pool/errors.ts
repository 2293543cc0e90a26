/**
 * The errors and other messages that the pool itself sends to clients.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { errorResponse, fieldsOfError } from '../../wire/pgwire/errors.ts'
import { readyForQuery, Status } from '../../wire/pgwire/messages.ts'

export const errorFrame = (error: AllwriteError, severity: 'ERROR' | 'FATAL'): Buffer =>
  errorResponse(fieldsOfError(error, severity))

const readyFrames = new Map<number, Buffer>(
  [Status.idle, Status.open, Status.failed].map((status) => [status, readyForQuery(status)]),
)

export const readyFrame = (status: number): Buffer => readyFrames.get(status) ?? readyForQuery(status)

/** The error for session state that cannot be restored on a connection. */
export const restoreStateError = (why: string): AllwriteError =>
  new AllwriteError('unavailable', 'could not restore the session state on another connection', {
    sqlState: '57P01',
    detail: why,
    hint: 'Reconnect.',
  })

/** Returns true for an error that fails only the statement, not the session: a cancellation or a borrow timeout. */
export const isStatementError = ({ sqlState }: AllwriteError): boolean => /^(?:53300|57014)$/.test(sqlState)

/** The error used when no available node has applied the commits that the session has seen. */
export const nodeLagTimeoutError = (): AllwriteError =>
  new AllwriteError('unavailable', 'timed out waiting for a node that has caught up', {
    sqlState: '53300',
    detail:
      'The session’s node is unavailable, and no other node applied all earlier commits within ConnectionBorrowTimeout.',
    hint: 'Try again.',
  })

export const stateLostError = (why: string): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because the state of the session was lost', {
    sqlState: '57P01',
    detail: `The pool could not read the session state: ${why}.`,
    hint: 'Reconnect.',
  })

/** The error for a pinned session whose connection was lost. */
export const pinnedLostError = (reasons: Iterable<string>): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because its session cannot move to another node', {
    sqlState: '57P01',
    detail: `Its node has failed, is drained or is being replaced as the write node. The session was pinned by: ${[...reasons].join(', ')}.`,
    hint: 'Reconnect.',
  })

export const partitionedError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because its advisory locks may be lost', {
    sqlState: '57P01',
    detail: 'This machine has lost contact with a majority of the machines.',
    hint: 'Connect to another machine.',
  })

export const nodeLostError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because its node was lost', {
    sqlState: '57P01',
    detail: 'A transaction was in progress.',
    hint: 'Reconnect. To let the pool replay such transactions, turn on its "replay" setting.',
  })

/** The error for a transaction whose outcome cannot be determined. */
export const unknownOutcomeError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the outcome of the transaction is not known', {
    sqlState: '08007',
    detail: 'The connection to its node was lost, and no other node could determine in time whether it committed.',
    hint: 'Reconnect and check whether its changes are present.',
  })

/** The error for an interrupted procedure that had already committed some transactions. */
export const procedureLostError = (): AllwriteError =>
  new AllwriteError('unavailable', 'lost connection to node during procedure call', {
    sqlState: '08007',
    detail: 'Transactions it already committed are kept. It may not have finished.',
    hint: 'Check its progress before calling it again.',
  })

/** The error for an interrupted request that has committed a transaction, and may have had further ones. */
export const partlyCommittedError = (): AllwriteError =>
  new AllwriteError('unavailable', 'lost connection to node during a request with several transactions', {
    sqlState: '08007',
    detail: 'At least one of its transactions is committed. Later ones may not have run.',
    hint: 'Reconnect and check which changes are present.',
  })

/** The error for a request whose replay has committed, although its results differ from those that the client has. */
export const committedDifferentlyError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the request was replayed, and its statements returned different results', {
    sqlState: '08007',
    detail: 'The transaction is committed.',
    hint: 'Do not use the results that you have received, and do not run it again.',
  })

export const idleError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection due to idle client timeout', { sqlState: '57P05' })

export const idleSessionError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection due to idle-session timeout', { sqlState: '57P05' })

export const terminatedError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection due to administrator command', { sqlState: '57P01' })
