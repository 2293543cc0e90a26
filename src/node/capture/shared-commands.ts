/**
 * Determines which roles and databases a command affects (ADR 89). A command that is not listed here may affect all.
 *
 * @module
 */
import type { Statement } from '../../core/writeset.ts'
import { some, type ParsedStatement } from '../parser/parser.ts'
import { list, names, text, unwrap, type Tree } from '../parser/tree.ts'
import type { Query } from '../util/query.ts'

export interface SharedEffects {
  /** The roles that it creates, or whose privileges it changes. */
  readonly roles?: readonly string[]
  /** The role names that it gives up. */
  readonly removed?: readonly string[]
  /** The roles whose members it changes. */
  readonly groups?: readonly string[]
  /** The roles whose password, settings or comment it changes. No other command depends on those. */
  readonly configured?: readonly string[]
  /** The roles whose objects it drops or reassigns. */
  readonly owners?: readonly string[]
  /** The databases that it changes. */
  readonly databases?: readonly string[]
  /** Whether it may take privileges on those databases from roles that it does not name. */
  readonly restrictsDatabases?: boolean
  /** The schemas on which it grants or revokes privileges of `roles`. */
  readonly schemas?: readonly string[]
}

/** Returns the roles in a part of a parse tree. PUBLIC is `public`, which no role may be called. */
const rolesIn = (node: unknown, actor: string): string[] => {
  const roles: string[] = []
  some(node, ({ roletype, rolename }) => {
    // SESSION_USER has been replaced by its name (catalog/resolve.ts).
    if (roletype !== undefined) roles.push(roletype === 'ROLESPEC_PUBLIC' ? 'public' : (text(rolename) ?? actor))
    return false
  })
  return roles
}

const bodiesOf = (nodes: unknown): Tree[] => list(nodes).map((node) => unwrap(node).body)
const textsOf = (...values: unknown[]): string[] => values.flatMap((value) => text(value) ?? [])
const cascades = (body: Tree): boolean => body['behavior'] === 'DROP_CASCADE'

const loginOptions: ReadonlySet<unknown> = new Set(['password', 'validUntil', 'connectionlimit', 'canlogin'])

const ofCreateRole = (body: Tree, { role: actor, settings }: Statement): SharedEffects => {
  const members = bodiesOf(body['options']).filter(({ defname }) => defname !== 'addroleto')
  const creator = (settings['createrole_self_grant'] ?? '') === '' ? [] : [actor]
  return { roles: [...textsOf(body['role']), ...rolesIn(members, actor), ...creator], groups: rolesIn(body, actor) }
}

const ofAlterRole = (body: Tree, { role: actor }: Statement): SharedEffects => {
  const roles = rolesIn(body, actor)
  const isForLogin = bodiesOf(body['options']).every(({ defname }) => loginOptions.has(defname))
  return isForLogin ? { configured: roles } : { roles, groups: roles }
}

const ofGrant = (body: Tree, { role: actor }: Statement): SharedEffects | undefined => {
  const roles = rolesIn(body['grantees'], actor)
  const isUnnamed = roles.includes('public') || cascades(body)
  if (body['objtype'] === 'OBJECT_SCHEMA') return isUnnamed ? undefined : { roles, schemas: names(body['objects']) }
  if (body['objtype'] !== 'OBJECT_DATABASE') return undefined
  const databases = names(body['objects'])
  // An additional privilege on a database does not change the meaning of a command that has succeeded.
  if (body['is_grant'] === true) return { databases }
  return isUnnamed ? { databases, restrictsDatabases: true } : { databases, roles }
}

const ofDatabase = ({ dbname }: Tree): SharedEffects => ({ databases: textsOf(dbname) })
const ofOwned = ({ roles }: Tree, { role }: Statement): SharedEffects => ({ owners: rolesIn(roles, role) })

