/**
 * The table that says how far the effects of each DDL command reach (ADR 8). It has a row for each type of parse tree
 * node, object and ALTER TABLE subcommand. Anything that is not listed gets the widest scopes.
 *
 * @module
 */
import { some, type ParsedStatement } from '../parser/parser.ts'
import { list, names, text, tree, unwrap, type Tree } from '../parser/tree.ts'
import { renameOf } from './renames.ts'

/** From the narrowest to the widest. */
const conflictScopes = ['none', 'statements', 'all'] as const

/**
 * The writers that conflict with a command, in addition to those that use the tables that it locks:
 * - `none`: no others.
 * - `statements`: those with a statement that was classified under the old schema and ran under the new one.
 * - `all`: all writers, because the way their rows are named, stored or identified may have changed.
 */
export type ConflictScope = (typeof conflictScopes)[number]

/**
 * The part of its cached catalog that a node reloads after a command:
 * - `nothing`: the command only restarts a sequence.
 * - `locked`: the relations that the transaction has locked.
 * - `surroundings`: also functions, types and privileges.
 * - `all`: everything.
 */
export type ReloadScope = 'nothing' | 'locked' | 'surroundings' | 'all'

export interface DdlScopes {
  readonly conflict: ConflictScope
  readonly reload: ReloadScope
  /** Where the command conflicts with all other DDL, because the names in it do not describe its effects. */
  readonly beyond: 'nothing' | 'database' | 'cluster'
  /** Whether it changes code, or an object that calls code, and thus affects how statements are classified. */
  readonly ofCode: boolean
  /** Whether it may rename or move tables that it does not name. */
  readonly renamesUnnamed: boolean
}

export const widestConflictScope = (one: ConflictScope, other: ConflictScope): ConflictScope =>
  conflictScopes.indexOf(one) > conflictScopes.indexOf(other) ? one : other

export const widestScopes: DdlScopes = {
  conflict: 'all',
  reload: 'all',
  beyond: 'cluster',
  ofCode: true,
  renamesUnnamed: true,
}

/** Objects that databases share, and others whose commands fire no event trigger. */
const clusterWide: DdlScopes = { ...widestScopes, renamesUnnamed: false }
/** Objects that can change how any value of the database is stored or compared. */
const databaseWide: DdlScopes = { ...clusterWide, beyond: 'database' }
/** Objects that other commands can use without naming them. */
const implicit: DdlScopes = { ...databaseWide, conflict: 'statements' }
/** Objects that do not change what a statement does. */
const passive: DdlScopes = { ...databaseWide, conflict: 'none' }
const role: DdlScopes = { ...clusterWide, conflict: 'none' }
/**
 * As in PostgreSQL, the code that produced rows may change after they were written. Commands on triggers, rules and
 * policies lock their table, and CASCADE locks each table that it changes.
 */
const code: DdlScopes = { ...implicit, beyond: 'nothing' }
/** Objects that store rows or contain other objects. PostgreSQL's table locks isolate their commands from writers. */
const storage: DdlScopes = { ...code, ofCode: false }
/** Privileges, comments and the contents of materialized views. */
const annotation: DdlScopes = { ...storage, conflict: 'none' }

const locked = (scopes: DdlScopes): DdlScopes => ({ ...scopes, reload: 'locked' })
const surroundings = (scopes: DdlScopes): DdlScopes => ({ ...scopes, reload: 'surroundings' })

/** Builds a lookup table from rows whose keys are separated by white space. */
const tableOf = <Value>(
  prefix: string,
  rows: readonly (readonly [keys: string, value: Value])[],
): Map<unknown, Value> =>
  new Map(rows.flatMap(([keys, value]) => keys.split(/\s+/).map((key) => [prefix + key, value] as const)))

