/**
 * The state that sessions have left on a backend. The next borrower replaces it with its own (state/restore-state.ts).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { BackendStatements } from '../statements/statements.ts'

/** The mark of a backend that has had temporary objects. It may then refuse to change `temp_buffers`. */
export const tempMark = 'temp'

/** Allwrite's own functions define settings on every backend. */
export const isCustomName = (name: string): boolean => name.includes('.') && !name.startsWith('allwrite.')

/** What a session has left on its backends. */
export interface SessionTraces {
  /** See {@link BackendState.marks}. */
  readonly marks: Set<string>
  /** See {@link BackendState.paths}. */
  readonly paths: Set<string>
}

const ownMarkPrefix = 'session '

/** Returns a mark that no other session has. */
export const ownMarkOf = (session: SessionTraces | undefined): string =>
  session?.marks.values().find((mark) => mark.startsWith(ownMarkPrefix)) ?? ownMarkPrefix + randomUUID()

/** A second path has the same effect as any further one. */
export const pathsMax = 2

function isSubset(some: ReadonlySet<string>, all: ReadonlySet<string> | undefined): boolean {
  for (const one of some) if (all?.has(one) !== true) return false
  return true
}

export class BackendState {
  /**
   * The traces that no statement can remove: the names of the custom settings that sessions have defined, {@link tempMark} and {@link ownMarkOf}.
   * A session may use the backend only if it has left the same traces itself.
   */
  readonly marks = new Set<string>()
  /** The search paths under which the backend has run functions or triggers that may leave more than plans (state/compiled-functions.ts). */
  readonly paths = new Set<string>()
  /** The catalog version at which no function depended on the path. */
  isPathFreeAt: number | undefined
  /** The session for which the plans of functions were made. Their literals have its settings and its clock. */
  plannedFor: object | undefined
  /** The version of the catalog that the agent has last reported. */
  catalogVersion: number | undefined
  /** See `Traces.schemaChangedAt`. */
  schemaChangedAt = 0
  /** The names that functions may define as settings (state/defined-settings.ts). */
  functionCandidates: { readonly catalogVersion: number | undefined; readonly names: readonly string[] } | undefined
  /** The settings that a session has made, by name. */
  readonly applied = new Map<string, string>()
  /** The settings that `InitQuery` has made. Every session starts with them. */
  initial: ReadonlyMap<string, string> = new Map()
  /** True if the last session left a setting that is not in `applied`. */
  hasUnknownSettings = false
  /** True if the last session may have seeded the random number generator. */
  mayBeSeeded = false
  readonly statements = new BackendStatements()
  /** The session that used the backend last, and whose sequence values it holds. */
  lastUser: object | undefined
  /** True if the backend may hold sequence values, which the next session could read with currval(). */
  sequencesUsed = false
  /** The backend's `allwrite.sequence_values`, or undefined if it is unknown. */
  sequenceValues: string | undefined = ''

  /** True if the pool can remove everything that its sessions have left, so that a new client may get the backend. */
  get isReusable(): boolean {
    return this.paths.size === 0 && this.marks.size === 0
  }

  hasOnlyMarksOf(session: SessionTraces | undefined): boolean {
    return isSubset(this.marks, session?.marks)
  }

  /** A session that has run code under several paths gets types of another path on a backend of its own too. */
  hasOnlyPathsOf(session: SessionTraces | undefined): boolean {
    return session?.paths.size === pathsMax || isSubset(this.paths, session?.paths)
  }
}
