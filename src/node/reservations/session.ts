/**
 * Reservations in a session. Before a statement runs, it waits for other transactions' reservations of the tables
 * that it writes. A bulk statement then reserves its own tables.
 *
 * @module
 */
import type { QualifiedName } from '../catalog/relations.ts'
import type { ObjectName } from '../catalog/renames.ts'
import type { Submissions } from '../order/submissions.ts'
import type { RoundTripResult } from '../session/backend/channel.ts'
import type { SessionHandle } from '../session/handle.ts'
import type { SessionHooks } from '../session/hooks.ts'
import { waitAsForLock } from '../session/protocol/cancellable-wait.ts'
import { withoutContext } from '../session/protocol/errors.ts'
import type { TransactionEffects } from '../session/transaction/state.ts'
import type { ClassifiedStatement, WriteStatement } from '../statement/contract.ts'
import { schemasIn, type Predictor } from './prediction.ts'
import type { ReservedTables } from './reserved-tables.ts'
import { writtenTables } from './statement.ts'

export interface SessionServices {
  readonly reserved: ReservedTables
  readonly predictor: Predictor
  readonly tablesNamed: (name: string) => readonly QualifiedName[]
  readonly holdBack: Submissions['holdBack']
  readonly holdsRemoteLocks: (pid: number) => boolean
}

export interface LocalSession {
  readonly session: SessionHandle
  /** True while the session commits an explicit transaction. */
  isCommittingBlock: boolean
}

export const qualifiedText = ({ schema, name }: QualifiedName): string => `${schema}.${name}`

type Stop = RoundTripResult | 'cancelled' | undefined

export const reservationHooks = (
  local: LocalSession,
  { reserved, predictor, tablesNamed, holdBack, holdsRemoteLocks }: SessionServices,
): SessionHooks => {
  const { session } = local
  const pid = session.backendPid
  /** The transaction that ran SET TRANSACTION … SERIALIZABLE. */
  let declared: TransactionEffects | undefined
  /** Whether the current autocommit request has lost a conflict. */
  let retrying = false

  const mayWait = (statement: ClassifiedStatement | undefined): statement is ClassifiedStatement =>
    !reserved.isEmpty &&
    (statement?.kind === 'write' || statement?.kind === 'copy_in') &&
    reserved.mayName(statement.text) &&
    !(session.state === 'idle' && holdsRemoteLocks(pid))

  /** The node retries an autocommit statement, so it needs a reservation only if it copies a table and has lost a conflict. */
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

  /** Qualifies the names that several schemas have, so that one tenant's reservation does not delay the others. */
  const qualify = async (names: readonly ObjectName[]): Promise<readonly ObjectName[] | RoundTripResult> => {
    if (!names.some(({ schema, name }) => schema === undefined && tablesNamed(name).length > 1)) return names
    const answer = await session.show('search_path')
    if (answer.error) return answer
    const path = schemasIn(answer.value ?? '', session)
    return names.map(({ schema, name }) => ({
      schema: schema ?? path.find((one) => tablesNamed(name).some((table) => table.schema === one)),
      name,
    }))
  }

  const failWith = (answer: RoundTripResult): Stop => {
    if (answer.errorFrame) session.out.push(withoutContext(answer.errorFrame))
    return answer
  }

  const waitForOthers = async (statement: ClassifiedStatement): Promise<Stop> => {
    const waiter = { pid, beganMs: session.state === 'idle' ? performance.now() : session.work.beganMs }
    const tables = await qualify(writtenTables(statement))
    if ('status' in tables) return failWith(tables)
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
    if ('status' in prediction) return failWith(prediction)
    const acquiring =
      prediction.length > 0 && session.reservation.acquire(prediction.map(qualifiedText), { drain: true })
    return acquiring && (await waitAsForLock(session, acquiring)) ? 'cancelled' : undefined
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
    withStatements(plans) {
      for (const { statement } of plans)
        if (statement?.kind === 'setting' && /serializable/i.test(statement.text)) declared = session.work
      return undefined
    },
    beforeCommit() {
      local.isCommittingBlock = session.state === 'explicit'
      return undefined
    },
    beforeRetry() {
      retrying = true
      return Promise.resolve()
    },
    onRequestEnd() {
      retrying = false
      reserved.finished(pid)
      local.isCommittingBlock = false
    },
  }
}
