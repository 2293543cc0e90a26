/**
 * Errors and notices that the agent itself sends to clients, in PostgreSQL's style.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { nodeName } from '../../../core/ids.ts'
import { splitTableName } from '../../../core/quote.ts'
import { errorResponse, fieldsOfError, noticeResponse } from '../../../wire/pgwire/errors.ts'
import type { Conflict } from '../../contract.ts'

/** Encodes an error as an ErrorResponse. */
export const errorFrame = (error: AllwriteError, severity: 'ERROR' | 'FATAL' = 'ERROR'): Buffer =>
  errorResponse(fieldsOfError(error, severity))

/**
 * Returns a serialization failure (40001) with the known details: table, key, winning node and position.
 * @param committed the number of transactions that the same command has already committed (procedure.ts)
 * @param call the target of the call that prevented a retry
 */
export function conflictError(conflict: Conflict, committed = 0, call?: string): AllwriteError {
  if (conflict.isMoved) return writeNodeMovedError()
  const cause =
    conflict.whyUnprepared === undefined
      ? `concurrent update${conflict.isLocal ? '' : ' on another node'}`
      : 'read/write dependencies among transactions'
  const transactions = committed === 1 ? 'transaction is' : `${committed} transactions are`
  return new AllwriteError('conflict', `could not serialize access due to ${cause}`, {
    detail:
      conflictDetail(conflict) +
      (committed === 0 ? '' : ` The first ${transactions} committed.`) +
      (call === undefined ? '' : ` The statement was not retried because it had called ${call}.`),
    hint: (committed === 0 ? 'Retry the transaction.' : 'Run only the remaining transactions.') + regionHint(conflict),
    about: splitTableName(conflict.table),
  })
}

export const writeNodeMovedError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not keep the locks of the transaction', {
    detail: 'The write node has moved, and the transaction did not finish in time.',
    hint: 'Retry the transaction.',
  })

/** Returns the error for a session whose prepared transaction was rolled back, which does not undo a SET. */
export const settingsKeptError = (): AllwriteError =>
  new AllwriteError(
    'conflict',
    'terminating connection because the settings of a failed transaction cannot be undone',
    {
      detail: 'The SERIALIZABLE transaction was rolled back after the server had prepared it.',
      hint: 'Reconnect and retry the transaction.',
    },
  )

const regionHint = ({ acrossRegions, table }: Conflict): string =>
  acrossRegions === true && table !== 'schema'
    ? ' This node is in a secondary region. If other regions change these rows often, write them through the pinned endpoint.'
    : ''

function conflictDetail(conflict: Conflict): string {
  if (conflict.whyUnprepared !== undefined)
    return `Another transaction has changed data that this one had read, and the server ${conflict.whyUnprepared}.`
  if (conflict.reason === 'too_old') return 'The transaction is older than the certification window.'
  const by = conflict.winner === undefined ? 'another node' : `node ${nodeName(conflict.winner)}`
  const at = conflict.position === undefined ? '' : ` at position ${conflict.position}`
  if (conflict.table === 'schema') return `The schema was changed by ${by}${at}.`
  if (conflict.table === '') return `An object that the transaction had locked was changed by ${by}${at}.`
  const subject =
    conflict.key === undefined ? `Table "${conflict.table}"` : `${conflict.key} of table "${conflict.table}"`
  return `${subject} was changed by ${by}${at}.`
}

/** Returns the error for a client whose backend has exited unexpectedly. */
export const sessionLostError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection due to administrator command', { sqlState: '57P01' })

/** Returns the error for a session that lost its backend state because its transaction was applied from the journal. */
export const stateLostError = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because the state of the session was lost', {
    sqlState: '57P01',
    detail: 'The transaction is committed; it was applied from the journal.',
    hint: 'Reconnect.',
  })

/**
 * Returns the error for a session that was terminated because its statement ignored cancels and blocked a certified
 * change. A standby does the same in a recovery conflict.
 */
export function killedError(conflict: Conflict): AllwriteError {
  return new AllwriteError('conflict', 'terminating connection due to conflict with an update on another node', {
    detail: conflictDetail(conflict),
    hint: 'Reconnect and retry the transaction.',
  })
}

/**
 * Returns the error for a session that was closed because an agent cancel may still be in flight and could hit the next
 * statement.
 */
export const cancelTimeoutError = (): AllwriteError =>
  new AllwriteError(
    'unavailable',
    'terminating connection because the server did not accept a cancel request in time',
    {
      sqlState: '57P01',
      detail: 'The request was for a statement that has finished, and could have canceled a later statement.',
      hint: 'Reconnect.',
    },
  )

/** Returns the error for a row that logical decoding has failed on. Usually it does not fit into a single replication message. */
export function unreadableRowError({ message }: Error): AllwriteError {
  const detail = `The server cannot decode the row: ${message}`
  if (message.includes('speculative insertion'))
    return new AllwriteError(
      'unsupported',
      'cannot replicate ON CONFLICT on a table whose index calls a function that writes',
      {
        detail,
        hint: 'Move the write from the function of the index to a trigger.',
      },
    )
  // See catalog/sql/capture/inline-definitions.sql.
  if (message.includes('call during logical decoding'))
    return new AllwriteError('unsupported', 'cannot replicate a row that depends on a very large definition', {
      detail,
      hint: 'Shorten the constraints, defaults, policies, rules and triggers of the table. Store the name of a long, overloaded function as text.',
    })
  return new AllwriteError('too_large', 'row is too large to replicate', {
    detail: `The server cannot send it to other nodes: ${message}`,
    hint: 'A row is limited to 1 GB in text format, in which bytea values double in size. Split the value across several rows.',
  })
}

