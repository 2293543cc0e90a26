/**
 * Lists PostgreSQL's isolation specs whose output differs through the cluster endpoint, with the reasons.
 *
 * @module
 */

export interface KnownDifference {
  readonly reason: string
  /**
   * Must match a line that appears only in the cluster's output. Otherwise the permutation differs for another reason.
   */
  readonly shows: RegExp
}

const waiters: KnownDifference = {
  reason:
    'Who gets a lock behind somebody else, and does not write, loses to that one (40001), unless it is a SELECT … FOR UPDATE that begins a READ ' +
    'COMMITTED transaction (docs/sql.md, Row locks).',
  shows: /could not serialize access/,
}

const detached: KnownDifference = {
  reason:
    'DETACH PARTITION CONCURRENTLY runs without the word, and says so (ADR 21): it waits for locks that it does without in PostgreSQL.',
  shows: /CONCURRENTLY is ignored/,
}

const serializable: KnownDifference = {
  reason:
    'Of SERIALIZABLE transactions that overlap one that reads what another writes loses (40001), also where there is an order for both: reads are ' +
    'judged by table (ADR 12).',
  shows: /could not serialize access/,
}

const schemaChange: KnownDifference = {
  reason:
    'A transaction that was open when another one changed the schema of a table that it uses, or added a trigger, is told 40001 at its COMMIT (ADR 8).',
  shows: /could not serialize access/,
}

const temporary: KnownDifference = {
  reason: 'What depends on a temporary object of the session is refused (docs/sql.md).',
  shows: /that uses temporary object/,
}

/** Maps a spec's name to the reason why it differs. */
export const differences: Readonly<Record<string, KnownDifference>> = {
  'alter-table-1': schemaChange,
  'alter-table-2': schemaChange,
  'classroom-scheduling': serializable,
  'create-trigger': schemaChange,
  'deadlock-hard': waiters,
  'deadlock-soft-2': waiters,
  'detach-partition-concurrently-1': detached,
  'detach-partition-concurrently-2': detached,
  'detach-partition-concurrently-3': detached,
  'detach-partition-concurrently-4': detached,
  'eval-plan-qual': {
    reason: `${waiters.reason} Writing to system tables is refused.`,
    shows: /could not serialize access|writing to a system table/,
  },
  'index-only-scan': serializable,
  'lock-committed-keyupdate': waiters,
  'lock-committed-update': waiters,
  'multiple-row-versions': serializable,
  'partial-index': serializable,
  'predicate-gin': serializable,
  'predicate-gist': serializable,
  'predicate-lock-hot-tuple': serializable,
  'project-manager': serializable,
  'read-only-anomaly-2': serializable,
  'read-only-anomaly-3': serializable,
  'referential-integrity': serializable,
  'serializable-parallel': serializable,
  'simple-write-skew': serializable,
  'skip-locked': waiters,
  stats: {
    reason:
      'A table of its own keeps OIDs, which each server gives out by itself. PREPARE TRANSACTION is refused (docs/sql.md).',
    shows: /test_stat_oid|two-phase commit is not supported/,
  },
  'temp-schema-cleanup': temporary,
  'temporal-range-integrity': serializable,
  'total-cash': serializable,
}

const systemTables = 'it renames system tables by an UPDATE, which is refused (docs/sql.md)'
const twoPhase = 'PREPARE TRANSACTION is refused (docs/sql.md)'

/** Maps a spec's name to the reason why it cannot be compared. */
export const notRun: Readonly<Record<string, string>> = {
  'prepared-transactions': twoPhase,
  'prepared-transactions-cic': twoPhase,
  'reindex-concurrently-toast': systemTables,
  'insert-conflict-specconflict':
    'its last permutation waits for notices of a statement that waits: outside of a block they come with its end',
}
