/**
 * Derives a transaction's certification keys from its row changes. The keys cover everything that two transactions on
 * different nodes must not both do. The nodes stay identical only if the keys are complete, so each rule may be coarser
 * than necessary, but never finer.
 *
 * Rules
 * 1. Insert and delete: the values of each unique index, in UPDATE mode. There is no key if a NULL makes the row
 *    distinct from all others.
 * 2. Update: the row's identity, which is its primary key or otherwise every unique index that identifies it. The mode
 *    is NO KEY UPDATE, or UPDATE if a key column changed, as in heap_update. In addition, the old and new values of
 *    each changed unique index, in UPDATE mode. The stream may lack the old values of an index that is neither referenced
 *    nor deferrable. They need no key, because a node accepts a value again only after it has applied its removal. Every
 *    update then counts as a change of that index, but not of a key column.
 * 3. A foreign key that an insert or update sets: the parent's key, in KEY SHARE mode. The parent is only locked, and
 *    applying this record does not block its deletion on another node, so the key has the `early` flag. It also has the
 *    `locked` flag, because the foreign key check on the origin node found and locked the parent, and a deletion
 *    applied there would have needed that row.
 * 4. A row that no unique index identifies: a hash of its values. Apply may pick a different but equal row than the
 *    origin node did. No flag is needed: if a transaction has changed one of several equal rows, apply takes one of the
 *    remaining ones.
 * 5. A row that is locked but not written: its identity as in rule 2, in the lock's mode. The key has the `early` flag,
 *    because applying the record blocks no other transaction. FOR UPDATE also adds each unique index that a foreign key
 *    references.
 * 6. Each table that has a key: the table's own key, in KEY SHARE mode. The mode is UPDATE for TRUNCATE, LOCK TABLE and
 *    too many rows, and if the stream lacks the old values that a key needs. (The index's key would not work there,
 *    because writers that know their values do not hold it.)
 * 7. The schema, with the `early` flag. A record with only row changes merely checks it, in KEY SHARE mode, or in NO
 *    KEY UPDATE mode if DDL has outdated the classification of one of its statements too late for further checks. DDL
 *    holds it in the mode that conflicts with the transactions that it affects beyond the tables that it locks
 *    (catalog/ddl-scopes.ts). Two DDL records conflict through the names that they change and depend on (schema-names.ts), within
 *    their database or, for roles, across all databases.
 * 8. A dropped database: its schema key, as in rule 7.
 * 9. A row that moves to another partition, which the stream shows as a delete and an insert: a marker key in KEY SHARE
 *    mode. It conflicts with nothing, and lets other nodes recognize the move (apply/moved-rows.ts).
 * 10. A bulk load by COPY: the keys of its inserts. If they would exceed the limit of rule 6 and the table has no foreign
 *    key, the rows are not read. A marker key, as in rule 9, tells other nodes to apply the record by SQL.
 * 11. A name in a column such as `regclass`: a check-only key, which DDL holds if it drops or renames the object.
 *
 * All keys except those of roles belong to one database, so the same names in another database have different keys. A
 * coarse index has one key for all values. Keys of DEFERRABLE indexes have the `early` flag, because apply does not
 * check them.
 *
 * Failure cases: if the cached catalog lacks a relation or column, it is older than the stream, and the transaction is
 * rejected (`unavailable`). A record with DDL takes the table's key instead.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { hash64, hashWords } from '../../core/hash.ts'
import type { HashWords } from '../../core/hash.ts'
import { firstDatabase, type DatabaseId } from '../../core/ids.ts'
import { keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import type { Relation as StreamRelation, RowChange, Value } from '../../wire/pgoutput/messages.ts'
import type { QualifiedName, RelationCatalog } from '../catalog/relations.ts'
import type { ConflictScope } from '../catalog/ddl-scopes.ts'
import { KeySet, rowKeysMax } from './key-set.ts'
import { createPlans, loadMarkerHash, nameHash } from './key-plan.ts'
import { dependenciesOf, type AssignedOids, type SchemaNames } from './schema-names.ts'
import { clusterNames, wildcard, type StoredNames } from './stored-names.ts'
import type { IndexPlan, Layout, Plans, TablePlan } from './key-plan.ts'
import { hashIndex, hashRow } from './key-hash.ts'

const nameless: QualifiedName = { schema: '', name: '' }

/** Returns the key through which a database's DDL conflicts with all writers of that database. */
const schemaHash = (database: DatabaseId): HashWords => nameHash(database, 'schema', nameless)

