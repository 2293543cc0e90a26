/**
 * The classification of a SQL string, which the session obtains before it sends anything to the server.
 *
 * @module
 */
import type { ObjectName } from '../catalog/renames.ts'
import type { Tree } from '../parser/tree.ts'

/** PostgreSQL's FirstUnpinnedObjectId. No command can alter or drop an object with a lower OID. */
export const firstUnpinnedOid = 12_000

/** What a query can do besides reading and writing rows, including through its functions and triggers. */
export interface QueryEffects {
  /** It may lock rows that it does not write. */
  readonly mayLock: boolean
  readonly mayWrite: boolean
  /** A function may declare variables. A backend keeps their types, as they were at the first call, until it ends. */
  readonly mayDeclare: boolean
  /** The OIDs of the sequences from which it may allocate values, or undefined if they are unknown. */
  readonly sequences: readonly number[] | undefined
}

/**
 * Catalog facts, loaded by `loadCatalogFacts`. If in doubt, every answer must be the conservative one: not plain,
 * user-defined, or flag set.
 */
export interface CatalogFacts {
  /**
   * Returns true if reading the relation runs no user code, as for a table without policies or a system view. If
   * `schema` is undefined, at least one relation of that name must exist, and all of them must be plain, because
   * search_path is not known here.
   */
  isPlainRelation(schema: string | undefined, name: string): boolean
  /**
   * Returns true if writing to the table runs no user code: no trigger, rule, policy, or function in a default or
   * CHECK. The same must be true of the tables written with it (partitions, and children of a cascading foreign key).
   * `schema` works as in `isPlainRelation`.
   */
  isPlainTarget(schema: string | undefined, name: string): boolean
  /** Returns true if the name may be that of a relation whose contents differ between nodes, such as a catalog or a sequence. */
  isNodeRelation?(schema: string | undefined, name: string): boolean
  /** Returns true if the name is that of a sequence. `schema` works as in `isPlainRelation`. */
  isSequence?(schema: string | undefined, name: string): boolean
  /** Returns true for a built-in function that provably only reads, unless it is known to mean the same on all nodes. */
  isNodeFunction?(name: string): boolean
  /** Returns true if the system catalog has a relation of this name. */
  isSystemRelation(name: string): boolean
  /**
   * Returns true for a base or enum type whose input function runs no SQL, and false for a domain. `schema` works as in
   * `isPlainRelation`.
   */
  isPlainType(schema: string | undefined, name: string): boolean
  /**
   * Returns true if a user-defined function, procedure or aggregate has this name. PostgreSQL also reads `name(value)`
   * and `value.name` as casts, so the name of a type that may have code counts too.
   */
  isUserFunctionName(name: string): boolean
  /** Returns true if every function of this name is one of PostgreSQL's functions for large objects, or replaces one. */
  isLargeObjectFunction?(name: string): boolean
  /** Returns true if no system function of this name writes or runs SQL passed to it. */
  isNonVolatileBuiltin(name: string): boolean
  /** Returns true if a procedure of this name ends transactions (COMMIT, ROLLBACK), directly or through a call. */
  endsTransactions(name: string): boolean
  /** These return true if using a function or relation of this name may have that effect of {@link Reach}. */
  mayActOutside(name: string): boolean
  mayTakeLocks(name: string): boolean
  maySkipWrites(name: string): boolean
  mayLockWeakly?(name: string): boolean
  mayComputeSql?(name: string): boolean
  /** Returns true if using a function or relation of this name may leave state in the session. */
  mayChangeSession?(name: string): boolean
  /** Returns true if a function or procedure of this name may itself run one of its arguments as a command. */
  runsGivenSql?(name: string): boolean
  /**
   * Returns the effects of a SELECT, INSERT, UPDATE, DELETE or MERGE in a session without temporary objects. Returns
   * undefined if it may run opaque code.
   */
  effectsOf?(query: Tree): QueryEffects | undefined
  /** The CHECK of some domain, or a support function of some range type, runs user code or has side effects. */
  readonly hasCodedTypes: boolean
  /** Some operator or operator class runs user code or has side effects. */
  readonly hasUserOperators: boolean
  /** Some cast runs user code or has side effects. */
  readonly hasUserCasts: boolean
}

