/**
 * Classifies one parsed statement. An unrecognised statement counts as a write: it runs in a transaction, and is
 * captured and certified.
 *
 * @module
 */
import type {
  ClassifiedStatement,
  CatalogFacts,
  LocalStatement,
  SessionFacts,
  WriteStatement,
  LockScope,
} from './contract.ts'
import { mayReadSettings } from './settings/read-only-guard.ts'
import { isProvablyReadOnly, runsOnlyBuiltins } from './read-only-proof.ts'
import { classifyNotify } from './notify.ts'
import { rejectRemainingNotify, replaceNotifyWithCalls, runsParameter } from './notify-in-code.ts'
import { parse, replaceBytes, some, tokens } from '../parser/parser.ts'
import type { ParsedStatement } from '../parser/parser.ts'
import { keepsSession, reachOf, reachOfCommand } from './code/reach.ts'
import { schemaTables } from './ddl-tables.ts'
import { rowAccessOf } from './parse/row-access.ts'
import { classifyEventTrigger } from './event-triggers.ts'
import { systemSettingRefusal } from './settings/alter-system.ts'
import { refusal, refuse } from './unsupported.ts'
import { withoutPlaintext } from './roles.ts'
import type { RandomBytes } from './roles.ts'
import { inheritedSettingRefusal } from './settings/inherited-settings.ts'
import { batchTargets } from './batchable.ts'
import {
  classifyConstraints,
  classifySet,
  classifyShow,
  findSetClauses,
  setClauseRefusal,
} from './settings/set-and-show.ts'
import { codeOfDo, mayEnd, readTransactionControl } from './transaction-control.ts'
import { readsNodeState } from './node-state.ts'
import { commandTag } from './tags.ts'
import { namesOwnRole, targetsOf, updatesDatabaseFlags, writesSystemTable } from './targets.ts'
import { classifyTransaction } from './transaction.ts'
import { isTree, list, names, optionOn, text, tree, unwrap } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'
import type { StatementRule } from './rules.ts'

export interface ClassifyDeps {
  readonly catalogFacts: CatalogFacts
  /** The catalog state that `catalogFacts` describes. */
  readonly catalogState: number
  readonly facts: SessionFacts
  readonly randomBytes: RandomBytes
  readonly rules: readonly StatementRule[]
}

const holdOption = 0x20

/** Built-in functions whose effects survive a rollback, so that a retry would be visible. */
const outsideTransaction =
  /^(lo_import|pg_logical_emit_message|pg_(try_)?advisory_(un)?lock(_shared|_all)?|pg_rotate_logfile|setval|setseed|pg_.*_replication_slot|pg_logical_slot_.*|pg_replication_slot_advance)$/

/** Classifies one statement. Its text is the piece's source unless a rewrite is needed. */
export function classifyStatement(piece: ParsedStatement, deps: ClassifyDeps): ClassifiedStatement {
  const classified = classifySource(piece, deps)
  if (classified.kind !== 'readOnly' && classified.kind !== 'write') return classified
  const statement = mayReadSettings(piece.source) ? { ...classified, asksSettings: true as const } : classified
  const text = deps.rules.reduce(
    (sql, { rewrite }) => rewrite?.(piece, sql, deps.catalogFacts, deps.facts) ?? sql,
    piece.source,
  )
  if (text === piece.source) return statement
  if (statement.kind === 'readOnly') return { ...statement, text }
  // Statement batching uses the client's original SQL, so a rewritten statement must run alone.
  const { sharedTargets: _, ...alone } = statement
  return { ...alone, text }
}

