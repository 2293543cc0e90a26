/**
 * Searches the backtrack window for transactions, for `allwrite.find_transactions()`. Its memory use depends on the size of the result, not of the window.
 *
 * @module
 */
import { redactConstants } from '../../../../core/activity/redact.ts'
import { position as toPosition, type Position } from '../../../../core/ids.ts'
import {
  agentRole,
  readCommittedChanges,
  tableName,
  type JournaledChange,
  type Transaction,
} from '../../../feature-api.ts'
import { concernsTables, cut, wantedOf, type Scanner, type TableId } from '../scans.ts'
import { resolveBacktrackTarget, type BacktrackRange, type Target } from '../timeline.ts'
import { idText } from './reversal.ts'

type Kind = 'insert' | 'update' | 'delete' | 'truncate' | 'ddl' | 'large object'

export interface TransactionFilter {
  /** Both ends are inclusive, and are limited to the backtrack window. */
  readonly since: Target | null
  readonly until: Target | null
  readonly role: string | null
  /** If tables are given too, the change of this kind must concern one of them. */
  readonly kind: Kind | null
  readonly sort: 'newest' | 'oldest' | 'largest'
  readonly limit: number
}

interface TableCounts {
  readonly schema: string
  readonly table: string
  inserted: number
  updated: number
  deleted: number
  truncated: boolean
}

interface Summary {
  readonly transaction: Transaction
  /** `undo` is only a label. Any role can send the notification that sets it. */
  readonly kinds: Set<Kind | 'undo'>
  readonly tables: Map<string, TableCounts>
  rows: number
  /** The beginning of the client's first DDL statement, without its constants, which can be passwords. */
  ddl: string | undefined
  matches: boolean
  /** True if its position has other transactions too. */
  sharesPosition: boolean
}

const counters = { insert: 'inserted', update: 'updated', delete: 'deleted' } as const

const newestFirst = ({ transaction: one }: Summary, { transaction: other }: Summary): number =>
  other.position - one.position || other.index - one.index

const orders: Readonly<Record<TransactionFilter['sort'], (one: Summary, other: Summary) => number>> = {
  newest: newestFirst,
  oldest: (one, other) => newestFirst(other, one),
  largest: (one, other) => other.rows - one.rows || newestFirst(one, other),
}

/** Returns the last position at or before the target, within the range. */
async function positionAt(scanner: Scanner, target: Target, range: BacktrackRange): Promise<Position> {
  if ('position' in target) return toPosition(Math.max(range.earliest, Math.min(target.position, range.latest)))
  return target.ms < range.ms ? range.earliest : resolveBacktrackTarget(scanner, target, range)
}

const justBefore = (target: Target): Target =>
  'position' in target ? { position: target.position - 1 } : { ms: target.ms - 1 }

/** Returns true for the notification that `allwrite.undo()` sends after its writes. */
const isUndoMark = (change: JournaledChange): boolean =>
  change.kind === 'insert' && Buffer.from(change.new[0] ?? []).toString() === 'allwrite_undo'

const countsOf = (summary: Summary, schema: string, table: string): TableCounts => {
  const name = tableName(schema, table)
  const counts = summary.tables.get(name) ?? { schema, table, inserted: 0, updated: 0, deleted: 0, truncated: false }
  summary.tables.set(name, counts)
  return counts
}

const describe = ({ transaction, kinds, tables, ddl, sharesPosition }: Summary): object => ({
  id: idText({ position: transaction.position, index: sharesPosition ? transaction.index : null }),
  position: transaction.position,
  ms: transaction.author?.ms,
  node: transaction.node,
  role: transaction.author?.user,
  kinds: [...kinds],
  tables: [...tables.values()],
  ddl,
})

/** Returns the matching transactions in the requested order. Their counts cover all tables, because an undo does too. */
export async function listTransactions(
  scanner: Scanner,
  range: BacktrackRange,
  { since, until, role, kind: wantedKind, sort, limit }: TransactionFilter,
  tables: readonly TableId[] | undefined,
): Promise<readonly object[]> {
  const after = since === null ? range.earliest : await positionAt(scanner, justBefore(since), range)
  const to = until === null ? range.latest : await positionAt(scanner, until, range)
  const [isWanted, concerns] = [wantedOf(tables), concernsTables(scanner, tables)]
  let found: Summary[] = []
  let current: Summary | undefined
  const best = (): Summary[] => found.toSorted(orders[sort]).slice(0, limit)

  const isCurrent = ({ position, index }: Transaction): boolean =>
    current?.transaction.position === position && current.transaction.index === index

  const note = (transaction: Transaction, kind: Kind, isOnTable: boolean): Summary => {
    const previous = current?.transaction.position === transaction.position ? current : undefined
    if (current === undefined || previous?.transaction.index !== transaction.index) {
      if (previous !== undefined) previous.sharesPosition = true
      if (found.length >= 2 * limit) found = best()
      const sharesPosition = previous !== undefined
      current = {
        transaction,
        kinds: new Set(),
        tables: new Map(),
        rows: 0,
        ddl: undefined,
        matches: false,
        sharesPosition,
      }
    }
    current.kinds.add(kind)
    if (
      !current.matches &&
      isOnTable &&
      (wantedKind ?? kind) === kind &&
      (role === null || role === transaction.author?.user)
    ) {
      current.matches = true
      found.push(current)
    }
    return current
  }

  await readCommittedChanges(scanner, after, to, {
    wants: () => true,
    wantsOwn: ({ name }) => name === 'notification',
    change(transaction, relation, change) {
      if (relation.schema === 'allwrite')
        return void (isUndoMark(change) && isCurrent(transaction) && current?.kinds.add('undo'))
      const { kind } = change
      const summary = note(transaction, kind, isWanted(relation))
      summary.rows += 1
      countsOf(summary, relation.schema, relation.name)[counters[kind]] += 1
    },
    truncate(transaction, relation) {
      countsOf(note(transaction, 'truncate', isWanted(relation)), relation.schema, relation.name).truncated = true
    },
    statement(transaction, statement, record) {
      const summary = note(transaction, 'ddl', concerns(statement, record))
      if (statement.role !== agentRole) summary.ddl ??= cut(redactConstants(statement.text))
    },
    largeObject: (transaction) => void note(transaction, 'large object', tables === undefined),
  })
  return best().map(describe)
}
