/**
 * The table reservations of one database (ADR 18). While a transaction has reserved tables, their writers on the other nodes wait.
 *
 * Tables are reserved for work that would otherwise keep losing conflicts, or that the node cannot retry:
 *
 *     DDL in an explicit transaction     session/transaction/ddl-reservation.ts
 *     a statement that keeps losing      session/transaction/reservation-after-conflicts.ts
 *     a bulk statement                   session.ts, bulk-transactions.ts
 *     a feature's own transaction        NodeApi.createReservation
 *
 * Contract
 * 1. Reservations are advisory, and no certification result depends on them. A mistake costs a conflict or a wait.
 * 2. Only the nodes of the owner's region drain their writers and acknowledge. Secondary regions also obey the primary region's
 *    reservations, and every region obeys those for DDL.
 * 3. A commit or a retry with remote table locks (ADR 55) is not delayed, because an owner may need those locks.
 * 4. A reservation of all tables does not delay the agent's writes to its own tables. Another owner may be waiting for one, such as a sequence's lease.
 *
 * @module
 */
import { quoteIdentifier } from '../../core/quote.ts'
import type { NodeApi } from '../contract.ts'
import type { DatabaseHooks, DatabaseHost } from '../feature.ts'
import type { CertifiedEntry } from '../order/certification-loop.ts'
import type { SubmissionsOptions } from '../order/submissions.ts'
import type { SessionUpcalls } from '../session/core/session-options.ts'
import type { LockReporter } from '../util/lock-reports.ts'
import type { DatabaseNumbers } from '../util/shared-state.ts'
import { callLater } from '../util/timers.ts'
import { reserveAtCommit, reserveWhileRunning } from './bulk-transactions.ts'
import { decodeMessage, encodeMessage, type Message } from './messages.ts'
import { bulkRowsMin } from './prediction.ts'
import { createRequests } from './requests.ts'
import { ReservedTables } from './reserved-tables.ts'
import { reservationsService } from './session.ts'
import { BackendReservation, type ReservationServices } from './table-reservation.ts'

const writersSql = `SELECT l.pid::text, (extract(epoch FROM clock_timestamp() - a.xact_start) * 1000)::text AS age,
    (a.wait_event_type = 'Lock')::text AS waits
  FROM pg_lock_status() l, pg_stat_get_activity(l.pid) a
  WHERE l.locktype = 'relation' AND l.mode <> 'AccessShareLock' AND l.mode <> 'ShareUpdateExclusiveLock' AND l.granted
    AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND l.relation IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name)
    AND a.usesysid <> 'allwrite'::regrole`

export interface Reservations {
  readonly create: NodeApi['createReservation']
  /** Delays a local record while its tables are reserved. */
  readonly delayAppend: NonNullable<SubmissionsOptions['delayAppend']>
  /** Connects the reservations to the capture stream and to the sessions. */
  readonly hooks: DatabaseHooks
}

