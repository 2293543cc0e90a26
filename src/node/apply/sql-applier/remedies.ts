/**
 * Remedies for a replayed DDL command that fails for a reason local to this node. The applier tries them before it declares the node inconsistent.
 *
 * - The command exceeded a resource limit: it is retried with higher limits.
 * - A temporary object of a local session depends on an object that the command changes. The origin could not know, and the command has committed,
 *   so that session is terminated.
 * - The new objects could not take the origin's OIDs (catalog/sql/ddl/oid-lists.sql): the record is retried with provisional OIDs that are out of the way.
 *   If a temporary object has such an OID, its session is terminated.
 *
 * @module
 */
import pg from 'pg'
import { machineMemoryBytes } from '../../../postgres/index.ts'
import type { Settings } from './steps.ts'
import { isDataError, isOfStatement } from './waivers.ts'

/** out_of_memory, configuration_limit_exceeded (temp_file_limit), program_limit_exceeded (pgvector's check of maintenance_work_mem). */
const resourceStates = new Set(['53200', '53400', '54000'])
/** dependent_objects_still_exist, feature_not_supported ("cannot alter type of a column used by a view"). */
const dependencyStates = new Set(['2BP01', '0A000'])

/** Each attempt takes new provisional OIDs, so a collision with them hardly repeats. */
const renumberingAttemptsMax = 8

/** Returns true if the new objects could not take the origin's OIDs. That is routine if other sessions take OIDs during DDL. */
export const isOidError = (error: unknown): boolean =>
  error instanceof pg.DatabaseError && error.where?.includes('allwrite.adopt_oids') === true && isDataError(error)

export const isResourceError = (error: unknown): boolean =>
  error instanceof pg.DatabaseError && resourceStates.has(error.code ?? '')

/** The limits to try in turn. They stop at half of the machine's memory, because the node's other processes need the rest. */
export const raisedLimits = (memoryBytes = machineMemoryBytes()): Settings[] =>
  [256, 1024, 4096, 16_384]
    .filter((mebibytes, index) => index === 0 || mebibytes * 2 ** 20 <= memoryBytes / 2)
    .map((mebibytes) => ({ maintenance_work_mem: `${mebibytes}MB`, temp_file_limit: '-1' }))

export interface Remedies {
  /** Settings that override those of the statements in the next attempt. */
  readonly limits: Settings
  /** Applies the next remedy for this error. Resolves to false if none is left. */
  tryNext(error: unknown): Promise<boolean>
}

/**
 * Creates the remedies for one record.
 * @param endSessions calls `allwrite.end_temporary_owners` in a transaction of its own, and resolves to its result
 */
export const createRemedies = (
  endSessions: (schemas: readonly string[] | null, otherDatabases: boolean) => Promise<boolean>,
): Remedies => {
  const untried = raisedLimits()
  let limits: Settings = {}
  const ended = new Set<string>()
  let endedAll = false
  let renumberings = 0

  const endOwners = async (error: pg.DatabaseError): Promise<boolean> => {
    const report = `${error.message}\n${error.detail ?? ''}`
    const named = [...new Set(report.match(/\bpg_temp_\d+/g))].filter((schema) => !ended.has(schema))
    for (const schema of named) ended.add(schema)
    if (named.length > 0 && (await endSessions(named, false))) return true
    if (endedAll) return false
    endedAll = true
    // DROP ROLE only counts the objects of other databases, without naming them.
    return endSessions(null, /\bin database\b/.test(report))
  }

  const renumber = async ({ message }: pg.DatabaseError): Promise<boolean> => {
    const [, number] = /\bpg_(?:toast_)?temp_(\d+)/.exec(message) ?? []
    if (number !== undefined) await endSessions([`pg_temp_${number}`], false)
    return ++renumberings <= renumberingAttemptsMax
  }

  return {
    get limits() {
      return renumberings === 0 ? limits : { ...limits, 'allwrite.renumber': 'on' }
    },
    async tryNext(error) {
      if (!isOfStatement(error)) return false
      if (isOidError(error)) return renumber(error)
      if (dependencyStates.has(error.code ?? '')) return endOwners(error)
      const next = isResourceError(error) ? untried.shift() : undefined
      limits = next ?? limits
      return next !== undefined
    },
  }
}
