/**
 * Ends the sessions that hold advisory locks if the proxy's machine is partitioned. The other machines cannot tell that from a loss of
 * power, and give those locks away a second later (ADR 121).
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import type { EndpointRoutes } from '../../contract.ts'
import { partitionedError } from '../errors.ts'
import type { HeldLocks } from './locks.ts'

/** Implemented in session/session.ts. */
interface LockingSession {
  readonly context: { readonly routes: EndpointRoutes }
  readonly carried: { readonly locks: HeldLocks }
  readonly killed: AllwriteError | undefined
  dropServer(keepsState: boolean): void
  killAtOnce(error: AllwriteError): void
}

/** Call it before the client learns of a new lock. The session's node may grant one that it has cached. */
export function endIfPartitioned(session: LockingSession): void {
  if (!session.context.routes.isPartitioned || session.killed || session.carried.locks.possible.length === 0) return
  session.dropServer(false)
  session.killAtOnce(partitionedError())
}

/** Returns a function that stops it. */
export const watchPartitions = (routes: EndpointRoutes, sessions: () => Iterable<LockingSession>): (() => void) =>
  routes.onReport(() => {
    if (routes.isPartitioned) for (const session of sessions()) endIfPartitioned(session)
  })