/** The effects of a statement that a replay must not repeat (code/reach.ts). */
export interface Reach {
  /** It may act outside the database: through dblink, a foreign table, a program, a file, or C or untrusted code. */
  readonly actsOutside?: true
  /** It may request row or table locks explicitly, as with FOR UPDATE or LOCK TABLE. */
  readonly takesLocks?: true
  /** It may lock a row for a write that it then skips: with ON CONFLICT DO UPDATE … WHERE, a BEFORE trigger or dynamic SQL. */
  readonly skipsWrites?: true
  /** It may run LOCK TABLE in a mode between ACCESS SHARE and SHARE. */
  readonly locksWeakly?: true
  /** It may run dynamic SQL. */
  readonly computesSql?: true
}

/** The session state that a classification depends on. */
export interface SessionFacts {
  /**
   * The value from the last ParameterStatus. If it is off, SQL with a backslash is rejected, because the agent's lexers
   * would read it differently from the server.
   */
  readonly standardConformingStrings: boolean
  /**
   * A statement with `createsTemp` has run, so a temporary view or domain may shadow a plain object of the same name.
   */
  readonly temporaryObjects: boolean
}

export type Isolation = 'read uncommitted' | 'read committed' | 'repeatable read' | 'serializable'

/** The transaction modes as written. A mode that the statement does not specify is absent. */
export interface TransactionModes {
  readonly isolation?: Isolation
  readonly readOnly?: boolean
  readonly deferrable?: boolean
}

interface Common {
  /** The SQL to send: the original statement or a rewritten one. */
  readonly text: string
  /** Command tag such as `INSERT`, `CREATE TABLE`; for messages and metrics. Empty for `empty` and `invalid`. */
  readonly tag: string
  /**
   * The number of code points before `text` in the client's SQL string. Add it to the position field (`P`) of server
   * errors.
   */
  readonly offset: number
  /** The `client_encoding` in which non-ASCII SQL has arrived, unless that is UTF8. `text` then has one character per byte. */
  readonly clientEncoding?: string
  /** Set by the session if the statement's Parse message declares a parameter of a type that is not built in. */
  readonly declaresUserTypes?: true
}

/** An empty statement. If it is the only statement, the response is EmptyQueryResponse. */
export interface EmptyStatement extends Common {
  readonly kind: 'empty'
}

/**
 * SQL that the agent's parser rejects. Send all of it in a **Parse message only**, and never execute it, so that the
 * server reports its own error. If the server accepts it (another version's grammar), reject it, because its effects
 * are unknown.
 */
export interface InvalidStatement extends Common {
  readonly kind: 'invalid'
}

export interface BeginStatement extends Common {
  readonly kind: 'begin'
  /** The modes that the client has specified. */
  readonly modes: TransactionModes
}

export interface EndStatement extends Common {
  readonly kind: 'commit' | 'rollback'
  /** AND CHAIN: a new transaction with the same modes begins immediately. */
  readonly chain: boolean
}

export interface SavepointStatement extends Common {
  readonly kind: 'savepoint' | 'release' | 'rollback_to'
  readonly name: string
}

/**
 * A statement that provably neither writes nor runs user code. It runs on a read-only backend without an implicit
 * transaction.
 */
export interface ReadOnlyStatement extends Common {
  readonly kind: 'readOnly'
  readonly copyOut: boolean
  /** The statement queries settings. Their names may be in its literals. */
  readonly asksSettings?: true
  /** The result depends on the server, and not only on replicated data (node-state.ts). `number`: only on `allwrite.node`. */
  readonly readsNodeState?: 'any' | 'number'
  /** The catalog state that the proof is based on (StatementClassifier.state). */
  readonly catalogState: number
}

/**
 * SET, RESET or SHOW. The agent does not open an implicit transaction for it, because SET must take effect for the
 * session. Inside a transaction it runs unchanged.
 */