const everyTableHash = (database: DatabaseId): HashWords => nameHash(database, 'tables', nameless)

const readTag = LockMode.update | KeyFlag.early | KeyFlag.checkOnly

/** Returns the packed key of a SERIALIZABLE transaction that counts as having read all user tables (ADR 95). */
export const readEveryTableKey = (database: DatabaseId = firstDatabase): Uint8Array =>
  new KeySet().pack({ hash: everyTableHash(database), tag: readTag })

/**
 * A pseudo-table for roles, whose names are its rows, and for other objects that databases share. All DDL holds its
 * key. DDL that changes shared objects, other than creating a role, locks it entirely.
 */
const everySchema: TablePlan = { hash: nameHash(firstDatabase, 'schemas', nameless), display: 'schema' }

/** The names of rule 11 share this many keys, which bounds the size of a record. */
const storedNameKeysMax = 4096
const storedNameKeys = new Map<number, TablePlan>()

const storedNameKey = (name: string): TablePlan => {
  const hashOf = (text: string): HashWords => nameHash(firstDatabase, 'schemas', { schema: 'stored', name: text })
  // Every removal holds the key of the wildcard, so no name may share it.
  const slot = (hashOf(name)[0]! % storedNameKeysMax) + (name.endsWith(wildcard) ? storedNameKeysMax : 0)
  const key = storedNameKeys.get(slot) ?? { hash: hashOf(String(slot)), display: 'schema' }
  storedNameKeys.set(slot, key)
  return key
}

/** A relation that a SERIALIZABLE transaction has read. */
export interface ReadRelation extends QualifiedName {
  /** Identifies a table that the transaction has renamed, detached or dropped. Others know it by its earlier name. */
  readonly oid: number
  /**
   * A `view` is a materialized one. An `unnamed` relation has no reliable name: it is dropped or newer than the snapshot, or it is a
   * view whose lock a ROLLBACK TO has released.
   */
  readonly kind: 'table' | 'view' | 'unnamed'
}

/** Collects the keys of one record. Pass each change in order, then call `pack`. */
export interface RecordKeys {
  row(relation: StreamRelation, change: RowChange): void
  /** Adds a bulk load of this many rows. If it returns true, the caller must also pass each of them to `row`. */
  load(relation: StreamRelation, rows: number): boolean
  /** Adds one relation of a TRUNCATE. A partition has the same key as its root table. */
  truncate(relation: QualifiedName): void
  /**
   * Adds a table that no other transaction may write, because of LOCK TABLE in SHARE mode or stronger, or because of
   * row locks that cannot be identified. DDL must add every table on which it holds such a lock (pg_locks). Otherwise
   * its record would not conflict with *earlier* writers, and CREATE UNIQUE INDEX or ADD FOREIGN KEY could fail during
   * apply.
   */
  lockTable(relation: QualifiedName): void
  /** Adds a table that is locked in a mode below SHARE. That conflicts with {@link lockTable}, but not with writers. */
  lockTableWeakly(relation: QualifiedName, excludesItself: boolean): void
  /**
   * Makes the record conflict with all row writers, because it may rename tables that it writes without naming them. Other transactions
   * know those rows by the old names.
   */
  everyTable(): void
  /**
   * Marks a record that creates, alters or drops a database. It conflicts with DDL in all databases, and with every
   * writer of `dropped`.
   */
  databases(dropped: DatabaseId | undefined): void
  /**
   * Adds a table that a SERIALIZABLE transaction read. The transaction has not seen any write to it since its snapshot.
   * The key is check-only, because a later writer also comes later in the commit order.
   */
  readTable(relation: ReadRelation): void
  /**
   * Adds a row that is locked but not written, in any mode from FOR KEY SHARE to FOR UPDATE. `values` are in the
   * relation's column order.
   */
  lockRow(relation: StreamRelation, values: readonly Value[], mode: LockMode): void
  /** Sets which transactions DDL conflicts with, in addition to the users of its tables. The default is all. */
  setConflictScope(scope: ConflictScope): void
  /** Adds the names that one DDL command changes and depends on. */
  schema(names: SchemaNames, oids?: AssignedOids): void
  /** Adds names that a row contains, or that DDL gives up. */
  storedNames(names: StoredNames, action: 'stores' | 'removes'): void
  /** Returns whether the committed schema has a column of this type, with a type such as `regclass` inside. */
  containsNames(type: number): boolean
  /** Returns whether the committed schema has a column of this type, with `tid` inside. */
  containsTid(type: number): boolean
  /** Returns the packed keys. Call it once, last. */
  pack(): Uint8Array
}