const commands: Readonly<Record<string, (body: Tree, statement: Statement) => SharedEffects | undefined>> = {
  CreateRoleStmt: ofCreateRole,
  AlterRoleStmt: ofAlterRole,
  AlterRoleSetStmt: ({ role, database }, { role: actor }) =>
    role === undefined ? { configured: [''], databases: textsOf(database) } : { configured: rolesIn(role, actor) },
  DropRoleStmt: ({ roles }, { role }) => ({ removed: rolesIn(roles, role) }),
  GrantRoleStmt: (body, { role }) =>
    cascades(body)
      ? undefined
      : {
          roles: rolesIn(body['grantee_roles'], role),
          groups: bodiesOf(body['granted_roles']).flatMap((granted) => textsOf(granted['priv_name'])),
        },
  RenameStmt: ({ renameType, subname, newname }) =>
    renameType === 'OBJECT_ROLE' ? { removed: textsOf(subname), roles: textsOf(newname) } : undefined,
  DropOwnedStmt: ofOwned,
  ReassignOwnedStmt: ofOwned,
  GrantStmt: ofGrant,
  AlterDatabaseStmt: ofDatabase,
  AlterDatabaseSetStmt: ofDatabase,
  AlterOwnerStmt: ({ objectType, object }) =>
    objectType === 'OBJECT_DATABASE' ? { databases: names([object]), restrictsDatabases: true } : undefined,
  CommentStmt({ objtype, object }) {
    if (objtype === 'OBJECT_ROLE') return { configured: names([object]) }
    return objtype === 'OBJECT_DATABASE' ? { databases: names([object]) } : undefined
  },
  // A function has undone its own changes (features/shared-objects).
  SelectStmt: (_, statement) => (statement.text === 'SELECT' ? {} : undefined),
}

/** Returns undefined unless the command changes only the roles and databases that it names. */
export const sharedEffectsOf = ({ type, body }: ParsedStatement, statement: Statement): SharedEffects | undefined =>
  commands[type]?.(body, statement)

/**
 * A member is affected if it inherits from the role or may set it. ADMIN OPTION passes through any membership. Without this
 * distinction, every role would affect its creator.
 */
const membersSql = `
  WITH RECURSIVE admin (oid) AS (
    SELECT m.member FROM pg_catalog.pg_auth_members m WHERE m.admin_option
    UNION SELECT m.member FROM admin a JOIN pg_catalog.pg_auth_members m ON m.roleid = a.oid
  ), reached (oid, affected) AS (
    SELECT r.oid, true FROM pg_catalog.pg_authid r WHERE r.rolname = ANY ($1::pg_catalog.name[])
    UNION SELECT m.member, r.affected AND (m.inherit_option OR m.set_option OR r.oid IN (SELECT oid FROM admin))
      FROM reached r JOIN pg_catalog.pg_auth_members m ON m.roleid = r.oid)
  SELECT DISTINCT a.rolname::text AS name, r.affected::text, d.datname::text AS database
    FROM reached r JOIN pg_catalog.pg_authid a ON a.oid = r.oid
    LEFT JOIN pg_catalog.pg_shdepend s ON r.affected AND s.refclassid = a.tableoid AND s.refobjid = a.oid
     AND s.deptype = 'o'
    LEFT JOIN pg_catalog.pg_database d ON d.oid = s.dbid`

export interface Member {
  readonly name: string
  /** Whether its privileges depend on those of the roles. */
  readonly isAffected: boolean
  /** A database in which an affected member owns objects, whose code runs with its privileges. */
  readonly database: string | undefined
}

/** Reads the committed roles with these names, and their direct and indirect members. */
export const readMembers = async (query: Query, roles: readonly string[]): Promise<Member[]> =>
  (await query(membersSql, [roles])).map(({ name, affected, database }) => ({
    name: name ?? '',
    isAffected: affected !== 'false',
    database: database ?? undefined,
  }))

const ownedSql = `
  SELECT DISTINCT CASE
      WHEN d.oid IS NOT NULL AND s.deptype = 'a'
       AND NOT EXISTS (SELECT FROM pg_catalog.aclexplode(d.datacl) a WHERE a.grantor = r.oid) THEN 'nothing'
      WHEN s.dbid = 0 THEN 'cluster'
      WHEN s.classid = ANY ('{pg_class,pg_type,pg_proc,pg_namespace,pg_policy}'::pg_catalog.regclass[]) THEN 'ddl'
      ELSE 'writers' END AS reach
    FROM pg_catalog.pg_authid r JOIN pg_catalog.pg_shdepend s ON s.refclassid = r.tableoid AND s.refobjid = r.oid
    LEFT JOIN pg_catalog.pg_database d ON d.tableoid = s.classid AND d.oid = s.objid
   WHERE r.rolname = ANY ($1::pg_catalog.name[])
     AND s.dbid IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))`

/** Reads what DROP OWNED or REASSIGN OWNED can affect besides the roles themselves: `ddl`, `writers` or the `cluster`. */
export const readOwnedReach = async (query: Query, roles: readonly string[]): Promise<ReadonlySet<unknown>> =>
  new Set((await query(ownedSql, [roles])).map(({ reach }) => reach))