export interface SettingStatement extends Common {
  readonly kind: 'setting'
  readonly action: 'set' | 'reset' | 'reset_all' | 'show' | 'constraints' | 'transaction' | 'characteristics'
  /**
   * The setting's name in lower case. It is `all` for SHOW ALL and RESET ALL, `transaction` for SET TRANSACTION, and
   * `constraints` for SET CONSTRAINTS.
   */
  readonly name: string
  readonly value?: string
  readonly local: boolean
  readonly scope: 'session' | 'transaction'
  /** For SET TRANSACTION and SESSION CHARACTERISTICS, and SET transaction_read_only / transaction_isolation. */
  readonly modes?: TransactionModes
}

/**
 * A statement that changes or shows the read-only guard (`default_transaction_read_only`), or shows
 * `transaction_read_only`. The session tracks the client's requested value, and restores the guard afterwards.
 */
export interface GuardSettingStatement extends Common {
  readonly kind: 'guard_setting'
  readonly action: 'set' | 'reset' | 'show'
  readonly name: 'default_transaction_read_only' | 'transaction_read_only'
  /**
   * The requested value. Absent for RESET and SHOW, and for a non-Boolean value, which is then in `value` and fails
   * with invalid_parameter_value (22023).
   */
  readonly readOnly?: boolean
  readonly value?: string
  readonly local: boolean
}

/**
 * A statement that runs unchanged and only on this node. It may get an xid, but writes nothing that other nodes need.
 */
export interface LocalStatement extends Common {
  readonly kind: 'local'
  /**
   * Set if PostgreSQL rejects the statement in a transaction block, whichever objects it names. `atEnd`: it commits when
   * it completes. `internally`: it runs several transactions, and the rest of a batch continues the last one.
   */
  readonly commits?: 'atEnd' | 'internally'
  readonly discard?: 'all' | 'plans' | 'temp' | 'sequences'
}

export interface CopyInStatement extends Common, Reach {
  readonly kind: 'copy_in'
  readonly retryable: false
}

/**
 * A change to a role or another shared object. It fires no event trigger, so `text` is journaled and runs on every
 * node.
 */
export interface JournaledStatement extends Common {
  readonly kind: 'journaled'
}

/**
 * The journaled form of an index change that takes several transactions. `allwrite.journal_concurrently` reads it as
 * JSON.
 */
export interface ConcurrentRequest {
  readonly kind: 'create' | 'drop'
  /** The schema of the table, or of the index to drop. */
  readonly schema?: string
  readonly name: string
  readonly missingOk?: boolean
  /**
   * The name of the new index. If absent, a name is derived from `columns` and inserted between `statement` and `tail`.
   */
  readonly index?: string
  readonly columns?: readonly string[]
  readonly statement: string
  readonly tail?: string
  /** For a unique index, the statement from its keyword ON to its end. */
  readonly uniqueOn?: string
  readonly ifNotExists?: boolean
  /** The statement without CONCURRENTLY. Used for temporary tables, for which PostgreSQL ignores the keyword. */
  readonly plain: string
}

/**
 * The journaled form of a database command, which cannot run in a transaction. `allwrite.journal_database` reads it as
 * JSON.
 */
export interface DatabaseRequest {
  readonly kind: 'database'
  /** `check` has nothing to do, apart from checking that the user owns the database. */
  readonly command: 'create' | 'drop' | 'rename' | 'check'
  readonly name: string
  /** The new name, for `rename`. */
  readonly newName?: string
  /** The template of a `create`. Its `statement` omits this option. */
  readonly template?: string
  readonly owner?: string
  readonly missingOk?: boolean
  readonly force?: boolean
  readonly statement: string
}