function classifySource(piece: ParsedStatement, deps: ClassifyDeps): ClassifiedStatement {
  const { type, body, source, offset } = piece
  const tag = commandTag(type, body)
  const refused = refusal(type, body, source, tag, offset)
  if (refused !== undefined) return refused
  if (writesSystemTable(piece.node, deps.catalogFacts) && !updatesDatabaseFlags(piece))
    return refuse(source, tag, offset, 'writing to a system table', {
      detail: 'It would change this node only.',
      hint: 'Use a DDL command instead.',
    })
  if (/Role|^RenameStmt$|Owned/.test(type) && namesOwnRole(piece.node))
    return refuse(source, tag, offset, 'changing the role of the agent', { hint: 'Use a role of your own.' })
  const eventTrigger = classifyEventTrigger(piece, tag)
  if (eventTrigger !== undefined) return eventTrigger
  for (const { classify } of deps.rules) {
    const statement = classify?.(piece, tag, (plain, plainTag) => classifyWrite(plain, plainTag, deps))
    if (statement !== undefined) return statement
  }
  const local: LocalStatement = { kind: 'local', text: source, tag, offset }
  switch (type) {
    case 'NotifyStmt':
      return classifyNotify(piece, deps.catalogState)
    case 'TransactionStmt':
      return classifyTransaction(body, source, offset)
    case 'VariableSetStmt':
      return classifySet(body, source, offset)
    case 'VariableShowStmt':
      return classifyShow(body, source, offset)
    case 'ConstraintsSetStmt':
      return classifyConstraints(source, offset)
    case 'SelectStmt':
    case 'ExplainStmt':
    case 'CopyStmt':
      return classifyRead(piece, tag, deps)
    case 'AlterSystemStmt':
      return systemSettingRefusal(tree(body['setstmt']), source, tag, offset) ?? { ...local, commits: 'atEnd' }
    case 'VacuumStmt':
      return body['is_vacuumcmd'] === true ? { ...local, commits: 'internally' } : local
    case 'ReindexStmt':
    case 'ClusterStmt':
      // Only the server knows whether a named table is partitioned.
      return { ...local, commits: 'internally' }
    case 'CheckPointStmt':
    case 'ListenStmt':
    case 'UnlistenStmt':
    case 'LoadStmt':
      return local
    case 'DiscardStmt': {
      const discard = discardTarget(body)
      return discard === 'all' ? { ...local, discard, commits: 'atEnd' } : { ...local, discard }
    }
    case 'CreateRoleStmt':
    case 'AlterRoleStmt':
    case 'DropRoleStmt':
    case 'GrantRoleStmt':
    case 'ReassignOwnedStmt':
      return classifyRole(piece, tag, deps)
    case 'AlterRoleSetStmt':
      // A statement without a role is ALTER ROLE ALL.
      return (
        (body['role'] === undefined
          ? inheritedSettingRefusal(tree(body['setstmt']), source, tag, offset, 'ALTER ROLE ALL')
          : undefined) ?? classifyRole(piece, tag, deps)
      )
    case 'RenameStmt':
      return body['renameType'] === 'OBJECT_ROLE' ? journaled(piece, tag) : classifyWrite(piece, tag, deps)
    case 'AlterOwnerStmt':
      return body['objectType'] === 'OBJECT_DATABASE' ? journaled(piece, tag) : classifyWrite(piece, tag, deps)
    case 'AlterDatabaseStmt':
      return journaled(piece, tag)
    case 'AlterDatabaseSetStmt':
      return (
        inheritedSettingRefusal(tree(body['setstmt']), source, tag, offset, 'ALTER DATABASE') ?? journaled(piece, tag)
      )
    case 'SecLabelStmt':
    case 'CommentStmt':
      return body['objtype'] === 'OBJECT_ROLE' || body['objtype'] === 'OBJECT_DATABASE'
        ? journaled(piece, tag)
        : classifyWrite(piece, tag, deps)
    case 'GrantStmt':
      return body['objtype'] === 'OBJECT_DATABASE' || body['objtype'] === 'OBJECT_PARAMETER_ACL'
        ? journaled(piece, tag)
        : classifyWrite(piece, tag, deps)
    default:
      return classifyWrite(piece, tag, deps)
  }
}

function journaled(piece: ParsedStatement, tag: string): ClassifiedStatement {
  return { kind: 'journaled', text: piece.source, tag, offset: piece.offset }
}

function discardTarget(body: Tree): NonNullable<LocalStatement['discard']> {
  switch (text(body['target']) ?? '') {
    case 'DISCARD_PLANS':
      return 'plans'
    case 'DISCARD_TEMP':
      return 'temp'
    case 'DISCARD_SEQUENCES':
      return 'sequences'
    default:
      return 'all'
  }
}

function classifyRole(piece: ParsedStatement, tag: string, deps: ClassifyDeps): ClassifiedStatement {
  const { body, source, offset } = piece
  const refused = setClauseRefusal(tree(body['setstmt']), source, tag, offset)
  if (refused !== undefined) return refused
  const rewritten = withoutPlaintext(body, source, deps.randomBytes)
  if (rewritten === undefined)
    return refuse(source, tag, offset, 'this form of PASSWORD', {
      hint: "Write the password as a plain literal: PASSWORD '…'.",
    })
  return { kind: 'journaled', text: rewritten, tag, offset }
}

