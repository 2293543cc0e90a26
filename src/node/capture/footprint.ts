/**
 * Derives a transaction's footprint, with which its origin node compares it to the node's own DDL (ADR 89).
 *
 * A footprint has the *effects* of the transaction, and its *hazards*: the effects of other transactions after which its record
 * could fail or mean something else on another node. It is finer than the certification keys, because it relies on the
 * locks and the WAL of one server. It is not journaled.
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import type { Relation, RowChange } from '../../wire/pgoutput/messages.ts'
import { commandOf, describeStatement, type DdlDescription } from '../catalog/describe-ddl.ts'
import type { ParsedStatement } from '../parser/parser.ts'
import { list, unwrap } from '../parser/tree.ts'
import { isConcurrentTable, isDatabaseTable, isLargeObjectTable } from './decoder.ts'
import { readMembers, readOwnedReach, sharedEffectsOf, type SharedEffects } from './shared-commands.ts'
import { databasesMax } from '../util/limits.ts'
import type { Query } from '../util/query.ts'
import { dependenciesOf, generatedNames, schemaNames } from './schema-names.ts'
import { columnText, type CapturedStatement } from './statement-row.ts'
import { clusterNames, removedNames, type StoredNames } from './stored-names.ts'

export interface Footprint {
  readonly effects: ReadonlySet<string>
  /** Maps each hazard to an LSN. The transaction has taken into account all effects that were visible by then. */
  readonly hazards: ReadonlyMap<string, number>
  /** The roles whose objects the transaction drops or reassigns. */
  readonly owners?: readonly string[]
  /** Present if the transaction creates a database: how many more the cluster could take before it. */
  readonly freeDatabases?: number | undefined
}

/** The effect of DDL that may change how any row of the database is encoded or identified. */
export const onWriters = (database: number): string => `writers ${database}`
/** The effect of a command that may remove the database. */
export const onDatabase = (database: number): string => `database-id ${database}`
/** The effect of renaming a partitioned table. It changes the keys of its partitions without locking them. */
export const onPartitionKeys = (database: number): string => `partition-keys ${database}`
/** The effect of creating a large object, which is no DDL. */
export const onOwner = (role: string): string => `owner ${role}`

export interface FootprintOptions {
  readonly database: DatabaseId
  readonly name: string
  readonly isPartitioned: (table: string) => boolean
  /** Sees the catalogs without the transaction's own changes. */
  readonly query: Query
}

/** Commands that change a table only while they hold its lock. */
const tableCommand = /^(?:create|alter|drop) (?:table|index|trigger|policy|rule)$/
/**
 * Matches commands that may read a table before they lock it. LIKE does, and so does the agent before a change of a column's type
 * or sequence. A false match can only cause a conflict.
 */
const readsBeforeLock = /\b(?:like|type|identity|restart|start|increment|minvalue|maxvalue|cycle|cache)\b/i

const rowSparingCommands: ReadonlySet<unknown> = new Set(
  `DefineStmt CreateOpFamilyStmt CreateConversionStmt CreateAmStmt CreatePLangStmt CreateFdwStmt AlterFdwStmt
   AlterForeignServerStmt AlterUserMappingStmt CreateEventTrigStmt AlterEventTrigStmt`.split(/\s+/),
)

const indexTuning: ReadonlySet<unknown> = new Set(['AT_SetRelOptions', 'AT_ResetRelOptions', 'AT_SetStatistics'])

/** Returns true if a command with the widest conflict scope cannot affect rows that have already been written. */
const sparesRows = ({ type, body }: ParsedStatement): boolean => {
  // CASCADE locks each table whose foreign key it drops.
  if (type === 'DropStmt') return body['removeType'] === 'OBJECT_INDEX' && body['concurrent'] !== true
  if (type !== 'AlterTableStmt') return rowSparingCommands.has(type)
  return list(body['cmds']).every((subcommand) => indexTuning.has(unwrap(subcommand).body['subtype']))
}

/** Returns true if the table's rows stand for commands, which {@link FootprintBuilder.commandRow} takes. */
export const isCommandTable = (relation: Relation): boolean =>
  isDatabaseTable(relation) || isLargeObjectTable(relation) || isConcurrentTable(relation)

const databasesSql = `SELECT pg_catalog.count(*)::text AS count FROM pg_catalog.pg_database
  WHERE datname NOT IN ('template0', 'template1')`

export class FootprintBuilder {
  readonly #options: FootprintOptions
  readonly #effects = new Set<string>()
  readonly #hazards = new Map<string, number>()
  /** The roles whose members `build` must look up, and those whose objects it must look up. */
  readonly #changedRoles = new Set<string>()
  readonly #owners = new Set<string>()
  #changesObjects = false
  #createsDatabase = false
  /** The LSN at which the current command began, or 0 if it is unknown. */
  #began = 0