export interface KeyExtractor {
  begin(options: RecordKind): RecordKeys
  /**
   * Describes a conflicting key for the DETAIL of the client's error. This is the slow path: `feed` must supply the
   * same changes again. For a conflict with DDL, the table is `schema`. No key is given if the conflict was on a table,
   * a coarse index or a whole row.
   */
  describe(key: Uint8Array, feed: (keys: RecordKeys) => void): KeyDescription
}

export interface RecordKind {
  /** Whether the record contains DDL. */
  readonly schemaChange: boolean
  /** True unless DDL may have outdated the classification of a statement, so that the transaction lacks a check. */
  readonly isSchemaStable?: boolean
  /**
   * Whether the session has state that ends with the transaction. The client would lose it if the transaction were
   * rolled back here and applied from the journal.
   */
  readonly keepsState?: boolean
}

export interface KeyDescription {
  /** The table's name, such as `public.accounts`. */
  readonly table: string
  /** The key as PostgreSQL prints it, such as `Key (id)=(42)`. */
  readonly key: string | undefined
}

/**
 * Creates a key extractor for one version of one database's schema. Create a new one whenever the catalog is reloaded.
 */
export const createKeyExtractor = (catalog: RelationCatalog, database: DatabaseId = firstDatabase): KeyExtractor => {
  const plans = createPlans(catalog, database)
  let namingTypes: ReadonlySet<number> | undefined
  let tidTypes: ReadonlySet<number> | undefined
  const own: Own = {
    namingTypes: () => (namingTypes ??= new Set(catalog.relations.flatMap((relation) => relation.namingTypes))),
    tidTypes: () => (tidTypes ??= new Set(catalog.relations.flatMap((relation) => relation.tidTypes))),
    database,
    plans,
    schema: schemaHash(database),
    everyTable: { hash: everyTableHash(database), display: 'schema' },
    names: { hash: nameHash(database, 'schemas', { schema: 'names', name: '' }), display: 'schema' },
    code: { hash: nameHash(database, 'schemas', { schema: 'code', name: '' }), display: 'schema' },
    pendingDdl: { hash: nameHash(database, 'schemas', { schema: 'coming', name: '' }), display: 'schema' },
    loadMarker: { hash: loadMarkerHash(database), display: 'schema' },
  }
  return {
    begin: (kind) => new CollectedKeys(own, kind, new KeySet()),
    describe: (key, feed) => describeKey(own, key, feed),
  }
}

/**
 * The mode in which DDL holds the schema key. Writers hold it in KEY SHARE mode, or in NO KEY UPDATE mode if DDL
 * has outdated a statement's classification too late for further checks.
 */
const scopeModes: Readonly<Record<ConflictScope, LockMode>> = {
  none: LockMode.keyShare,
  statements: LockMode.share,
  all: LockMode.update,
}

/** The plans and pseudo-tables from which one database's keys are built. */
interface Own {
  readonly database: DatabaseId
  readonly plans: Plans
  readonly namingTypes: () => ReadonlySet<number>
  readonly tidTypes: () => ReadonlySet<number>
  readonly schema: HashWords
  /**
   * Represents all rows of all user tables. Their writers hold its key, and so do SERIALIZABLE readers. DDL whose rows cannot be
   * identified by table name locks it entirely.
   */
  readonly everyTable: TablePlan
  /**
   * A pseudo-table whose rows are the names on which DDL depends. DDL that names cannot fully describe locks it
   * entirely.
   */
  readonly names: TablePlan
  /** Represents the behaviour of functions, views, triggers and similar objects. */
  readonly code: TablePlan
  /**
   * Represents DDL that has not been applied yet and whose tables may be in use. Applying it preempts the transactions
   * that have read them. It is certified against the late position, because a transaction that has survived the apply
   * holds no lock that the DDL needs.
   */
  readonly pendingDdl: TablePlan
  readonly loadMarker: TablePlan
}

