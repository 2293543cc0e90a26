/**
 * Decides whether a pinned session can continue on another connection. Pure.
 *
 * @module
 */
import { noPins, type Pins } from '../../../wire/pgwire/placement.ts'
import type { PooledSession } from '../session/session.ts'
import type { PinReason } from '../session/state.ts'

export const lockPin: PinReason = 'a session-level advisory lock'
/** The pins of the state in carried.ts. */
export const carriedPins: ReadonlySet<PinReason> = new Set([lockPin, 'LISTEN', 'a statement made by PREPARE'])

/** Returns the state that the session cannot take along. */
export function immovablePins(session: PooledSession): PinReason[] {
  const { state, carried, context, parked, transaction } = session
  if (parked) return [...parked.pins]
  const canMove = (pin: PinReason): boolean =>
    context.routes.kind === 'cluster' &&
    carried.isKnown &&
    !carried.isUnreadable &&
    carriedPins.has(pin) &&
    (pin !== lockPin || (context.settings.replay && state.settings.get('allwrite.advisory_locks') !== 'node'))
  // The pins do not yet show the locks of the open transaction.
  const hasLocks = carried.isKnown ? !carried.locks.isEmpty : transaction.hasChangedLocks && transaction.recording.lost
  return [...new Set(hasLocks ? [...state.pins, lockPin] : state.pins)].filter((pin) => !canMove(pin))
}

export function pinsOf(session: PooledSession): Pins {
  if (session.state.pins.size === 0) return noPins
  const reasons = immovablePins(session).join(', ')
  return { mobility: reasons === '' ? 'movable' : 'immovable', reasons }
}
