/**
 * The agent's cached view of the schema, used to extract keys, classify statements and locate rows. It is reloaded
 * after each schema change, before anything later is captured, classified or applied.
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import type { WrittenTables } from '../../core/writeset.ts'
import type { Relation as StreamRelation, RowChange } from '../../wire/pgoutput/messages.ts'
import {
  isForSql,
  isOfSession,
  isRemark,
  MessageType,
  parseRelation,
  parseRelationName,
  parseRowChange,
  parseTruncate,
} from '../../wire/pgoutput/messages.ts'
import { equalRowsSql } from '../apply/equal-rows.ts'
import { forEachMessage } from '../catalog/frames.ts'
import { isReorderable } from '../apply/sql-applier/bulk-changes.ts'
import { createRepeatedScanDetector } from '../apply/repeated-scans.ts'
import { createRootChangeDetector } from '../apply/moved-rows.ts'
import { deferringTablesSql, refusedTablesSql } from '../apply/special-tables.ts'
import {
  hasAnyKeyHash,
  hashText,
  mayTruncateAny,
  packedHash,
  tableName,
  tableSetOf,
  writesTo,
  type TableSet,
} from '../apply/table-set.ts'
import { foldingDomainSql, userCodeSql } from '../apply/user-code.ts'
import { createWritingChecks, type WritingChecks } from '../apply/writing-checks.ts'
import { narrowToPrimaryKey, type NarrowedRelation } from '../capture/old-values.ts'
import { addDependencyKeys, type Dependencies } from '../capture/dependencies.ts'
import { createKeyExtractor, keyAt, type KeyDescription, type KeyExtractor, type RecordKeys } from '../capture/keys.ts'
import { loadMarkerHash, nameHash } from '../capture/key-plan.ts'
import { affectedTables, allChanged, type SchemaChanges } from '../catalog/schema-changes.ts'
import { createQueryBatcher } from '../catalog/query-batcher.ts'
import {
  createRelationReader,
  isPartition,
  type CatalogChanges,
  type QualifiedName,
  type Relation,
} from '../catalog/relations.ts'
import { createTableQueryCache, type RelationFilter } from '../catalog/table-query-cache.ts'
import { createContextReader, loadBuiltins, type CatalogFacts } from '../statement/index.ts'
import type { Query } from '../util/query.ts'

/** A larger writeset is not searched for the conflicting key. The error's DETAIL then names only the table. */
const describedBytesMax = 256 * 1024

export interface SchemaCache {
  /**
   * The schema epoch. It is odd from just before a schema change becomes visible on the server until the cache is
   * reloaded. It then returns to its previous value if statements would still be classified the same way.
   */
  readonly epoch: number
  /** Unlike `epoch`, never returns to an earlier value. Undefined while a schema change is being committed. */
  readonly version: number | undefined
  /** A schema change is about to be committed; `reload` follows. */
  changing(): void
  /** Reloads the parts that the schema change affected. */
  reload(changes: SchemaChanges): Promise<void>
  /** The number of completed reloads. */
  readonly reloads: number
  /** Makes each reload wait for `notify`, which sees the new catalog, until the returned function is called. */
  watch(notify: () => Promise<void>): () => void
  readonly facts: CatalogFacts
  /** Runs a query with constant values, and keeps its result until the next reload. */
  readonly queryOnce: Query
  readonly keys: KeyExtractor
  readonly hasDeferrable: boolean
  /** Some index, partition key or domain has a constant call that reads a setting, the role or a table. */
  readonly foldsContext: boolean
  readonly writingChecks: WritingChecks
  /** Names of the primary key's columns. */
  readonly keyNamesOf: (relation: StreamRelation) => ReadonlySet<string> | undefined
  /** Returns true if the primary key is deferrable. It may then have duplicates within a transaction. */
  readonly defersKey: (relation: StreamRelation) => boolean
  /** Returns the root partitioned table of a partition. */
  readonly rootOf: (relation: StreamRelation) => QualifiedName | undefined
  /** Returns the names of the relation's stored generated columns. */
  readonly generatedOf: (relation: StreamRelation) => ReadonlySet<string>
  /**
   * Returns how to replicate changes to a table that logs old rows only for a backtrack window or for regions
   * (capture/old-values.ts). Undefined means unchanged.
   */
  readonly narrowed: (relation: StreamRelation) => NarrowedRelation | undefined
  /** Whether SQL can apply the change together with others of its table (apply/sql-applier/bulk-changes.ts). */
  readonly isAnyOrder: (relation: StreamRelation, change: RowChange) => boolean
  /**
   * Returns true if the record must be applied through SQL. That is the case if it has a bulk load, truncates partitions, moves rows
   * between partitions, or changes a table for which the apply worker lacks the owner's permission, might match the wrong rows, would search
   * too long, would store other values than the origin node, or would repeat the writes of a CHECK constraint.
   */
  readonly requiresSqlApply: (record: WrittenTables) => boolean
  /** Returns the table with the name that a conflict's DETAIL uses, if it exists. */
  readonly findTable: (name: string) => Relation | undefined
  /** Returns the hash of that table's certification key. */
  readonly tableHash: (name: string) => Uint8Array | undefined
  /** Returns the tables with this name in any schema. */
  tablesNamed(name: string): readonly Relation[]
  /** Returns the hash of a table's certification key, and all tables that share it as parts of one partitioned table. */
  familyOf(table: QualifiedName): { readonly hash: Uint8Array; readonly members: readonly Relation[] } | undefined
  describe(record: WrittenTables, dependencies: Dependencies, keyIndex: number): KeyDescription | undefined
}