/** Classifies SELECT, EXPLAIN and COPY: `readOnly` if provably read-only, otherwise the matching kind of write. */
function classifyRead(piece: ParsedStatement, tag: string, deps: ClassifyDeps): ClassifiedStatement {
  const query = classifyQuery(piece, tag, deps)
  const ofNode = query.kind === 'readOnly' && readsNodeState(piece.node, deps.catalogFacts)
  return ofNode ? { ...query, readsNodeState: ofNode } : query
}

function classifyQuery(piece: ParsedStatement, tag: string, deps: ClassifyDeps): ClassifiedStatement {
  const { type, body, node, source, offset } = piece
  const { catalogState } = deps
  const isReadOnly = (query: unknown): boolean =>
    isProvablyReadOnly(query, deps.catalogFacts, deps.facts.temporaryObjects)
  if (type === 'SelectStmt') {
    return isReadOnly(node)
      ? { kind: 'readOnly', text: source, tag, offset, copyOut: false, catalogState }
      : classifyWrite(piece, tag, deps)
  }
  if (type === 'ExplainStmt') {
    if (!optionOn(body['options'], 'analyze') && isReadOnly(body['query']))
      return { kind: 'readOnly', text: source, tag, offset, copyOut: false, catalogState }
    return classifyWrite(piece, tag, deps)
  }
  const toServer = body['filename'] !== undefined || body['is_program'] === true
  if (body['is_from'] === true) {
    if (toServer) return classifyWrite(piece, tag, deps)
    const reach = reachOf(node, deps.catalogFacts, true, deps.facts.temporaryObjects)
    return { kind: 'copy_in', text: source, tag, offset, retryable: false, ...reach }
  }
  if (!toServer && (body['query'] === undefined ? plainTable(body, deps) : isReadOnly(body['query'])))
    return { kind: 'readOnly', text: source, tag, offset, copyOut: true, catalogState }
  return classifyWrite(piece, tag, deps)
}

function plainTable(body: Tree, deps: ClassifyDeps): boolean {
  const { catalogFacts, facts } = deps
  if (catalogFacts.hasUserCasts || catalogFacts.hasUserOperators) return false
  const relation = tree(body['relation'])
  const schema = text(relation['schemaname'])
  if (relation['catalogname'] !== undefined || (schema === undefined && facts.temporaryObjects)) return false
  return catalogFacts.isPlainRelation(schema, text(relation['relname']) ?? '')
}

const queryTypes = new Set(['SelectStmt', 'InsertStmt', 'UpdateStmt', 'DeleteStmt', 'MergeStmt'])
/** Utility statements that change no catalog. */
const plainUtilities = new Set(
  `ExplainStmt CopyStmt TruncateStmt LockStmt DeclareCursorStmt FetchStmt ClosePortalStmt PrepareStmt ExecuteStmt DeallocateStmt DoStmt
   CallStmt`.split(/\s+/),
)
/** Commands that evaluate an expression for existing rows. */
const evaluatingCommands = new Set(['AlterTableStmt', 'AlterDomainStmt', 'IndexStmt'])
/** Statements that run code which the classifier has not seen. */
const alwaysOpaque = new Set(['DoStmt', 'CallStmt', 'ExecuteStmt', 'FetchStmt', 'ClosePortalStmt'])
/** Statements whose output or effects outside the transaction cannot be undone and repeated. */
const neverRetried = new Set([
  'CopyStmt',
  'DeclareCursorStmt',
  'FetchStmt',
  'ClosePortalStmt',
  'PrepareStmt',
  'DeallocateStmt',
  'LockStmt',
])
const createsNames = new Set(
  `ViewStmt CreateDomainStmt CompositeTypeStmt CreateEnumStmt CreateRangeStmt DefineStmt CreateExtensionStmt CreateSchemaStmt DoStmt
   CallStmt RuleStmt`.split(/\s+/),
)

