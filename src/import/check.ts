/**
 * Lists what would prevent an import or differ after it, each with its remedy.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { Connection } from './connection.ts'
import { awsExtensions, toolsMajor } from './dump.ts'
import { about, error, formatSize, warning, type Finding } from './finding.ts'
import { canReadPasswords } from './globals.ts'
import { describeLocale, readLocale } from './locale.ts'
import { connectSource, isEmpty, isUserSchema, lockImport, makePlan, namesOf, openMove, readPlan } from './plan.ts'
import type { ImportContext, Move, Plan, Selection } from './plan.ts'
import { checkSearchPaths } from './search-path.ts'
import { dumpedRelations, listTables } from './tables.ts'
import { runTrial } from './trial.ts'

const majorMin = 15
/** The cluster's limit (node/util/limits.ts). */
const subscriptionsMax = 16
/** The journal and the WAL of each node need space beside the data. */
const spaceFactor = 1.2

/** The server-wide settings that change the results of an application's statements. */
const visibleSettings = `'TimeZone', 'DateStyle', 'IntervalStyle', 'search_path', 'default_text_search_config', 'lc_monetary', 'lc_numeric',
  'lc_time', 'default_transaction_isolation', 'bytea_output', 'extra_float_digits', 'statement_timeout', 'lock_timeout',
  'idle_in_transaction_session_timeout', 'standard_conforming_strings', 'transform_null_equals', 'array_nulls'`

const when = (condition: boolean, finding: Finding): Finding[] => (condition ? [finding] : [])

interface SourceFacts {
  readonly major: number
  readonly walLevel: string
  readonly isStandby: boolean
  readonly freeSlots: number
  readonly freeSenders: number
}

/** Returns the problems that make the remaining checks pointless. */
async function checkPrerequisites(source: Connection, home: Connection, plan: Plan): Promise<Finding[]> {
  const [facts] = await source.query<SourceFacts>(
    `SELECT current_setting('server_version_num')::int / 10000 AS major, current_setting('wal_level') AS "walLevel", pg_is_in_recovery() AS "isStandby",
            current_setting('max_replication_slots')::int - (SELECT count(*)::int FROM pg_replication_slots) AS "freeSlots",
            current_setting('max_wal_senders')::int - (SELECT count(*)::int FROM pg_stat_replication) AS "freeSenders"`,
  )
  const { major = 0, walLevel, isStandby = false, freeSlots = 0, freeSenders = 0 } = facts ?? {}
  const [ownId] = await namesOf(home, 'SELECT system_identifier FROM pg_control_system()')
  const [used] = await namesOf(home, `SELECT count(*) FROM pg_subscription WHERE subname <> 'allwrite'`)
  const known = await namesOf(source, 'SELECT datname FROM pg_database')
  const needed = plan.databases.length + 1
  return [
    ...when(ownId === plan.systemId, error('the source is the cluster itself', 'Specify the URL of the old server.')),
    ...when(
      major < majorMin || major > toolsMajor,
      error(
        `the source runs PostgreSQL ${major}`,
        `Use a source of version ${majorMin} to ${toolsMajor}, or restore a dump.`,
      ),
    ),
    ...when(isStandby, error('the source is a standby', 'Specify the URL of the primary.')),
    ...when(
      walLevel !== 'logical',
      error(
        `the source has wal_level = ${walLevel}`,
        'Set wal_level to logical, or on RDS rds.logical_replication to 1, and restart the source.',
      ),
    ),
    ...when(
      Math.min(freeSlots, freeSenders) < needed,
      error(
        `the source needs ${needed} free replication slots and WAL senders`,
        'Raise max_replication_slots and max_wal_senders, or select fewer databases with --database.',
      ),
    ),
    ...when(
      Number(used) + plan.databases.length > subscriptionsMax,
      error(
        `a cluster can have only ${subscriptionsMax} subscriptions, and each database needs one`,
        'Import the databases in groups, with --database.',
      ),
    ),
    ...about(
      plan.databases.map((database) => database.source).filter((name) => !known.includes(name)),
      error('the source does not have these databases', 'Correct --database.'),
    ),
  ]
}

async function checkSettings(source: Connection, home: Connection): Promise<Finding[]> {
  type Row = { name: string; value: string }
  const sql = `SELECT name, reset_val AS value FROM pg_settings WHERE name IN (${visibleSettings})`
  const plain = (value = ''): string => value.replace(/^(?:Etc\/)?(?:UTC|GMT)$/, 'UTC').replace(/^C\.utf-?8$/i, 'C')
  const ours = new Map((await home.query<Row>(sql)).map(({ name, value }) => [name, plain(value)]))
  // The import copies the settings of roles and databases.
  const copied = await namesOf(
    source,
    `SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting s
     WHERE s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
       AND s.setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))`,
  )
  const differing = (await source.query<Row>(sql)).filter(
    ({ name, value }) => !copied.includes(name) && ours.get(name) !== plain(value),
  )
  return about(
    differing.map(({ name, value }) => `${name}='${value}'`),
    warning(
      'the source has other server settings than the cluster',
      'To keep them, use "allwrite config set" first. The import computes indexes and generated columns in the time zone of the cluster.',
    ),
  )
}