  constructor(options: FootprintOptions) {
    this.#options = options
  }

  statement(captured: CapturedStatement): void {
    const { statement, kind, began = 0 } = captured
    this.#began = began
    if (kind === 'rows') return this.#objects(captured)
    this.#effect('removed', clusterNames(removedNames(captured), this.#options.database))
    const description = describeStatement(statement)
    const { conflict, beyond } = description
    const command = commandOf(statement)
    const shared = command && sharedEffectsOf(command, statement)
    const { roles, words } = this.#command(description, statement.role)
    if (shared !== undefined) {
      if (command?.type === 'RenameStmt') this.#effect('role-renamed')
      if (shared.schemas !== undefined) this.#schemaPrivileges(shared.schemas)
      return this.#shared(shared, roles, words)
    }
    this.#objects(captured)
    if (beyond === 'cluster') this.#clusterWide()
    if (beyond !== 'nothing' || conflict === 'all') this.#databaseWide()
    if (conflict === 'all' && !(command && sparesRows(command))) this.#effects.add(onWriters(this.#options.database))
  }

  /** Adds a row that was inserted into a command table. A concurrent index command conflicts with nothing (ADR 21). */
  commandRow(relation: Relation, change: RowChange): void {
    const column = (name: string): string => columnText(relation, change.new ?? [], name)
    if (isDatabaseTable(relation)) this.#databaseCommand(column)
    if (isLargeObjectTable(relation)) this.#appliedAs(column('creator'))
  }

