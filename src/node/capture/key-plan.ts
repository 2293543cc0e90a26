/**
 * The plans for key extraction: hashed names and column positions. They are computed once per table and stream column
 * order, not per row.
 *
 * @module
 */
import { hash64, hashWords } from '../../core/hash.ts'
import type { DatabaseId } from '../../core/ids.ts'
import type { HashWords } from '../../core/hash.ts'
import type { Relation as StreamRelation } from '../../wire/pgoutput/messages.ts'
import {
  isPartition,
  type QualifiedName,
  type Relation,
  type RelationCatalog,
  type UniqueIndex,
} from '../catalog/relations.ts'
import { equalityOf } from '../catalog/canonical.ts'
import type { Equality } from '../catalog/canonical.ts'
import type { TableKey } from './key-set.ts'
import type { TablePattern } from './schema-names.ts'

/** A root table. All its partitions share this object. */
export interface TablePlan extends TableKey {
  readonly display: string
}

/**
 * An index with resolved column positions. It is either the table's own index or, for a foreign key, the parent's index
 * with the child's columns.
 */
export interface IndexPlan {
  /** The table to whose rows the key belongs. */
  readonly table: TablePlan
  readonly hash: HashWords
  readonly primary: boolean
  /** Whether a foreign key references the index. */
  readonly referenced: boolean
  readonly coarse: boolean
  readonly partial: boolean
  readonly deferrable: boolean
  readonly nullsNotDistinct: boolean
  /** The positions of the key's values in the stream's tuple, in index order. */
  readonly at: readonly number[]
  readonly equalities: readonly Equality[]
  /** The index's column names, for messages. */
  readonly columns: readonly string[]
  /** Whether a change to any column may affect the index, because it has an expression or a predicate. */
  readonly anyColumn: boolean
}

/** The plan for a table with one particular column order. */
export interface Layout {
  readonly table: TablePlan
  /** For a partition, the marker key of a record that moves a row to another partition. */
  readonly moves: TablePlan | undefined
  readonly indexes: readonly IndexPlan[]
  readonly primary: IndexPlan | undefined
  readonly foreignKeys: readonly IndexPlan[]
  readonly keyColumns: readonly number[]
  /** For each column position, whether it is part of the replica identity. */
  readonly identity: readonly boolean[]
  /** The equality of each column, by position. */
  readonly equalities: readonly Equality[]
  /** Seed of whole-row hashes. */
  readonly rowHash: HashWords
}

export interface Plans {
  /** Returns a relation's layout, or undefined if the catalog lacks the relation or a column that its keys need. */
  layout(relation: StreamRelation): Layout | undefined
  table(relation: QualifiedName): TablePlan | undefined
  /** Finds a table by its OID on this node. */
  tableOfOid(oid: number): TablePlan | undefined
  matching(pattern: TablePattern): readonly TablePlan[]
  /** Returns the plan for a table that is not in the catalog because the same transaction created it. */
  unknownTable(relation: QualifiedName): TablePlan
}

const utf8 = new TextEncoder()

/**
 * Returns the hash of a name, which is the same on every node. `kind` distinguishes a table from an index with the same
 * name, and the seed distinguishes databases.
 */
export const nameHash = (
  database: DatabaseId,
  kind: 'table' | 'tables' | 'moves' | 'loads' | 'row' | 'index' | 'schema' | 'schemas',
  { schema, name }: QualifiedName,
): HashWords => {
  const out = hashWords()
  const bytes = utf8.encode(`${kind}\0${schema}\0${name}`)
  hash64(bytes, 0, bytes.length, database, 0, out)
  return out
}

/** Returns the hash of the marker key of a record that has the rows of a large COPY. */
export const loadMarkerHash = (database: DatabaseId): HashWords => nameHash(database, 'loads', { schema: '', name: '' })

const indexId = ({ schema, name }: QualifiedName): string => `${schema}\0${name}`

const none = equalityOf({ schema: '', name: '', isEnum: false }, false)

