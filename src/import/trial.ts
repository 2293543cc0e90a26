/**
 * Finds what the cluster rejects by trying it. It restores the schema into a temporary database with the source's
 * locale, and sets the roles' properties in a transaction that it rolls back.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { quoteLiteral } from '../core/quote.ts'
import { batchesOf, connectionTo, withoutLogging, type Connection } from './connection.ts'
import { dumpSchema, type DumpedObject } from './dump.ts'
import { about, error, warning, type Finding } from './finding.ts'
import { readProperties } from './globals.ts'
import { withoutTriggers } from './ledger.ts'
import { createDatabase, describeLocale, dropDatabase, type Locale } from './locale.ts'
import { isOutsideExtensions, namesOf, type Move } from './plan.ts'
import { isRefresh, objectsPerTransaction } from './schema.ts'

const trialDatabase = 'allwrite_import_check'

const failureOf = (work: Promise<unknown>): Promise<AllwriteError | undefined> =>
  work.then(
    () => undefined,
    (thrown: unknown) => {
      if (!(thrown instanceof AllwriteError) || /^(?:08|57P)/.test(thrown.sqlState)) throw thrown
      return thrown
    },
  )

const reasonOf = ({ message }: { readonly message: string }): string => message.replace(/^the cluster: /, '')

const remedyFor = ({ title }: DumpedObject, { hint }: AllwriteError): string =>
  title.startsWith('EXTENSION ')
    ? 'Install the extension on every machine, or leave it out with --exclude-extension.'
    : (hint ?? 'Change or drop the object on the source.')

async function trySchema(move: Move, trial: Connection): Promise<Finding[]> {
  const dump = await dumpSchema(move)
  const findings: Finding[] = []
  // pg_cron can be created only in the database that this setting names.
  const asTarget = `SELECT set_config('cron.database_name', current_database(), true)
    WHERE current_setting('cron.database_name') = ${quoteLiteral(move.database.target)}`
  const attempt = async (objects: readonly DumpedObject[]): Promise<AllwriteError | undefined> => {
    const sql = await dump.sqlOf(objects, ['--no-owner', '--no-privileges'])
    return failureOf(trial.use((client) => client.query(`${withoutTriggers}; ${asTarget}; ${sql}`)))
  }
  // Policies and user mappings name roles, which do not exist yet.
  const objects = [...dump.preData, ...dump.postData].filter(
    (object) => !isRefresh(object) && !/^(?:POLICY|USER MAPPING) /.test(object.title),
  )
  for (const batch of batchesOf(objects, objectsPerTransaction)) {
    if ((await attempt(batch)) === undefined) continue
    for (const object of batch) {
      const failure = await attempt([object])
      // An object that depends on a rejected one fails because that does not exist.
      if (failure === undefined || (findings.length > 0 && /^(?:42P01|42704|42883|3F000)/.test(failure.sqlState)))
        continue
      findings.push(error(`the cluster rejects ${object.title}: ${reasonOf(failure)}`, remedyFor(object, failure)))
    }
  }
  return findings
}

async function tryProperties(move: Move, home: Connection): Promise<Finding[]> {
  const properties = await readProperties(move.source, move.plan, { [move.database.source]: trialDatabase })
  return home.use(async (client) => {
    const findings: Finding[] = []
    await client.query(`BEGIN; ${withoutLogging('LOCAL')}`)
    for (const { sql, title } of properties.filter((property) => property.rank === 0 || property.title !== null)) {
      await client.query('SAVEPOINT trial')
      try {
        await client.query(sql)
      } catch (thrown) {
        // This fails too if the connection is lost.
        await client.query('ROLLBACK TO trial')
        const { message, hint } = thrown as Error & { hint?: string }
        const subject = (title ?? sql).replace(trialDatabase, move.database.source)
        findings.push(error(`the cluster rejects ${subject}: ${message}`, hint ?? 'Change or reset it on the source.'))
      }
      await client.query('RELEASE trial')
    }
    await client.query('ROLLBACK')
    return findings
  })
}

/** Lists the default collation, and those that columns, domains and indexes use, with their libraries' versions. */
const collationsSql = `
SELECT 'default' AS name, pg_database_collation_actual_version(oid) AS version FROM pg_database WHERE datname = current_database()
UNION ALL SELECT c.oid::regcollation::text, pg_collation_actual_version(c.oid) FROM pg_collation c WHERE c.collprovider <> 'd' AND c.oid IN (
  SELECT attcollation FROM pg_attribute UNION SELECT typcollation FROM pg_type UNION SELECT unnest(indcollation::oid[]) FROM pg_index)`

async function compareCollations(source: Connection, trial: Connection): Promise<Finding[]> {
  type Row = { name: string; version: string | null }
  const ours = new Map((await trial.query<Row>(collationsSql)).map(({ name, version }) => [name, version]))
  const changed = (await source.query<Row>(collationsSql))
    .filter(({ name, version }) => version !== null && (ours.get(name) ?? version) !== version)
    .map(({ name, version }) => `${name} (${version} to ${ours.get(name)})`)
  return about(
    changed,
    warning(
      'the versions of these collations change, so some strings may sort differently',
      'The import builds new indexes. To keep the exact order, run the cluster with the same version of ICU or glibc.',
    ),
  )
}

/** Lists the built-in functions, and those of extensions, whose privileges pg_dump would restore. */
const grantedSql = `SELECT p.oid::regprocedure FROM pg_proc p LEFT JOIN pg_init_privs i ON i.classoid = 'pg_proc'::regclass AND i.objoid = p.oid,
       coalesce(i.initprivs, acldefault('f', p.proowner)) initial
 WHERE NOT (p.proacl @> initial AND p.proacl <@ initial)
   AND (p.pronamespace = 'pg_catalog'::regnamespace OR NOT ${isOutsideExtensions('pg_proc', 'p.oid')}
        AND p.oid NOT IN (SELECT e.objid FROM pg_depend e JOIN pg_extension x ON x.oid = e.refobjid WHERE x.extname = ANY ($1) OR x.extname = 'pg_cron'))`

async function findStaleGrants({ source, plan }: Move, trial: Connection): Promise<Finding[]> {
  const granted = await namesOf(source, grantedSql, [plan.selection.excludedExtensions])
  return about(
    await namesOf(trial, 'SELECT name FROM unnest($1::text[]) name WHERE to_regprocedure(name) IS NULL', [granted]),
    error(
      'the source has privileges on these functions, which the cluster has with other arguments or not at all',
      'Revoke them on the source, and grant them in the cluster after the cutover.',
    ),
  )
}

export async function runTrial(move: Move, home: Connection, locale: Locale): Promise<Finding[]> {
  // A killed check leaves the database behind.
  await dropDatabase(home, trialDatabase)
  const failure = await failureOf(createDatabase(home, trialDatabase, locale))
  if (failure !== undefined) {
    const remedy = `${locale.encoding === 'UTF8' ? 'Install the locale on every machine, or create' : 'Create'} the database in the cluster with another locale and specify --change-locale.`
    return [
      error(
        `the cluster cannot create a database with the locale ${describeLocale(locale)}: ${reasonOf(failure)}`,
        remedy,
      ),
    ]
  }
  try {
    await using trial = connectionTo(move.context.cluster, trialDatabase)
    return [
      ...(await tryProperties(move, home)),
      ...(await trySchema(move, trial)),
      ...(await findStaleGrants(move, trial)),
      ...(await compareCollations(move.source, trial)),
    ]
  } finally {
    await dropDatabase(home, trialDatabase)
  }
}
