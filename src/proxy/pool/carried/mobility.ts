/**
 * Decides whether a pinned session can continue on another connection. Pure.
 *
 * @module
 */
import { noPins, type Pins } from '../../../wire/pgwire/placement.ts'
import type { Report } from '../../../wire/pgwire/report.ts'
import type { SessionContext } from '../context.ts'
import type { PinReason, SessionState } from '../state/state.ts'
import type { Transaction } from '../transaction/transaction.ts'
import type { HeldLocks } from './locks.ts'

/** Implemented in session/session.ts. */
interface PinnedSession {
  readonly context: SessionContext
  readonly state: SessionState
  readonly transaction: Transaction
  readonly setAside: Pick<SessionState, 'pins'> | undefined
  readonly carried: {
    readonly isKnown: boolean
    readonly isUnreadable: boolean
    readonly locks: HeldLocks
    readonly pid: Report['pid']
  }
}

export const lockPin: PinReason = 'a session-level advisory lock'
export const pidPin: PinReason = 'pg_backend_pid()'
/** The pins of the state that carried.ts reads from the server. */
export const carriedPins: ReadonlySet<PinReason> = new Set([lockPin, 'LISTEN', 'a statement made by PREPARE'])

/** Returns the state that the session cannot take along. */
export function immovablePins(session: PinnedSession): PinReason[] {
  const { state, carried, context, setAside, transaction } = session
  if (setAside) return [...setAside.pins]
  const canMove = (pin: PinReason): boolean =>
    context.routes.kind === 'cluster' &&
    carried.isKnown &&
    !carried.isUnreadable &&
    (pin === pidPin ? carried.pid === 'movable' : carriedPins.has(pin)) &&
    (pin !== lockPin || (context.settings.replay && state.settings.get('allwrite.advisory_locks') !== 'node'))
  // The pins do not yet show the locks of the open transaction, or that it has read the PID.
  const hasLocks = carried.isKnown ? !carried.locks.isEmpty : transaction.hasChangedLocks && transaction.recording.lost
  const pins = [...state.pins, ...(hasLocks ? [lockPin] : []), ...(carried.pid ? [pidPin] : [])]
  return [...new Set(pins)].filter((pin) => !canMove(pin))
}

export function pinsOf(session: PinnedSession): Pins {
  if (session.state.pins.size === 0) return noPins
  const reasons = immovablePins(session).join(', ')
  return { mobility: reasons === '' ? 'movable' : 'immovable', reasons }
}
