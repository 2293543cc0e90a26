/**
 * Turns a captured transaction into a writeset: its changes in the journal's format, and its certification keys. A
 * small transaction is processed in one pass in memory. A large one is read from the spool file in slices and appended
 * as chunks while its keys are collected.
 *
 * Rows of `allwrite.statements` become statement messages, each at its position among the changes. The statement is
 * replicated, but the table stays local. Rows that carry a notification or a logical message are replicated as they are
 * and have no keys, because they conflict with nothing (ADR 20, ADR 70). A bulk load is copied from its file, at the position of
 * the statement or the row that announces it (ADR 73).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { databaseId } from '../../core/ids.ts'
import type { ChunkedChanges, InlineChanges, Statement } from '../../core/writeset.ts'
import {
  MessageType,
  parseRowChange,
  parseTruncate,
  type Relation,
  type RowChange,
} from '../../wire/pgoutput/messages.ts'
import { authorMessage, narrowChange, narrowDefinition, type Author, type NarrowedRelation } from './old-values.ts'
import type { FrameReader } from './change-log.ts'
import { addDependencyKeys, holdsLocks, type Dependencies } from './dependencies.ts'
import {
  isConcurrentTable,
  isConnectionTable,
  isDatabaseTable,
  isLargeObjectTable,
  isLoadTable,
  isMessageTable,
  isNotificationTable,
  isStatementTable,
  type StreamedTransaction,
} from './decoder.ts'
import { widestConflictScope, type ConflictScope } from '../catalog/ddl-scopes.ts'
import {
  linesOf,
  loadMessage,
  readDataMessages,
  relationOf,
  type ExportedRows,
  type Load,
} from '../catalog/bulk-loads.ts'
import { parseCopyRows } from '../catalog/copy-text.ts'
import { identifierColumns, rejectLocalValues } from '../catalog/object-identifiers.ts'
import { describeStatement, mayNeedValidIndex } from '../catalog/describe-ddl.ts'
import { writerSetting } from '../catalog/sql/value-settings.ts'
import { isCommandTable, type FootprintBuilder } from './footprint.ts'
import type { RecordKeys } from './keys.ts'
import { assignedOids, roleNames, schemaNames } from './schema-names.ts'
import { columnText, type CapturedStatement } from './statement-row.ts'
import { anyNames, namesInValue, removedNames, type StoredNames } from './stored-names.ts'

/** Writesets up to this size are stored inline in their group. Larger ones are appended as chunks. */
const inlineBytesMax = 256 * 1024
/**
 * The size of one chunk. With its header it fits into one etcd request, and etcd keeps up to 2,000 requests in memory
 * (etcd/command-line.ts).
 */
const chunkBytes = 512 * 1024
/** The size of the bulk loads by or beside DDL from which their replay counts as slow. */
const slowLoadBytesMin = 1024 * 1024
/**
 * The buffer doubles as it grows, but by at most this much spare capacity, so a 1 GB row does not allocate a second
 * gigabyte.
 */
const growBytesMax = 64 * 1024 * 1024

/**
 * The minimum average number of rows per statement for efficient SQL apply. With fewer, the apply worker is several
 * times faster.
 */
const rowsPerRunMin = 64

/** The number of statements whose replay takes about 200 ms. */
const slowStatementsMin = 32
/** The same for rows beside DDL, if each needs a statement of its own. */
const slowRowsMin = 1_024

/** If the distinct values of columns such as `regclass` have more characters, the record depends on all names. */
const examinedLengthMax = 128 * 1024

