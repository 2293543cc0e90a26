/**
 * The table metadata that certification needs: unique, exclusion and foreign-key constraints, and how their values
 * compare. It is read in one statement from the origin node's catalogs.
 *
 * Contract
 * 1. No key depends on OIDs, which differ between nodes. Tables and indexes are identified by schema and name. A
 *    partition uses the names of its topmost ancestor, because a foreign key names the root while a write names the
 *    leaf (RULES 6).
 * 2. A coarser result is always safe, and a finer one never is. An index whose equality cannot be computed from column
 *    values is `coarse`.
 * 3. The result describes the committed schema at the time of the call. Reload it after every schema change.
 *
 * Failure cases: errors of the query are passed on. A relation created later is absent from the catalog, and the caller
 * must not guess its metadata.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { equalityOf } from './canonical.ts'
import type { Equality } from './canonical.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import { relationsSql, someRelationsSql } from './relations-sql.ts'

/** Runs one statement and returns its rows as objects keyed by column name. */
export type Query = (sql: string, values?: readonly unknown[]) => Promise<readonly object[]>

/** A table or index by name, the same at every node. */
export interface QualifiedName {
  readonly schema: string
  readonly name: string
}

export interface CatalogColumn {
  readonly name: string
  /** How its values compare under the column's own collation; `none` for generated columns. */
  readonly equality: Equality
}

/** A unique or exclusion index. */
export interface UniqueIndex extends QualifiedName {
  readonly primary: boolean
  /** The key columns in index order, without INCLUDE columns. Undefined if the index has an expression. */
  readonly columns: readonly string[] | undefined
  /** The equality of each of `columns`, under the index's collation and operator class. */
  readonly equalities: readonly Equality[]
  /** True if no key can be computed per value, so that the whole index is one key. */
  readonly coarse: boolean
  readonly partial: boolean
  readonly nullsNotDistinct: boolean
  /** The apply worker does not check a deferrable index (TRAPS), so nothing on the node blocks a duplicate. */
  readonly deferrable: boolean
}

export interface ForeignKey {
  readonly name: string
  /** The referencing columns, in the order of `index.columns`, or in the constraint's order if the index is coarse. */
  readonly columns: readonly string[]
  /** The root of the referenced table. */
  readonly table: QualifiedName
  readonly index: UniqueIndex
}

export type ReplicaIdentity = 'default' | 'nothing' | 'full' | 'index'

export interface Relation extends QualifiedName {
  /** The topmost partitioned ancestor, or the table itself. Table keys use this name. */
  readonly root: QualifiedName
  readonly partitioned: boolean
  /** False if the table has no index. */
  readonly indexed: boolean
  readonly replicaIdentity: ReplicaIdentity
  /** Columns of the index that REPLICA IDENTITY USING INDEX names. */
  readonly identityColumns: readonly string[] | undefined
  /**
   * The primary key's columns, if it is the table's only unique constraint. The replica identity is then FULL only if
   * it was declared so, or for a backtrack window.
   */
  readonly onlyKey: ReadonlySet<string> | undefined
  /** The primary key's columns, if other nodes need no other old values to apply a change. */
  readonly applyKey: ReadonlySet<string> | undefined
  readonly columns: readonly CatalogColumn[]
  /** This node's OIDs of the column types that have a type such as `regclass` inside. */
  readonly namingTypes: readonly number[]
  /** The same for `tid`. */
  readonly tidTypes: readonly number[]
  /** Names of stored generated columns. */
  readonly generated: ReadonlySet<string>
  readonly indexes: readonly UniqueIndex[]
  readonly foreignKeys: readonly ForeignKey[]
  /**
   * Changing one of these columns locks the row in UPDATE mode (heap_update: columns of unique indexes without a
   * predicate or expressions).
   */
  readonly keyColumns: ReadonlySet<string>
}

/** Returns true if the table is a partition, which uses the keys of its root. */
export const isPartition = ({ schema, name, root }: Relation): boolean => root.schema !== schema || root.name !== name

export interface RelationCatalog {
  readonly relations: readonly Relation[]
  find(schema: string, name: string): Relation | undefined
  findByOid(oid: number): Relation | undefined
}

