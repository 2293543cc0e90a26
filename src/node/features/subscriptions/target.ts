/**
 * Finds and checks the local table that receives a published table's changes. It is the table with the same name, and
 * the checks are those of PostgreSQL's apply worker (logical/relation.c). The agent applies changes as a superuser, so
 * it first checks whose code the changes would run.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import type { Relation } from '../../../wire/pgoutput/messages.ts'
import { keyColumns, type Scope } from '../../feature-api.ts'
import type { SubscriptionFacts } from './contract.ts'

export interface Target {
  /** The relation as the publisher describes it. Its names are also those of the local table. */
  readonly relation: Relation
  readonly scope: Scope
  /** The local primary key, if it finds the rows of a table whose replica identity on the publisher is FULL. */
  readonly keyNames: ReadonlySet<string> | undefined
  /** The key columns whose types are not built in, with their base types and the equality operators of their index. */
  readonly customKeys: readonly {
    readonly index: number
    readonly name: string
    readonly type: string
    readonly equals: string
  }[]
  /** The published columns that are GENERATED ALWAYS AS IDENTITY here. */
  readonly identities: ReadonlySet<string>
  /** The local columns that are not generated. */
  readonly stored: readonly string[]
}

export type TablePrivilege = 'INSERT' | 'UPDATE' | 'DELETE' | 'TRUNCATE' | 'SELECT'

/**
 * Built-in functions that behave the same for a superuser as for any other role. Non-volatile built-ins that run no SQL
 * are also allowed.
 */
const harmless = `'nextval', 'now', 'random', 'gen_random_uuid', 'uuidv4', 'uuidv7', 'clock_timestamp', 'timeofday', 'currval', 'lastval'`

/**
 * Returns one row if the table exists. The column `code` names something in the table's definition that may run code
 * that no superuser has vouched for. The expression trees of defaults, checks, indexes and partition keys refer to
 * functions by OID. Types are accepted only if they are known to run no such code.
 */
