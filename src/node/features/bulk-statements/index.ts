/**
 * Reserves tables for bulk statements in explicit transactions, which the node cannot retry (ADR 18): a statement that
 * changes many rows, a copy under SERIALIZABLE, and DDL. Meanwhile the writers of those tables wait on the other nodes.
 *
 * A transaction gets a reservation at one of three points: before a statement that is predicted to need it
 * (prediction.ts), when the capture stream shows that it has changed many rows, or at COMMIT if its record conflicts with
 * all writers of a table. Reservations are advisory, and no certification result depends on them.
 *
 * Only the nodes of the transaction's own region acknowledge a reservation. Secondary regions also obey the primary region's
 * reservations, but do not drain first, because the transaction does not wait for them.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import type { StreamedTransaction } from '../../capture/decoder.ts'
import type { Writeset } from '../../capture/writeset.ts'
import type { QualifiedName } from '../../catalog/relations.ts'
import { sqlFile } from '../../catalog/sql-file.ts'
import type { DatabaseHooks, DatabaseHost, Feature } from '../../feature.ts'
import type { CertifiedEntry } from '../../order/certification-loop.ts'
import { locksWholeTable } from '../../order/reservation-tracker.ts'
import type { SessionHandle } from '../../session/handle.ts'
import type { SessionUpcalls } from '../../session/session-options.ts'
import { callLater } from '../../util/timers.ts'
import { decodeMessage, encodeMessage, type Message } from './messages.ts'
import { bulkRowsMin, createPredictor } from './prediction.ts'
import { createRequests } from './requests.ts'
import { ReservedTables } from './reserved-tables.ts'
import { bulkStatementHooks } from './session.ts'
import { TransactionReservation, type ReservationServices } from './transaction-reservation.ts'

const writersSql = `SELECT l.pid::text, (extract(epoch FROM clock_timestamp() - a.xact_start) * 1000)::text AS age,
    (a.wait_event_type = 'Lock')::text AS waits
  FROM pg_lock_status() l, pg_stat_get_activity(l.pid) a
  WHERE l.locktype = 'relation' AND l.mode <> 'AccessShareLock' AND l.mode <> 'ShareUpdateExclusiveLock' AND l.granted
    AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND l.relation IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name)
    AND a.usesysid <> 'allwrite'::regrole`

interface LocalSession {
  readonly session: SessionHandle
  readonly own: TransactionReservation
}

/** Returns the tables of which the transaction has written at least {@link bulkRowsMin} rows, by the given counts. */
const largeTables = ({ announced }: StreamedTransaction, counts: readonly number[]): QualifiedName[] =>
  announced.flatMap(({ schema, name }, local) => ((counts[local] ?? 0) >= bulkRowsMin ? { schema, name } : []))