/** @param holdsRemoteLocks returns whether a local backend has requested table locks on other nodes */
export const openReservations = (
  host: DatabaseHost,
  numbers: DatabaseNumbers,
  holdsRemoteLocks: (pid: number) => boolean,
): Reservations => {
  const { database, order, schema, inspector, log, node, incarnation, localSessions: sessions } = host
  const owners = new Map<number, number>()
  const acquiring: ReservationServices['acquiring'] = new Map()
  let closed = false
  const onError = (error: unknown): void => {
    if (!closed) log.info({ err: error, database }, 'could not reserve tables')
  }
  // A full journal rejects the message. The wait for the acknowledgements then times out.
  const send = (message: Message): void =>
    void order.appendAdvisory(encodeMessage({ ...message, database })).catch(() => undefined)
  // The sessions record the start of a transaction on this clock.
  const now = (): number => performance.now()
  const common = { node, now, after: callLater, whenApplied: order.whenApplied, onError }
  const requests = createRequests({
    ...common,
    others: () => host.topology().others.filter(host.topology().isNear),
    send,
  })
  const reserved: ReservedTables = new ReservedTables({
    ...common,
    familyOf: (table) => schema.familyOf(table),
    async writersOf(tables) {
      if (sessions.size === 0) return []
      const names = tables.map((table) => `${quoteIdentifier(table.schema)}.${quoteIdentifier(table.name)}`)
      const rows = await host.query(writersSql, [names])
      return rows.map((row) => ({
        pid: Number(row['pid']),
        ageMs: Number(row['age']),
        waitsForLock: row['waits'] === 'true' || [...acquiring.values()].includes(Number(row['pid'])),
      }))
    },
    isCommitting: (pid) => sessions.get(pid)?.status.state === 'submitted',
    isIdle: () => [...sessions.values()].every(({ status }) => status.state === 'idle'),
    ownerOf: (number) => owners.get(number),
    isHeldBack: (pid) => host.submissions()?.isHeldBack(pid) === true,
    whenAppended: () => host.submissions()?.whenAdmittedEnd() ?? Promise.resolve(),
    respond: (of, say) => send({ say, of }),
    onChange() {
      numbers.set('hasReservation', Number(!reserved.isEmpty))
      numbers.set('hasRemoteReservation', Number(reserved.hasRemote))
    },
  })
  const services: ReservationServices = {
    ...common,
    requests,
    reserved,
    owners,
    acquiring,
    findTable: schema.findTable,
    isAlone: () => host.topology().others.length === 0,
    idleSince: (pid) => sessions.get(pid)?.status.idleSince,
    blockersOf: (pid) => inspector.transitiveBlockersOf(pid),
    remoteWritesSettled: (tables) =>
      host.remoteWritesSettled(tables.flatMap((one) => schema.familyOf(one)?.hash ?? [])),
    read: () => order.read,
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
      if (host.listening() && (awaits(from.node) || message.ddl === true))
        reserved.request({ ...from, number: message.number }, request, position)
    } else if (message.say === 'over') reserved.release({ ...from, number: message.number }, position)
    else if (message.of.node === node && message.of.incarnation === incarnation)
      requests.handleResponse(entry.node, message.of.number, message.say)
  }
  const stopWatching = order.watch(handleEntry)
  const lockReports: LockReporter = () => reserved.lockReports()
  host.lockReporters.add(lockReports)
  host.onClose(() => {
    closed = true
    host.lockReporters.delete(lockReports)
    stopWatching()
    requests.close()
    reserved.forget()
  })

  const lifetimeOf = (pid: number): SessionUpcalls => ({
    handleNotice: () => false,
    idle: () => undefined,
    conditions: [],
    closed: () => reserved.finished(pid),
  })

  return {
    create: (pid, mayStall) => new BackendReservation(services, pid, mayStall),
    delayAppend(pid, writeset, transaction) {
      const local = sessions.get(pid)
      const done = local && transaction && reserveAtCommit(local, writeset, transaction, schema)
      if (done) return { forOthers: false, done }
      const isInternal = local === undefined && writeset.writesUserTables === false && !writeset.schemaChange
      const reservations =
        reserved.isEmpty || holdsRemoteLocks(pid) ? [] : reserved.delayingCommit(pid, writeset.keys, isInternal)
      return reservations.length === 0 ? undefined : { forOthers: true, done: reserved.waitFor(pid, reservations) }
    },
    hooks: {
      watchCapture: () => ({
        grown(transaction) {
          const findSession = async () => sessions.get((await inspector.backendOf(transaction.xid)) ?? 0)
          if (transaction.rows >= bulkRowsMin) reserveWhileRunning(transaction, findSession).catch(onError)
        },
        close: () => undefined,
      }),
      serve: ({ submissions }) => ({
        upcalls: ({ pid }) => [lifetimeOf(pid)],
        service: reservationsService.provide({
          tablesNamed: (name) =>
            schema.tablesNamed(name).map((table) => ({
              schema: table.schema,
              name,
              indexes: table.indexes.map(({ columns }) => ({ columns })),
            })),
          mayWait: (pid, sql, isIdle) => reserved.mayName(sql) && !(isIdle && holdsRemoteLocks(pid)),
          start(waiter, tables) {
            if (reserved.delayingStatement(waiter, tables).length > 0) return false
            reserved.started(waiter.pid, tables)
            return true
          },
          wait(waiter, tables, signal) {
            const limit = new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve()))
            const delaying = reserved.delayingStatement(waiter, tables)
            return submissions.holdBack(waiter.pid, () => reserved.waitFor(waiter.pid, delaying, limit))
          },
          finished: (pid) => reserved.finished(pid),
        }),
      }),
    },
  }
}
