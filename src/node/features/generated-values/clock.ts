/**
 * Decides from parse trees whether statements may read the clock.
 *
 * @module
 */
import { mayBeClockInput } from '../../../wire/pgwire/clock-input.ts'
import { names, parse, runsOnlyBuiltins, some, targetsOf, text, tree } from '../../feature-api.ts'
import type { CatalogFacts, Tree } from '../../feature-api.ts'

/** `age()` with one argument subtracts from the current date. schema.sql has the same list for defaults. */
const clockFunctions: ReadonlySet<unknown> = new Set(
  'now transaction_timestamp statement_timestamp clock_timestamp timeofday uuidv7 age'.split(' '),
)

/** The statements that evaluate no expression. */
const utilities: ReadonlySet<string> = new Set(
  'TransactionStmt NotifyStmt VariableSetStmt VariableShowStmt ConstraintsSetStmt LockStmt DiscardStmt DeallocateStmt'.split(
    ' ',
  ),
)

/** Returns false if no expression of the query reads the clock. The defaults and triggers of its targets do not count. */
export const mayReadClock = (query: Tree, facts: CatalogFacts): boolean =>
  !runsOnlyBuiltins(query, facts, false) ||
  some(
    query,
    (node) =>
      clockFunctions.has(names(node['funcname']).at(-1)) ||
      /DATE|TIME/.test(text(tree(node['SQLValueFunction'])['op']) ?? '') ||
      mayBeClockInput(text(tree(tree(node['A_Const'])['sval'])['sval']) ?? ''),
  )

const mayUseDefaults = (query: Tree): boolean =>
  some(query, (node) => ['InsertStmt', 'MergeStmt', 'SetToDefault'].some((type) => type in node))

/**
 * Returns the names of the tables whose defaults these SQL strings may evaluate. Returns undefined if they may read the
 * clock in any other way.
 */
export function tablesWithDefaults(strings: readonly string[], facts: CatalogFacts): readonly string[] | undefined {
  const tables: string[] = []
  for (const parsed of strings.map(parse)) {
    if (parsed.kind !== 'statements') return undefined
    for (const { node } of parsed.pieces.filter(({ type }) => !utilities.has(type))) {
      const targets = targetsOf(node).map(
        (target) => [text(target['schemaname']), text(target['relname']) ?? ''] as const,
      )
      if (mayReadClock(node, facts) || !targets.every((target) => facts.isPlainTarget(...target))) return undefined
      if (mayUseDefaults(node)) tables.push(...targets.map(([, name]) => name))
    }
  }
  return tables
}