/** Returns the error for a node that stopped between a transaction's submission and its outcome. */
export const outcomeUnknownError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the outcome of the transaction is not known', {
    sqlState: '08007',
    detail:
      'The node stopped before it read the outcome from the journal. The transaction is committed either on all nodes or on none.',
    hint: 'Reconnect and check whether its changes are present.',
  })

/**
 * Returns the error for a commit on a machine without quorum. The journal will decide, but this node will not learn the
 * outcome soon.
 */
export const noQuorumError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the outcome of the transaction is not known yet', {
    sqlState: '08007',
    detail:
      'This machine cannot reach a majority of the cluster. The transaction will commit either on all nodes or on none.',
    hint: 'Connect to another machine and check whether its changes are present.',
  })

/** Returns the error for a read that must see all commits while its region cannot reach the journal. */
export const cutOffError = (): AllwriteError =>
  new AllwriteError('conflict', 'this node cannot catch up with the cluster', {
    detail: `Its region cannot reach the primary region. Either allwrite.consistency is 'cluster', or the node was paused.`,
    hint: `Connect to the primary region, or set allwrite.consistency to 'session' to read data that may be stale.`,
  })

/** Returns the error for a transaction whose writes are not visible to logical decoding (RULES 5). */
export const undecodableWriteError = (what: string): AllwriteError =>
  new AllwriteError('unsupported', `cannot replicate changes to ${what}`, {
    detail: 'These changes are not visible to logical decoding.',
    hint: 'Use a DDL command instead of writing to a system catalog.',
  })

/** PostgreSQL's own warning for COMMIT and ROLLBACK outside a transaction block. */
export const noTransactionNotice = (): Buffer =>
  noticeResponse({ severity: 'WARNING', sqlState: '25P01', message: 'there is no transaction in progress' })

/** PostgreSQL's own warning for SET LOCAL and similar commands outside a transaction block. */
export const noBlockNotice = (command: string): Buffer =>
  noticeResponse({ severity: 'WARNING', sqlState: '25P01', message: needsTransactionBlockError(command).message })

/** Returns the error for an SQL EXECUTE of transaction control that was prepared with a Parse message. */
export const executesControlError = (tag: string): AllwriteError =>
  new AllwriteError('unsupported', `EXECUTE of a prepared ${tag} is not supported`, {
    hint: `Send ${tag} directly, or run the prepared statement with Bind and Execute messages.`,
  })

/** Returns the error for a statement that requires an explicit transaction. */
export const needsTransactionBlockError = (tag: string): AllwriteError =>
  new AllwriteError('protocol', `${tag} can only be used in transaction blocks`, { sqlState: '25P01' })

/** Rewrites one field of an ErrorResponse and keeps all other bytes. If `change` returns '', the field is removed. */
export function changeField(frame: Buffer, code: string, change: (value: string) => string): Buffer {
  let offset = 5
  while (offset < frame.length && frame[offset] !== 0) {
    const end = frame.indexOf(0, offset + 1)
    if (end < 0) return frame
    if (frame[offset] === code.charCodeAt(0)) {
      const changed = change(frame.toString('latin1', offset + 1, end))
      const field = changed === '' ? '' : `${code}${changed}\0`
      const whole = Buffer.concat([frame.subarray(0, offset), Buffer.from(field, 'latin1'), frame.subarray(end + 1)])
      whole.writeUInt32BE(whole.length - 1, 1)
      return whole
    }
    offset = end + 1
  }
  return frame
}

/**
 * Shifts an error's position (field P) by the number of characters that precede the statement in the client's SQL
 * string.
 */
export const shiftPosition = (frame: Buffer, by: number): Buffer =>
  by === 0 ? frame : changeField(frame, 'P', (position) => String(Number(position) + by))

/** Removes the CONTEXT field. For errors from statements that only an agent function ran. */
export const withoutContext = (frame: Buffer): Buffer => changeField(frame, 'W', () => '')

/**
 * Matches CONTEXT lines about the agent's functions, which wait for locks and inspect DDL inside the client's
 * statement.
 */
const ownContext =
  /^(?:SQL statement ".*\ballwrite\.|(?:PL\/pgSQL|SQL) function "?(?:allwrite"?\.|at_ddl_(?:start|end|drop|rewrite)"?\())/

/** Removes the agent's CONTEXT lines, so that the error reads as it would on plain PostgreSQL. */
export const withoutOwnContext = (frame: Buffer): Buffer =>
  frame.includes('allwrite')
    ? changeField(frame, 'W', (lines) =>
        lines
          .split('\n')
          .filter((line) => !ownContext.test(line))
          .join('\n'),
      )
    : frame

export const encodingChangedError = (): AllwriteError =>
  new AllwriteError('unsupported', 'cannot run this statement after a change of client_encoding', {
    detail: 'It has characters outside ASCII, and was sent or prepared before client_encoding changed.',
    hint: 'Set client_encoding in a separate query, before you send or prepare other statements.',
  })