function classifyWrite(written: ParsedStatement, tag: string, deps: ClassifyDeps): ClassifiedStatement {
  const piece = replaceNotifyWithCalls(written)
  const { type, body, source, offset } = piece
  const logged = withoutUnlogged(piece)
  if (logged === undefined)
    return refuse(source, tag, offset, 'UNLOGGED inside another statement', {
      hint: 'Omit UNLOGGED. The table would be logged anyway.',
    })
  const inside = innerRefusal(piece, deps) ?? rejectRemainingNotify(piece, tag, deps.catalogFacts)
  if (inside !== undefined) return inside
  const isQuery = queryTypes.has(type)
  const selectInto = type === 'SelectStmt' && isTree(body['intoClause'])
  const lockScope = lockScopeOf(piece, deps)
  const runsCode = lockScope === undefined && isOpaque(piece, deps)
  const effects = isQuery && !deps.facts.temporaryObjects ? deps.catalogFacts.effectsOf?.(piece.node) : undefined
  const opaque = runsCode && effects === undefined
  const hold = type === 'DeclareCursorStmt' && (Number(body['options'] ?? 0) & holdOption) !== 0
  const notice = logged === source ? undefined : unloggedNotice[type === 'AlterTableStmt' ? 'alter' : 'create']
  const tables = schemaTables(type, body)
  const rowAccess = rowAccessOf(type, body, piece.node)
  const reach = mayRunQueries(piece, runsCode)
    ? reachOf(piece.node, deps.catalogFacts, runsCode, deps.facts.temporaryObjects)
    : evaluatingCommands.has(type)
      ? reachOfCommand(piece.node, deps.catalogFacts)
      : {}
  const retryable = (hold || !neverRetried.has(type)) && !reach.actsOutside && !survivesRollback(piece)
  // The capture call for statements that may lock rows also looks for cursors that COMMIT is going to run.
  const locks =
    hold ||
    reach.skipsWrites === true ||
    effects?.mayLock === true ||
    mayLock(piece, opaque && isOpaque(piece, withLargeObjectsKnown(deps)))
  const shared = retryable && !runsCode && logged === source ? batchTargets(type, piece.node) : undefined
  return {
    kind: 'write',
    text: logged,
    tag,
    offset,
    retryable,
    ...reach,
    ddl: selectInto || (!isQuery && !plainUtilities.has(type)),
    opaque,
    // That capture call also reports the isolation level, which decides what a waiter has seen.
    mayLock: locks || lockScope !== undefined,
    ...(lockScope && { lockScope }),
    locksOnly:
      type === 'LockStmt' ||
      (type === 'SelectStmt' && !runsCode && locksRows(piece.node) && targetsOf(piece.node).length === 0) ||
      deps.rules.some(({ locksOnly }) => locksOnly?.(piece, deps.catalogFacts)),
    catalogState: deps.catalogState,
    returnsRows: returnsRows(type, body, selectInto),
    copyOut:
      type === 'CopyStmt' && body['is_from'] !== true && body['filename'] === undefined && body['is_program'] !== true,
    truncateRestart: type === 'TruncateStmt' && body['restart_seqs'] === true,
    createsTemp: createsNames.has(type) || some(piece.node, (node) => node['relpersistence'] === 't'),
    holdCursor: hold,
    ...(runsCode && !opaque ? { provenCode: true as const } : {}),
    ...(opaque && factsOfCode(piece, deps)),
    ...(effects?.mayDeclare ? { mayDeclare: true as const } : {}),
    ...(effects?.sequences === undefined ? {} : { sequences: effects.sequences }),
    ...(tables === undefined ? {} : { schemaTables: tables }),
    ...(rowAccess === undefined ? {} : { rowAccess }),
    ...(endsTransactions(type, body, deps) ? { endsTransactions: true as const } : {}),
    ...sqlLevelPrepare(piece, deps),
    ...(shared === undefined ? {} : { sharedTargets: shared }),
    ...(notice === undefined ? {} : { notice }),
  }
}

function factsOfCode(
  { type, body, node }: ParsedStatement,
  { catalogFacts, facts }: ClassifyDeps,
): Pick<WriteStatement, 'runsParameter' | 'keepsSession'> {
  const isQuery = queryTypes.has(type) && !isTree(body['intoClause'])
  const query = isQuery ? node : type === 'ExecuteStmt' ? body : undefined
  return {
    ...(runsParameter(node, catalogFacts) && { runsParameter: true }),
    ...(query && !facts.temporaryObjects && keepsSession(query, catalogFacts) && { keepsSession: true }),
  }
}