const targetSql = `
WITH target AS (
  SELECT c.oid, c.relkind, c.relrowsecurity, c.relforcerowsecurity, r.rolname, r.rolsuper, r.rolbypassrls
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace JOIN pg_catalog.pg_roles r ON r.oid = c.relowner
   WHERE n.nspname = $1 AND c.relname = $2),
part AS (
  SELECT t.oid FROM target t UNION SELECT p.relid::oid FROM target t, pg_catalog.pg_partition_tree(t.oid) p),
tree AS (
  SELECT d.adbin::text AS text FROM pg_catalog.pg_attrdef d JOIN part ON part.oid = d.adrelid
  UNION ALL SELECT k.conbin::text FROM pg_catalog.pg_constraint k JOIN part ON part.oid = k.conrelid WHERE k.conbin IS NOT NULL
  UNION ALL SELECT pg_catalog.concat(i.indexprs::text, i.indpred::text) FROM pg_catalog.pg_index i JOIN part ON part.oid = i.indrelid
  UNION ALL SELECT p.partexprs::text FROM pg_catalog.pg_partitioned_table p JOIN part ON part.oid = p.partrelid
  UNION ALL SELECT k.conbin::text FROM pg_catalog.pg_constraint k JOIN pg_catalog.pg_attribute a ON a.atttypid = k.contypid JOIN part ON part.oid = a.attrelid),
called AS (
  SELECT DISTINCT m[1]::oid AS oid FROM tree, LATERAL pg_catalog.regexp_matches(tree.text, ':(?:funcid|opfuncid|aggfnoid|winfnoid) (\\d+)', 'g') m
  UNION SELECT s.amproc::oid FROM pg_catalog.pg_index i JOIN part ON part.oid = i.indrelid, LATERAL pg_catalog.unnest(i.indclass) o (oid)
    JOIN pg_catalog.pg_opclass c ON c.oid = o.oid JOIN pg_catalog.pg_amproc s ON s.amprocfamily = c.opcfamily),
code AS (
  SELECT p.proname::text AS name FROM called JOIN pg_catalog.pg_proc p ON p.oid = called.oid JOIN pg_catalog.pg_roles r ON r.oid = p.proowner
    JOIN pg_catalog.pg_language l ON l.oid = p.prolang
   WHERE NOT CASE WHEN p.oid >= 16384 THEN r.rolsuper
                  ELSE (p.provolatile <> 'v' AND p.proname !~ 'xml' OR p.proname IN (${harmless})) END
  UNION ALL
  SELECT t.typname::text FROM pg_catalog.pg_attribute a JOIN part ON part.oid = a.attrelid JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
    LEFT JOIN pg_catalog.pg_type e ON e.oid = t.typelem AND t.typelem <> 0
   WHERE NOT a.attisdropped AND (t.typtype IN ('c', 'r', 'm') AND t.oid >= 16384 OR e.typtype NOT IN ('b', 'e')
      OR t.typtype = 'd' AND (SELECT b.typtype NOT IN ('b', 'e') OR b.typelem <> 0 FROM pg_catalog.pg_type b WHERE b.oid = t.typbasetype))),
described AS (
  SELECT a.attname::text AS name, a.atttypid, a.atttypmod, a.attgenerated, a.attidentity,
         EXISTS (SELECT FROM pg_catalog.pg_constraint k
                  WHERE k.conrelid = t.oid AND k.contype = 'p' AND NOT k.condeferrable AND NOT k.conperiod AND a.attnum = ANY (k.conkey)) AS is_key,
         pg_catalog.format_type(pg_catalog.pg_basetype(a.atttypid), -1) AS type,
         (SELECT pg_catalog.format('OPERATOR(%s.%s)', o.oprnamespace::pg_catalog.regnamespace, o.oprname)
            FROM pg_catalog.pg_index i, ROWS FROM (pg_catalog.unnest(i.indkey), pg_catalog.unnest(i.indclass)) k (attnum, class)
            JOIN pg_catalog.pg_opclass c ON c.oid = k.class JOIN pg_catalog.pg_am m ON m.oid = c.opcmethod AND m.amname = 'btree'
            JOIN pg_catalog.pg_amop s ON s.amopfamily = c.opcfamily AND s.amoplefttype = c.opcintype AND s.amoprighttype = c.opcintype AND s.amopstrategy = 3
            JOIN pg_catalog.pg_operator o ON o.oid = s.amopopr
           WHERE i.indrelid = t.oid AND (i.indisprimary OR i.indisreplident) AND k.attnum = a.attnum LIMIT 1) AS equals
    FROM pg_catalog.pg_attribute a JOIN target t ON t.oid = a.attrelid
   WHERE a.attnum > 0 AND NOT a.attisdropped)
SELECT t.relkind, t.rolname AS owner, t.rolsuper AS trusted, t.relrowsecurity AS policies, t.relforcerowsecurity AS forced, t.rolbypassrls AS bypasses,
       pg_catalog.pg_has_role($3::name, t.rolname, 'SET') AS may_set,
       (SELECT pg_catalog.array_agg(r.name) FROM pg_catalog.unnest(ARRAY['INSERT', 'UPDATE', 'DELETE', 'TRUNCATE', 'SELECT']) r (name)
         WHERE pg_catalog.has_table_privilege($3::name, t.oid, r.name))::text[] AS rights,
       (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = $3) AS subscriber_trusted,
       (SELECT r.rolsuper OR r.rolbypassrls FROM pg_catalog.pg_roles r WHERE r.rolname = $3) AS subscriber_bypasses,
       (SELECT name FROM code LIMIT 1) AS code,
       (SELECT pg_catalog.json_agg(d) FROM described d) AS columns
  FROM target t`

interface Row {
  readonly relkind: string
  readonly owner: string
  readonly trusted: boolean
  readonly policies: boolean
  readonly forced: boolean
  readonly bypasses: boolean
  readonly may_set: boolean
  readonly rights: readonly string[] | null
  readonly subscriber_trusted: boolean
  readonly subscriber_bypasses: boolean
  readonly code: string | null
  readonly columns:
    | readonly {
        readonly name: string
        readonly atttypid: number | string
        readonly atttypmod: number
        readonly attgenerated: string
        readonly attidentity: string
        readonly is_key: boolean
        readonly type: string
        readonly equals: string | null
      }[]
    | null
}

const refused = (message: string, sqlState: string, hint?: string): AllwriteError =>
  new AllwriteError('unsupported', message, { sqlState, hint })

/**
 * Checks privileges as PostgreSQL's apply worker does, which runs as the owner of either the table or the subscription
 * (TargetPrivilegesCheck, check_enable_rls).
 */