/** Returns the key at `index` in a record's packed keys, in the form that {@link KeyExtractor.describe} accepts. */
export const keyAt = (packed: Uint8Array, index: number): Uint8Array =>
  packed.subarray(index * keyBytes, (index + 1) * keyBytes)

/** Receives keys. It is either a KeySet or a search for one key. The optional arguments describe the key's source. */
interface Sink {
  row(
    table: TablePlan,
    hash: HashWords,
    tag: number,
    index?: IndexPlan,
    values?: readonly Value[],
    at?: readonly number[],
  ): void
  table(table: TablePlan, tag: number): void
  pack(last: { readonly hash: HashWords; readonly tag: number }): Uint8Array
}

class CollectedKeys implements RecordKeys {
  readonly #own: Own
  readonly #schemaChange: boolean
  readonly #isSchemaStable: boolean
  readonly #keepsState: boolean
  readonly #sink: Sink
  #scope: ConflictScope = 'all'
  /** Whether the record also writes or locks rows, in addition to its DDL. */
  #usesRows = false
  /** The last table whose name was added for its rows. */
  #named: StreamRelation | undefined
  readonly #truncated = new Set<string>()
  /** The partition from which the previous change deleted a row. */
  #left: Layout | undefined

  constructor(own: Own, { schemaChange, isSchemaStable = false, keepsState = false }: RecordKind, sink: Sink) {
    this.#own = own
    this.#schemaChange = schemaChange
    this.#isSchemaStable = isSchemaStable && !(schemaChange && keepsState)
    this.#keepsState = keepsState
    this.#sink = sink
  }