/**
 * The OIDs of relations that were created, changed or dropped. `all` means that a dependency of any table may have
 * changed, or that nothing is loaded yet.
 */
export type CatalogChanges = ReadonlySet<number> | 'all'

/** Reads the catalogs. `query` must run in the database whose tables are meant. */
export const loadRelations = async (query: Query): Promise<RelationCatalog> => createRelationReader(query)('all')

/**
 * Creates an incremental reader. It reads only the changed tables and merges them with its cache, so the cost of a
 * change does not depend on the number of tables.
 */
export const createRelationReader = (query: Query): ((changes: CatalogChanges) => Promise<RelationCatalog>) => {
  let known: Known | undefined
  const read = async (sql: string, values?: readonly unknown[]): Promise<RawCatalog> => {
    const [row] = await query(sql, values)
    const json: unknown = row === undefined ? undefined : Object.values(row)[0]
    if (typeof json !== 'string')
      throw new AllwriteError('internal', 'catalog query did not return a single text value')
    return JSON.parse(json) as RawCatalog
  }
  return async (changes) => {
    const before = known
    if (before !== undefined && changes !== 'all' && changes.size === 0) return catalogOf(before)
    // If the read fails, the cache stays empty.
    known = undefined
    if (before !== undefined && changes !== 'all') {
      const readSome = (oids: Iterable<number>) => read(someRelationsSql, [`{${[...oids].join(',')}}`])
      const part = await readSome(changes)
      const affected = affectedBy(before, part, changes)
      const isComplete = [...affected].every((oid) => changes.has(oid))
      known = patched(before, isComplete ? restricted(part, affected) : await readSome(affected), affected)
    }
    known ??= knownOf(await read(relationsSql))
    return catalogOf(known)
  }
}

/** The result of {@link relationsSql}. */
export interface RawCatalog {
  readonly relations: readonly RawRelation[]
  readonly indexes: readonly RawIndex[]
  readonly foreignKeys: readonly RawForeignKey[]
}

interface RawRelation extends QualifiedName {
  readonly oid: number
  readonly rootSchema: string
  readonly rootName: string
  readonly partitioned: boolean
  readonly indexed: boolean
  readonly identity: string
  /** True if the table inherits from a table that is not partitioned. */
  readonly inherits: boolean
  readonly columns: readonly RawColumn[]
  readonly namingTypes?: readonly number[] | null
  readonly tidTypes?: readonly number[] | null
}

interface RawColumn {
  readonly name: string
  readonly typeSchema: string
  readonly typeName: string
  readonly isEnum: boolean
  readonly deterministic: boolean
  /** `s` for stored, `v` for virtual, and empty if the column is not generated. */
  readonly generated: string
}

interface RawIndex {
  readonly relation: number
  readonly oid: number
  readonly rootOid: number
  readonly schema: string
  readonly name: string
  readonly primary: boolean
  readonly unique: boolean
  readonly exclusion: boolean
  readonly btree: boolean
  readonly expressions: boolean
  readonly partial: boolean
  readonly immediate: boolean
  readonly nullsNotDistinct: boolean
  readonly identity: boolean
  readonly columns: readonly { name: string | null; deterministic: boolean; builtin: boolean }[]
}

interface RawForeignKey {
  readonly relation: number
  readonly name: string
  readonly index: number
  readonly tableSchema: string
  readonly tableName: string
  readonly columns: readonly string[]
  readonly referenced: readonly string[]
}

/** A table's raw catalog data and the metadata derived from it. */
interface KnownTable {
  readonly raw: RawRelation
  readonly columns: ColumnMap
  readonly indexes: readonly RawIndex[]
  readonly foreignKeys: readonly RawForeignKey[]
  /** The indexes that one of this table's foreign keys makes coarse. */
  readonly coarsens: readonly number[]
  relation: Relation | undefined
}

interface Known {
  readonly tables: Map<number, KnownTable>
  readonly indexes: Map<number, { readonly raw: RawIndex; index: UniqueIndex | undefined }>
  /** For each root index, the number of foreign keys that make it coarse. */
  readonly coarse: Map<number, number>
  readonly byName: Map<string, Relation>
}