/** Replays a record's changes into a key collector. */
const feedRecord = (bytes: Uint8Array, keys: RecordKeys): void => {
  const relations: StreamRelation[] = []
  forEachMessage(bytes, (message) => {
    if (message[0] === MessageType.relation) {
      relations[message.readUInt32BE(1)] = parseRelation(message.subarray(5))
    } else if (message[0] === MessageType.truncate) {
      for (const local of parseTruncate(message).relations) {
        const relation = relations[local]
        if (relation !== undefined) keys.truncate(relation)
      }
    } else if (!isForSql(message[0]) && !isRemark(message[0])) {
      const relation = relations[message.readUInt32BE(1)]
      if (relation !== undefined) keys.row(relation, parseRowChange(message))
    }
  })
}

const indexByName = (relations: readonly Relation[]): ReadonlyMap<string, readonly Relation[]> => {
  const byName = new Map<string, Relation[]>()
  for (const relation of relations) {
    const namesakes = byName.get(relation.name)
    if (namesakes === undefined) byName.set(relation.name, [relation])
    else namesakes.push(relation)
  }
  return byName
}

const noColumns: ReadonlySet<string> = new Set()

/**
 * Returns true if the record may carry session settings. A chunked record counts as true, because only its first chunk
 * would show that.
 */
const mayHaveSettings = ({ changes }: WrittenTables): boolean => {
  if (changes.kind !== 'inline') return true
  let found = false
  forEachMessage(changes.bytes, (message) => void (found ||= isOfSession(message[0])))
  return found
}