const objects = tableOf('OBJECT_', [
  ['TABLE COLUMN TABCONSTRAINT INDEX MATVIEW SEQUENCE SCHEMA', storage],
  ['VIEW TYPE ATTRIBUTE DOMAIN DOMCONSTRAINT FUNCTION PROCEDURE TRIGGER RULE POLICY', code],
  ['AGGREGATE ROUTINE OPERATOR CAST EXTENSION FOREIGN_TABLE FOREIGN_SERVER', implicit],
  ['PUBLICATION STATISTIC_EXT', passive],
  ['LARGEOBJECT', annotation],
  [
    `COLLATION CONVERSION OPCLASS OPFAMILY ACCESS_METHOD TRANSFORM LANGUAGE FDW
     TSCONFIGURATION TSDICTIONARY TSPARSER TSTEMPLATE`,
    databaseWide,
  ],
  ['ROLE', role],
  ['DATABASE PARAMETER_ACL EVENT_TRIGGER SUBSCRIPTION TABLESPACE', clusterWide],
])

const ofObject = (type: unknown): DdlScopes => objects.get(type) ?? widestScopes

/** Returns a row that derives a command's scopes from those of its object, if the type in `field` is known. */
const ofKnownObject =
  (field: string, derive: (object: DdlScopes, body: Tree) => DdlScopes) =>
  ({ body }: ParsedStatement): DdlScopes => {
    const object = objects.get(body[field])
    return object === undefined ? widestScopes : derive(object, body)
  }

/** One subcommand of ALTER TABLE. */
export interface Subcommand {
  readonly reload: ReloadScope
  /** The transactions that can still use the table under the subcommand's lock (PostgreSQL's AlterTableGetLockLevel). */
  readonly admits: 'writers' | 'readers' | 'none'
}

const subcommands = tableOf<Subcommand>('AT_', [
  [
    `AddColumn DropColumn AlterColumnType ColumnDefault SetNotNull DropNotNull SetExpression DropExpression SetStorage
     SetCompression AddIdentity SetIdentity DropIdentity AddConstraint AlterConstraint DropConstraint ChangeOwner
     ReplicaIdentity SetAccessMethod DropOids GenericOptions AlterColumnGenericOptions
     EnableRowSecurity DisableRowSecurity ForceRowSecurity NoForceRowSecurity`,
    { reload: 'locked', admits: 'none' },
  ],
  [
    'SetStatistics ValidateConstraint ClusterOn DropCluster SetOptions ResetOptions SetRelOptions ResetRelOptions',
    { reload: 'locked', admits: 'writers' },
  ],
  // A foreign table among the partitions affects all of its ancestors, which the command does not lock.
  ['AttachPartition DetachPartition DetachPartitionFinalize', { reload: 'all', admits: 'writers' }],
  [
    `EnableTrig EnableAlwaysTrig EnableReplicaTrig EnableTrigAll EnableTrigUser DisableTrig DisableTrigAll DisableTrigUser`,
    { reload: 'locked', admits: 'readers' },
  ],
  [
    `AddInherit DropInherit AddOf DropOf SetLogged SetUnLogged SetTableSpace EnableRule EnableAlwaysRule EnableReplicaRule
     DisableRule`,
    { reload: 'all', admits: 'none' },
  ],
])

/** Returns the row for the body of an AlterTableCmd, or undefined if its subtype is unknown. */
export const subcommandOf = (command: Tree): Subcommand | undefined => subcommands.get(command['subtype'])

const cascades = (body: Tree): boolean => body['behavior'] === 'DROP_CASCADE'

/** ALTER TABLE, and the same subcommands on other relations and on composite types. */
function ofAlterTable({ body }: ParsedStatement): DdlScopes {
  const cmds = list(body['cmds']).map((item) => unwrap(item).body)
  if (cmds.some((command) => subcommandOf(command) === undefined)) return widestScopes
  const scopes = ofObject(body['objtype'])
  switch (text(body['objtype']) ?? '') {
    case 'OBJECT_TABLE':
    case 'OBJECT_VIEW':
    case 'OBJECT_MATVIEW':
    case 'OBJECT_SEQUENCE':
      // DETACH PARTITION CONCURRENTLY runs partly outside its transaction.
      if (cmds.some(({ def }) => unwrap(def).body['concurrent'] === true)) return { ...scopes, conflict: 'all' }
      return cmds.every((command) => subcommandOf(command)?.reload === 'locked' && !cascades(command))
        ? locked(scopes)
        : scopes
    default:
      return { ...scopes, conflict: 'all' }
  }
}