const open = (host: DatabaseHost): DatabaseHooks => {
  const { database, order, schema, inspector, log, node, incarnation } = host
  const sessions = new Map<number, LocalSession>()
  const owners = new Map<number, number>()
  let closed = false
  const onError = (error: unknown): void => {
    if (!closed) log.info({ err: error, database }, 'could not reserve tables for a bulk statement')
  }
  // A full journal rejects the message. The wait for the acknowledgements then times out.
  const send = (message: Message): void =>
    void order.note(encodeMessage({ ...message, database })).catch(() => undefined)
  const common = { ...host, after: callLater, whenApplied: order.whenApplied, read: () => order.read, onError }
  const others = () => host.topology().others.filter(host.topology().isNear)
  const requests = createRequests({ ...common, others, send })
  const reserved = new ReservedTables({
    ...common,
    // The sessions record the start of a transaction on this clock.
    now: () => performance.now(),
    familyOf: (table) => schema.familyOf(table),
    async writersOf(tables) {
      if (sessions.size === 0) return []
      const names = tables.map((table) => `${quoteIdentifier(table.schema)}.${quoteIdentifier(table.name)}`)
      const rows = await host.query(writersSql, [names])
      return rows.map((row) => ({
        pid: Number(row['pid']),
        ageMs: Number(row['age']),
        waitsForLock: row['waits'] === 'true',
      }))
    },
    isCommitting: (pid) => sessions.get(pid)?.session.state === 'submitted',
    isIdle: () => [...sessions.values()].every(({ session }) => session.state === 'idle'),
    ownerOf: (number) => owners.get(number),
    isHeldBack: (pid) => host.submissions()?.isHeldBack(pid) === true,
    whenAppended: () => host.submissions()?.whenAdmittedEnd() ?? Promise.resolve(),
    respond: (of, say) => send({ say, of }),
  })
  const services: ReservationServices = {
    ...common,
    requests,
    reserved,
    owners,
    remoteWritesSettled: (tables) =>
      host.remoteWritesSettled(tables.flatMap((one) => schema.familyOf(one)?.hash ?? [])),
    blockersOf: (pid) => inspector.transitiveBlockersOf(pid),
  }

  const handleEntry = ({ position, entry }: CertifiedEntry): void => {
    if (entry.kind === 'fence') return reserved.forget(entry.node)
    if (entry.kind === 'group') return requests.markResponsive(entry.node)
    const message = entry.kind === 'note' ? decodeMessage(entry) : undefined
    if (message?.database !== database) return
    const from = { node: entry.node, incarnation: entry.incarnation }
    if (message.say === 'want') {
      const { awaits, isNear } = host.topology()
      const request = { ...message, drain: message.drain && isNear(from.node) }
      if (host.listening() && awaits(from.node))
        reserved.request({ ...from, number: message.number }, request, position)
    } else if (message.say === 'over') reserved.release({ ...from, number: message.number }, position)
    else if (message.of.node === node && message.of.incarnation === incarnation)
      requests.handleResponse(entry.node, message.of.number, message.say)
  }
  const stopWatching = order.watch(handleEntry)
  host.onClose(() => {
    closed = true
    stopWatching()
    requests.close()
    reserved.forget()
  })

  const lifetimeOf = (pid: number): SessionUpcalls => ({
    handleNotice: () => false,
    idle: () => undefined,
    conditions: [],
    transactionEnded() {
      const local = sessions.get(pid)
      // A transaction that has failed can go on from a savepoint. The end of the request decides then.
      if (local?.session.work.savepoints.length === 0) local.own.release()
    },
    closed() {
      sessions.get(pid)?.own.release()
      sessions.delete(pid)
      reserved.finished(pid)
    },
  })

  /** The number of large tables that each running transaction had at its last check. */
  const checked = new WeakMap<StreamedTransaction, number>()
  const reserveWhileRunning = async (transaction: StreamedTransaction): Promise<void> => {
    const tables = largeTables(transaction, transaction.changedRows)
    if (tables.length <= (checked.get(transaction) ?? 0)) return
    checked.set(transaction, tables.length)
    const local = sessions.get((await inspector.backendOf(transaction.xid)) ?? 0)
    // The transaction holds row locks already, so every further write of another transaction may abort it.
    if (local?.session.state === 'explicit' || (local?.session.state === 'submitted' && local.own.committing))
      await local.own.acquire(tables, { drain: false })
  }

  /** With too many rows for row keys, a record loses to any write to the table that is appended just before it. */
  const reserveAtCommit = (
    pid: number,
    { keys, loads = [] }: Writeset,
    transaction: StreamedTransaction,
  ): Promise<void> | undefined => {
    const own = sessions.get(pid)?.own
    // The node cannot retry a COPY, so a bulk load gets a reservation in autocommit mode too.
    if (own === undefined || !(own.committing || loads.length > 0)) return undefined
    const loaded = loads.map((load) => ({ schema: load.schema, name: load.name }))
    const tables = [...largeTables(transaction, transaction.writtenRows), ...loaded].filter((table) => {
      const family = schema.familyOf(table)
      return family !== undefined && locksWholeTable(keys, family.hash) && !own.covers(table)
    })
    return tables.length > 0 ? own.acquire(tables, { drain: false }) : own.acquiring
  }

  return {
    watchCapture: () => ({
      began: ({ backendPid }) => sessions.get(backendPid)?.own.setWorking(true),
      ended: () => undefined,
      grown(transaction) {
        if (transaction.rows >= bulkRowsMin) reserveWhileRunning(transaction).catch(onError)
      },
      close: () => undefined,
    }),
    delayAppend(pid, writeset, transaction) {
      const { keys, schemaChange, loads } = writeset
      const isLarge = transaction !== undefined && (transaction.rows >= bulkRowsMin || (loads?.length ?? 0) > 0)
      const done = isLarge && reserveAtCommit(pid, writeset, transaction)
      if (done) return { forOthers: false, done }
      // DDL may hold a table reservation or remote table locks, for which the reservation's owner would wait.
      const reservations = reserved.isEmpty || schemaChange ? [] : reserved.delayingCommit(pid, keys)
      return reservations.length === 0 ? undefined : { forOthers: true, done: reserved.waitFor(pid, reservations) }
    },
    serve({ query, submissions }) {
      const predictor = createPredictor({ tablesNamed: (name) => schema.tablesNamed(name), query, now: host.now })
      return {
        upcalls: ({ pid }) => [lifetimeOf(pid)],
        session(session) {
          const own = new TransactionReservation(services, session.backendPid)
          sessions.set(session.backendPid, { session, own })
          return bulkStatementHooks(session, own, {
            reserved,
            predictor,
            holdBack: submissions.holdBack,
            isAlone: () => others().length === 0,
          })
        },
      }
    },
  }
}

export const bulkStatements: Feature = { sql: sqlFile('features/bulk-statements/schema.sql'), open }
