/**
 * Finds out which tables a session has vacuumed or analyzed, from the server's own records. The result therefore
 * reflects the session's search path and privileges, and omits tables that were skipped.
 *
 * - A VACUUM or ANALYZE statement advances the table's counters, which are read before and after the request.
 * - A transaction that changed statistics, in any function, reports its tables by an upcall before it commits.
 *
 * @module
 */
import {
  createUpcallTracker,
  parseUpcallNotice,
  type Query,
  type SessionHandle,
  type SessionHooks,
  type SessionUpcalls,
} from '../../feature-api.ts'
import type { Action } from './jobs.ts'
import type { Outbox } from './outbox.ts'
import { isVacuumOrAnalyze, readMaintenanceStatement, type MaintenanceStatement } from './statement.ts'

/** The first word of the upcall. */
export const statisticsUpcall = 'statistics'

export interface ReportingOptions {
  readonly outbox: Pick<Outbox, 'add'>
  readonly query: Query
  readonly openAnswers: () => Promise<Query>
  readonly onLost: (error: unknown) => void
  /** Reports a failure that only keeps work from reaching the other nodes. */
  readonly onError: (error: unknown) => void
}

type Counters = ReadonlyMap<number, Readonly<Record<string, string | null>>>

const countersSql = 'SELECT relation::text, vacuums, analyses::text FROM allwrite.maintenance_counters($1)'

const analyzeWith = (setting: string | null | undefined): Action =>
  Number(setting) > 0 ? { kind: 'analyze', target: Number(setting) } : { kind: 'analyze' }

export const maintenanceHooks = (
  session: SessionHandle,
  { outbox, query, onError }: Pick<ReportingOptions, 'outbox' | 'query' | 'onError'>,
): SessionHooks => {
  let running: { readonly statement: MaintenanceStatement; readonly before: Counters }[] = []

  const readCounters = async ({ names }: MaintenanceStatement): Promise<Counters> =>
    new Map((await query(countersSql, [names ?? null])).map((row) => [Number(row['relation']), row]))

  /** The client may have disconnected already. */
  const readTarget = async (): Promise<string | null | undefined> =>
    (await session.call('current_setting', ['default_statistics_target', 't'])).value

  const report = async (finished: typeof running): Promise<void> => {
    const analyzes = finished.some(({ statement }) => statement.analyzes)
    const analyze = analyzeWith(analyzes ? await readTarget().catch(() => undefined) : undefined)
    for (const { statement, before } of finished) {
      for (const [oid, after] of await readCounters(statement)) {
        const hasChanged = (counter: string): boolean =>
          before.has(oid) && before.get(oid)?.[counter] !== after[counter]
        if (statement.analyzes && hasChanged('analyses')) outbox.add(oid, analyze)
        if (statement.vacuum && hasChanged('vacuums')) outbox.add(oid, { kind: 'vacuum', options: statement.vacuum })
      }
    }
  }

  return {
    delays: (statement) => isVacuumOrAnalyze(statement) && session.state === 'idle',
    async beforeStatements(plans) {
      for (const { statement: classified } of plans) {
        if (!isVacuumOrAnalyze(classified) || session.state !== 'idle') continue
        const statement = readMaintenanceStatement(classified.text)
        await readCounters(statement).then((before) => running.push({ statement, before }), onError)
      }
      return undefined
    },
    onRequestEnd(open) {
      if (running.length === 0 || open) return
      report(running).catch(onError)
      running = []
    },
  }
}

/** Handles `allwrite.report_statistics`. The tables are passed on when the transaction has ended. */
export const statisticsUpcalls = ({ outbox, openAnswers, onLost }: ReportingOptions): SessionUpcalls => {
  const tracker = createUpcallTracker({
    open: async () => ({ answers: await openAnswers() }),
    onLost,
    onOver: () => undefined,
  })
  const changed = new Map<number, Action>()
  const passOn = (): void => {
    for (const [oid, action] of changed) outbox.add(oid, action)
    changed.clear()
  }
  return {
    handleNotice(notice) {
      const upcall = parseUpcallNotice(notice)
      if (upcall?.kind !== 'ask' || upcall.asked.about !== statisticsUpcall) return false
      const [target, ...tables] = upcall.asked.words
      for (const [kind, oid] of tables.map((word) => word.split(':')))
        changed.set(Number(oid), kind === 'analyze' ? analyzeWith(target) : { kind: 'import', json: '' })
      tracker.begin(upcall.asked).then((responder) => responder?.answer(true), onLost)
      return true
    },
    idle: tracker.end,
    transactionEnded: passOn,
    closed() {
      tracker.end()
      passOn()
    },
    conditions: [],
  }
}