/**
 * Builds a catalog from raw data. It is separate from {@link loadRelations} so that tests can build catalogs by hand.
 */
export const buildCatalog = (raw: RawCatalog): RelationCatalog => catalogOf(knownOf(raw))

const catalogOf = ({ byName, tables }: Known): RelationCatalog => ({
  get relations() {
    return [...byName.values()]
  },
  find: (schema, name) => byName.get(nameKey(schema, name)),
  findByOid: (oid) => tables.get(oid)?.relation,
})

const knownOf = (raw: RawCatalog): Known => {
  const known: Known = { tables: new Map(), indexes: new Map(), coarse: new Map(), byName: new Map() }
  add(known, raw)
  return known
}

/**
 * Returns the tables that differ from the cache, and those that reference them, because a foreign key names the other
 * table's columns and index. A new foreign key locks its target without changing it, and thousands may have that target.
 * @param part the current data of the relations in `changes`
 */
const affectedBy = ({ tables }: Known, part: RawCatalog, changes: ReadonlySet<number>): ReadonlySet<number> => {
  const [indexesOf, foreignKeysOf] = [byRelation(part.indexes), byRelation(part.foreignKeys)]
  const affected = new Set([...changes].filter((oid) => tables.has(oid)))
  for (const raw of part.relations) {
    const old = tables.get(raw.oid)
    const current = [raw, indexesOf.get(raw.oid) ?? [], foreignKeysOf.get(raw.oid) ?? []]
    if (old && isDeepStrictEqual([old.raw, old.indexes, old.foreignKeys], current)) affected.delete(raw.oid)
    else affected.add(raw.oid)
  }
  const targets = new Set([...affected].flatMap((oid) => tables.get(oid)?.indexes ?? []).map(({ oid }) => oid))
  if (targets.size === 0) return affected
  for (const [oid, { foreignKeys }] of tables)
    if (foreignKeys.some(({ index }) => targets.has(index))) affected.add(oid)
  return affected
}

const restricted = ({ relations, indexes, foreignKeys }: RawCatalog, tables: ReadonlySet<number>): RawCatalog => ({
  relations: relations.filter(({ oid }) => tables.has(oid)),
  indexes: indexes.filter(({ relation }) => tables.has(relation)),
  foreignKeys: foreignKeys.filter(({ relation }) => tables.has(relation)),
})

/**
 * Merges changed tables into the cache. Returns undefined if other tables may depend on the change: partitions use
 * the names of their root and its indexes, and every table that has or references an index must know whether it is coarse.
 */
const patched = (before: Known, part: RawCatalog, changes: ReadonlySet<number>): Known | undefined => {
  const rebuilt = new Set([...changes, ...part.relations.map(({ oid }) => oid)])
  const old = [...rebuilt].flatMap((oid) => before.tables.get(oid) ?? [])
  // REINDEX CONCURRENTLY is not a schema change, but it creates indexes with new OIDs.
  const indexes = new Set(part.indexes.map(({ oid }) => oid))
  if (!part.foreignKeys.every(({ index }) => indexes.has(index) || before.indexes.has(index))) return undefined
  const isRenamed = (was: QualifiedName | undefined, { schema, name }: QualifiedName): boolean =>
    was !== undefined && (was.schema !== schema || was.name !== name)
  const partitioned = new Set(part.relations.flatMap((table) => (table.partitioned ? table.oid : [])))
  if (
    part.relations.some((table) => table.partitioned && isRenamed(before.tables.get(table.oid)?.raw, table)) ||
    part.indexes.some((one) => partitioned.has(one.relation) && isRenamed(before.indexes.get(one.oid)?.raw, one))
  )
    return undefined
  // Copy the map, so that catalogs returned earlier do not change.
  const known: Known = { ...before, byName: new Map(before.byName) }
  const wasCoarse = new Set(known.coarse.keys())
  const ownIndexes = new Set<number>()
  for (const table of old) {
    known.tables.delete(table.raw.oid)
    known.byName.delete(nameKey(table.raw.schema, table.raw.name))
    for (const { oid } of table.indexes) {
      known.indexes.delete(oid)
      if (!table.raw.partitioned) ownIndexes.add(oid)
    }
    for (const root of table.coarsens) {
      const left = (known.coarse.get(root) ?? 0) - 1
      if (left > 0) known.coarse.set(root, left)
      else known.coarse.delete(root)
    }
  }
  add(known, part)
  for (const { oid, relation } of part.indexes) if (!partitioned.has(relation)) ownIndexes.add(oid)
  const turned = [...known.coarse.keys()].filter((oid) => !wasCoarse.delete(oid))
  return [...turned, ...wasCoarse].every((oid) => ownIndexes.has(oid)) ? known : undefined
}

