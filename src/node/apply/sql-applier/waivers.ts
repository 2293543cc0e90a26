/**
 * Classifies apply errors: whether the data caused the failure, and which checks the next attempt should waive
 * (check-bypass.ts).
 *
 * @module
 */
import pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import { hiddenWriteState } from '../../catalog/hidden-writes.ts'
import type { WaivedChecks } from './check-bypass.ts'

/**
 * The SQLSTATEs that are unrelated to the data (PostgreSQL, Appendix A): connection failure, transaction rollback such
 * as a deadlock, insufficient resources such as a full disk, operator intervention such as a cancel or shutdown, object
 * in use, lock not available and I/O error.
 */
const passing = /^(?:08|40|53|57|55006|55P03|58030)/

/** Returns true if the record or the node's rows caused the failure, so that the same attempt would fail again. */
export const isDataError = (error: unknown): boolean =>
  error instanceof pg.DatabaseError
    ? !passing.test(error.code ?? '08')
    : error instanceof AllwriteError && error.code === 'postgres'

/**
 * Returns true for a data error that is not a constraint violation. The row may be too large for an index, or an index
 * expression may have failed. If this node built the index before the origin node did (index-builds.ts), the origin did
 * not reject the row.
 */
const indexesMayRefuse = (error: unknown): boolean =>
  error instanceof pg.DatabaseError && isDataError(error) && !error.code?.startsWith('23')

/** Returns true if a replayed statement raised the error, and not a row change. */
export const isOfStatement = (error: unknown): error is pg.DatabaseError =>
  error instanceof pg.DatabaseError && error.where?.includes('apply_statement') === true

/** Returns true if user code tried to write, which the origin node has already done (catalog/sql/capture/hidden-writes.sql). */
export const isHiddenWrite = (error: unknown): boolean =>
  error instanceof pg.DatabaseError && error.code === hiddenWriteState

/** unique_violation, exclusion_violation. */
const isConflict = (error: unknown): boolean =>
  error instanceof pg.DatabaseError && ['23505', '23P01'].includes(error.code ?? '')

/** The attempt was assigned the id of a frozen catalog row (`allwrite.own_write`). Each attempt gets a later id, so retries end. */
const isXidReused = (error: unknown): boolean =>
  error instanceof pg.DatabaseError &&
  error.code === '40001' &&
  error.schema === 'allwrite' &&
  error.table === 'reused_xid'

export interface Waivers {
  /** The checks that the current attempt waives. */
  readonly waived: ReadonlySet<WaivedChecks>
  /** Waives the checks that may have caused the error. Returns false if another attempt would fail the same way. */
  add(error: unknown): boolean
}

/**
 * The waivers that have side effects, as alternatives in the order in which they are tried. Replication slots notice
 * `generated` and `partition`, and waived indexes must be rebuilt.
 */
const ofRows: readonly (readonly WaivedChecks[])[] = [['generated'], ['generated', 'partition']]
const ofIndexes: readonly (readonly WaivedChecks[])[] = [['searches'], ['keys'], ['searches', 'keys']]
const alternatives = [...ofRows, ...ofIndexes, ...ofIndexes.map((indexes) => [...indexes, ...ofRows.flat()])]

export const createWaivers = (): Waivers => {
  /** The waivers that an error has called for. They stay. */
  const required = new Set<WaivedChecks>()
  let tried = 0
  const current = (): ReadonlySet<WaivedChecks> => new Set([...required, ...(alternatives[tried - 1] ?? [])])
  return {
    get waived() {
      return current()
    },
    add(error) {
      if (isXidReused(error)) return true
      const { size } = required
      required.add('checks')
      if (isConflict(error)) required.add('conflicts')
      if (isOfStatement(error) && isDataError(error)) required.add('statements')
      // A row that is missing may have a generated value or a text that differs from the origin's.
      if (error instanceof AllwriteError) required.add(required.has('generated') ? 'exact-text' : 'generated')
      if (required.size > size) return true
      const failed = current()
      do {
        if (tried === alternatives.length || (tried === ofRows.length && !indexesMayRefuse(error))) return false
        tried += 1
      } while ([...current()].every((checks) => failed.has(checks)))
      return true
    },
  }
}