async function checkServer(
  context: ImportContext,
  source: Connection,
  home: Connection,
  plan: Plan,
): Promise<Finding[]> {
  const [bytes] = await namesOf(source, 'SELECT sum(pg_database_size(name)) FROM unnest($1::name[]) name', [
    plan.databases.map((one) => one.source),
  ])
  const neededBytes = Number(bytes) * context.disk.nodes * spaceFactor
  const logins = await namesOf(
    source,
    `SELECT rolname FROM pg_roles WHERE rolcanlogin AND rolname !~ '^(allwrite|allwrite_proxy|rds[a-z]*admin|rdstopmgr)$' ORDER BY 1`,
  )
  const [prepared] = await namesOf(source, `SELECT count(*) FROM pg_prepared_xacts`)
  return [
    ...when(
      neededBytes > context.disk.freeBytes,
      error(
        `the nodes on this machine need about ${formatSize(neededBytes)}, but ${formatSize(context.disk.freeBytes)} are free`,
        'Add disk space on every machine, or select fewer databases with --database.',
      ),
    ),
    ...about(
      logins.filter((name) => plan.keptRoles.includes(name)),
      warning(
        'these roles exist in the cluster, and keep its passwords and attributes',
        'If an application logs in as one of them, use ALTER ROLE or give it the new password.',
      ),
    ),
    ...about(
      (await canReadPasswords(source)) ? [] : logins.filter((name) => !plan.keptRoles.includes(name)),
      warning(
        'only a superuser can read the passwords of these roles',
        'Set them in the cluster with ALTER ROLE before the cutover.',
      ),
    ),
    ...when(
      prepared !== '0',
      warning(
        'the source has prepared transactions, which a cluster does not support',
        'Stop using two-phase commit before the cutover.',
      ),
    ),
    ...about(
      await namesOf(source, `SELECT datname FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'`),
      warning(
        'these databases allow no connections, and are not imported',
        'To import one, set its ALLOW_CONNECTIONS option.',
      ),
    ),
    ...(await checkSettings(source, home)),
  ]
}

const relationsWhere = (condition: string): string =>
  `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c ${dumpedRelations} AND ${condition} ORDER BY 1`

async function checkPrivileges({ source, plan }: Move): Promise<Finding[]> {
  const relations = (condition: string) =>
    namesOf(source, relationsWhere(condition), [plan.selection.excludedExtensions])
  const [mayCreate] = await namesOf(source, `SELECT has_database_privilege(current_database(), 'CREATE')`)
  const hidden = `SELECT DISTINCT 'large objects of ' || m.lomowner::regrole FROM pg_largeobject_metadata m WHERE NOT pg_has_role(m.lomowner, 'USAGE')`
  return [
    ...when(mayCreate !== 'true', error('the role may not create a publication', 'Grant it CREATE on the database.')),
    ...about(
      [
        ...(await relations(`c.relkind IN ('r', 'p', 'S') AND NOT (has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
                                AND (c.relkind <> 'r' OR x.oid IS NOT NULL OR pg_has_role(c.relowner, 'USAGE')))`)),
        ...(await namesOf(source, hidden)),
      ],
      error('the role must own and be able to read these objects', 'Grant it the roles of their owners.'),
    ),
    ...about(
      await relations(`c.relkind = 'r' AND row_security_active(c.oid)`),
      error(
        'row security hides rows of these tables',
        'Give the role BYPASSRLS, or use ALTER TABLE … NO FORCE ROW LEVEL SECURITY.',
      ),
    ),
  ]
}

/** Queries for objects that the import omits, changes or cannot move. */
const differences: readonly (readonly [sql: string, finding: Finding])[] = [
  [
    `SELECT extname FROM pg_extension WHERE extname ~ '^${awsExtensions}$'`,
    warning('these extensions exist only on AWS, and are omitted', 'Stop using them.'),
  ],
  [
    // An enum value's hash depends on its OID, so a row can belong to another partition in the cluster.
    `SELECT p.partrelid::regclass FROM pg_partitioned_table p WHERE p.partstrat = 'h'
        AND p.partclass::oid[] && ARRAY(SELECT oid FROM pg_opclass WHERE opcintype = 'anyenum'::regtype)`,
    error(
      'these tables are partitioned by the hash of an enum, which differs between servers',
      'Partition them by list or by another column, or move the database with pg_dump and pg_restore.',
    ),
  ],
  [
    `SELECT 'publication ' || pubname FROM pg_publication WHERE pubname <> 'allwrite'
     UNION ALL SELECT 'subscription ' || subname FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid WHERE datname = current_database() AND subname <> 'allwrite'
     UNION ALL SELECT 'slot ' || slot_name FROM pg_replication_slots WHERE database = current_database() AND slot_name !~ '^allwrite'`,
    warning('these replication objects are not copied', 'Create them in the cluster after the cutover.'),
  ],
  [
    `SELECT DISTINCT t.spcname FROM pg_class c JOIN pg_tablespace t ON t.oid = c.reltablespace WHERE t.spcname !~ '^pg_'`,
    warning(
      'the cluster does not have these tablespaces',
      'Their tables and indexes move to the default one, which needs space for them.',
    ),
  ],
  [
    `SELECT c.oid::regclass FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind = 'm' AND c.relispopulated AND ${isUserSchema}`,
    warning(
      'the cutover refreshes these materialized views',
      'If that would take too long, empty them on the source with REFRESH … WITH NO DATA.',
    ),
  ],
  [
    `SELECT format('%s on %s', usename, srvname) FROM pg_user_mappings WHERE umoptions IS NULL AND current_setting('is_superuser') = 'off'`,
    warning(
      'the role cannot read the options of these user mappings',
      'Set them in the cluster with ALTER USER MAPPING.',
    ),
  ],
]

