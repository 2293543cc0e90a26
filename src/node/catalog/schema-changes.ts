/**
 * Determines which catalog entries a schema change has affected, so that only those are reloaded.
 *
 * Most DDL affects only the relations that PostgreSQL locks for it until commit. The locks, read just
 * before COMMIT, then identify them without a catalog search. Many other commands affect no table.
 * After any other command, everything is reloaded. ddl-scopes.ts lists the commands.
 *
 * @module
 */
import { describeStatement } from './describe-ddl.ts'
import { forEachMessage } from './frames.ts'
import type { Statement, WritesetRecord } from '../../core/writeset.ts'
import { MessageType, parseRelation } from '../../wire/pgoutput/messages.ts'
import type { Query } from '../util/query.ts'
import type { CatalogChanges } from './relations.ts'

/** Selects the user relations on which a backend, or a prepared transaction (ADR 95), holds a lock that at least blocks other DDL. */
const lockedRelationsSql = `SELECT coalesce(pg_catalog.string_agg(DISTINCT l.relation::pg_catalog.text, ','), '') AS relations
  FROM pg_catalog.pg_lock_status() l
 WHERE coalesce(l.pid = $1::pg_catalog.int4, true) AND l.locktype = 'relation' AND l.granted AND l.relation >= 16384
   AND l.mode IN ('ShareUpdateExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')`

export interface SchemaChanges {
  readonly relations: CatalogChanges
  /** True if functions, types or privileges may have changed. */
  readonly surroundings: boolean
  /** True if there may be a database command or a concurrent index command to start. `all` relations imply it. */
  readonly commands?: true
}

export const nothingChanged: SchemaChanges = { relations: new Set(), surroundings: false }
export const allChanged: SchemaChanges = { relations: 'all', surroundings: true }

/** Returns the tables whose metadata must be reloaded if it depends on functions, types or privileges. */
export const affectedTables = ({ relations, surroundings }: SchemaChanges): CatalogChanges =>
  surroundings ? 'all' : relations

export const mergeSchemaChanges = (some: SchemaChanges, others: SchemaChanges): SchemaChanges =>
  some.relations === 'all' || others.relations === 'all'
    ? allChanged
    : {
        relations: new Set([...some.relations, ...others.relations]),
        surroundings: some.surroundings || others.surroundings,
        ...((some.commands ?? others.commands) && { commands: true }),
      }

/** Returns what the records change in addition to the relations that their transaction locked, or undefined if not even those. */
const beyondLocks = (records: readonly WritesetRecord[]): SchemaChanges | undefined => {
  let onlyRestarts: boolean | undefined
  let surroundings = false
  let anything = false
  let commands: Pick<SchemaChanges, 'commands'> = {}
  for (const { changes } of records) {
    if (changes.kind !== 'inline') return allChanged
    forEachMessage(changes.bytes, (message) => {
      if (anything) return
      if (message[0] === MessageType.statement) {
        const { reload } = describeStatement(JSON.parse(message.toString('utf8', 1)) as Statement)
        onlyRestarts = onlyRestarts !== false && reload === 'nothing'
        surroundings ||= reload === 'surroundings'
        anything = reload === 'all'
      } else if (message[0] === MessageType.relation) {
        const { schema, name } = parseRelation(message.subarray(5))
        // Rows in these tables trigger work outside the transaction (features/databases, features/concurrent-indexes).
        if (schema === 'allwrite' && (name === 'database_command' || name === 'concurrent'))
          commands = { commands: true }
      }
    })
  }
  if (onlyRestarts === true && !commands.commands) return undefined
  return anything ? allChanged : { ...nothingChanged, surroundings, ...commands }
}

/** Returns true if the records' only DDL restarts sequences, as that of TRUNCATE and setval() does. */
export const onlyRestartSequences = (records: readonly WritesetRecord[]): boolean => beyondLocks(records) === undefined

/** @param relations comma-separated OIDs */
const locked = (relations: string): SchemaChanges => ({
  relations: new Set(relations === '' ? [] : relations.split(',').map(Number)),
  surroundings: false,
})

/**
 * Returns what records with DDL have changed. @param relations the comma-separated OIDs of the relations that their
 * transaction locked
 */
export const schemaChangesFromLocks = (records: readonly WritesetRecord[], relations: string): SchemaChanges =>
  mergeSchemaChanges(beyondLocks(records) ?? nothingChanged, locked(relations))

/** Like {@link schemaChangesFromLocks}, but reads the locks of the backend that is about to commit the records. */
export const readSchemaChanges = async (
  records: readonly WritesetRecord[],
  query: Query,
  backendPid: number,
): Promise<SchemaChanges> => {
  const beyond = beyondLocks(records)
  if (beyond === undefined) return nothingChanged
  if (beyond.relations === 'all') return beyond
  const [row] = await query(lockedRelationsSql, [backendPid], 'locked relations')
  const relations = Object.values(row ?? {})[0]
  return typeof relations === 'string' ? mergeSchemaChanges(beyond, locked(relations)) : allChanged
}