function lockScopeOf(
  { type, node }: ParsedStatement,
  { catalogFacts, facts, rules }: ClassifyDeps,
): LockScope | undefined {
  if (type !== 'SelectStmt' || some(node, (part) => part['relname'] !== undefined)) return undefined
  let longest: LockScope | undefined
  const isProven = runsOnlyBuiltins(node, catalogFacts, facts.temporaryObjects, (schema, name) => {
    if ((schema ?? 'pg_catalog') !== 'pg_catalog' || catalogFacts.isUserFunctionName(name)) return false
    const [scope] = rules.flatMap((rule) => rule.lockScopeOf?.(name) ?? [])
    if (longest !== 'session') longest = scope ?? longest
    return scope !== undefined
  })
  return isProven ? longest : undefined
}

function endsTransactions(type: string, body: Tree, { catalogFacts }: ClassifyDeps): boolean {
  if (type === 'CallStmt') return catalogFacts.endsTransactions(names(tree(body['funccall'])['funcname']).at(-1) ?? '')
  if (type !== 'DoStmt') return false
  const code = codeOfDo(body)
  return code !== undefined && mayEnd(readTransactionControl(code), (name) => catalogFacts.endsTransactions(name))
}

function isOpaque(piece: ParsedStatement, deps: ClassifyDeps): boolean {
  const { type, body, node } = piece
  const transparent = (query: unknown): boolean =>
    runsOnlyBuiltins(query, deps.catalogFacts, deps.facts.temporaryObjects)
  if (type !== 'PrepareStmt' && wakesCode(node, deps)) return true
  if (queryTypes.has(type)) return !transparent(node)
  if (alwaysOpaque.has(type)) return true
  if (type === 'CopyStmt') return true
  // TRUNCATE CASCADE affects tables that it does not name, and fires their triggers.
  if (type === 'TruncateStmt')
    return (
      body['behavior'] === 'DROP_CASCADE' ||
      list(body['relations']).some((item) => mayWake(tree(tree(item)['RangeVar']), deps))
    )
  const query = body['query']
  return isTree(query) && type !== 'PrepareStmt' && !transparent(query)
}

/**
 * Treats the functions for large objects as built-ins, for the question whether a statement locks rows. They lock none.
 * They write much WAL, so a search for locks would often fall back to locking whole tables (row-locks.sql).
 */
function withLargeObjectsKnown(deps: ClassifyDeps): ClassifyDeps {
  const { catalogFacts } = deps
  const isKnown = (name: string): boolean => catalogFacts.isLargeObjectFunction?.(name) === true
  return {
    ...deps,
    catalogFacts: {
      ...catalogFacts,
      isUserFunctionName: (name) => !isKnown(name) && catalogFacts.isUserFunctionName(name),
      isNonVolatileBuiltin: (name) => isKnown(name) || catalogFacts.isNonVolatileBuiltin(name),
    },
  }
}

/**
 * Returns true if a target table may run code that is not in the SQL: a trigger, a policy, or a function in a default
 * or CHECK.
 */
function wakesCode(node: Tree, deps: ClassifyDeps): boolean {
  return targetsOf(node).some((target) => mayWake(target, deps))
}

function mayWake(target: Tree, deps: ClassifyDeps): boolean {
  const schema = text(target['schemaname'])
  if (target['catalogname'] !== undefined || (schema === undefined && deps.facts.temporaryObjects)) return true
  return !deps.catalogFacts.isPlainTarget(schema, text(target['relname']) ?? '')
}

const locksRows = (node: Tree): boolean => some(node, (inner) => list(inner['lockingClause']).length > 0)

/**
 * Statements that lock nothing themselves. A cursor's query is classified at DECLARE, and a prepared statement when it
 * runs.
 */
const locksNothing = new Set(['FetchStmt', 'ClosePortalStmt', 'PrepareStmt', 'DeallocateStmt'])

/** Returns true if the statement may lock rows that it does not write. */
function mayLock(piece: ParsedStatement, opaque: boolean): boolean {
  const { type, node } = piece
  if (locksNothing.has(type)) return false
  if (opaque || (!queryTypes.has(type) && type !== 'DeclareCursorStmt')) return true
  return locksRows(node)
}

/** Returns false for a statement that only stores its queries, such as PREPARE or CREATE RULE. */
const mayRunQueries = ({ type }: ParsedStatement, runsCode: boolean): boolean =>
  queryTypes.has(type) || (plainUtilities.has(type) ? type !== 'PrepareStmt' : runsCode && type !== 'ViewStmt')