function ofDrop({ body }: ParsedStatement): DdlScopes {
  const type = text(body['removeType']) ?? ''
  const scopes = ofObject(type)
  if (body['concurrent'] === true) return { ...scopes, conflict: 'all' }
  // CASCADE can drop the foreign keys that use an index, and objects that no transaction locks.
  if (cascades(body)) return type === 'OBJECT_INDEX' ? { ...scopes, conflict: 'all' } : scopes
  if (['OBJECT_TABLE', 'OBJECT_INDEX', 'OBJECT_VIEW', 'OBJECT_TRIGGER'].includes(type)) return locked(scopes)
  return ['OBJECT_FUNCTION', 'OBJECT_PROCEDURE', 'OBJECT_ROUTINE'].includes(type) ? surroundings(scopes) : scopes
}

const relationObjects = tableOf('OBJECT_', [['TABLE TABCONSTRAINT INDEX VIEW MATVIEW SEQUENCE', true]])

/**
 * A rename locks the tables whose rows or keys contain the name (sql/ddl/changed-objects.sql), and its record also has
 * the keys of their former names (capture/schema-names.ts).
 */
function ofRename(command: ParsedStatement): DdlScopes {
  const { renameType, relationType, objectType } = command.body
  const isColumn = renameType === 'OBJECT_COLUMN'
  const scopes = ofObject(isColumn ? relationType : (renameType ?? objectType))
  if (scopes.beyond === 'cluster') return scopes
  const rename = renameOf(command)
  if (rename === undefined) return { ...databaseWide, renamesUnnamed: true }
  // The body of a function can refer to a relation.
  const reloaded = relationObjects.has(renameType ?? objectType) ? surroundings(scopes) : scopes
  return {
    ...(isColumn && relationType === 'OBJECT_TABLE' ? locked(scopes) : reloaded),
    conflict: scopes.conflict === 'none' ? 'none' : 'statements',
    // Other commands use an attribute without naming its type.
    beyond: rename.kind === 'member' ? 'database' : 'nothing',
  }
}

/** The objects that GRANT names in the same way as other commands do. The server reports no objects for it. */
const grantable = tableOf('OBJECT_', [['TABLE SEQUENCE FUNCTION PROCEDURE ROUTINE SCHEMA LARGEOBJECT', true]])

function ofGrant(object: DdlScopes, { objtype, targtype }: Tree): DdlScopes {
  if (object.beyond === 'cluster') return surroundings(role)
  return surroundings(targtype === 'ACL_TARGET_OBJECT' && grantable.has(objtype) ? annotation : passive)
}

function ofComment(object: DdlScopes, { objtype }: Tree): DdlScopes {
  if (objtype === 'OBJECT_TABLE' || objtype === 'OBJECT_COLUMN' || objtype === 'OBJECT_INDEX') return locked(annotation)
  return surroundings(object.beyond === 'cluster' ? role : annotation)
}

const memberships: ReadonlySet<unknown> = new Set(['addroleto', 'rolemembers', 'adminmembers'])

/** A new role changes only its own name, unless it joins or gets members. */
const ofCreateRole = ({ body }: ParsedStatement): DdlScopes =>
  surroundings(some(body['options'], ({ defname }) => memberships.has(defname)) ? role : annotation)

/** The functions of the schema `allwrite` whose calls the agent journals beside a DDL command. */
const agentCalls = tableOf<DdlScopes>('allwrite.', [
  [
    `set_missing empty_table compare_digest suspend_evaluation resume_evaluation invalidate_constraint block_writers
     make_unique finish_build`,
    locked(storage),
  ],
  ['begin_refresh end_refresh', annotation],
  ['set_declares_full_identity', storage],
])

/** The statement that marks a change of a row type that tables store (features/row-types). */
const rowTypeMarker = 'change of a stored row type'

/** Only the agent journals a SELECT. */
function ofAgentQuery({ body }: ParsedStatement): DdlScopes {
  const [target, ...others] = list(body['targetList'])
  if (others.length > 0 || body['intoClause'] !== undefined) return widestScopes
  const { funcname, sval } = unwrap(unwrap(target).body['val']).body
  if (tree(sval)['sval'] === rowTypeMarker) return { ...storage, conflict: 'all' }
  return agentCalls.get(names(funcname).join('.')) ?? widestScopes
}

const isRestart = (option: unknown): boolean => unwrap(option).body['defname'] === 'restart'

