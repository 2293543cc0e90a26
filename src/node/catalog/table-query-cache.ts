/**
 * Caches the results of queries about tables by table OID, so that only the changed tables are queried after a schema
 * change.
 *
 * @module
 */
import type { CatalogChanges } from './relations.ts'

/** Builds a condition that restricts a column of relation OIDs to the requested relations. */
export type RelationFilter = (column: string) => string

const all: RelationFilter = () => 'true'
const some: RelationFilter = (column) => `${column} = ANY ($1::pg_catalog.oid[])`

/** The rows for each relation, by OID. */
export type TableRows<Row> = ReadonlyMap<number, readonly Row[]>

/**
 * @param sqlOf builds the query. Under the condition `which`, it must return the rows of each requested relation and no
 * others.
 * @param oidOf returns the OID of the relation that a row describes
 */
export const createTableQueryCache = <Row>(
  query: (sql: string, values?: readonly unknown[]) => Promise<readonly Row[]>,
  sqlOf: (which: RelationFilter) => string,
  oidOf: (row: Row) => number,
): ((changes: CatalogChanges) => Promise<TableRows<Row>>) => {
  const [allSql, someSql] = [sqlOf(all), sqlOf(some)]
  let known: Map<number, Row[]> | undefined
  return async (changes) => {
    const before = known
    if (before !== undefined && changes !== 'all' && changes.size === 0) return before
    // If the read fails, the cache stays empty.
    known = undefined
    const isPart = before !== undefined && changes !== 'all'
    const rows = isPart ? await query(someSql, [`{${[...changes].join(',')}}`]) : await query(allSql)
    const after = isPart ? before : new Map<number, Row[]>()
    if (isPart) for (const oid of changes) after.delete(oid)
    for (const row of rows) {
      const oid = oidOf(row)
      const others = after.get(oid)
      if (others === undefined) after.set(oid, [row])
      else others.push(row)
    }
    known = after
    return after
  }
}
