/**
 * Reads the transactions that a regional failover lost, from the journal that the old region set aside.
 *
 * The journal alone does not say which records committed. The results come from a node's certification log, and are
 * computed again from the log's last record on, because the node may not have read the journal to its end.
 *
 * @module
 */
import { copyFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { decodeEntry } from '../../core/entry.ts'
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type DatabaseId, type Position } from '../../core/ids.ts'
import type { Statement } from '../../core/writeset.ts'
import type { Journal } from '../../journal/contract.ts'
import { seedCertifier } from '../../node/order/certification-loop.ts'
import { readChunksOf } from '../../node/order/chunk-tracker.ts'
import {
  readCommittedChanges,
  type HistoryReader,
  type JournaledChange,
  type Transaction,
} from '../../node/order/committed-changes.ts'
import { rowValuesOf, type RowValues } from '../../node/order/row-tracker.ts'
import { loadParser } from '../../node/parser/parser.ts'
import { openCertificationLog, type StoredResults } from '../../node/recovery/certification-log.ts'
import type { Relation, Value } from '../../wire/pgoutput/messages.ts'

/** Column values in text form. A column that the journal does not have is absent. */
type Row = RowValues

export interface TableName {
  readonly schema: string
  readonly table: string
}

/** `key` identifies the row before the change. If `wholeRow` is set, the table has no key and other rows may be equal. */
export type LostChange =
  | ({ readonly kind: 'insert'; readonly new: Row } & TableName)
  | ({
      readonly kind: 'update'
      readonly key: Row
      readonly wholeRow: boolean
      readonly old?: Row
      readonly new: Row
    } & TableName)
  | ({ readonly kind: 'delete'; readonly key: Row; readonly wholeRow: boolean; readonly old?: Row } & TableName)
  | ({ readonly kind: 'truncate' } & TableName)
  | ({ readonly kind: 'statement'; readonly transactional: boolean } & Statement)
  | { readonly kind: 'large object'; readonly action: 'insert' | 'update' | 'delete' }

/** A row change as the journal has it. Its values are valid only during the visitor's call. */
export interface JournaledRow {
  readonly relation: Relation
  readonly change: JournaledChange
  readonly identity: readonly Value[] | undefined
}

/** Receives the changes in commit order. Transactions that changed only Allwrite's own tables are skipped. */
export interface LostVisitor {
  begin(transaction: Transaction, database: DatabaseId): void
  change(change: LostChange, row?: JournaledRow): void
  end(): void
  /** Called when a sequence is created or restarted, or a node leases a range of it. */
  lease?(database: DatabaseId, lease: Lease): void
}

export interface Lease {
  /** The quoted and qualified name. */
  readonly sequence: string
  readonly increment: bigint
  /** The last value that any node may have allocated. */
  readonly last: bigint
}

export interface LostSource {
  readonly journal: Pick<Journal, 'read' | 'tail'>
  /** The paths of the nodes' certification logs. They are not modified. */
  readonly certificationLogs: readonly string[]
  /** The last position that the cluster kept. */
  readonly after: number
}

const lastLogged = ({ aborted, fences }: StoredResults): number =>
  [...aborted.keys(), ...[...fences.values()].flat().map(({ position }) => position)].reduce(
    (a, b) => Math.max(a, b),
    0,
  )

const loadResults = (path: string): StoredResults => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-lost-'))
  try {
    copyFileSync(path, join(dir, 'log'))
    const log = openCertificationLog(join(dir, 'log'), () => toPosition(0))
    log.close()
    return log.remembered
  } finally {
    rmSync(dir, { recursive: true, force: true })
  }
}

/** Returns the indexes of the aborted records, by position. */
const findAborted = async ({ journal, certificationLogs }: LostSource): Promise<StoredResults['aborted']> => {
  const { first, last } = await journal.tail()
  const logs = certificationLogs.filter((path) => existsSync(path)).map(loadResults)
  const [stored] = logs.toSorted((one, other) => lastLogged(other) - lastLogged(one))
  if (stored === undefined && first > 1) {
    throw new AllwriteError('configuration', 'this machine has no certification results for the lost entries', {
      hint: 'Run the command on a machine of the same region that had a node.',
    })
  }
  const remembered = stored ?? { aborted: new Map(), fences: new Map() }
  const aborted = new Map(remembered.aborted)
  const applied = toPosition(Math.max(0, Math.min(last, lastLogged(remembered) - 1)))
  const certifier = seedCertifier({ applied, first, certificationLog: { remembered } })
  for await (const batch of journal.read(toPosition(certifier.position + 1), { to: last })) {
    for (const { id, position, payload } of batch) {
      const entry = decodeEntry(id, payload)
      const needsTrimmed = entry.kind === 'group' && entry.records.some(({ early }) => early < first - 1)
      if (position <= applied || needsTrimmed) certifier.restore(position, entry, aborted.get(position) ?? [])
      else {
        const indexes = certifier.certify(position, entry).flatMap(({ kind }, index) => (kind === 'abort' ? index : []))
        if (indexes.length > 0) aborted.set(position, indexes)
      }
    }
  }
  return aborted
}

