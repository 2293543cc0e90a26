/**
 * Copies the roles, and the owners, privileges and settings of the databases. pg_dumpall's script can run only once, and
 * would change the cluster's own roles. This module therefore derives one statement for each property, with its inverse.
 * The ledger lists the applied statements, so that the cutover can apply the changes made since.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { AllwriteError } from '../core/errors.ts'
import { batchesOf, withoutLogging, type Connection } from './connection.ts'
import { ledger, readEntries } from './ledger.ts'
import { connectSource, namesOf, type ImportContext, type Plan } from './plan.ts'

const prefix = 'global '
const statementsPerTransaction = 200

export interface Property {
  /** Statements are applied in ascending order of this, and undone in descending order. */
  readonly rank: number
  /** May contain a password verifier. */
  readonly sql: string
  readonly undo: string
  /** Describes a setting or password, which the cluster could reject. Null for other properties. */
  readonly title: string | null
}

/** The roles through which AWS operates RDS. They are created without attributes, because objects can refer to them. */
const awsRoles = `'^(rds[a-z]*admin|rdstopmgr)$'`

/** $1 maps the databases to their names in the cluster, and $2 lists the roles that the cluster keeps. */
const propertiesSql = (authid: string): string => `
WITH db AS (SELECT d.*, quote_ident($1::jsonb ->> d.datname) AS name FROM pg_database d WHERE $1::jsonb ? d.datname),
created AS (SELECT r.*, quote_ident(r.rolname) AS name FROM ${authid} r WHERE r.rolname <> ALL ($2::name[]) AND r.rolname !~ '^pg_'),
own AS (SELECT * FROM created WHERE rolname !~ ${awsRoles}),
granted AS (
  SELECT a.*, 'DATABASE ' || db.name AS object FROM db, aclexplode(db.datacl) a WHERE a.grantee NOT IN (0, db.datdba)
  UNION ALL SELECT a.*, 'DATABASE ' || db.name FROM db, aclexplode(db.datacl) a WHERE a.grantee = 0 AND a.privilege_type = 'CREATE'
  UNION ALL SELECT a.*, format('PARAMETER %I', p.parname) FROM pg_parameter_acl p, aclexplode(p.paracl) a WHERE a.grantee IN (SELECT oid FROM own)),
setting AS (
  SELECT CASE WHEN s.setrole <> 0 THEN concat('ROLE ', s.setrole::regrole, ' IN DATABASE ' || db.name) ELSE coalesce('DATABASE ' || db.name, 'ROLE ALL') END AS object,
         split_part(pair, '=', 1) AS name, substr(pair, strpos(pair, '=') + 1) AS value
    FROM pg_db_role_setting s LEFT JOIN db ON db.oid = s.setdatabase, unnest(s.setconfig) pair
   WHERE (s.setdatabase = 0 OR db.oid IS NOT NULL)
     AND (s.setrole = 0 OR s.setrole IN (SELECT oid FROM own)
          OR s.setrole::regrole::text = 'postgres' OR db.oid IS NOT NULL AND s.setrole::regrole::text !~ '^(allwrite|rds)'))
SELECT 0 AS rank, 'CREATE ROLE ' || name AS sql, 'DROP ROLE ' || name AS undo, NULL AS title FROM created
UNION ALL SELECT 1, format('ALTER ROLE %s %s', name, word), format('ALTER ROLE %s %s', name, inverse), NULL FROM own, LATERAL (VALUES
    (rolsuper, 'SUPERUSER', 'NOSUPERUSER'), (NOT rolinherit, 'NOINHERIT', 'INHERIT'), (rolcreaterole, 'CREATEROLE', 'NOCREATEROLE'),
    (rolcreatedb, 'CREATEDB', 'NOCREATEDB'), (rolcanlogin, 'LOGIN', 'NOLOGIN'), (rolbypassrls, 'BYPASSRLS', 'NOBYPASSRLS'),
    (rolreplication OR EXISTS (SELECT FROM pg_auth_members m WHERE m.member = own.oid AND m.roleid = to_regrole('rds_replication')),
     'REPLICATION', 'NOREPLICATION'),
    (rolconnlimit <> -1, 'CONNECTION LIMIT ' || rolconnlimit, 'CONNECTION LIMIT -1'),
    (true, 'VALID UNTIL ' || quote_literal(rolvaliduntil), 'VALID UNTIL ''infinity''')) attribute (has, word, inverse)
  WHERE has AND word IS NOT NULL
UNION ALL SELECT 1, format('ALTER ROLE %s PASSWORD %L', name, rolpassword), format('ALTER ROLE %s PASSWORD NULL', name), 'the password of role ' || name
  FROM own WHERE rolpassword <> '********'
UNION ALL SELECT 1, format('COMMENT ON %s IS %L', object, text), format('COMMENT ON %s IS NULL', object), NULL FROM (
    SELECT 'ROLE ' || name, shobj_description(oid, 'pg_authid') FROM own
    UNION ALL SELECT 'DATABASE ' || name, shobj_description(oid, 'pg_database') FROM db) comment (object, text) WHERE text IS NOT NULL
UNION ALL SELECT 2, format('GRANT %s TO %s WITH ADMIN %s, INHERIT %s, SET %s', m.roleid::regrole, m.member::regrole, bool_or(m.admin_option)::text,
                           bool_or(coalesce((to_jsonb(m) ->> 'inherit_option')::bool, r.rolinherit))::text,
                           bool_or(coalesce((to_jsonb(m) ->> 'set_option')::bool, true))::text),
                 format('REVOKE %s FROM %s', m.roleid::regrole, m.member::regrole), NULL
  FROM pg_auth_members m JOIN pg_roles r ON r.oid = m.member
 WHERE m.member IN (SELECT oid FROM own) OR m.roleid IN (SELECT oid FROM own) AND r.rolname !~ '^(postgres|allwrite)$' GROUP BY m.roleid, m.member
UNION ALL SELECT 2, format('ALTER DATABASE %s OWNER TO %s', name, datdba::regrole), format('ALTER DATABASE %s OWNER TO postgres', name), NULL
  FROM db WHERE datdba::regrole::text <> 'allwrite' AND name <> 'postgres'
UNION ALL SELECT 2, format('ALTER DATABASE %s CONNECTION LIMIT %s', name, datconnlimit), format('ALTER DATABASE %s CONNECTION LIMIT -1', name), NULL
  FROM db WHERE datconnlimit >= 0
UNION ALL SELECT 3, format('REVOKE %s ON DATABASE %s FROM PUBLIC', word, name), format('GRANT %s ON DATABASE %s TO PUBLIC', word, name), NULL
  FROM db, unnest(ARRAY['CONNECT', 'TEMPORARY']) word
 WHERE datacl IS NOT NULL AND NOT EXISTS (SELECT FROM aclexplode(datacl) a WHERE a.grantee = 0 AND a.privilege_type = word)
UNION ALL SELECT 3, format('GRANT %s ON %s TO %s%s', privilege_type, object, name, CASE WHEN bool_or(is_grantable) THEN ' WITH GRANT OPTION' END),
                 format('REVOKE %s ON %s FROM %s', privilege_type, object, name), NULL
  FROM granted, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') name GROUP BY privilege_type, object, name
UNION ALL SELECT 3, format('ALTER %s SET %I TO %s', object, name, CASE
      -- The elements of these lists are stored as quoted identifiers (GUC_LIST_QUOTE).
      WHEN name IN ('search_path', 'temp_tablespaces', 'session_preload_libraries', 'local_preload_libraries') AND value <> ''
      THEN (SELECT string_agg(quote_literal(coalesce(replace(m[1], '""', '"'), m[2])), ', ') FROM regexp_matches(value, '"((?:[^"]|"")*)"|([^,\\s]+)', 'g') m)
      ELSE quote_literal(value) END),
    format('ALTER %s RESET %I', object, name), format('the setting %s of %s', name, object)
  FROM setting WHERE name NOT IN ('default_tablespace', 'temp_tablespaces')
ORDER BY 1`

