/**
 * Detects records for which the apply worker would scan a whole table per row, as it must for a table without any
 * index. The time grows quadratically with the number of rows, and all later records have to wait. The SQL applier
 * finds the rows in a few scans (row-search.ts).
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import type { WrittenTables } from '../../core/writeset.ts'
import type { RelationCatalog } from '../catalog/relations.ts'
import { tableSetOf, writesTo, type TableSet } from './table-set.ts'

/** With fewer rows than this, the worker is faster than the SQL applier, which compares text. */
const scansMin = 33

/** Returns a predicate for such records, based on the given catalog. */
export const createRepeatedScanDetector = (
  catalog: RelationCatalog,
  database: DatabaseId,
): ((record: WrittenTables) => boolean) => {
  /** Built on first use, because the catalog may be reloaded many times before a record arrives. */
  let unindexed: TableSet | undefined
  const read = (): TableSet =>
    tableSetOf(
      catalog.relations.filter(({ indexed }) => !indexed),
      database,
    )
  return (record) => writesTo(record, (unindexed ??= read()), true, scansMin)
}