async function checkContents(move: Move): Promise<Finding[]> {
  const tables = (await listTables(move)).filter(({ filter, publishable }) => filter === null && publishable !== 'all')
  const named = (isUnlogged: boolean): string[] =>
    tables.filter((table) => table.isUnlogged === isUnlogged).map(({ name, bytes }) => `${name} (${formatSize(bytes)})`)
  const findings = [
    ...about(
      named(true),
      warning(
        'these unlogged tables become logged, and the cutover copies them again if they differ',
        'To shorten the pause, use ALTER TABLE … SET LOGGED on the source.',
      ),
    ),
    ...about(
      named(false),
      warning(
        'these tables have no usable replica identity, so the cutover copies them again if they differ',
        'To shorten the pause, add a primary key or REPLICA IDENTITY FULL on the source.',
      ),
    ),
  ]
  for (const [sql, finding] of differences) findings.push(...about(await namesOf(move.source, sql), finding))
  return findings
}

/** The import copies `cron.job`, and the source runs those jobs until the cutover. */
async function checkJobs({ source, plan }: Move, home: Connection): Promise<Finding[]> {
  const extensions = await namesOf(source, 'SELECT extname FROM pg_extension WHERE extname <> ALL ($1)', [
    plan.selection.excludedExtensions,
  ])
  const [launches] = await namesOf(home, `SELECT current_setting('cron.launch_active_jobs')::boolean`)
  return when(
    extensions.includes('pg_cron') && launches === 'true',
    error(
      'the jobs of pg_cron would run on both the source and the cluster',
      'Use "allwrite config set" to turn cron.launch_active_jobs off until the cutover.',
    ),
  )
}

async function checkDatabase(move: Move, home: Connection): Promise<Finding[]> {
  const { context, database, plan } = move
  const theirs = await readLocale(move.source, database.source)
  const ours = database.isNew ? theirs : await readLocale(home, database.target)
  const otherName = `--database ${database.source}=NEW_NAME`
  const change = `its locale is ${describeLocale(theirs)}, but the existing database "${database.target}" has ${describeLocale(ours)}`
  const privileges = await checkPrivileges(move)
  return [
    ...when(
      !database.isNew && !(await isEmpty(context.cluster, database.target)),
      error(
        `the cluster's database "${database.target}" is not empty`,
        `Drop its contents, or choose another name with ${otherName}.`,
      ),
    ),
    ...when(
      describeLocale(theirs) !== describeLocale(ours),
      plan.selection.changeLocale
        ? warning(change, 'Text may sort and compare differently.')
        : error(
            change,
            `To keep the sort order, drop that database or use ${otherName}. To change it, specify --change-locale.`,
          ),
    ),
    ...privileges,
    ...(await checkJobs(move, home)),
    ...(await checkContents(move)),
    ...(await checkSearchPaths(move)),
    // pg_dump fails without the privileges.
    ...(privileges.length > 0 ? [] : await runTrial(move, home, ours)),
  ].map((finding) => ({ ...finding, message: `${database.source}: ${finding.message}` }))
}

export async function checkPlan(context: ImportContext, home: Connection, plan: Plan): Promise<Finding[]> {
  await using source = connectSource(context)
  const findings = await checkPrerequisites(source, home, plan)
  if (findings.length > 0) return findings
  findings.push(...(await checkServer(context, source, home, plan)))
  for (const database of plan.databases) {
    await using move = openMove(context, plan, database)
    move.report('checking')
    findings.push(...(await checkDatabase(move, home)))
  }
  return findings
}

export async function checkImport(context: ImportContext, selection: Selection): Promise<Finding[]> {
  await using home = await lockImport(context)
  if ((await readPlan(context, home)) !== undefined)
    throw new AllwriteError('configuration', 'the import has already begun', {
      hint: 'To check its progress and the schema, run the command without --check.',
    })
  return await checkPlan(context, home, await makePlan(context, home, selection))
}