/** Returns true if the source's role may read password verifiers. */
export const canReadPasswords = async (source: Connection): Promise<boolean> =>
  (await namesOf(source, `SELECT has_table_privilege('pg_authid', 'SELECT')`))[0] === 'true'

/** @param names maps the source's databases to the names that the statements use */
export async function readProperties(
  source: Connection,
  plan: Plan,
  names: Readonly<Record<string, string>>,
): Promise<Property[]> {
  const authid = (await canReadPasswords(source)) ? 'pg_authid' : 'pg_roles'
  return source.query<Property>(propertiesSql(authid), [names, plan.keptRoles])
}

type Applied = Pick<Property, 'rank' | 'undo'>

const keyOf = ({ sql }: Property): string => createHash('sha256').update(sql).digest('base64')

/** A statement, and the change of the ledger that must affect one row for the statement to run. */
interface Step {
  readonly sql: string
  readonly text: string
  readonly values: string[]
}

const undoSteps = (applied: readonly (readonly [string, Applied])[]): Step[] =>
  applied
    .toSorted(([, one], [, other]) => other.rank - one.rank)
    .map(([key, { undo }]) => ({ sql: undo, text: `DELETE FROM ${ledger} WHERE key = $1`, values: [prefix + key] }))

const applyStep = (property: Property): Step => ({
  sql: property.sql,
  text: `INSERT INTO ${ledger} VALUES ($1, $2) ON CONFLICT DO NOTHING`,
  values: [prefix + keyOf(property), JSON.stringify({ rank: property.rank, undo: property.undo })],
})