  /** Adds a row of `allwrite.database_command`. Every node runs the command at its position, with the same result. */
  #databaseCommand(column: (name: string) => string): void {
    this.#began = 0
    const [kind, role, target] = [column('kind'), column('role'), column('target')]
    const { words } = this.#command(describeStatement({ text: column('statement'), role, settings: {} }), role)
    const databases = [column('name'), column('new_name')].filter((name) => name !== '')
    this.#shared({ databases }, [role], words)
    // The command would wait for a transaction that is dropping the database's owner.
    this.#effect('role-used', words)
    this.#createsDatabase ||= kind === 'create'
    if (kind === 'create') this.#effect('all-ddl', [column('template')])
    else if (kind !== 'open') this.#effects.add(onWriters(Number(target))).add(onDatabase(Number(target)))
  }

  /** Adds a row that other nodes apply as this role. */
  #appliedAs(role: string): void {
    this.#began = 0
    this.#hazard('role', [role])
    this.#hazard('all-commands')
    this.#effect('role-used', [role])
    this.#effects.add(onOwner(role))
  }

  /** Adds rows whose indexes read this role. The owners of their tables, which are unknown, must still be able to become it. */
  writtenAs(role: string): void {
    this.#appliedAs(role)
    this.#hazard('any-role')
  }

  /** Adds the names in a row. The stream prints them as they were at the row's LSN. */
  stores(names: StoredNames, lsn: number): void {
    this.#began = lsn
    this.#hazard('removed', clusterNames(names, this.#options.database))
    // DROP OWNED does not report its objects.
    this.#hazard('all-ddl', [this.#options.database])
  }

  /** Call it once, last. It queries the server only for commands on roles and databases. */
  async build(): Promise<Footprint> {
    const { query } = this.#options
    this.#began = 0
    if (this.#owners.size > 0) await this.#ownedObjects()
    if (this.#changedRoles.size > 0) await this.#members()
    const [databases] = this.#createsDatabase ? await query(databasesSql) : []
    const freeDatabases = databases && databasesMax - Number(databases['count'])
    return { effects: this.#effects, hazards: this.#hazards, owners: [...this.#owners], freeDatabases }
  }

  #effect(kind: string, subjects: Iterable<string | number> = ['']): void {
    for (const subject of subjects) this.#effects.add(`${kind} ${subject}`)
  }

  #hazard(kind: string, subjects: Iterable<string | number> = ['']): void {
    for (const subject of subjects) {
      const hazard = `${kind} ${subject}`
      this.#hazards.set(hazard, Math.min(this.#began, this.#hazards.get(hazard) ?? Infinity))
    }
  }

  #exclusive(kind: string, subjects: readonly string[]): void {
    this.#effect(kind, subjects)
    this.#hazard(kind, subjects)
  }

  /** Adds what all commands have in common. Any word may be a role, as in a `regrole` literal. */
  #command(description: DdlDescription, actor: string): { roles: string[]; words: string[] } {
    const names = description.names()
    const roles = [actor, ...names.roles]
    const words = names.mentioned.map(({ name }) => name)
    this.#effect('command')
    this.#hazard('all-commands')
    this.#effect('role-used', roles)
    this.#hazard('role', [...roles, ...words])
    if (names.hasEscapes) this.#clusterWide()
    return { roles, words }
  }

  #clusterWide(): void {
    this.#effect('all-commands')
    this.#hazard('command')
  }

  #inDatabase(): void {
    const { database, name } = this.#options
    this.#effect('ddl', [database])
    this.#hazard('all-ddl', [database])
    this.#hazard('all-ddl-by-name', [name])
  }

  #databaseWide(): void {
    this.#inDatabase()
    this.#effect('all-ddl', [this.#options.database])
    this.#hazard('ddl', [this.#options.database])
    // An extension's script may name roles. The server keeps them from being dropped, but not from being renamed.
    this.#hazard('role-renamed')
  }

  /** Adds the names of ADR 8. If two transactions have locked a table, the server has ordered their commands on it. */
  #objects(captured: CapturedStatement): void {
    const { database, isPartitioned } = this.#options
    const { kind, tables, objects, statement, began } = captured
    const implied = generatedNames(captured)
    const { changes, names, former } = schemaNames(
      { ...captured, tables: [] },
      { ...implied, taken: [], generated: [] },
    )
    const locked = new Set(tables.map(({ schema, name }) => `${schema}.${name}`))
    const used = [...names, ...tables.flatMap(dependenciesOf)]
    const unlocked = (all: readonly string[]): string[] => all.filter((name) => !locked.has(name))
    // Index builds do not exclude each other, and a partitioned index adopts the indexes of its partitions.
    const adoptsIndexes = kind === 'create index' && new Set(objects).size > 1
    const hasWaited = began !== undefined && !adoptsIndexes && !readsBeforeLock.test(statement.text)
    this.#changesObjects = true
    this.#inDatabase()
    this.#effect(`changed ${database}`, tableCommand.test(kind) ? unlocked(changes) : changes)
    this.#effect(`locked ${database}`, locked)
    this.#effect(`used ${database}`, unlocked(used))
    this.#effect(`constraint ${database}`, implied.taken)
    this.#hazard(`constraint ${database}`, implied.generated)
    if (!implied.isComplete) this.#databaseWide()
    // Renaming an index renames its constraint.
    this.#hazard(`changed ${database}`, [...used, ...implied.generated])
    this.#hazard(`locked ${database}`, hasWaited ? unlocked(used) : used)
    this.#hazard(`used ${database}`, [...changes, ...locked])
    if (former.some(({ name }) => name !== undefined && isPartitioned(name)))
      this.#effects.add(onPartitionKeys(database))
  }

  #schemaPrivileges(schemas: readonly string[]): void {
    const { database } = this.#options
    this.#inDatabase()
    this.#effect(`used ${database}`, schemas)
    this.#hazard(`changed ${database}`, schemas)
    this.#exclusive(`privileges ${database}`, schemas)
  }

  #shared(effects: SharedEffects, usedRoles: readonly string[], words: readonly string[]): void {
    const { roles = [], removed = [], groups = [], configured = [], owners = [], databases = [] } = effects
    for (const role of [...roles, ...removed, ...owners]) this.#changedRoles.add(role)
    for (const role of owners) this.#owners.add(role)
    this.#effect('role-administered', [...usedRoles, ...groups, ...configured])
    this.#hazard('role-used', [...removed, ...owners])
    // Two new memberships may form a cycle.
    this.#hazard('memberships', groups)
    this.#exclusive('role-configured', configured)
    this.#effect('database', databases)
    this.#hazard('database-used', databases)
    this.#effect('database-used', words)
    this.#hazard('database', [...databases, ...words])
    if (effects.restrictsDatabases === true) this.#effect('all-ddl-by-name', databases)
  }

  /** A membership that is committed after the query has one of these roles as its group, which is a hazard. */
  async #members(): Promise<void> {
    const affected = [...this.#changedRoles]
    for (const { name, isAffected, database } of await readMembers(this.#options.query, [...affected])) {
      this.#effect('memberships', [name])
      if (isAffected) affected.push(name)
      if (database !== undefined) this.#effect('all-ddl-by-name', [database])
    }
    this.#exclusive('role', affected)
    this.#effect('any-role')
    this.#hazard('role-administered', affected)
  }

  async #ownedObjects(): Promise<void> {
    const reach = await readOwnedReach(this.#options.query, [...this.#owners])
    if (reach.has('cluster')) this.#clusterWide()
    // The query does not see the objects that the transaction itself has given to the roles.
    const affectsWriters = this.#changesObjects || reach.has('writers') || reach.has('cluster')
    if (affectsWriters || reach.has('ddl')) this.#databaseWide()
    if (affectsWriters) this.#effects.add(onWriters(this.#options.database))
  }
}