/** The effect of a subscription command. `allwrite.change_subscription` reads it as JSON. */
export interface SubscriptionRequest {
  readonly kind: 'subscription'
  readonly command: 'create' | 'alter' | 'enable' | 'disable' | 'skip' | 'drop'
  readonly name: string
  /** The statement that updates the catalogs of all nodes. Empty if the catalogs do not change. */
  readonly statement: string
  /**
   * Which of the currently published tables to add: none, all of them, or only those that the subscription lacks
   * (`refresh`).
   */
  readonly tables: 'none' | 'all' | 'refresh'
  /** Whether to copy the existing rows of new tables. */
  readonly copyData: boolean
  /** Whether the command creates a slot on the publisher. */
  readonly createsSlot: boolean
  /** For `create`: whether the subscription starts enabled. */
  readonly enabled?: boolean
  readonly newName?: string
  /** For `skip`: the commit LSN of the transaction to skip. Absent for NONE. */
  readonly skipTo?: string
  readonly missingOk?: boolean
  /**
   * Set if the command requires a disabled subscription (`needsEnabled`: an enabled one). The value is the name that
   * PostgreSQL's error uses for the command.
   */
  readonly needsDisabled?: string
  readonly needsEnabled?: string
}

/**
 * CREATE or DROP INDEX CONCURRENTLY, or a database or subscription command. It is never sent unchanged, and is allowed
 * only outside a transaction block.
 */
export interface ConcurrentStatement extends Common {
  readonly kind: 'concurrently'
  readonly request: ConcurrentRequest | DatabaseRequest | SubscriptionRequest
}

/** The tables that a schema change, TRUNCATE or LOCK TABLE locks against writers, as far as its SQL shows. */
export interface SchemaTables {
  /** The tables, or objects that lead to them, in the form that `allwrite.tables_named` accepts. */
  readonly relations: readonly string[]
  /** The statement drops the relations, or cascades to tables that reference them. */
  readonly drops: boolean
  /** The statement is LOCK TABLE. */
  readonly onlyLocks: boolean
  /**
   * The locks that may be acquired before the statement runs (session/transaction/lock-first.ts), in the order in which it would
   * take them.
   */
  readonly first: readonly AdvanceLock[]
}

/**
 * A relation as in {@link SchemaTables}, and a LOCK TABLE mode that also blocks transactions that reference its rows.
 * If there is no `privilege`, the statement needs the relation's owner.
 */
export type AdvanceLock = readonly [
  relation: string,
  mode: 'EXCLUSIVE' | 'ACCESS EXCLUSIVE',
  privilege?: 'TRUNCATE' | 'TRIGGER' | 'REFERENCES',
]

/** A table whose existing rows a statement updates or deletes. */
export interface ChangedTable extends ObjectName {
  /** The columns that its condition compares with one value or a list of values. */
  readonly equal: readonly string[]
  /** The statement is DELETE without a condition. */
  readonly empties: boolean
}

/** The tables whose rows or definition a statement copies into another table. */
export interface CopiedTables {
  /** Undefined if the statement creates the table. */
  readonly into: ObjectName | undefined
  readonly from: readonly ObjectName[]
  /** See {@link ChangedTable.equal}. */
  readonly equal: readonly string[]
}

/** How a statement selects existing rows (parse/row-access.ts). */
export interface RowAccess {
  readonly changed: readonly ChangedTable[]
  readonly copy: CopiedTables | undefined
}

/** A table that a batchable statement writes to. */
export interface BatchTarget {
  readonly schema?: string
  readonly name: string
  /** The statement may evaluate the table's column defaults. */
  readonly usesDefaults: boolean
}