const nameOf = ({ schema, name }: Relation): TableName => ({ schema, table: name })

/** Converts a row of `allwrite.sequence`, in which `next` has the type numeric. */
const leaseOf = ({ name, next, increment }: Row): Lease => {
  const step = BigInt(String(increment))
  return { sequence: String(name), increment: step, last: BigInt(String(next).replace(/\.0*$/, '')) - step }
}

/** The tables whose rows start a command that cannot run in a transaction. */
const commandTables: ReadonlySet<string> = new Set(['concurrent', 'database_command'])

/**
 * Returns the statement that a client can run, or undefined for a helper call that only makes other nodes copy the origin's
 * result. The rows of a table rewrite or a refresh are not reported, so their helpers would leave the relation empty.
 */
const clientStatementOf = ({ text, role, settings }: Statement): Statement | undefined => {
  const own = Object.fromEntries(Object.entries(settings).filter(([name]) => !name.startsWith('allwrite.')))
  if (role !== 'allwrite' || !text.startsWith('SELECT ')) return { text, role, settings: own }
  const [, prefix, literal] = /^SELECT allwrite\.end_refresh\((E?)'((?:[^']|'')*)'/.exec(text) ?? []
  if (literal === undefined) return undefined
  const view = (prefix === 'E' ? literal.replaceAll('\\\\', '\\') : literal).replaceAll("''", "'")
  return { text: `REFRESH MATERIALIZED VIEW ${view}`, role, settings: own }
}

/** @throws AllwriteError configuration if the results of the records are unknown; the journal's errors */
export const readLostTransactions = async (source: LostSource, visitor: LostVisitor): Promise<void> => {
  const { journal, after } = source
  const { first, last } = await journal.tail()
  const aborted = await findAborted(source)
  // Visitors inspect the DDL.
  await loadParser()
  const { signal } = new AbortController()
  const reader: HistoryReader = {
    journal,
    database: 'all',
    signal,
    order: {
      abortedAt: (position: Position) => aborted.get(position) ?? [],
      readChunksOf: (origin, changes) =>
        readChunksOf(journal, origin, changes, ({ id, payload }) => decodeEntry(id, payload.slice()), signal),
    },
  }
  let database: DatabaseId
  let isOpen = false
  const end = (): void => {
    if (isOpen) visitor.end()
    isOpen = false
  }
  const report = (transaction: Transaction, change: LostChange, row?: JournaledRow): void => {
    if (!isOpen) visitor.begin(transaction, database)
    isOpen = true
    visitor.change(change, row)
  }
  await readCommittedChanges(reader, toPosition(Math.max(after, first - 1)), last, {
    wants: () => true,
    wantsOwn: ({ name }) => commandTables.has(name) || name === 'sequence',
    begin(id) {
      end()
      database = id
    },
    change(transaction, relation, change, identity) {
      if (relation.schema === 'allwrite' && relation.name === 'sequence') {
        if (change.kind !== 'delete') visitor.lease?.(database, leaseOf(rowValuesOf(relation, change.new)))
        return
      }
      if (relation.schema === 'allwrite') {
        const { statement, role, settings } = change.kind === 'insert' ? rowValuesOf(relation, change.new) : ({} as Row)
        if (statement == null || statement === '') return
        const command = { text: statement, role: role ?? '', settings: JSON.parse(settings ?? '{}') }
        return report(transaction, { kind: 'statement', transactional: false, ...command })
      }
      const [table, row] = [nameOf(relation), { relation, change, identity }]
      if (change.kind === 'insert')
        return report(transaction, { kind: 'insert', ...table, new: rowValuesOf(relation, change.new) }, row)
      const before = {
        key: rowValuesOf(relation, identity ?? (change.kind === 'update' ? change.new : []), true),
        wholeRow: relation.identity === 'f',
        ...(change.old !== null && { old: rowValuesOf(relation, change.old) }),
      }
      if (change.kind === 'delete') return report(transaction, { kind: 'delete', ...table, ...before }, row)
      report(transaction, { kind: 'update', ...table, ...before, new: rowValuesOf(relation, change.new) }, row)
    },
    truncate: (transaction, relation) => report(transaction, { kind: 'truncate', ...nameOf(relation) }),
    statement(transaction, journaled) {
      const statement = clientStatementOf(journaled)
      if (statement !== undefined) report(transaction, { kind: 'statement', transactional: true, ...statement })
    },
    largeObject: (transaction, action) => report(transaction, { kind: 'large object', action }),
  })
  end()
}