/** Adds tables that are not in the cache. `raw` must include all tables that reference their indexes. */
const add = (known: Known, raw: RawCatalog): void => {
  const indexesOf = byRelation(raw.indexes)
  const foreignKeysOf = byRelation(raw.foreignKeys)
  const columnsOf = new Map(raw.relations.map((relation) => [relation.oid, columnMap(relation)]))
  for (const index of raw.indexes) known.indexes.set(index.oid, { raw: index, index: undefined })
  const columnsAt = (oid: number): ColumnMap | undefined => columnsOf.get(oid) ?? known.tables.get(oid)?.columns
  const fresh = raw.relations.map((relation): KnownTable => {
    const foreignKeys = foreignKeysOf.get(relation.oid) ?? []
    const coarsens = coarsenedBy(foreignKeys, known, columnsAt)
    for (const root of coarsens) known.coarse.set(root, (known.coarse.get(root) ?? 0) + 1)
    const columns = columnsOf.get(relation.oid)!
    return {
      raw: relation,
      columns,
      indexes: indexesOf.get(relation.oid) ?? [],
      foreignKeys,
      coarsens,
      relation: undefined,
    }
  })
  for (const table of fresh) known.tables.set(table.raw.oid, table)
  for (const { columns, indexes } of fresh) {
    for (const index of indexes) {
      known.indexes.get(index.oid)!.index = uniqueIndex(index, columns, known.coarse.has(index.rootOid))
    }
  }
  for (const table of fresh) {
    table.relation = relationOf(table, known)
    known.byName.set(nameKey(table.raw.schema, table.raw.name), table.relation)
  }
}

const relationOf = ({ raw, columns, indexes, foreignKeys }: KnownTable, known: Known): Relation => ({
  schema: raw.schema,
  name: raw.name,
  root: { schema: raw.rootSchema, name: raw.rootName },
  partitioned: raw.partitioned,
  indexed: raw.indexed,
  replicaIdentity: replicaIdentities[raw.identity] ?? 'default',
  identityColumns: indexes.find((index) => index.identity)?.columns.flatMap(({ name }) => name ?? []),
  onlyKey: indexes.length === 1 ? applyKey(raw, indexes) : undefined,
  applyKey: applyKey(raw, indexes),
  columns: [...columns.values()],
  namingTypes: raw.namingTypes ?? [],
  tidTypes: raw.tidTypes ?? [],
  generated: new Set(raw.columns.flatMap(({ name, generated }) => (generated === 's' ? name : []))),
  indexes: indexes.map((index) => known.indexes.get(index.oid)!.index!),
  foreignKeys: distinctForeignKeys(foreignKeys, known),
  keyColumns: new Set(indexes.filter(isHeapKey).flatMap(({ columns }) => columns.flatMap(({ name }) => name ?? []))),
})

const isPlain = ({ immediate, exclusion }: RawIndex): boolean => immediate && !exclusion

const applyKey = (
  { inherits }: RawRelation,
  [index, ...others]: readonly RawIndex[],
): ReadonlySet<string> | undefined =>
  index?.primary === true && isPlain(index) && others.every((other) => isPlain(other) && !other.identity) && !inherits
    ? new Set(index.columns.flatMap(({ name }) => name ?? []))
    : undefined

const replicaIdentities: Readonly<Record<string, ReplicaIdentity>> = {
  d: 'default',
  n: 'nothing',
  f: 'full',
  i: 'index',
}

const byRelation = <T extends { readonly relation: number }>(items: readonly T[]): Map<number, T[]> => {
  const groups = new Map<number, T[]>()
  for (const item of items) {
    const group = groups.get(item.relation)
    if (group === undefined) groups.set(item.relation, [item])
    else group.push(item)
  }
  return groups
}