export interface WriteStatement extends Common, Reach {
  readonly kind: 'write'
  /**
   * After its whole transaction is rolled back, the statement can be retried transparently. It involves no COPY, open
   * cursor or session state, and calls nothing that is known or suspected to have effects outside the transaction.
   */
  readonly retryable: boolean
  /** A utility statement that changes the catalog. */
  readonly ddl: boolean
  /**
   * The statement may run unknown or volatile code: it calls such a function, is DO, CALL or EXECUTE, or writes to a
   * table with such triggers, defaults or CHECKs, or with policies. It may therefore make writes that are not
   * visible to logical decoding.
   */
  readonly opaque: boolean
  /**
   * The statement is not opaque, but may run user functions or triggers that provably do no more than plain statements
   * (code/effects.ts). They may read and write tables that the statement does not name.
   */
  readonly provenCode?: true
  /** See {@link QueryEffects.mayDeclare}. */
  readonly mayDeclare?: true
  /** See {@link QueryEffects.sequences}. */
  readonly sequences?: readonly number[]
  /**
   * The statement may lock tables, or rows that it does not write: through a locking clause such as FOR UPDATE, LOCK
   * TABLE, user code or triggers.
   */
  readonly mayLock: boolean
  /**
   * The statement only takes locks. It is one of:
   * - LOCK TABLE.
   * - A locking SELECT (FOR UPDATE and similar) that provably runs no user code. It uses one snapshot and the rows that
   *   it locks.
   * - SELECT pg_advisory_xact_lock(…), which locks no row but waits for a transaction that does.
   */
  readonly locksOnly: boolean
  /** Set for a SELECT that reads no table, and has no other effect than that of its advisory lock functions. */
  readonly lockScope?: LockScope
  /** The catalog state that this classification is based on (StatementClassifier.state). */
  readonly catalogState: number
  readonly returnsRows: boolean
  /** The statement is COPY … TO STDOUT, so the server responds with CopyOutResponse. */
  readonly copyOut: boolean
  readonly truncateRestart: boolean
  /** May leave a temporary view, type or table in this session: see {@link SessionFacts.temporaryObjects}. */
  readonly createsTemp: boolean
  /** Absent if the statement locks none of the tables that it names. */
  readonly schemaTables?: SchemaTables
  /** Absent if the statement neither changes existing rows nor copies a table. */
  readonly rowAccess?: RowAccess
  /** See {@link ReadOnlyStatement.asksSettings}. */
  readonly asksSettings?: true
  /** The code of this opaque query leaves no state in the session. For EXECUTE, that covers only the arguments. */
  readonly keepsSession?: true
  /** A parameter is an argument of a function that may run it as a command. */
  readonly runsParameter?: true
  /** The statement is DECLARE … WITH HOLD. Its query runs when the transaction commits. */
  readonly holdCursor: boolean
  readonly prepare?: { readonly name: string; readonly inner: ClassifiedStatement }
  readonly execute?: { readonly name: string }
  /** Set for DEALLOCATE. If `name` is absent, the statement is DEALLOCATE ALL. */
  readonly deallocate?: { readonly name?: string }
  /** The statement is a CALL or DO whose PL/pgSQL code commits or rolls back. See session/procedures. */
  readonly endsTransactions?: true
  /** The SQL that the backend has prepared for such a statement. */
  readonly instrumentedAs?: string
  /**
   * The tables that the statement writes to. Set only if its SQL allows batching it with other clients' statements in
   * one transaction.
   */
  readonly sharedTargets?: readonly BatchTarget[]
  /** A NOTICE that tells the client how the statement was rewritten. */
  readonly notice?: string
  /** The command tag to send to the client if `text` is a different command. */
  readonly shownTag?: string
}

/** A statement that is rejected with an ERROR and never runs. Like any error, it aborts an open transaction. */
export interface RejectedStatement extends Common {
  readonly kind: 'refused'
  readonly message: string
  readonly detail?: string
  readonly hint?: string
  readonly sqlState: string
}

export type ClassifiedStatement =
  | EmptyStatement
  | InvalidStatement
  | BeginStatement
  | EndStatement
  | SavepointStatement
  | ReadOnlyStatement
  | SettingStatement
  | GuardSettingStatement
  | LocalStatement
  | CopyInStatement
  | JournaledStatement
  | ConcurrentStatement
  | WriteStatement
  | RejectedStatement

/**
 * One SQL string from the client (a Query message, or the query of a Parse message). It contains at least one
 * statement, in order.
 */
export interface ClassifiedQuery {
  readonly statements: readonly ClassifiedStatement[]
}

export type LockScope = 'transaction' | 'session'
