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

export const createWaivers = (): Waivers => {
  const waived = new Set<WaivedChecks>()
  // Waive indexes last, each kind separately and both only as a last resort, because waived indexes must be rebuilt.
  const ofIndexes: (readonly WaivedChecks[])[] = [['searches'], ['keys'], ['searches', 'keys']]
  return {
    waived,
    add(error) {
      if (isXidReused(error)) return true
      const { size } = waived
      waived.add('checks')
      if (isConflict(error)) waived.add('conflicts')
      if (isOfStatement(error) && isDataError(error)) waived.add('statements')
      // A generated value that differs from the origin's shows as a row that is missing.
      if (error instanceof AllwriteError) waived.add('generated')
      if (waived.size > size) return true
      // Replication slots notice these two, so the second is waived only if the first does not help.
      if (waived.add('generated').size > size || waived.add('partition').size > size) return true
      if (error instanceof AllwriteError && waived.add('exact-text').size > size) return true
      const next = indexesMayRefuse(error) ? ofIndexes.shift() : undefined
      if (next === undefined) return false
      waived.delete('searches')
      for (const each of next) waived.add(each)
      return true
    },
  }
}