  row(relation: StreamRelation, change: RowChange): void {
    const layout = this.#own.plans.layout(relation)
    if (layout === undefined) this.#unknown(relation)
    else {
      this.#sink.table(layout.table, LockMode.keyShare)
      if (relation.schema !== 'allwrite') this.#sink.table(this.#own.everyTable, LockMode.keyShare)
      changeKeys(this.#sink, layout, change)
      this.#moved(layout, change)
    }
    this.#written(relation)
  }

  load(relation: StreamRelation, rows: number): boolean {
    const { plans, loadMarker, everyTable } = this.#own
    this.#sink.table(loadMarker, LockMode.keyShare)
    const layout = plans.layout(relation)
    if (layout === undefined) this.#unknown(relation)
    else if (rows <= rowKeysMax || layout.foreignKeys.length > 0) return true
    else {
      this.#sink.table(layout.table, LockMode.keyShare)
      this.#sink.table(everyTable, LockMode.keyShare)
      for (const { table, deferrable } of layout.indexes)
        this.#sink.table(table, LockMode.update | (deferrable ? KeyFlag.early : 0))
    }
    this.#written(relation)
    return false
  }

  #written(relation: StreamRelation): void {
    // Concurrent DDL on the table could invalidate the classification of the statement that wrote to it.
    if (!this.#schemaChange || relation.schema === 'allwrite') return
    this.#usesRows = true
    if (this.#named === relation) return
    this.#named = relation
    for (const name of dependenciesOf(relation)) nameKey(this.#sink, this.#own.names, name, LockMode.share)
  }

  #moved(layout: Layout, { kind }: RowChange): void {
    if (layout.moves === undefined) return
    const left = this.#left
    this.#left = kind === 'delete' ? layout : undefined
    if (kind === 'insert' && left !== undefined && left !== layout && left.moves === layout.moves)
      this.#sink.table(layout.moves, LockMode.keyShare)
  }

  truncate(relation: QualifiedName): void {
    this.#truncated.add(nameOf(relation))
    this.#wholeTable(relation, LockMode.update)
  }

  lockTable(relation: QualifiedName): void {
    // DDL and TRUNCATE take their locks again during apply, and so block writers on other nodes. LOCK TABLE does not.
    const heldAgain = this.#schemaChange || this.#truncated.has(nameOf(relation))
    this.#wholeTable(relation, LockMode.update | (heldAgain ? 0 : KeyFlag.early))
  }

  lockTableWeakly(relation: QualifiedName, excludesItself: boolean): void {
    const table = this.#own.plans.table(relation)
    if (table) this.#sink.table(table, (excludesItself ? LockMode.noKeyUpdate : LockMode.keyShare) | KeyFlag.early)
  }

  readTable(relation: ReadRelation): void {
    const { plans, everyTable } = this.#own
    const committed = plans.tableOfOid(relation.oid)
    if (committed !== undefined) this.#sink.table(committed, readTag)
    if (relation.kind === 'table') this.#wholeTable(relation, readTag)
    // The cached catalog has no materialized views. A refresh holds the key of the view's name.
    else if (relation.kind === 'view') this.#sink.table(plans.unknownTable(relation), readTag)
    else if (committed === undefined) this.#sink.table(everyTable, readTag)
    this.#sink.table(everyTable, LockMode.keyShare)
  }

  everyTable(): void {
    this.#sink.table(this.#own.everyTable, LockMode.update)
  }

  databases(dropped: DatabaseId | undefined): void {
    this.#sink.table(everySchema, LockMode.update | KeyFlag.early)
    if (dropped !== undefined)
      this.#sink.table({ hash: schemaHash(dropped), display: 'schema' }, LockMode.update | KeyFlag.early)
  }

  lockRow(relation: StreamRelation, values: readonly Value[], mode: LockMode): void {
    this.#usesRows = true
    const layout = this.#own.plans.layout(relation)
    if (layout === undefined) return this.#unknown(relation)
    const tag = mode | KeyFlag.early
    // Writers and lockers identify the row by its primary key. A child row may reference another unique index, and only
    // FOR UPDATE conflicts with that.
    const wanted = (index: IndexPlan): boolean =>
      index.primary || layout.primary === undefined || (mode === LockMode.update && index.referenced)
    if (!identify(this.#sink, layout, values, tag, wanted)) wholeRow(this.#sink, layout, values, tag)
  }

  setConflictScope(scope: ConflictScope): void {
    this.#scope = scope
  }

  schema(names: SchemaNames, oids?: AssignedOids): void {
    schemaKeys(this.#sink, this.#own, names)
    for (const oid of oids?.objects ?? []) nameKey(this.#sink, this.#own.names, oid, LockMode.update)
    if (oids?.role !== undefined) nameKey(this.#sink, everySchema, oids.role, LockMode.update)
  }

  storedNames(names: StoredNames, action: 'stores' | 'removes'): void {
    const tag = KeyFlag.early | (action === 'stores' ? LockMode.noKeyUpdate | KeyFlag.checkOnly : LockMode.share)
    for (const name of clusterNames(names, this.#own.database)) this.#sink.table(storedNameKey(name), tag)
  }

  containsNames(type: number): boolean {
    return this.#own.namingTypes().has(type)
  }

  containsTid(type: number): boolean {
    return this.#own.tidTypes().has(type)
  }

  pack(): Uint8Array {
    const usedMode = this.#isSchemaStable ? LockMode.keyShare : LockMode.noKeyUpdate
    if (this.#schemaChange) {
      this.#sink.table(everySchema, LockMode.keyShare | KeyFlag.early)
      this.#sink.table(this.#own.names, LockMode.keyShare | KeyFlag.early)
      if (this.#scope !== 'none') this.#sink.table(this.#own.pendingDdl, LockMode.share)
      // Its row statements may have been classified against an older version of user-defined code.
      if (!this.#isSchemaStable && this.#usesRows)
        this.#sink.table(this.#own.code, LockMode.noKeyUpdate | KeyFlag.early | KeyFlag.checkOnly)
    } else if (this.#keepsState) this.#sink.table(this.#own.pendingDdl, LockMode.noKeyUpdate | KeyFlag.checkOnly)
    // The schema key goes after the table keys, because the first conflicting key is the one reported.
    return this.#sink.pack({
      hash: this.#own.schema,
      tag: this.#schemaChange ? scopeModes[this.#scope] | KeyFlag.early : usedMode | KeyFlag.checkOnly,
    })
  }

  #unknown(relation: QualifiedName): void {
    if (!this.#schemaChange) throw staleCatalog(relation)
    this.#sink.table(this.#own.plans.unknownTable(relation), LockMode.update | KeyFlag.early)
  }

  #wholeTable(relation: QualifiedName, tag: number): void {
    const table = this.#own.plans.table(relation)
    if (table === undefined) this.#unknown(relation)
    else this.#sink.table(table, tag)
  }
}

const nameOf = ({ schema, name }: QualifiedName): string => JSON.stringify([schema, name])

/** Adds the key of a name. It is certified against the early position, because no lock protects a name. */
const nameKey = (sink: Sink, names: TablePlan, name: string, mode: LockMode): void => {
  const hash = hashWords()
  const bytes = Buffer.from(name)
  hash64(bytes, 0, bytes.length, names.hash[0]!, names.hash[1]!, hash)
  sink.row(names, hash, mode | KeyFlag.early)
}

const schemaKeys = (sink: Sink, own: Own, schemaNames: SchemaNames): void => {
  if (schemaNames.beyond !== 'nothing') {
    const tables = [own.names, own.code, ...(schemaNames.beyond === 'cluster' ? [everySchema] : [])]
    for (const table of tables) sink.table(table, LockMode.update | KeyFlag.early)
  }
  if (schemaNames.ofCode) sink.table(own.code, LockMode.share | KeyFlag.early)
  const changed = schemaNames.ofRole ? everySchema : own.names
  for (const name of schemaNames.former)
    for (const table of own.plans.matching(name)) sink.table(table, LockMode.update)
  for (const name of schemaNames.names) nameKey(sink, own.names, name, LockMode.share)
  for (const name of schemaNames.roles) nameKey(sink, everySchema, name, LockMode.share)
  for (const name of schemaNames.changes) nameKey(sink, changed, name, LockMode.update)
}

const staleCatalog = ({ schema, name }: QualifiedName): AllwriteError =>
  new AllwriteError('unavailable', `relation "${schema}.${name}" does not match this node's cached catalog`, {
    hint: 'The schema has just changed. Try again.',
    sqlState: '40001',
  })

const changeKeys = (sink: Sink, layout: Layout, change: RowChange): void => {
  switch (change.kind) {
    case 'insert':
      for (const index of layout.indexes) indexKey(sink, index, change.new, LockMode.update)
      for (const index of layout.foreignKeys) parentKey(sink, index, change.new)
      return
    case 'delete': {
      const old = change.oldIsKey ? identityOnly(layout, change.old) : change.old
      const wanted = (index: IndexPlan): boolean => hasOldKey(index, old)
      if (!identify(sink, layout, old, LockMode.update, wanted)) wholeRow(sink, layout, old, LockMode.update)
      for (const index of layout.indexes)
        if (index.partial && wanted(index)) indexKey(sink, index, old, LockMode.update)
      return
    }
    case 'update':
      return updateKeys(sink, layout, oldValues(layout, change), change.new)
  }
}

const updateKeys = (sink: Sink, layout: Layout, old: readonly Value[], sent: readonly Value[]): void => {
  const changesKey = layout.keyColumns.some((at) => old[at] !== undefined && hasChanged(old[at], sent[at]))
  const mode = changesKey ? LockMode.update : LockMode.noKeyUpdate
  const fresh = sent.includes(undefined) ? sent.map((value, at) => (value === undefined ? old[at] : value)) : sent
  // The primary key identifies the row to all other transactions. Changed indexes get their own keys below.
  const wanted = layout.primary === undefined ? anyIndex : isPrimary
  if (!identify(sink, layout, old, mode, wanted)) {
    wholeRow(sink, layout, old, mode)
    wholeRow(sink, layout, fresh, mode)
  }
  for (const index of layout.indexes) {
    if (!concerns(index, old, sent)) continue
    if (hasOldKey(index, old)) indexKey(sink, index, old, LockMode.update)
    indexKey(sink, index, fresh, LockMode.update)
  }
  for (const index of layout.foreignKeys) if (concerns(index, old, sent)) parentKey(sink, index, fresh)
}

const anyIndex = (): boolean => true
const isPrimary = (index: IndexPlan): boolean => index.primary

/** Whether the old values of an index get a key (rule 2). If they are needed but unknown, that is the table's key. */
const hasOldKey = (index: IndexPlan, old: readonly Value[]): boolean =>
  index.primary || index.referenced || index.deferrable || index.at.every((at) => old[at] !== undefined)

const concerns = (index: IndexPlan, old: readonly Value[], sent: readonly Value[]): boolean =>
  index.anyColumn ? sent.some((value, at) => hasChanged(old[at], value)) : anyChanged(old, sent, index.at)

const anyChanged = (old: readonly Value[], sent: readonly Value[], columns: readonly number[]): boolean => {
  for (const at of columns) if (hasChanged(old[at], sent[at])) return true
  return false
}

/** Whether a value has changed. A TOAST value that was not sent is unchanged. */
const hasChanged = (old: Value, sent: Value): boolean => sent !== undefined && !sameText(old, sent)

/** Returns the old row's values, with `undefined` for those that the stream does not provide. */
const oldValues = (layout: Layout, change: RowChange & { kind: 'update' }): readonly Value[] => {
  if (change.old === undefined) return identityOnly(layout, change.new)
  return change.oldIsKey ? identityOnly(layout, change.old) : change.old
}

/**
 * Keeps only the replica identity columns, which are the only valid ones in a key tuple. Without an old tuple, they are
 * unchanged and come from the new row.
 */
const identityOnly = (layout: Layout, values: readonly Value[]): readonly Value[] =>
  values.map((value, at) => (layout.identity[at] === true ? value : undefined))

const sameText = (a: Value, b: Value): boolean => {
  if (a === undefined || b === undefined) return false
  if (a === null || b === null) return a === b
  return Buffer.compare(a, b) === 0
}

/**
 * Adds a key for each wanted index that identifies the row, and returns whether there was any. A partial index never
 * identifies a row, nor does an index with a NULL value.
 */
const identify = (
  sink: Sink,
  layout: Layout,
  values: readonly Value[],
  tag: number,
  wanted: (index: IndexPlan) => boolean,
): boolean => {
  let identified = false
  for (const index of layout.indexes) {
    if (!index.partial && wanted(index) && indexKey(sink, index, values, tag)) identified = true
  }
  return identified
}

const scratch = hashWords()

/** Adds the key of one index. Returns false if a NULL means that there is none. */
const indexKey = (sink: Sink, index: IndexPlan, values: readonly Value[], tag: number): boolean => {
  const flags = tag | (index.deferrable ? KeyFlag.early : 0)
  const outcome = hashIndex(index, values, scratch)
  if (outcome === 'none') return false
  if (outcome === 'key') sink.row(index.table, scratch, flags, index, values, index.at)
  else sink.table(index.table, LockMode.update | flags)
  return true
}

const parentKey = (sink: Sink, index: IndexPlan, values: readonly Value[]): void => {
  // A coarse index is not hashed by value, but a NULL still means that no parent is referenced.
  if (index.at.some((at) => values[at] === null)) return
  indexKey(sink, index, values, LockMode.keyShare | KeyFlag.early | KeyFlag.locked)
}

const wholeRow = (sink: Sink, layout: Layout, values: readonly Value[], tag: number): void => {
  if (hashRow(layout, values, scratch)) sink.row(layout.table, scratch, tag)
  else sink.table(layout.table, LockMode.update | (tag & KeyFlag.early))
}

/**
 * The maximum bytes of one value in a DETAIL line. PostgreSQL has no limit, but an error should not contain a whole
 * document.
 */
const shownBytesMax = 200

const describeKey = (own: Own, key: Uint8Array, feed: (keys: RecordKeys) => void): KeyDescription => {
  const view = new DataView(key.buffer, key.byteOffset, keyBytes)
  const [high, low] = [view.getUint32(0), view.getUint32(4)]
  const wanted = (hash: HashWords): boolean => hash[0] === high && hash[1] === low
  if ([own.schema, everySchema.hash, own.names.hash, own.code.hash, own.pendingDdl.hash].some(wanted))
    return { table: 'schema', key: undefined }
  let found: KeyDescription | undefined
  const table: Sink['table'] = (named) => {
    if (wanted(named.hash)) found ??= { table: named.display, key: undefined }
  }
  const row: Sink['row'] = (named, hash, _tag, index, values, at) => {
    if (wanted(hash)) found ??= { table: named.display, key: showKey(index, values, at) }
    table(named, LockMode.keyShare)
  }
  feed(new CollectedKeys(own, { schemaChange: true }, { row, table, pack: () => new Uint8Array(0) }))
  // If no key matched, it was a name on which DDL depends.
  return found ?? { table: 'schema', key: undefined }
}

const showKey = (index?: IndexPlan, values?: readonly Value[], at?: readonly number[]): string | undefined => {
  if (index === undefined || index.coarse || values === undefined || at === undefined) return undefined
  const shown = at.map((i) => {
    const value = values[i]
    if (value === null || value === undefined) return 'null'
    return Buffer.from(value.buffer, value.byteOffset, Math.min(value.length, shownBytesMax)).toString('utf8')
  })
  return `Key (${index.columns.join(', ')})=(${shown.join(', ')})`
}