const hasAny = (body: Tree, fields: readonly string[]): boolean => fields.some((field) => body[field] !== undefined)

const commands = tableOf<DdlScopes | ((command: ParsedStatement) => DdlScopes)>('', [
  // Commands on many types of object.
  ['AlterTableStmt', ofAlterTable],
  ['DropStmt', ofDrop],
  ['RenameStmt AlterObjectSchemaStmt', ofRename],
  ['AlterOwnerStmt', ofKnownObject('objectType', surroundings)],
  ['DefineStmt', ({ body }) => ofObject(body['kind'])],
  ['GrantStmt', ofKnownObject('objtype', ofGrant)],
  ['CommentStmt', ofKnownObject('objtype', ofComment)],
  ['SecLabelStmt', ofKnownObject('objtype', ({ beyond }) => (beyond === 'cluster' ? clusterWide : databaseWide))],
  ['SelectStmt', ofAgentQuery],

  // Relations and schemas.
  ['CreateStmt', ({ body }) => (hasAny(body, ['ofTypename']) ? storage : locked(storage))],
  ['IndexStmt', ({ body }) => (body['concurrent'] === true ? { ...storage, conflict: 'all' } : locked(storage))],
  ['CreateSeqStmt ReindexStmt', locked(storage)],
  [
    'AlterSeqStmt',
    ({ body }) => ({ ...storage, reload: list(body['options']).every(isRestart) ? 'nothing' : 'locked' }),
  ],
  ['CreateTableAsStmt', storage],
  ['RefreshMatViewStmt', annotation],
  ['CreateSchemaStmt', ({ body }) => (hasAny(body, ['schemaElts']) ? code : locked(annotation))],
  ['AlterTableMoveAllStmt CreateForeignTableStmt', implicit],

  // Code and types.
  ['ViewStmt CreatePolicyStmt AlterPolicyStmt', locked(code)],
  ['CreateTrigStmt', ({ body }) => (body['isconstraint'] === true ? code : locked(code))],
  ['CreateFunctionStmt AlterFunctionStmt CreateDomainStmt CreateEnumStmt CompositeTypeStmt', surroundings(code)],
  ['RuleStmt AlterDomainStmt CreateRangeStmt', code],
  // Other commands use a label without naming its type.
  ['AlterEnumStmt', ({ body }) => surroundings(hasAny(body, ['oldVal']) ? implicit : code)],
  ['AlterTypeStmt', { ...code, conflict: 'all' }],
  ['CreateExtensionStmt CreateCastStmt CreateForeignServerStmt CreateUserMappingStmt DropUserMappingStmt', implicit],
  [
    `AlterExtensionStmt AlterExtensionContentsStmt AlterObjectDependsStmt AlterOperatorStmt CreateOpClassStmt
     CreateOpFamilyStmt AlterOpFamilyStmt AlterCollationStmt CreateConversionStmt AlterTSConfigurationStmt
     AlterTSDictionaryStmt CreateAmStmt CreateTransformStmt CreatePLangStmt CreateFdwStmt AlterFdwStmt
     AlterForeignServerStmt AlterUserMappingStmt`,
    databaseWide,
  ],
  ['CreatePublicationStmt AlterPublicationStmt CreateStatsStmt AlterStatsStmt', passive],

  // Roles and other shared objects.
  ['CreateRoleStmt', ofCreateRole],
  ['AlterRoleStmt GrantRoleStmt', surroundings(role)],
  ['AlterRoleSetStmt DropRoleStmt', role],
  // The record that creates a large object depends only on its role (capture/schema-names.ts).
  [
    'AlterDefaultPrivilegesStmt',
    ({ body }) => surroundings(tree(body['action'])['objtype'] === 'OBJECT_LARGEOBJECT' ? role : passive),
  ],
  [
    `DropOwnedStmt ReassignOwnedStmt AlterDatabaseStmt AlterDatabaseSetStmt CreateEventTrigStmt AlterEventTrigStmt
     CreateSubscriptionStmt AlterSubscriptionStmt DropSubscriptionStmt`,
    clusterWide,
  ],
])

/** Looks a command up in the table. */
export function scopesOf(command: ParsedStatement): DdlScopes {
  const row = commands.get(command.type) ?? widestScopes
  return typeof row === 'function' ? row(command) : row
}
