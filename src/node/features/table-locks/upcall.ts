/**
 * Parses the upcall that a backend makes when its statement has taken ACCESS EXCLUSIVE locks on tables (schema.sql).
 *
 * @module
 */
import type { UpcallRequest } from '../../feature-api.ts'
import type { TableLine } from './messages.ts'

/** The first word of a table lock upcall. */
export const tableLockUpcall = 'tables'

export interface TableLockUpcall {
  /** The ID of the locking transaction. */
  readonly xid: string
  readonly tables: readonly TableLine[]
}

/** Parses a table lock upcall. Returns undefined for any other upcall. */
export const parseTableLockUpcall = ({ about, words }: UpcallRequest): TableLockUpcall | undefined => {
  if (about !== tableLockUpcall) return undefined
  const [xid = '', ...tables] = words.join(' ').split('\n')
  return { xid, tables }
}
