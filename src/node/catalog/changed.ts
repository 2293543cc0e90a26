/**
 * What a schema change has changed in the catalogs, so that no more than that has to be read again.
 *
 * Most schema changes concern nothing but relations that PostgreSQL locks for them until they commit (within-locks.ts): asked for right before
 * the COMMIT, the locks name them, and no catalog is searched. Many others touch no table (beside-tables.ts). Behind the rest everything is read.
 *
 * @module
 */
import { forEachMessage } from '../apply/frames.ts'
import { isBesideTables } from './beside-tables.ts'
import { isWithinLocks } from './within-locks.ts'
import type { Statement, WritesetRecord } from '../../core/writeset.ts'
import { MessageType, parseRelation } from '../../wire/pgoutput/messages.ts'
import type { CatalogChanges, Query } from './relations.ts'

/** Users' relations that a backend has locked against schema changes by others, at least. */
export const lockedSql = `SELECT coalesce(pg_catalog.string_agg(DISTINCT l.relation::pg_catalog.text, ','), '') AS relations
  FROM pg_catalog.pg_lock_status() l
 WHERE l.pid = $1::pg_catalog.int4 AND l.locktype = 'relation' AND l.granted AND l.relation >= 16384
   AND l.mode IN ('ShareUpdateExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')`

/** Rows of these ask for more than a transaction can do (features/concurrent-indexes, features/databases). */
const commandTables: ReadonlySet<string> = new Set(['concurrent', 'database_command'])

export interface SchemaChanges {
  readonly relations: CatalogChanges
  /** Functions, types or rights may have changed. */
  readonly surroundings: boolean
}

export const nothingChanged: SchemaChanges = { relations: new Set(), surroundings: false }
export const allChanged: SchemaChanges = { relations: 'all', surroundings: true }

/** Of which tables all that goes by functions, types and rights has to be read again. */
export const affected = ({ relations, surroundings }: SchemaChanges): CatalogChanges =>
  surroundings ? 'all' : relations

export const together = (some: SchemaChanges, others: SchemaChanges): SchemaChanges =>
  some.relations === 'all' || others.relations === 'all'
    ? allChanged
    : {
        relations: new Set([...some.relations, ...others.relations]),
        surroundings: some.surroundings || others.surroundings,
      }

/** What records change besides the relations that their transaction has locked. */
const beyondLocks = (records: readonly WritesetRecord[]): SchemaChanges => {
  let surroundings = false
  let anything = false
  for (const { changes } of records) {
    if (changes.kind !== 'inline') return allChanged
    forEachMessage(changes.bytes, (message) => {
      if (anything) return
      if (message[0] === MessageType.statement) {
        const { text } = JSON.parse(message.toString('utf8', 1)) as Statement
        if (isWithinLocks(text)) return
        surroundings = true
        anything = !isBesideTables(text)
      } else if (message[0] === MessageType.relation) {
        const { schema, name } = parseRelation(message.subarray(5))
        anything = schema === 'allwrite' && commandTables.has(name)
      }
    })
  }
  return anything ? allChanged : { ...nothingChanged, surroundings }
}

/** @param relations OIDs, with commas */
const locked = (relations: string): SchemaChanges => ({
  relations: new Set(relations === '' ? [] : relations.split(',').map(Number)),
  surroundings: false,
})

/** What records with schema changes have changed. @param relations what their transaction had locked: OIDs, with commas */
export const changedWithin = (records: readonly WritesetRecord[], relations: string): SchemaChanges =>
  together(beyondLocks(records), locked(relations))

/** The same, by the locks of the backend that is about to commit them. */
export const changedBy = async (
  records: readonly WritesetRecord[],
  query: Query,
  backendPid: number,
): Promise<SchemaChanges> => {
  const beyond = beyondLocks(records)
  if (beyond.relations === 'all') return beyond
  const [row] = await query(lockedSql, [backendPid])
  const relations = Object.values(row ?? {})[0]
  return typeof relations === 'string' ? together(beyond, locked(relations)) : allChanged
}
