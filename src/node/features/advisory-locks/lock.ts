/**
 * Types for a node's view of an advisory lock and the local requests for it.
 *
 * @module
 */
import type { LockId } from './lock-rows.ts'
import type { Acquirer, LockState } from './lock-state.ts'
import type { UpcallResponder } from '../../feature-api.ts'

export interface LockRequest extends Acquirer {
  readonly id: LockId
  /** True for a try-lock, which does not wait for the lock. */
  readonly tries: boolean
  readonly pid: number
  readonly upcall: UpcallResponder
  /** When the request arrived, in monotonic ms. */
  readonly since: number
  /** Whether the request has been published to the other nodes. */
  published: boolean
  /** Makes the backend ask for a confirmation once it has the server's lock. Resolves when that is certain. */
  readonly requireConfirmation: () => Promise<unknown>
}

/** The request of a backend that has the server's lock, and may not use it yet. */
export interface Confirmation extends Acquirer {
  readonly upcall: UpcallResponder
}

export interface Lock {
  state: LockState
  /** Requests that have not been answered yet. */
  readonly requests: Set<LockRequest>
  /** Requests that were granted but may not be in pg_locks yet. */
  readonly given: Set<LockRequest>
  readonly confirmations: Set<Confirmation>
  /** True while a move for confirmations is committing, so that `state` may lack a listing. */
  isConfirming: boolean
  /** When the lock was last requested, in monotonic ms. */
  askedAt: number
  /** The lock is no longer used, and will be released as if another node wanted it. */
  leaving: boolean
  /** The node keeps requesting the lock although no session waits, so that a dead holder is detected. */
  probing: boolean
  /** Since when another node has been waiting for this lock while it is in use here, in ms. */
  wantedSince: number | undefined
  needs: readonly LockId[]
}
