/**
 * Remembers the tables on which applying a row has made user code write, usually the function of a CHECK
 * (catalog/sql/capture/hidden-writes.sql). Their rows are then applied by SQL without the checks, instead of failing first.
 * An entry lasts until the table is dropped or renamed, or the agent restarts.
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import type { QualifiedName, RelationCatalog } from '../catalog/relations.ts'
import { tableName, tableSetOf, type TableSet } from './table-set.ts'

export interface WritingChecks {
  add(table: QualifiedName): void
  has(table: QualifiedName): boolean
  tables(): TableSet
}

/** @param catalog returns the current catalog, which is a new object after each schema change */
export const createWritingChecks = (catalog: () => RelationCatalog, database: DatabaseId): WritingChecks => {
  const observed = new Map<string, QualifiedName>()
  let cached: { readonly of: RelationCatalog; readonly tables: TableSet } | undefined

  const build = (current: RelationCatalog): TableSet => {
    const rows = [...observed].flatMap(([key, { schema, name }]) => {
      const table = current.find(schema, name)
      if (table === undefined) observed.delete(key)
      return table ?? []
    })
    return tableSetOf(rows, database)
  }

  return {
    add({ schema, name }) {
      observed.set(tableName(schema, name), { schema, name })
      cached = undefined
    },
    has: ({ schema, name }) => observed.size > 0 && observed.has(tableName(schema, name)),
    tables() {
      const current = catalog()
      if (cached?.of !== current) cached = { of: current, tables: build(current) }
      return cached.tables
    },
  }
}