/** Creates and loads the cache. @param database the database that `query` runs in */
export const createSchemaCache = async (
  query: Query,
  database: DatabaseId,
  onEpoch: (epoch: number) => void = () => undefined,
): Promise<SchemaCache> => {
  /**
   * The catalog queries cost more to plan than to run, so plan them once. The plans must also suit catalogs that grow
   * later.
   */
  await query('SET plan_cache_mode = force_generic_plan; SET jit = off; SET enable_seqscan = off')
  const names = new Map<string, string>()
  const ask = createQueryBatcher((sql, values) => {
    let name = names.get(sql)
    if (name === undefined) names.set(sql, (name = `catalog ${names.size}`))
    return query(sql, values, name)
  })
  const asArrays = async (sql: string, values?: readonly unknown[]): Promise<readonly (readonly (string | null)[])[]> =>
    (await ask(sql, values)).map((row) => Object.values(row))

  const rowsOf = (sqlOf: (which: RelationFilter) => string) => {
    const read = createTableQueryCache(ask, sqlOf, (row) => Number(row['oid']))
    return async (changes: CatalogChanges) => [...(await read(changes)).values()].flat()
  }
  const readRelations = createRelationReader(ask)
  const readContext = createContextReader(asArrays, await loadBuiltins(asArrays))
  const [readDeferring, readEqualRows] = [rowsOf(deferringTablesSql), rowsOf(equalRowsSql)]
  const [readRefused, readCode] = [rowsOf(refusedTablesSql), rowsOf(userCodeSql)]

  const load = async (changes: SchemaChanges) => {
    const [relations, catalogFacts, deferring, equal, refused, code, domains] = await Promise.all([
      readRelations(changes.relations),
      readContext(changes),
      readDeferring(changes.relations),
      readEqualRows(changes.relations),
      readRefused(affectedTables(changes)),
      readCode(affectedTables(changes)),
      ask(foldingDomainSql),
    ])
    const setOf = (rows: typeof code): TableSet =>
      tableSetOf(
        rows.flatMap((row) => relations.find(row['schema'] ?? '', row['name'] ?? '') ?? []),
        database,
      )
    return {
      relations,
      facts: catalogFacts,
      results: new Map<string, ReturnType<Query>>(),
      keys: createKeyExtractor(relations, database),
      manyScans: createRepeatedScanDetector(relations, database),
      rootChanges: createRootChangeDetector(relations, database),
      deferrable: deferring.length > 0,
      foldsContext: domains.length > 0 || code.some((row) => row['folds'] === 'true'),
      refused: setOf(refused).tables,
      equalRows: setOf(equal),
      coded: setOf(code),
      computed: setOf(code.filter((row) => row['computed'] === 'true')),
    }
  }
  let state = await load(allChanged)
  const writingChecks = createWritingChecks(() => state.relations, database)
  let epoch = 0
  const setEpoch = (next: number): void => onEpoch((epoch = next))
  let reloads = 0
  const watchers = new Set<() => Promise<void>>()
  const loadMarker = new Set([hashText(packedHash(loadMarkerHash(database)))])
  /** Built on first use, because a migration reloads the catalog many times in a row. */
  let byName: ReadonlyMap<string, readonly Relation[]> | undefined
  /** Caches the result for the most recent table, which may have many changed rows. */
  let asked:
    | {
        readonly relation: StreamRelation
        readonly state: unknown
        readonly isStored: boolean
        readonly hasOnlyKey: boolean
      }
    | undefined
  // Both the schema's name and the table's may contain dots.
  const findTable = (name: string): Relation | undefined =>
    [...name.matchAll(/\./g)].flatMap(
      ({ index }) => state.relations.find(name.slice(0, index), name.slice(index + 1)) ?? [],
    )[0]

  return {
    get epoch() {
      return epoch
    },
    get version() {
      return epoch % 2 === 0 ? reloads : undefined
    },
    get reloads() {
      return reloads
    },
    changing: () => setEpoch(epoch | 1),
    async reload(changes) {
      setEpoch(epoch | 1)
      const before = state
      state = await load(changes)
      byName = undefined
      reloads += 1
      await Promise.all([...watchers].map((notify) => notify()))
      setEpoch(epoch + (state.facts.alike && state.deferrable === before.deferrable ? -1 : 1))
    },
    watch(notify) {
      watchers.add(notify)
      return () => void watchers.delete(notify)
    },
    get facts() {
      return state.facts
    },
    queryOnce(sql, values) {
      const { results } = state
      const result = results.get(sql) ?? query(sql, values)
      results.set(sql, result)
      result.catch(() => results.delete(sql))
      return result
    },
    writingChecks,
    get keys() {
      return state.keys
    },
    get hasDeferrable() {
      return state.deferrable
    },
    get foldsContext() {
      return state.foldsContext
    },
    keyNamesOf(relation) {
      const primary = state.relations.find(relation.schema, relation.name)?.indexes.find((index) => index.primary)
      return primary?.columns === undefined ? undefined : new Set(primary.columns)
    },
    defersKey: ({ schema, name }) =>
      state.relations.find(schema, name)?.indexes.some(({ primary, deferrable }) => primary && deferrable) === true,
    rootOf({ schema, name }) {
      const relation = state.relations.find(schema, name)
      return relation !== undefined && isPartition(relation) ? relation.root : undefined
    },
    generatedOf: ({ schema, name }) => state.relations.find(schema, name)?.generated ?? noColumns,
    narrowed(relation) {
      if (relation.identity !== 'f') return undefined
      const keys = state.relations.find(relation.schema, relation.name)?.applyKey
      return keys && narrowToPrimaryKey(relation, keys)
    },
    isAnyOrder(relation, change) {
      if (change.kind === 'insert') return true
      if (asked?.relation !== relation || asked.state !== state) {
        const known = state.relations.find(relation.schema, relation.name)
        // The stream omits virtual generated columns.
        const isStored = known?.generated.size === 0 && known.columns.length === relation.columns.length
        asked = { relation, state, isStored, hasOnlyKey: known?.onlyKey !== undefined }
      }
      return asked.isStored && isReorderable(relation, change, asked.hasOnlyKey)
    },
    requiresSqlApply(record) {
      if (record.changes.kind === 'chunked' && hasAnyKeyHash(record.keys, loadMarker)) return true
      if (writesTo(record, state.equalRows, true) || writesTo(record, state.computed)) return true
      if (writesTo(record, writingChecks.tables())) return true
      const runsCode = writesTo(record, state.coded) || mayTruncateAny(record.keys, state.coded.hashes)
      if (runsCode && mayHaveSettings(record)) return true
      if (state.manyScans(record) || state.rootChanges(record)) return true
      const { changes } = record
      // For a chunked record, let the worker find out: a record that it cannot apply falls back to SQL later.
      if (state.refused.size === 0 || changes.kind !== 'inline') return false
      let found = false
      forEachMessage(changes.bytes, (message) => {
        if (message[0] !== MessageType.relation) return
        const { schema, name } = parseRelationName(message.subarray(5))
        found ||= state.refused.has(tableName(schema, name))
      })
      return found
    },
    findTable,
    tableHash(name) {
      const table = findTable(name)
      return table && packedHash(nameHash(database, 'table', table.root))
    },
    tablesNamed: (name) => (byName ??= indexByName(state.relations.relations)).get(name) ?? [],
    familyOf({ schema, name }) {
      const table = state.relations.find(schema, name)
      if (table === undefined) return undefined
      const { root } = table
      const members =
        table.partitioned || isPartition(table)
          ? state.relations.relations.filter((one) => one.root.schema === root.schema && one.root.name === root.name)
          : [table]
      return { hash: packedHash(nameHash(database, 'table', root)), members }
    },
    describe(record, dependencies, keyIndex) {
      const { changes } = record
      if (changes.kind !== 'inline' || changes.bytes.length > describedBytesMax) return undefined
      return state.keys.describe(keyAt(record.keys, keyIndex), (keys) => {
        feedRecord(changes.bytes, keys)
        addDependencyKeys(dependencies, keys)
      })
    },
  }
}