async function runSteps(home: Connection, steps: readonly Step[]): Promise<void> {
  for (const batch of batchesOf(steps, statementsPerTransaction)) {
    await home.use(async (client) => {
      await client.query(`BEGIN; ${withoutLogging('LOCAL')}`)
      for (const { sql, text, values } of batch)
        if ((await client.query(text, values)).rowCount === 1) await client.query(sql)
      await client.query('COMMIT')
    })
  }
}

/** Undoes the properties that the source no longer has, and applies its new ones. Returns a description of each change. */
export async function syncGlobals(context: ImportContext, home: Connection, plan: Plan): Promise<string[]> {
  await using source = connectSource(context)
  const names = Object.fromEntries(plan.databases.map((database) => [database.source, database.target]))
  const wanted = await readProperties(source, plan, names)
  const applied = await readEntries<Applied>(home, prefix)
  const keys = new Set(wanted.map(keyOf))
  const undone = undoSteps([...applied].filter(([key]) => !keys.has(key)))
  const added = wanted.filter((property) => !applied.has(keyOf(property)))
  await runSteps(home, [...undone, ...added.map(applyStep)])
  const isReplaced = ({ sql }: Step): boolean => added.some(({ undo }) => undo === sql)
  return [
    ...undone.filter((step) => !isReplaced(step)).map(({ sql }) => sql),
    ...added.map(({ title, sql }) => title ?? sql),
  ]
}

/** Undoes the applied properties of the roles and databases that still exist. Returns the statements that other objects prevent. */
export async function undoGlobals(home: Connection): Promise<string[]> {
  const prevented: string[] = []
  for (const { sql } of undoSteps([...(await readEntries<Applied>(home, prefix))])) {
    await home.query(sql).catch((thrown: unknown) => {
      const { sqlState } = AllwriteError.from(thrown)
      if (sqlState === '2BP01') prevented.push(sql)
      else if (sqlState !== '3D000' && sqlState !== '42704') throw thrown
    })
  }
  return prevented
}