export const createPlans = (catalog: RelationCatalog, database: DatabaseId): Plans => {
  const tables = new Map<string, TablePlan>()
  let referencedIds: ReadonlySet<string> | undefined
  /** Returns the indexes that foreign keys reference. Computed on the first write to a table. */
  const referenced = (): ReadonlySet<string> =>
    (referencedIds ??= new Set(
      catalog.relations.flatMap(({ foreignKeys }) => foreignKeys.map(({ index }) => indexId(index))),
    ))
  // The decoder keeps one object for each definition that the server sent.
  const layouts = new WeakMap<StreamRelation, Layout>()

  const tablePlan = (name: QualifiedName, kind: 'table' | 'moves' = 'table'): TablePlan => {
    const display = `${name.schema}.${name.name}`
    const id = `${kind}\0${name.schema}\0${name.name}`
    let table = tables.get(id)
    if (table === undefined) tables.set(id, (table = { hash: nameHash(database, kind, name), display }))
    return table
  }

  const layout = (stream: StreamRelation): Layout | undefined => {
    const known = layouts.get(stream)
    if (known !== undefined) return known
    const relation = catalog.find(stream.schema, stream.name)
    const made = relation === undefined ? undefined : makeLayout(database, stream, relation, tablePlan, referenced())
    if (made !== undefined) layouts.set(stream, made)
    return made
  }

  return {
    layout,
    table(name) {
      const relation = catalog.find(name.schema, name.name)
      return relation === undefined ? undefined : tablePlan(relation.root)
    },
    tableOfOid(oid) {
      const relation = catalog.findByOid(oid)
      return relation === undefined ? undefined : tablePlan(relation.root)
    },
    matching: (wanted) =>
      catalog.relations.flatMap(({ schema, name, root }) =>
        (wanted.schema ?? schema) === schema && (wanted.name ?? name) === name ? tablePlan(root) : [],
      ),
    unknownTable: (relation) => tablePlan(relation),
  }
}

const makeLayout = (
  database: DatabaseId,
  stream: StreamRelation,
  relation: Relation,
  tablePlan: (name: QualifiedName, kind?: 'moves') => TablePlan,
  referenced: ReadonlySet<string>,
): Layout | undefined => {
  const position = new Map(stream.columns.map(({ name }, at) => [name, at]))
  const columnOf = new Map(relation.columns.map((column) => [column.name, column]))
  if (stream.columns.some(({ name }) => !columnOf.has(name))) return undefined
  // Generated columns may be absent. They have no equality, and indexes on them are coarse.
  if (relation.columns.some(({ name, equality }) => equality.form !== 'none' && !position.has(name))) return undefined
  const positionsOf = (columns: readonly string[] | undefined): number[] =>
    (columns ?? []).flatMap((name) => position.get(name) ?? [])

  const plan = (index: UniqueIndex, table: TablePlan, columns: readonly string[] | undefined): IndexPlan => ({
    table,
    hash: nameHash(database, 'index', index),
    primary: index.primary,
    referenced: referenced.has(indexId(index)),
    coarse: index.coarse,
    partial: index.partial,
    deferrable: index.deferrable,
    nullsNotDistinct: index.nullsNotDistinct,
    at: positionsOf(columns),
    equalities: index.equalities,
    columns: index.columns ?? [],
    anyColumn: index.columns === undefined || index.partial || positionsOf(columns).length !== columns?.length,
  })

  const table = tablePlan(relation.root)
  const indexes = relation.indexes.map((index) => plan(index, table, index.columns))
  return {
    table,
    moves: isPartition(relation) ? tablePlan(relation.root, 'moves') : undefined,
    indexes,
    primary: indexes.find(({ primary }) => primary),
    foreignKeys: relation.foreignKeys.map(({ index, table, columns }) => plan(index, tablePlan(table), columns)),
    keyColumns: positionsOf([...relation.keyColumns]),
    identity: stream.columns.map(({ key }) => key),
    equalities: stream.columns.map(({ name }) => columnOf.get(name)?.equality ?? none),
    rowHash: nameHash(database, 'row', relation.root),
  }
}