export interface Writeset {
  readonly changes: InlineChanges | ChunkedChanges
  readonly keys: Uint8Array
  readonly schemaChange: boolean
  /** Absent if the writeset has only plain row changes. */
  readonly footprint?: FootprintBuilder | undefined
  /**
   * Present if the writeset has DDL or TRUNCATE, takes long to replay, and can run on other nodes before its position (ADR 56).
   * These chunks hold the same bytes as `changes`.
   */
  readonly slowDdl?: ChunkedChanges
  /** True if its only rows count a pooled connection's transaction, as after setval(). No schema change affects them. */
  readonly isCountOnly?: boolean
  /** False if all of its rows belong to Allwrite's own tables. */
  readonly writesUserTables?: boolean
  /** Whether the writeset contains notifications. */
  readonly notifies?: boolean
  /**
   * True if it has a bulk load or a TRUNCATE. The other nodes' WAL may then list its changes differently: a load is
   * exported in the order of storage, and a TRUNCATE can name partitions or their table.
   */
  readonly mayDifferInWal?: boolean
  /** Whether tables were truncated. Set only for a chunked writeset. */
  readonly truncates?: boolean
  /** Whether the rows come in long runs per table, which SQL can apply quickly. Set only for a chunked writeset. */
  readonly together?: boolean
  /** The bulk loads by COPY. Set only for a chunked writeset. */
  readonly loads?: readonly Load[]
  /**
   * Whether nothing is left to replicate, because all changes were rolled back to a savepoint or are not replicated.
   */
  readonly empty: boolean
}

/** Takes the changes of one large transaction to the journal. */
export interface ChunkSink {
  /**
   * Resolves when the journal has space for changes of this size.
   * @throws AllwriteError too_large or journal_full if the space cannot suffice
   */
  reserve(bytes: number): Promise<void>
  /** Appends one chunk, and returns all changes so far. It is awaited, so a slow journal slows only this transaction. */
  append(bytes: Uint8Array): Promise<ChunkedChanges>
}

export interface WritesetOptions {
  readonly keys: RecordKeys
  readonly dependencies: Dependencies
  readonly createFootprint?: () => FootprintBuilder
  /** Returns the statements in a captured row of `allwrite.statements`. */
  readonly statementsOf: (relation: Relation, change: RowChange) => Iterable<CapturedStatement>
  /** Whether a row can be applied in one statement with other rows of its table. If absent, no row can. */
  readonly isAnyOrder?: (relation: Relation, change: RowChange) => boolean
  /** Called at most once, if the transaction needs chunks. */
  readonly openChunks: () => ChunkSink
  /** Yields to other work between the slices of a large transaction. */
  readonly pause: () => Promise<void>
  /** Present with a backtrack window or several regions. The record then includes its author and the previous values of its rows. */
  readonly past?: {
    readonly author: Author
    /** The LSNs that separate batched statements. The record repeats its author at each. */
    readonly boundaries?: readonly number[] | undefined
    /** Returns the narrowed form of a table whose primary key identifies its rows. */
    readonly narrowed: (relation: Relation) => NarrowedRelation | undefined
  }
}

/** A growing buffer of messages, each prefixed with a u32 length, that is consumed from the front. */
class Payload {
  #buffer: Buffer
  #start = 0
  #at = 0

  constructor(bytes: number) {
    this.#buffer = Buffer.allocUnsafe(bytes)
  }

  get byteLength(): number {
    return this.#at - this.#start
  }