const nameKey = (schema: string, name: string): string => `${schema}\0${name}`

type ColumnMap = ReadonlyMap<string, CatalogColumn & { readonly type: RawColumn }>

const columnMap = (relation: RawRelation): ColumnMap =>
  new Map(
    relation.columns.map((column) => [
      column.name,
      { name: column.name, type: column, equality: columnEquality(column, column.deterministic) },
    ]),
  )

const columnEquality = (column: RawColumn, deterministic: boolean): Equality =>
  equalityOf(
    { schema: column.typeSchema, name: column.typeName, isEnum: column.isEnum },
    // Virtual columns are not in the stream. An index on a stored generated column uses one coarse key, as it does in
    // records captured before those values were in the stream. Keys from both kinds of record must match.
    deterministic && column.generated === '',
  )

/** RelationGetIndexAttrBitmap's "key" indexes. Deferrable ones are among them. */
const isHeapKey = (index: RawIndex): boolean => index.unique && !index.expressions && !index.partial

const indexEqualities = (index: RawIndex, columns: ColumnMap): Equality[] =>
  index.columns.map(({ name, deterministic, builtin }) => {
    const column = name === null ? undefined : columns.get(name)
    // An operator class outside pg_catalog may treat different values as equal. Those in pg_catalog agree with the
    // type's own equality.
    return column === undefined ? noEquality : columnEquality(column.type, deterministic && builtin)
  })

const noEquality = equalityOf({ schema: '', name: '', isEnum: false }, false)

const uniqueIndex = (index: RawIndex, columns: ColumnMap, coarseByReference: boolean): UniqueIndex => {
  const equalities = indexEqualities(index, columns)
  return {
    schema: index.schema,
    name: index.name,
    primary: index.primary,
    columns: index.expressions ? undefined : index.columns.map(({ name }) => name ?? ''),
    equalities,
    coarse:
      coarseByReference ||
      index.expressions ||
      index.exclusion ||
      !index.btree ||
      equalities.some(({ form }) => form === 'none'),
    partial: index.partial,
    nullsNotDistinct: index.nullsNotDistinct,
    deferrable: !index.immediate,
  }
}

/**
 * Returns the indexes referenced by a foreign key of another value family (float4 to float8, text to char(n)). The
 * child cannot compute the parent's key, so all writers must use the whole index.
 */
const coarsenedBy = (
  foreignKeys: readonly RawForeignKey[],
  known: Known,
  columnsAt: (table: number) => ColumnMap | undefined,
): number[] =>
  foreignKeys.flatMap((key) => {
    const index = known.indexes.get(key.index)?.raw
    const parents = index === undefined ? undefined : columnsAt(index.relation)
    if (index === undefined || parents === undefined) return []
    const equalities = indexEqualities(index, parents)
    const same = index.columns.every(({ name }, i) => {
      const at = name === null ? -1 : key.referenced.indexOf(name)
      const own = at < 0 ? undefined : columnsAt(key.relation)?.get(key.columns[at]!)
      return own !== undefined && own.equality.form !== 'none' && own.equality.family === equalities[i]!.family
    })
    return same ? [] : [index.rootOid]
  })

/**
 * With partitions, a foreign key appears once per level on each side. The copies have the same keys, so one is enough.
 */
const distinctForeignKeys = (raw: readonly RawForeignKey[], known: Known): ForeignKey[] => {
  const distinct = new Map<string, ForeignKey>()
  for (const key of raw) {
    const index = known.indexes.get(key.index)?.index
    assert(index !== undefined, 'a foreign key refers to a unique index of the catalog')
    const columns = index.coarse
      ? key.columns
      : (index.columns ?? []).map((name) => key.columns[key.referenced.indexOf(name)]!)
    const identity = JSON.stringify([key.tableSchema, key.tableName, index.schema, index.name, columns])
    if (distinct.has(identity)) continue
    distinct.set(identity, { name: key.name, columns, table: { schema: key.tableSchema, name: key.tableName }, index })
  }
  return [...distinct.values()]
}
