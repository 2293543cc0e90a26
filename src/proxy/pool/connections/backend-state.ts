/**
 * The state that sessions have left on a backend. The next borrower replaces it with its own (session/restore-state.ts).
 *
 * @module
 */
import { BackendStatements } from '../statements/statements.ts'

export class BackendState {
  /** The settings that a session has made, by name. */
  readonly applied = new Map<string, string>()
  /** The settings that `InitQuery` has made. Every session starts with them. */
  initial: ReadonlyMap<string, string> = new Map()
  /** True if the last session left a setting that is not in `applied`. */
  hasUnknownSettings = false
  /** True if the last session may have seeded the random number generator. */
  mayBeSeeded = false
  /** True if the backend has had temporary objects. It may then refuse to change `temp_buffers`. */
  hasUsedTemp = false
  readonly statements = new BackendStatements()
  /** The session that used the backend last, and whose sequence values it holds. */
  lastUser: object | undefined
  /** True if the backend may hold sequence values, which the next session could read with currval(). */
  sequencesUsed = false
  /** The backend's `allwrite.sequence_values`, or undefined if it is unknown. */
  sequenceValues: string | undefined = ''
}