  add(message: Uint8Array): void {
    const added = 4 + message.length
    if (this.#at + added > this.#buffer.length) this.#ensureCapacity(added)
    this.#buffer.writeUInt32BE(message.length, this.#at)
    this.#buffer.set(message, this.#at + 4)
    this.#at += added
  }

  /** Moves the unconsumed bytes to the front, or into a new buffer if this one is too small. */
  #ensureCapacity(added: number): void {
    const needed = this.byteLength + added
    const buffer =
      needed > this.#buffer.length
        ? Buffer.allocUnsafe(Math.max(needed, Math.min(this.#buffer.length * 2, needed + growBytesMax)))
        : this.#buffer
    this.#buffer.copy(buffer, 0, this.#start, this.#at)
    this.#at -= this.#start
    this.#start = 0
    this.#buffer = buffer
  }

  /** Removes the first `length` bytes and returns a copy of them. */
  cut(length: number): Uint8Array {
    const head = new Uint8Array(this.#buffer.subarray(this.#start, this.#start + length))
    this.#start += length
    return head
  }

  get bytes(): Uint8Array {
    return this.#buffer.subarray(this.#start, this.#at)
  }
}

const statementMessage = (statement: Statement): Buffer =>
  Buffer.concat([Buffer.from([MessageType.statement]), Buffer.from(JSON.stringify(statement))])

const sessionMessage = (type: number, value: readonly string[] | Readonly<Record<string, string>>): Buffer =>
  Buffer.concat([Buffer.from([type]), Buffer.from(JSON.stringify(value))])

/** Parses an inserted row of `allwrite.bulk_load`. */
const exportedBy = (table: Relation, change: RowChange): ExportedRows =>
  JSON.parse(columnText(table, change.new ?? [], 'exported')) as ExportedRows

const hasLoads = (transaction: StreamedTransaction): boolean => transaction.announced.some(isLoadTable)

/**
 * Translates the messages of one transaction. Derives keys from rows, inserts statements at their positions, and copies
 * everything else.
 */
class Translator implements FrameReader {
  readonly #relations: readonly Relation[]
  readonly #relationIds: readonly number[]
  readonly #options: WritesetOptions
  readonly #out: Payload
  readonly #statements: Statements
  /** The first statement that has not been placed. */
  #next: CapturedStatement | undefined
  /** The number of statements that have been placed. */
  #placed = 0
  /** The number of boundaries between batched statements that have been marked. */
  #marked = 0
  /** Whether a command may have renamed tables that its keys do not cover. */
  #renamesUnknown = false
  #scope: ConflictScope = 'none'
  /** Whether the record has schema changes other than journaled statements. */
  #beyondStatements = false
  writesUserTables = false
  #counts = false
  /** Whether the replay of a statement scans a large table. */
  #scans = false
  /** Whether a statement must be replayed exactly at the record's position. */
  #needsPosition = false
  #rows = 0
  /** The number of SQL statements needed to apply the rows, ignoring the size limit of a statement. */
  #runs = 0
  #lastRelation: Relation | undefined
  #lastKind: RowChange['kind'] | undefined
  /** Whether the record contains anything that can conflict, apart from transaction counts. */
  #keyed = false
  /** Indexed by the relation's number in the record. */
  readonly #narrowed: (NarrowedRelation | undefined)[] = []
  readonly #identifierColumns: (readonly number[])[] = []
  /** The values of such columns whose names have been added, and their total length. */
  #examined: Set<string> | undefined
  #examinedLength = 0
  /** Whether the transaction's own DDL may have put names into a type, which the cached catalog does not show. */
  #hasNewNamingTypes = false
  readonly #narrow: ((relation: Relation) => NarrowedRelation | undefined) | undefined
  /** The bulk load that is being copied. `keyed` is its table, if each row needs keys. */
  #loading: { readonly messages: Iterator<Buffer, undefined>; readonly keyed: Relation | undefined } | undefined
  readonly loads: Load[] = []
  footprint: FootprintBuilder | undefined
  schemaChange = false
  notifies = false
  truncates = false
  mayDifferInWal = false
  empty = true

  constructor(transaction: StreamedTransaction, options: WritesetOptions, out: Payload, statements: Statements) {
    this.#relations = transaction.announced
    this.#relationIds = transaction.relationIds
    this.#options = options
    this.#out = out
    this.#statements = statements
    this.#next = statements.next()
    // After DDL, the transaction's tables may differ from the cached catalog.
    this.#narrow = transaction.statements ? undefined : options.past?.narrowed
    const { searchPath, settings } = transaction
    if (searchPath !== undefined) out.add(sessionMessage(MessageType.searchPath, searchPath))
    if (settings !== undefined) out.add(sessionMessage(MessageType.settings, settings))
    if (options.past !== undefined) out.add(authorMessage(options.past.author))
    const writer = settings?.[writerSetting]
    if (writer !== undefined) {
      options.keys.schema(roleNames(writer))
      this.#ensureFootprint()?.writtenAs(writer)
    }
  }

  get together(): boolean {
    return this.#rows >= this.#runs * rowsPerRunMin
  }

  get hasSlowDdl(): boolean {
    const { loadBytes, copiedBytes } = this.#statements
    const hasManyRows = loadBytes + copiedBytes > slowLoadBytesMin || this.#rows >= slowRowsMin
    const isSlow =
      this.#scans || this.#placed >= slowStatementsMin || ((this.#placed > 0 || this.truncates) && hasManyRows)
    return isSlow && !this.#needsPosition && !this.#beyondStatements
  }

  message(message: Buffer, at: number): void {
    while (this.placeStatement(at));
    this.#markBoundaries(at)
    if (message[0] === MessageType.relation) this.#define(message)
    else if (message[0] === MessageType.truncate) {
      this.empty = false
      this.#keyed = true
      this.truncates = this.mayDifferInWal = true
      for (const local of parseTruncate(message).relations) this.#options.keys.truncate(this.#relationAt(local))
      this.#out.add(message)
    } else this.#row(message, at)
  }

  /**
   * Places the next piece of a bulk load, or else the next statement if it precedes this WAL position. Returns false if
   * there is neither.
   */
  placeStatement(before: number): boolean {
    if (this.#loading !== undefined && this.#continueLoad()) return true
    if (this.#next === undefined || this.#next.at > before) return false
    this.#journaled(this.#next)
    this.#next = this.#statements.next()
    return true
  }

  /** Returns the packed keys. Call it once, after all messages and statements. */
  pack(): Uint8Array {
    const { keys, dependencies } = this.#options
    if (this.writesUserTables && this.#renamesUnknown) keys.everyTable()
    if (this.#placed > 0 && !this.#beyondStatements) keys.setConflictScope(this.#scope)
    if (!this.empty && !this.#keyed && !this.#counts && !holdsLocks(dependencies) && dependencies.reads.length === 0)
      return new Uint8Array(0)
    addDependencyKeys(dependencies, keys)
    return keys.pack()
  }

  get isCountOnly(): boolean {
    return this.#counts && !this.#keyed
  }

  #ensureFootprint(): FootprintBuilder | undefined {
    return (this.footprint ??= this.#options.createFootprint?.())
  }

  #markBoundaries(upTo: number): void {
    const { past } = this.#options
    if (past?.boundaries === undefined) return
    for (; (past.boundaries[this.#marked] ?? Infinity) <= upTo; this.#marked++)
      this.#out.add(authorMessage(past.author))
  }

  #relationAt(local: number): Relation {
    const relation = this.#relations[local]
    if (relation === undefined) throw new AllwriteError('internal', 'a change of a relation that was not announced')
    return relation
  }

  #define(message: Buffer): void {
    const local = message.readUInt32BE(1)
    const narrowed = (this.#narrowed[local] = this.#narrow?.(this.#relationAt(local)))
    this.#out.add(narrowed === undefined ? message : narrowDefinition(message, narrowed))
  }

  #stores(names: StoredNames, at: number): void {
    this.#options.keys.storedNames(names, 'stores')
    this.#ensureFootprint()?.stores(names, at)
  }

  /** Adds the objects that a row names. */
  #identifiers(local: number, relation: Relation, change: RowChange, at: number): void {
    const { keys } = this.#options
    const columns = (this.#identifierColumns[local] ??= identifierColumns(
      relation,
      (type) => this.#hasNewNamingTypes || keys.containsNames(type) || keys.containsTid(type),
    ))
    if (change.new !== undefined) rejectLocalValues(relation, columns, change.new, (type) => keys.containsTid(type))
    for (const column of columns)
      for (const row of [change.old, change.new]) {
        if (this.#examinedLength > examinedLengthMax) return
        const value = Buffer.from(row?.[column] ?? []).toString('utf8')
        if (value === '' || (this.#examined ??= new Set()).has(value)) continue
        this.#examined.add(value)
        this.#examinedLength += value.length
        this.#stores(this.#examinedLength > examinedLengthMax ? anyNames : namesInValue(value), at)
      }
  }

  #row(message: Buffer, at: number): void {
    const local = message.readUInt32BE(1)
    const relation = this.#relationAt(local)
    if (isNotificationTable(relation) || isMessageTable(relation)) return this.#event(relation, message)
    if (isStatementTable(relation)) return
    if (isLoadTable(relation)) return this.#copied(relation, parseRowChange(message))
    const { replaced } = this.#statements
    if (replaced.size > 0 && at < (replaced.get(this.#relationIds[local] ?? 0) ?? 0)) return
    const change = parseRowChange(message)
    this.#identifiers(local, relation, change, at)
    if (isConnectionTable(relation)) this.#counts = true
    else this.#keyed = true
    this.empty = false
    if (isConcurrentTable(relation)) this.schemaChange = this.#beyondStatements = true
    if (isDatabaseTable(relation)) this.#databaseCommand(relation, change)
    if (change.kind === 'insert' && isCommandTable(relation)) {
      this.#ensureFootprint()?.commandRow(relation, change)
      if (isLargeObjectTable(relation))
        this.#options.keys.schema(roleNames(columnText(relation, change.new, 'creator')))
    }
    // Allwrite's own tables are never renamed.
    if (relation.schema !== 'allwrite') this.writesUserTables = true
    this.#options.keys.row(relation, change)
    const narrowed = this.#narrowed[local]
    if (narrowed === undefined) {
      this.#count(relation, change)
      this.#out.add(message)
      return
    }
    const split = narrowChange(message, change, narrowed)
    this.#count(narrowed.relation, split.change)
    if (split.past !== undefined) this.#out.add(split.past)
    this.#out.add(split.message)
  }

  /** Handles the row that announces the rows of a large COPY. The row is deleted immediately. */
  #copied(table: Relation, change: RowChange): void {
    if (change.kind !== 'insert') return
    const exported = exportedBy(table, change)
    this.#keyed = this.writesUserTables = true
    this.empty = false
    this.loads.push(exported.load)
    const relation = relationOf(exported.load)
    this.#beginLoad(exported, this.#options.keys.load(relation, exported.rows) ? relation : undefined)
  }

  #beginLoad(exported: ExportedRows, keyed?: Relation): void {
    this.mayDifferInWal = true
    this.#out.add(loadMessage(exported.load))
    this.#loading = { messages: readDataMessages(exported), keyed }
  }

  /** Copies one piece of the current load. Returns false if the load has ended. */
  #continueLoad(): boolean {
    const keyed = this.#loading?.keyed
    const message = this.#loading?.messages.next().value
    if (message === undefined) {
      this.#loading = undefined
      return false
    }
    this.#out.add(message)
    if (keyed === undefined) return true
    for (const row of parseCopyRows(linesOf(message), keyed.columns.length))
      this.#options.keys.row(keyed, { kind: 'insert', old: undefined, oldIsKey: false, new: row })
    return true
  }

  #count(relation: Relation, change: RowChange): void {
    this.#rows += 1
    if (
      this.#lastRelation !== relation ||
      this.#lastKind !== change.kind ||
      this.#options.isAnyOrder?.(relation, change) !== true
    )
      this.#runs += 1
    this.#lastRelation = relation
    this.#lastKind = change.kind
  }

  /** The row of a notification or logical message is deleted immediately. Only the insert is replicated. */
  #event(relation: Relation, message: Buffer): void {
    if (message[0] !== MessageType.insert) return
    this.empty = false
    this.notifies ||= isNotificationTable(relation)
    this.#out.add(message)
  }

  #databaseCommand(relation: Relation, change: RowChange): void {
    this.schemaChange = true
    this.#beyondStatements = true
    if (change.kind !== 'insert') return
    const value = (name: string): string => columnText(relation, change.new, name)
    this.#options.keys.databases(
      ['drop', 'close'].includes(value('kind')) ? databaseId(Number(value('target'))) : undefined,
    )
  }

  #journaled(captured: CapturedStatement): void {
    const { statement, tables, kind, exported, scans } = captured
    this.#ensureFootprint()?.statement(captured)
    this.#scans ||= scans === true
    this.#keyed = true
    this.schemaChange = true
    this.empty = false
    // The rows of a rewritten table refer to no schema objects.
    if (kind !== 'rows') {
      const { conflict, renamesUnnamed, beyond } = describeStatement(statement)
      this.#needsPosition ||= beyond !== 'nothing' || conflict === 'all' || mayNeedValidIndex(statement.text)
      this.#renamesUnknown ||= renamesUnnamed
      this.#scope = widestConflictScope(this.#scope, conflict)
    }
    const { keys } = this.#options
    // A concurrent write to these tables could make the statement fail or change its result.
    for (const table of tables) keys.truncate(table)
    keys.schema(schemaNames(captured), assignedOids(statement))
    keys.storedNames(removedNames(captured), 'removes')
    if (captured.storesNames) {
      this.#hasNewNamingTypes = true
      this.#identifierColumns.length = 0
      if (kind === 'rows' || kind === 'value') this.#stores(anyNames, captured.began ?? 0)
    }
    if (exported !== undefined) this.#beginLoad(exported)
    else this.#out.add(statementMessage(statement))
    this.#placed += 1
  }
}

/** A transaction's statements. */
interface Statements {
  /** Returns the next statement. They are read one by one, because a restored dump has thousands. */
  readonly next: () => CapturedStatement | undefined
  /**
   * Maps a relation ID to an LSN before which the relation's rows are dropped. CREATE TABLE AS and an extension's script write rows
   * before the command that creates their table is journaled, so a bulk load after that command replaces them.
   */
  readonly replaced: ReadonlyMap<number, number>
  /** The total size of the bulk loads among them. */
  readonly loadBytes: number
  /** The total size of the bulk loads by COPY or INSERT. */
  readonly copiedBytes: number
}

const noStatements: Statements = { next: () => undefined, replaced: new Map(), loadBytes: 0, copiedBytes: 0 }

/** Finds the statements and bulk loads in a separate pass over a transaction that has any. */
class StatementFinder {
  readonly #transaction: StreamedTransaction
  readonly #options: WritesetOptions
  readonly #replaced = new Map<number, number>()
  /** The offset in the log of the first frame that holds statements. */
  #first: number | undefined
  #loadBytes = 0
  #copiedBytes = 0

  constructor(transaction: StreamedTransaction, options: WritesetOptions) {
    this.#transaction = transaction
    this.#options = options
  }

  /** Reads the whole log. Yields after each statement and after each chunk's worth of bytes, so that the caller can pause. */
  *scan(): Generator<void, void> {
    let yielded = 0
    for (const { message, offset } of this.#transaction.log.read()) {
      const table = this.#insertedInto(message)
      if (table && isLoadTable(table)) this.#copiedBytes += exportedBy(table, parseRowChange(message)).bytes
      for (const { at, exported, replaces } of this.#statementsIn(message)) {
        this.#first ??= offset
        this.#loadBytes += exported?.bytes ?? 0
        if (replaces !== undefined) this.#replaced.set(replaces, at)
        yield
      }
      if (offset - yielded < chunkBytes) continue
      yielded = offset
      yield
    }
  }

  found(): Statements {
    const copiedBytes = this.#copiedBytes
    if (this.#first === undefined) return { ...noStatements, copiedBytes }
    const statements = this.#readFrom(this.#first)
    return { next: () => statements.next().value, replaced: this.#replaced, loadBytes: this.#loadBytes, copiedBytes }
  }

  *#readFrom(offset: number): Generator<CapturedStatement, undefined> {
    for (const { message } of this.#transaction.log.read(offset)) yield* this.#statementsIn(message)
  }

  #insertedInto(message: Buffer): Relation | undefined {
    return message[0] === MessageType.insert ? this.#transaction.announced[message.readUInt32BE(1)] : undefined
  }

  #statementsIn(message: Buffer): Iterable<CapturedStatement> {
    const relation = this.#insertedInto(message)
    return relation && isStatementTable(relation) ? this.#options.statementsOf(relation, parseRowChange(message)) : []
  }
}

const findInlineStatements = (transaction: StreamedTransaction, options: WritesetOptions): Statements => {
  const finder = new StatementFinder(transaction, options)
  for (const _ of finder.scan());
  return finder.found()
}

const buildInline = (
  transaction: StreamedTransaction,
  options: WritesetOptions,
  statements: Statements,
): Writeset | Promise<Writeset> => {
  const out = new Payload(transaction.log.byteLength + statements.loadBytes)
  const translator = new Translator(transaction, options, out, statements)
  transaction.log.forEach(translator)
  while (translator.placeStatement(Infinity));
  const writeset: Writeset = {
    changes: { kind: 'inline', bytes: out.bytes },
    keys: translator.pack(),
    schemaChange: translator.schemaChange,
    notifies: translator.notifies,
    isCountOnly: translator.isCountOnly,
    mayDifferInWal: translator.mayDifferInWal,
    writesUserTables: translator.writesUserTables,
    footprint: translator.footprint,
    empty: translator.empty,
  }
  if (!translator.hasSlowDdl) return writeset
  // The changes are appended as a chunk too, so that the other nodes have them before the record.
  return options
    .openChunks()
    .append(out.bytes)
    .then((slowDdl) => ({ ...writeset, slowDdl }))
}

const findChunkedStatements = async (
  transaction: StreamedTransaction,
  options: WritesetOptions,
): Promise<Statements> => {
  const finder = new StatementFinder(transaction, options)
  for (const _ of finder.scan()) await options.pause()
  return finder.found()
}

const buildChunked = async (transaction: StreamedTransaction, options: WritesetOptions): Promise<Writeset> => {
  const out = new Payload(2 * chunkBytes)
  const statements =
    transaction.statements || hasLoads(transaction) ? await findChunkedStatements(transaction, options) : noStatements
  const chunks = options.openChunks()
  // The log does not count if loads replace its rows.
  await chunks.reserve(
    (statements.replaced.size > 0 ? 0 : transaction.log.byteLength) + statements.loadBytes + statements.copiedBytes,
  )
  const translator = new Translator(transaction, options, out, statements)
  let appended: ChunkedChanges | undefined
  const append = async (length: number): Promise<void> => {
    appended = await chunks.append(out.cut(length))
  }
  const appendWhole = async (): Promise<void> => {
    while (out.byteLength >= chunkBytes) await append(chunkBytes)
  }
  const pause = async (): Promise<void> => {
    await appendWhole()
    await options.pause()
  }
  let paused = 0
  for (const { message, at, offset } of transaction.log.read()) {
    // Deriving a statement's keys parses it, and a restored dump has thousands of statements.
    while (translator.placeStatement(at)) await pause()
    translator.message(message, at)
    if (offset - paused < chunkBytes && out.byteLength < chunkBytes) continue
    paused = offset
    await pause()
  }
  while (translator.placeStatement(Infinity)) await pause()
  await appendWhole()
  if (out.byteLength > 0) await append(out.byteLength)
  const changes = appended ?? { kind: 'inline', bytes: new Uint8Array(0) }
  return {
    changes,
    ...(translator.hasSlowDdl && appended ? { slowDdl: appended } : {}),
    keys: translator.pack(),
    schemaChange: translator.schemaChange,
    notifies: translator.notifies,
    footprint: translator.footprint,
    mayDifferInWal: translator.mayDifferInWal,
    writesUserTables: translator.writesUserTables,
    truncates: translator.truncates,
    together: translator.together,
    loads: translator.loads,
    empty: translator.empty,
  }
}

/** Builds the writeset of a transaction that changed nothing, but must be certified because of its locks. */
export const buildLockOnlyWriteset = (keys: RecordKeys, dependencies: Dependencies): Writeset => {
  addDependencyKeys(dependencies, keys)
  return {
    changes: { kind: 'inline', bytes: new Uint8Array(0) },
    keys: keys.pack(),
    schemaChange: false,
    empty: true,
  }
}

/**
 * Builds the writeset. Consumes the change log, but does not dispose of it.
 * @throws AllwriteError the errors of {@link ChunkSink}, or unavailable if the change log could not be stored
 */
export const buildWriteset = async (transaction: StreamedTransaction, options: WritesetOptions): Promise<Writeset> => {
  const { byteLength, spooled, failure } = transaction.log
  if (failure !== undefined) throw failure
  if (!spooled && byteLength <= inlineBytesMax && !hasLoads(transaction)) {
    const statements = transaction.statements ? findInlineStatements(transaction, options) : noStatements
    if (byteLength + statements.loadBytes <= inlineBytesMax) return buildInline(transaction, options, statements)
  }
  return buildChunked(transaction, options)
}
