/**
 * Bulk reservations in a session. Before a statement runs, it waits for other transactions' reservations of the tables
 * that it writes. A bulk statement, or DDL in an explicit transaction, then reserves its own tables.
 *
 * @module
 */
import { splitTableName } from '../../../core/quote.ts'
import type { Submissions } from '../../order/submissions.ts'
import type { RoundTripResult } from '../../session/backend/channel.ts'
import type { SessionHandle } from '../../session/handle.ts'
import type { SessionHooks } from '../../session/hooks.ts'
import { waitAsForLock, waitOrCancel } from '../../session/protocol/cancellable-wait.ts'
import { withoutContext } from '../../session/protocol/errors.ts'
import type { TransactionEffects } from '../../session/transaction/state.ts'
import type { ClassifiedStatement, WriteStatement } from '../../statement/contract.ts'
import type { Predictor } from './prediction.ts'
import type { ReservedTables } from './reserved-tables.ts'
import { writtenTables } from './statement.ts'
import type { TransactionReservation } from './transaction-reservation.ts'

export interface SessionServices {
  readonly reserved: ReservedTables
  readonly predictor: Predictor
  readonly holdBack: Submissions['holdBack']
  /** Returns true if the region has no other node. */
  readonly isAlone: () => boolean
}

type Stop = RoundTripResult | 'cancelled' | undefined

export const bulkStatementHooks = (
  session: SessionHandle,
  own: TransactionReservation,
  { reserved, predictor, holdBack, isAlone }: SessionServices,
): SessionHooks => {
  const pid = session.backendPid
  /** The transaction that ran SET TRANSACTION … SERIALIZABLE. */
  let declared: TransactionEffects | undefined
  /** Whether the current autocommit request has lost a conflict. */
  let retrying = false

  const mayWait = (statement: ClassifiedStatement | undefined): statement is ClassifiedStatement =>
    !reserved.isEmpty &&
    (statement?.kind === 'write' || statement?.kind === 'copy_in') &&
    reserved.mayName(statement.text)

  /** The node retries an autocommit statement, so only a copy that has lost needs a reservation. */
  const mayBeBulk = (statement: ClassifiedStatement | undefined): statement is WriteStatement => {
    if (statement?.kind !== 'write') return false
    const { state, work } = session
    if (state !== 'explicit') return retrying && statement.rowAccess?.copy !== undefined
    return predictor.isCandidate(
      statement,
      session,
      declared === work || work.begin.toUpperCase().includes('SERIALIZABLE'),
    )
  }

  const waitForOthers = async (statement: ClassifiedStatement): Promise<Stop> => {
    const waiter = { pid, beganMs: session.state === 'idle' ? performance.now() : session.work.beganMs }
    const tables = writtenTables(statement)
    for (;;) {
      const reservations = reserved.delayingStatement(waiter, tables)
      if (reservations.length === 0) break
      if (await holdBack(pid, () => waitAsForLock(session, reserved.waitFor(pid, reservations)))) return 'cancelled'
    }
    reserved.started(pid, tables)
    return undefined
  }

  const reserve = async (statement: WriteStatement): Promise<Stop> => {
    const prediction = await predictor.predict(statement, session)
    if ('status' in prediction) {
      if (prediction.errorFrame) session.out.push(withoutContext(prediction.errorFrame))
      return prediction
    }
    if (prediction.length === 0) return undefined
    reserved.finished(pid)
    own.setWorking(true)
    return (await waitOrCancel(session, own.acquire(prediction, { drain: true }))) ? 'cancelled' : undefined
  }

  return {
    delays: (statement) => mayWait(statement) || mayBeBulk(statement),
    async beforeStatements(plans) {
      for (const { statement } of plans) {
        const stop =
          (mayWait(statement) && (await waitForOthers(statement))) ||
          (mayBeBulk(statement) && (await reserve(statement)))
        if (stop) return stop
      }
      return undefined
    },
    async waitForWriters(names) {
      if (isAlone()) return false
      const tables = names
        .flatMap((name) => splitTableName(name) ?? [])
        .map(({ schema, table }) => ({ schema, name: table }))
      reserved.finished(pid)
      own.setWorking(true)
      return waitAsForLock(session, own.acquire(tables, { drain: true, ddl: true }))
    },
    withStatements(plans) {
      for (const { statement } of plans)
        if (statement?.kind === 'setting' && /serializable/i.test(statement.text)) declared = session.work
      return undefined
    },
    beforeCommit() {
      own.committing = session.state === 'explicit'
      own.setWorking(true)
      return undefined
    },
    beforeRetry() {
      retrying = true
      return Promise.resolve()
    },
    onRequestEnd(open) {
      retrying = false
      reserved.finished(pid)
      own.committing = false
      own.setWorking(false)
      if (!open) own.release()
    },
  }
}
