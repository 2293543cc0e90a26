/**
 * Formats lost transactions as a psql script that repeats them without overwriting newer data (ADR 90).
 *
 * Rows become conditional writes, which `allwrite.repeat_changes()` executes (node/features/backtrack/undo/lost-changes.sql). If one of them
 * has a conflict, the script rolls back that transaction and continues with the next. It ends with an error if it has skipped any.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral } from '../../core/quote.ts'
import { createRowTracker, type ConditionalWrite, type TableIdentity } from '../../node/order/row-tracker.ts'
import type { Relation } from '../../wire/pgoutput/messages.ts'
import { discardsData } from './discards-data.ts'
import { describeEpoch, describeHead, headOf, type CreateFormat, type Head } from './formats.ts'
import type { JournaledRow, LostChange } from './read.ts'
import { UsedSequenceValues } from './sequences.ts'

/** A transaction is written in parts of about this size, so that the server needs little memory for a large one. */
const partRowsMax = 5_000
const partCharactersMax = 4 * 1024 * 1024

const preamble = String.raw`-- Review this script, and run it once with psql, as a superuser, in the primary region.
-- A transaction is skipped if one of its rows has changed since it was lost, or if it would violate a constraint.
-- TRUNCATE and DDL that can discard data are skipped too, unless you pass "-v discard_data=on".
\set ON_ERROR_STOP on
\set QUIET on
\encoding UTF8
\if :{?discard_data}
\else
\set discard_data off
\endif
\set lost_skipped off
`

const epilogue = String.raw`
\if :lost_skipped
DO $$ BEGIN RAISE EXCEPTION 'some lost transactions were skipped' USING HINT = 'All others have been committed. Resolve the conflicts by hand, and do not run the script again.'; END $$;
\endif
`

const literal = (value: string): string => quoteLiteral(value).trimStart()

/** Under REPLICA IDENTITY FULL, the journal does not say which columns are the key, and flags all of them. */
const identityOf = ({ columns, identity }: Relation): TableIdentity => {
  const key = identity === 'f' ? [] : columns.filter((column) => column.key)
  return { columns: (key.length > 0 ? key : columns).map(({ name }) => name), isUnique: key.length > 0 }
}

const jsonOf = ({ schema, table, action, key, expected, wanted, conflict }: ConditionalWrite): string =>
  JSON.stringify({
    action,
    schema,
    table,
    ...(Object.keys(key).length > 0 && { key }),
    ...(action !== 'insert' && { old: expected }),
    ...(action !== 'delete' && { new: wanted }),
    conflict,
  })

const connectSql = (id: number, name: string | null): string[] => {
  const where = name === null ? `oid = ${id}` : `datname = ${literal(name)}`
  // A connection string, because \connect would take a name with "=" for one.
  const conninfo = String.raw`'dbname=''' || regexp_replace(datname, E'[\\\\'']', E'\\\\\\&', 'g') || ''''`
  return [
    `SELECT ${conninfo} AS lost_database FROM pg_database WHERE ${where} \\gset`,
    '\\connect -reuse-previous=on :lost_database',
    noTimeoutsSql,
    `\\if :{?${skippedKeysOf(id)}}`,
    '\\else',
    `\\set ${skippedKeysOf(id)} {}`,
    '\\endif',
  ]
}

const settingsSql = (settings: Readonly<Record<string, string>>): string[] =>
  Object.entries(settings).map(
    ([name, value]) => `SELECT set_config(${literal(name)}, ${literal(value)}, false) \\gset`,
  )

/** The agent's own statements run as the role that runs the script. */
const roleSql = (role: string): string[] => (role === 'allwrite' ? [] : [`SET ROLE ${quoteIdentifier(role)};`])

/** A timeout would stop the script halfway. */
const noTimeoutsSql =
  'SET statement_timeout = 0; SET lock_timeout = 0; SET transaction_timeout = 0; SET idle_in_transaction_session_timeout = 0;'

/** Returns the psql variable for the keys that a database's skipped transactions would have created. */
const skippedKeysOf = (database: number): string => `lost_keys_${database}`

interface TransactionScript {
  change(change: LostChange, row: JournaledRow | undefined): void
  end(): void
}

