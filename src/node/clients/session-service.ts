/**
 * The main thread's side of one session: its place in the commit order, its upcall handlers and its reservations.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import type { Remote } from '../../threads/link.ts'
import type { Restriction, TableReservation } from '../contract.ts'
import type { EnteredDatabase } from '../database/databases.ts'
import type { LocalSession } from '../feature.ts'
import type { Registration } from '../session/procedures/services.ts'
import type { PoolServices, RegionCalls } from '../session/core/session-options.ts'
import type { SharedStatus } from '../session/core/shared-status.ts'
import type { ReservationNumber, SessionControl, SessionRequest, SessionService } from './protocol.ts'
import { RemoteParticipant } from './remote-participant.ts'

/** The calls that concern the connection. A replication connection makes no others. */
export type ConnectionService = Pick<
  SessionService,
  'started' | 'clientClosed' | 'close' | keyof PoolServices | keyof RegionCalls
>

export interface SessionServiceOptions extends EnteredDatabase {
  readonly request: SessionRequest
  readonly control: Remote<SessionControl>
  readonly status: SharedStatus
  /** Returns a promise if the acknowledgement of a commit must wait. */
  readonly afterCommit: (position: Position) => Promise<void> | undefined
  /** The restriction imposed by the endpoint through which the session connected. */
  readonly restriction: Restriction | undefined
}

const serveReservations = (own: TableReservation, create: () => TableReservation) => {
  const held = new Map<ReservationNumber, TableReservation>([[0, own]])
  const acquiring = new WeakMap<TableReservation, Promise<void> | undefined>()
  return {
    reserve(number, tables, terms) {
      const reservation = held.get(number) ?? create()
      held.set(number, reservation)
      acquiring.set(reservation, reservation.acquire(tables, terms))
      return acquiring.get(reservation) !== undefined
    },
    whenReserved: (number) => acquiring.get(held.get(number) ?? own),
    waitForMigrations: (number) => held.get(number)?.waitForMigrations(),
    isExhausted: (number) => held.get(number)?.isExhausted === true,
    release(number) {
      held.get(number)?.release()
      if (number !== 0) held.delete(number)
    },
  } satisfies Partial<SessionService>
}

export const createSessionService = (
  options: SessionServiceOptions,
): Omit<SessionService, keyof ConnectionService> & { readonly participant: RemoteParticipant } => {
  const { database, sessions: services, request, control, status, restriction } = options
  const { nodeApi, submissions, procedures } = services
  const { backendPid: pid, user } = request
  const participant = new RemoteParticipant({ backendPid: pid, control, status, nodeApi, submissions })
  const reservation = nodeApi.createReservation(pid)
  const local: LocalSession = {
    status,
    reserve(tables, terms) {
      const acquiring = reservation.acquire(tables, terms)
      control.notify('reserved')
      return acquiring
    },
  }
  database.localSessions.set(pid, local)
  let upcall = 0
  const upcalls = services.upcalls({
    pid,
    end: () => control.notify('command', 'end'),
    connection: request.pooled || undefined,
    isInterrupted: () => status.isInterrupted,
    handleCommitStep: (words) => control.call('handleCommitStep', upcall, words),
    admitExternalCall: (call, repeatable) => control.call('admitExternalCall', upcall, call, repeatable),
  })
  let procedure: Registration | undefined
  return {
    participant,
    unregister: nodeApi.register(participant),
    async submit(submitted) {
      const conditions = restriction ? [restriction, ...upcalls.conditions] : upcalls.conditions
      const outcome = await participant.submit(submitted, user, conditions)
      const delay = outcome.kind === 'committed' && !outcome.isUnjournaled && options.afterCommit(outcome.position)
      if (delay) await delay
      return outcome
    },
    handleNotice(notice, number) {
      const running = upcall
      upcall = number
      const isOurs = upcalls.handleNotice(notice)
      if (!isOurs) upcall = running
      return isOurs
    },
    upcallState: () => ({ readsFrom: upcalls.readsFrom, hasConditions: upcalls.conditions.length > 0 }),
    backendIdle: () => upcalls.idle(),
    transactionEnded: () => upcalls.transactionEnded?.(),
    backendClosed() {
      if (database.localSessions.get(pid) === local) database.localSessions.delete(pid)
      upcalls.closed()
      reservation.release()
    },
    ...serveReservations(reservation, () => nodeApi.createReservation(pid)),
    registerProcedure: async (pool) => (procedure = await procedures.register(pid, pool)).token,
    endProcedure: () => procedure?.end(),
    closeProcedure: () => procedure?.close(),
  }
}