const checkRights = (row: Row, name: string, facts: SubscriptionFacts, rights: readonly TablePrivilege[]): void => {
  if (facts.runAsOwner) {
    const missing = rights.find((right) => row.rights?.includes(right) !== true)
    if (missing !== undefined) throw refused(`permission denied for table ${name}`, '42501')
  } else if (!row.may_set) throw refused(`role "${facts.owner}" cannot SET ROLE to "${row.owner}"`, '42501')
  const free = facts.runAsOwner ? row.subscriber_bypasses || facts.owner === row.owner : true
  const bypasses = facts.runAsOwner ? row.subscriber_bypasses : row.trusted || row.bypasses
  if (row.policies && (!free || (row.forced && !bypasses)))
    throw refused(
      `user "${facts.runAsOwner ? facts.owner : row.owner}" cannot replicate into relation with row-level security enabled: "${name}"`,
      '0A000',
    )
  const vouched = facts.runAsOwner ? row.subscriber_trusted : row.trusted
  if (row.code !== null && !vouched)
    throw refused(
      `a subscription to table "${name}" is not supported: "${row.code}" could run code of role "${row.owner}"`,
      '0A000',
      'The agent applies changes as a superuser. Make a superuser the owner of the table, or of the functions that its defaults, checks and indexes call. Alternatively, make a superuser the owner of the subscription and set run_as_owner.',
    )
}

/** Types with a lower OID are built in, and have the same OID on every server. */
const builtinOids = 16_384

/** Like PostgreSQL's apply worker, looks a whole old row up by the local primary key if that is published. */
const localKeyOf = (relation: Relation, row: Row): ReadonlySet<string> | undefined => {
  const key = (row.columns ?? []).filter((column) => column.is_key).map((column) => column.name)
  const isPublished = key.every((name) => relation.columns.some((column) => column.name === name))
  return relation.identity === 'f' && key.length > 0 && isPublished ? new Set(key) : undefined
}

const checkColumns = (relation: Relation, row: Row, name: string): void => {
  const here = new Map((row.columns ?? []).map((column) => [column.name, column]))
  const missing = relation.columns.filter((column) => !here.has(column.name)).map((column) => `"${column.name}"`)
  if (missing.length > 0)
    throw refused(
      `logical replication target relation "${name}" is missing replicated column${missing.length > 1 ? 's' : ''}: ${missing.join(', ')}`,
      '55000',
    )
  const generated = relation.columns
    .filter((column) => here.get(column.name)?.attgenerated !== '')
    .map((column) => `"${column.name}"`)
  if (generated.length > 0)
    throw refused(
      `logical replication target relation "${name}" has incompatible generated column${generated.length > 1 ? 's' : ''}: ${generated.join(', ')}`,
      '55000',
    )
  if (keyColumns(relation, localKeyOf(relation, row)).length > 0) return
  // Without a key, rows are matched by the text form of all their columns, which must be the same on both sides.
  for (const column of relation.columns) {
    const local = here.get(column.name)
    if (column.typeOid >= builtinOids || local === undefined) continue
    if (Number(local.atttypid) !== column.typeOid || local.atttypmod !== column.typeModifier)
      throw refused(
        `a subscription to table "${name}" is not supported: column "${column.name}" has a different type than on the publisher`,
        '0A000',
        'If a table has no key on the publisher, rows are matched by the text of their columns. Add a key on the publisher, or use the same column types.',
      )
  }
}

/**
 * Returns the local table for a published relation.
 * @param rights the privileges that the change requires
 * @throws AllwriteError with the errors of PostgreSQL's apply worker, or 0A000 if the agent does not support a case
 * that the worker would
 */
export const findTarget = async (
  client: pg.Client,
  relation: Relation,
  facts: SubscriptionFacts,
  rights: readonly TablePrivilege[],
): Promise<Target> => {
  const name = `${relation.schema}.${relation.name}`
  const { rows } = await client.query<Row>(targetSql, [relation.schema, relation.name, facts.owner])
  const [row] = rows
  if (row === undefined) throw refused(`logical replication target relation "${name}" does not exist`, '55000')
  if (
    (row.relkind !== 'r' && row.relkind !== 'p') ||
    relation.schema === 'allwrite' ||
    relation.schema === 'pg_catalog'
  )
    throw refused(`cannot use relation "${name}" as logical replication target`, '42809')
  checkRights(row, name, facts, rights)
  checkColumns(relation, row, name)
  const columns = row.columns ?? []
  const keyNames = localKeyOf(relation, row)
  const published = columns.filter((local) => relation.columns.some((column) => column.name === local.name))
  return {
    relation,
    scope: row.relkind === 'p' ? '' : 'ONLY ',
    keyNames,
    customKeys: keyColumns(relation, keyNames).flatMap(({ column, index }) => {
      const local = columns.find((one) => one.name === column.name)
      if (column.typeOid < builtinOids || local?.equals == null) return []
      return { index, name: local.name, type: local.type, equals: local.equals }
    }),
    identities: new Set(published.filter(({ attidentity }) => attidentity === 'a').map((column) => column.name)),
    stored: columns.filter(({ attgenerated }) => attgenerated === '').map((column) => column.name),
  }
}