/** Writes one transaction. The psql variable `lost_ok` is true until one of its steps has a conflict. */
function scriptTransaction(
  { position }: Head,
  database: number,
  emit: (lines: readonly string[]) => void,
  onWrite: (write: ConditionalWrite) => void,
): TransactionScript {
  const label = `position ${position}`
  const skippedKeys = skippedKeysOf(database)
  /** The psql variables that hold the changes of each part. */
  const parts: string[] = []
  let tracker = createRowTracker(identityOf)
  /** The definition that each table has in the current part. A bulk load has its own. */
  const definitions = new Map<string, Relation>()
  let isUnchecked = false
  let truncated: string[] = []
  let inTransaction = false
  /** This psql variable exists once DDL of the database has been skipped. Any later transaction may depend on that. */
  const skippedDdl = `lost_ddl_${database}`
  let hasDdl = false

  const step = (lines: readonly string[]): void => emit(['\\if :lost_ok', ...lines, '\\endif'])
  const requirePermission = (what: string): void =>
    step([
      '\\if :discard_data',
      '\\else',
      `\\warn 'WARNING:  ${label} is skipped: its ${what} could discard newer data'`,
      '\\set lost_ok off',
      '\\endif',
    ])

  const flushRows = (isComplete: boolean): void => {
    if (!isUnchecked) return
    const writes = [...tracker.writes('repeat')]
    for (const write of writes) onWrite(write)
    const changes = literal(`[\n  ${writes.map(jsonOf).join(',\n  ')}\n]`)
    const part = `lost_rows_${parts.length + 1}`
    parts.push(part)
    emit([`SELECT ${changes} AS ${part} \\gset`])
    step([
      `SELECT allwrite.repeat_changes('${label}', :'${part}', :'${skippedKeys}', complete => ${isComplete}) AS lost_ok \\gset`,
    ])
    tracker = createRowTracker(identityOf)
    definitions.clear()
    isUnchecked = !isComplete
  }

  /** Tables that refer to each other must be truncated by one statement. The journal has the rows that its triggers wrote. */
  const flushTruncate = (): void => {
    if (truncated.length === 0) return
    requirePermission('TRUNCATE')
    step([
      'SET session_replication_role = replica;',
      `TRUNCATE ${truncated.join(', ')};`,
      'RESET session_replication_role;',
    ])
    truncated = []
  }

  const addRow = ({ relation, change, identity }: JournaledRow): void => {
    const name = `${relation.schema}\0${relation.name}`
    const isFull = tracker.rows >= partRowsMax || tracker.characters >= partCharactersMax
    if (isFull || (definitions.get(name) ?? relation) !== relation) flushRows(false)
    definitions.set(name, relation)
    tracker.add(relation, change, identity)
    isUnchecked = true
  }

  emit([
    '\\set lost_ok on',
    `\\if :{?${skippedDdl}}`,
    `\\warn 'WARNING:  ${label} is skipped: it follows skipped DDL'`,
    '\\set lost_ok off',
    '\\endif',
  ])
  return {
    change(change, row) {
      if (!inTransaction && (change.kind !== 'statement' || change.transactional)) {
        emit(['BEGIN ISOLATION LEVEL READ COMMITTED;'])
        inTransaction = true
      }
      if (change.kind === 'large object')
        return step([`\\warn 'WARNING:  ${label} is skipped: it changes a large object'`, '\\set lost_ok off'])
      if (change.kind !== 'truncate') flushTruncate()
      if (row !== undefined) return addRow(row)
      flushRows(true)
      if (change.kind === 'truncate')
        truncated.push(`ONLY ${quoteIdentifier(change.schema)}.${quoteIdentifier(change.table)}`)
      if (change.kind !== 'statement') return
      hasDdl = true
      if (discardsData(change.text)) requirePermission('DDL')
      // psql needs standard_conforming_strings to find the end of a statement, even of one that it skips.
      emit(settingsSql(change.settings))
      step([...roleSql(change.role), `${change.text}\n;`, 'RESET ROLE;'])
      emit(['RESET ALL;', noTimeoutsSql])
    },
    end() {
      flushTruncate()
      flushRows(true)
      const [commit, rollback] = inTransaction ? [['COMMIT;'], ['ROLLBACK;']] : [[], []]
      const noteKeys = parts.map(
        (part) => `SELECT allwrite.add_skipped_keys(:'${skippedKeys}', :'${part}') AS ${skippedKeys} \\gset`,
      )
      const noteDdl = hasDdl ? [`\\set ${skippedDdl} on`] : []
      step([...commit, '\\else', ...rollback, ...noteKeys, ...noteDdl, '\\set lost_skipped on'])
    },
  }
}

export const sqlFormat: CreateFormat = (write, catalog) => {
  const emit = (lines: readonly string[]): void => write(`${lines.join('\n')}\n`)
  const emitAsComment = (lines: readonly string[]): void =>
    write(`-- ${lines.join('\n').replaceAll(/[\r\n]/g, '\n-- ')}\n`)
  let connected: number | undefined
  const connect = (id: number): void => {
    if (connected !== id) emit(connectSql(id, catalog.get(id)?.name ?? null))
    connected = id
  }
  const used = new Map<number, UsedSequenceValues>()
  const usedIn = (database: number): UsedSequenceValues => {
    const values = used.get(database) ?? new UsedSequenceValues()
    used.set(database, values)
    return values
  }

  write(preamble)
  return {
    beginEpoch(epoch) {
      for (const line of describeEpoch(epoch)) write(`\n-- ${line}\n`)
      let current: TransactionScript
      return {
        begin(transaction, database) {
          const head = headOf(epoch, transaction, database, catalog)
          write(`\n-- ${describeHead(head)}\n`)
          // A pool may have replayed a transaction that was never acknowledged, so such a transaction is commented out.
          if (head.neverAcknowledged) current = scriptTransaction(head, database, emitAsComment, () => undefined)
          else {
            connect(database)
            current = scriptTransaction(head, database, emit, (row) => usedIn(database).addRow(row))
          }
        },
        change: (change, row) => current.change(change, row),
        end: () => current.end(),
        lease: (database, lease) => usedIn(database).addLease(lease),
      }
    },
    endEpoch: () => undefined,
    end() {
      for (const [database, values] of used) {
        write('\n-- Advance the sequences past the values that the lost transactions used.\n')
        connect(database)
        for (const call of values.calls()) emit([`SELECT ${call} \\gset`])
      }
      write(epilogue)
    },
  }
}
