/**
 * Combines the changes of rows that one table scan has located (row-search.ts) into a single statement that addresses
 * them by ctid.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import type { RowChange } from '../../../wire/pgoutput/messages.ts'
import { rowLiteral, rowsMax } from './bulk-changes.ts'
import type { RowSearch } from './row-search.ts'
import { tableOf, type SqlStatement } from './row-sql.ts'
import type { ChangeStep, Step } from './steps.ts'

/**
 * @param wholeRows true if updates can be combined: each carries the whole row and the table has no unique index, so
 * their order does not matter
 */
const isPart = (change: RowChange, kind: RowChange['kind'], wholeRows: boolean): boolean =>
  change.kind === kind &&
  (change.kind === 'delete' || (change.kind === 'update' && wholeRows && !change.new.includes(undefined)))

const deleteSql = (table: string): string =>
  `DELETE FROM ONLY ${table} AS o USING pg_catalog.unnest($1::pg_catalog.tid[]) AS n (place) WHERE o.ctid OPERATOR(pg_catalog.=) n.place`

const updateSql = (table: string, { relation }: ChangeStep): string => {
  const columns = relation.columns.map(({ name }, i) => [quoteIdentifier(name), `v${i}`] as const)
  return `UPDATE ONLY ${table} AS o SET ${columns.map(([name, value]) => `${name} = n.${value}`).join(', ')}
  FROM ROWS FROM (pg_catalog.unnest($1::pg_catalog.tid[]), pg_catalog.unnest($2::${table}[])) AS n (place, ${columns.map(([, value]) => value).join(', ')})
 WHERE o.ctid OPERATOR(pg_catalog.=) n.place`
}

/**
 * Builds one statement for the step at `index`, whose row has the given `ctid`, and for the following steps whose rows
 * the same scan found. Returns undefined if the step cannot be combined.
 * @param wholeRows see {@link isPart}
 */
export const buildChangesByCtid = (
  steps: readonly Step[],
  index: number,
  search: RowSearch<ChangeStep>,
  ctid: string,
  wholeRows: boolean,
): { readonly sql: SqlStatement; readonly rows: number } | undefined => {
  const first = steps[index]
  if (first?.kind !== 'change' || !isPart(first.change, first.change.kind, wholeRows)) return undefined
  const table = tableOf(first.relation)
  const ctids = [ctid]
  const rows = first.change.kind === 'update' ? [rowLiteral(first.change.new)] : []
  while (ctids.length < rowsMax) {
    const next = steps[index + ctids.length]
    if (next?.kind !== 'change' || next.relation !== first.relation) break
    const at = isPart(next.change, first.change.kind, wholeRows) ? search.known(next, table) : undefined
    if (at === undefined) break
    ctids.push(at)
    if (next.change.kind === 'update') rows.push(rowLiteral(next.change.new))
  }
  const at = `{${ctids.map((found) => `"${found}"`).join(',')}}`
  const sql =
    first.change.kind === 'delete'
      ? { text: deleteSql(table), values: [at] }
      : { text: updateSql(table, first), values: [at, `{${rows.join(',')}}`] }
  return { sql, rows: ctids.length }
}
