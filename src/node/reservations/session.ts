/**
 * Reservations in a session. Before a statement runs, it waits for other transactions' reservations of the tables
 * that it writes. A bulk statement then reserves its own tables.
 *
 * @module
 */
import { LRUCache } from 'lru-cache'
import type { Remote } from '../../threads/link.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import type { ObjectName } from '../catalog/renames.ts'
import { serviceKey, type ThreadHooks, type ThreadHost } from '../feature.ts'
import type { RoundTripResult } from '../session/backend/channel.ts'
import type { SessionHandle } from '../session/core/handle.ts'
import type { SessionHooks } from '../session/core/hooks.ts'
import { waitAsForLock } from '../session/core/cancellable-wait.ts'
import { withoutContext } from '../session/protocol/errors.ts'
import type { Transaction } from '../session/core/state.ts'
import type { ClassifiedStatement, WriteStatement } from '../statement/contract.ts'
import type { DatabaseNumbers } from '../util/shared-state.ts'
import { createPredictor, readLevelAndPath, type IndexedTable, type Predictor } from './prediction.ts'
import type { Waiter } from './reserved-tables.ts'
import { writtenTables } from './statement.ts'

/** The main thread's reservations, as the session threads call them. */
export interface ReservationsService {
  tablesNamed(name: string): readonly IndexedTable[]
  /** Returns false if the statement certainly need not wait. */
  mayWait(pid: number, sql: string, isIdle: boolean): boolean
  /** Returns false if a statement on these tables must wait. Otherwise it counts as running until `finished`. */
  start(waiter: Waiter, tables: readonly ObjectName[]): boolean
  /** Resolves when `start` is worth another try, or when the signal aborts. */
  wait(waiter: Waiter, tables: readonly ObjectName[], signal: AbortSignal): Promise<void>
  finished(pid: number): void
}

export const reservationsService = serviceKey<ReservationsService>('reservations')

/** The limit on the number of cached names and tables. */
const cachedTablesMax = 50_000

interface SessionServices {
  readonly main: Remote<ReservationsService>
  readonly numbers: DatabaseNumbers
  readonly predictor: Predictor
  readonly tablesNamed: ReservationsService['tablesNamed']
}

export const openSessionReservations = (host: ThreadHost, numbers: DatabaseNumbers): ThreadHooks => {
  const main = host.remote(reservationsService)
  const tables = new LRUCache<string, readonly IndexedTable[]>({
    maxSize: cachedTablesMax,
    sizeCalculation: ({ length }) => length + 1,
    memoMethod: (name) => main.callSync('tablesNamed', name),
  })
  let state = host.catalogState()
  const tablesNamed: SessionServices['tablesNamed'] = (name) => {
    if (state !== host.catalogState()) tables.clear()
    state = host.catalogState()
    return tables.memo(name)
  }
  const predictor = createPredictor({ tablesNamed, query: host.query, now: () => performance.now() })
  return { session: (session) => reservationHooks(session, { main, numbers, predictor, tablesNamed }) }
}

export const qualifiedText = ({ schema, name }: QualifiedName): string => `${schema}.${name}`

type Stop = RoundTripResult | 'cancelled' | undefined

const reservationHooks = (
  session: SessionHandle,
  { main, numbers, predictor, tablesNamed }: SessionServices,
): SessionHooks => {
  const pid = session.backendPid
  /** The transaction that ran SET TRANSACTION … SERIALIZABLE. */
  let declared: Transaction | undefined
  /** Whether the current autocommit request has lost a conflict. */
  let retrying = false
  let hasStarted = false

  const mayWait = (statement: ClassifiedStatement | undefined): statement is ClassifiedStatement =>
    numbers.get('hasReservation') === 1 &&
    (statement?.kind === 'write' || statement?.kind === 'copy_in') &&
    main.callSync('mayWait', pid, statement.text, session.state === 'idle')

  /** The node retries an autocommit statement, so it needs a reservation only if it copies a table and has lost a conflict. */
  const mayBeBulk = (statement: ClassifiedStatement | undefined): statement is WriteStatement => {
    if (statement?.kind !== 'write') return false
    const { state, work } = session
    if (state !== 'explicit') return retrying && statement.rowAccess?.copy !== undefined
    return predictor.isCandidate(statement, session, declared === work || work.modes.isolation === 'serializable')
  }

  /** Qualifies the names that several schemas have, so that one tenant's reservation does not delay the others. */
  const qualify = async (names: readonly ObjectName[]): Promise<readonly ObjectName[] | RoundTripResult> => {
    if (!names.some(({ schema, name }) => schema === undefined && tablesNamed(name).length > 1)) return names
    const { level, path } = await readLevelAndPath(session)
    if (level.error) return level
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
    while (!main.callSync('start', waiter, tables)) {
      const over = new AbortController()
      const waiting = waitAsForLock(session, main.call('wait', waiter, tables, over.signal))
      if (await waiting.finally(() => over.abort())) return 'cancelled'
    }
    hasStarted = true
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
    beforeRetry() {
      retrying = true
      return Promise.resolve()
    },
    onRequestEnd() {
      retrying = false
      if (hasStarted) main.notify('finished', pid)
      hasStarted = false
    },
  }
}