function survivesRollback(piece: ParsedStatement): boolean {
  return some(
    piece.node,
    (node) => isTree(node['FuncCall']) && outsideTransaction.test(names(node['FuncCall']['funcname']).at(-1) ?? ''),
  )
}

function returnsRows(type: string, body: Tree, selectInto: boolean): boolean {
  switch (type) {
    case 'SelectStmt':
      return !selectInto
    case 'InsertStmt':
    case 'UpdateStmt':
    case 'DeleteStmt':
    case 'MergeStmt':
      return isTree(body['returningClause']) || list(body['returningList']).length > 0
    case 'ExplainStmt':
    case 'CallStmt':
    case 'ExecuteStmt':
      return true
    case 'FetchStmt':
      return body['ismove'] !== true
    default:
      return false
  }
}

/** Returns the fields `prepare`, `execute` and `deallocate` of a write statement. */
function sqlLevelPrepare(
  piece: ParsedStatement,
  deps: ClassifyDeps,
): Pick<WriteStatement, 'prepare' | 'execute' | 'deallocate'> {
  const { type, body, source, offset } = piece
  const name = text(body['name'])
  if (type === 'PrepareStmt') {
    const node = tree(body['query'])
    return { prepare: { name: name ?? '', inner: classifyStatement({ ...unwrap(node), node, source, offset }, deps) } }
  }
  if (type === 'ExecuteStmt') return { execute: { name: name ?? '' } }
  if (type === 'DeallocateStmt') return { deallocate: name === undefined ? {} : { name } }
  return {}
}

/**
 * Returns the rejection of a nested part, if any: the statement under EXPLAIN ANALYZE, an element of CREATE SCHEMA, or
 * a function's SET clause.
 */
function innerRefusal(piece: ParsedStatement, deps: ClassifyDeps): ClassifiedStatement | undefined {
  const { type, body, source, offset } = piece
  const tag = commandTag(type, body)
  const parts = type === 'ExplainStmt' ? [body['query']] : type === 'CreateSchemaStmt' ? list(body['schemaElts']) : []
  for (const part of parts) {
    const node = tree(part)
    const inner = classifyStatement({ ...unwrap(node), node, source, offset }, deps)
    if (inner.kind === 'refused') return inner
  }
  for (const clause of findSetClauses(body['options'] ?? body['actions'])) {
    // A function may choose whether its own triggers fire, as a session may (features/replica-role).
    if (text(clause['name'])?.toLowerCase() === 'session_replication_role') continue
    const refused = setClauseRefusal(clause, source, tag, offset)
    if (refused !== undefined) return refused
  }
  return undefined
}

const unloggedNotice = {
  create: 'UNLOGGED is ignored: the table is created logged, so that every node has its rows',
  alter: 'UNLOGGED is ignored: the relation stays logged so that it is replicated',
}
const createsTables = new Set(['CreateStmt', 'CreateTableAsStmt', 'CreateSeqStmt', 'SelectStmt'])

/**
 * Returns the SQL without UNLOGGED, with character positions preserved. Returns undefined if the keyword cannot be
 * verifiably removed.
 */
function withoutUnlogged(piece: ParsedStatement): string | undefined {
  const unlogged = (value: unknown): boolean =>
    some(value, (node) => node['relpersistence'] === 'u' || node['subtype'] === 'AT_SetUnLogged')
  if (!unlogged(piece.node)) return piece.source
  const alters = piece.type === 'AlterTableStmt'
  if (!alters && !createsTables.has(piece.type)) return undefined
  const before = alters ? ['set'] : ['create', 'into']
  const all = tokens(piece.source)
  const word = all.find(
    ({ text: here }, i) => here.toLowerCase() === 'unlogged' && before.includes(all[i - 1]?.text.toLowerCase() ?? ''),
  )
  if (word === undefined) return undefined
  const instead = (alters ? 'LOGGED' : '').padEnd(word.end - word.start)
  const rewritten = replaceBytes(piece.source, word.start, word.end, instead)
  const again = parse(rewritten)
  if (again.kind !== 'statements' || again.pieces.length !== 1) return undefined
  const [only] = again.pieces
  return only !== undefined && only.type === piece.type && !unlogged(only.node) ? rewritten : undefined
}
