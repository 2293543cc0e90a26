/**
 * Decides what an import moves. The plan is stored in the ledger of the cluster's database `postgres`, so a cluster has
 * one import at a time.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import { connectionTo, openClient, type Connection, type Server } from './connection.ts'
import { ledgerSchema, readEntry } from './ledger.ts'

export const homeDatabase = 'postgres'

export interface ImportContext {
  readonly source: Server
  readonly cluster: Server
  /** The directory of pg_dump and pg_restore. */
  readonly tools: string
  /** The number of tables to copy, index or compare at once. */
  readonly jobs: number
  /** The free space of this machine's data directory, and the number of nodes that share it. */
  readonly disk: { readonly freeBytes: number; readonly nodes: number }
  readonly report: (text: string) => void
}

/** The user's choices, which take effect when an import begins. */
export interface Selection {
  /** `NAME` or `NAME=NEW_NAME`. An empty list selects all databases. */
  readonly databases: readonly string[]
  readonly excludedExtensions: readonly string[]
  /** Allows importing into an existing database whose locale or encoding differs from the source's. */
  readonly changeLocale: boolean
}

export interface PlannedDatabase {
  readonly source: string
  readonly target: string
  /** True if the import creates the database. */
  readonly isNew: boolean
  /** The name of its subscription, and of its slot and publication on the source. */
  readonly feed: string
}

export interface Plan {
  readonly systemId: string
  readonly selection: Selection
  readonly databases: readonly PlannedDatabase[]
  /** The roles that the cluster had before the import. */
  readonly keptRoles: readonly string[]
}

/** The connections to one database on both sides. */
export interface Move extends AsyncDisposable {
  readonly context: ImportContext
  readonly plan: Plan
  readonly database: PlannedDatabase
  readonly source: Connection
  readonly target: Connection
  readonly report: (text: string) => void
}

export function openMove(context: ImportContext, plan: Plan, database: PlannedDatabase): Move {
  const source = connectionTo(context.source, database.source)
  const target = connectionTo(context.cluster, database.target)
  return {
    context,
    plan,
    database,
    source,
    target,
    report: (text) => context.report(`${database.source}: ${text}`),
    async [Symbol.asyncDispose]() {
      await Promise.all([source[Symbol.asyncDispose](), target[Symbol.asyncDispose]()])
    },
  }
}

/** Connects to the database that the user's URL names. */
export const connectSource = ({ source }: ImportContext): Connection => connectionTo(source, source.conninfo.database)

/** A condition that the namespace `n` holds users' objects. */
export const isUserSchema = `n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'allwrite', '${ledgerSchema}')`

/** Returns a condition that an object does not belong to an extension. */
export const isOutsideExtensions = (catalog: string, oid: string): string =>
  `NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = '${catalog}'::regclass AND e.objid = ${oid} AND e.deptype = 'e')`

/** Returns true if a database has no relations, functions or large objects of its own. */
export async function isEmpty(server: Server, database: string): Promise<boolean> {
  await using connection = connectionTo(server, database)
  const found = await connection.query(
    `SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
      WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S', 'f') AND ${isUserSchema} AND ${isOutsideExtensions('pg_class', 'c.oid')}
     UNION ALL SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
      WHERE ${isUserSchema} AND ${isOutsideExtensions('pg_proc', 'p.oid')}
     UNION ALL SELECT FROM pg_largeobject_metadata LIMIT 1`,
  )
  return found.length === 0
}

/** Returns the first column of each row. */
export const namesOf = async (from: Connection, sql: string, values?: readonly unknown[]): Promise<string[]> =>
  (await from.query(sql, values)).map((row) => String(Object.values(row)[0]))

/** Returns the source's databases that an import moves by default. They include `postgres` only if it is in use. */
export async function listDatabases(context: ImportContext): Promise<string[]> {
  await using source = connectSource(context)
  const names = await namesOf(
    source,
    `SELECT datname FROM pg_database WHERE datallowconn AND datname NOT IN ('template0', 'template1', 'rdsadmin') ORDER BY 1`,
  )
  if (!names.includes(homeDatabase) || !(await isEmpty(context.source, homeDatabase))) return names
  // By default, pg_cron keeps the jobs of all databases there.
  await using home = connectionTo(context.source, homeDatabase)
  const hasJobs = (await home.query(`SELECT FROM pg_extension WHERE extname = 'pg_cron'`)).length > 0
  return names.filter((name) => name !== homeDatabase || hasJobs)
}

/**
 * Returns the source's system identifier. This is the first contact with the source, so it is not retried.
 * @throws AllwriteError if the source is unreachable, or the role may not replicate
 */
export async function identifySource({ source }: ImportContext): Promise<string> {
  const client = await openClient(source, source.conninfo.database, true).catch((thrown: unknown) => {
    const { message, detail, sqlState } = AllwriteError.from(thrown)
    const hints: Readonly<Record<string, string>> = {
      '42501': 'Give the role the REPLICATION attribute, or on RDS grant it rds_replication.',
      '08001': 'Set PGPASSWORD to the password of the source.',
    }
    throw new AllwriteError(
      'unavailable',
      `could not connect to ${message.startsWith(source.label) ? '' : 'the source: '}${message}`,
      {
        sqlState,
        detail,
        hint: hints[sqlState],
      },
    )
  })
  try {
    return (await client.query<{ systemid: string }>('IDENTIFY_SYSTEM')).rows[0]?.systemid ?? ''
  } finally {
    await client.end()
  }
}

export async function makePlan(context: ImportContext, home: Connection, selection: Selection): Promise<Plan> {
  const systemId = await identifySource(context)
  const wanted = selection.databases.map((word) => /^([^]+)=([^=]+)$/.exec(word)?.slice(1) ?? [word])
  const names = wanted.length > 0 ? wanted : (await listDatabases(context)).map((name) => [name])
  const existing = await namesOf(home, 'SELECT datname FROM pg_database')
  const id = randomBytes(4).toString('hex')
  const databases = names.map(([source = '', target = source], i) => ({
    source,
    target,
    isNew: !existing.includes(target),
    feed: `allwrite_import_${id}_${i + 1}`,
  }))
  if (databases.length === 0) throw new AllwriteError('configuration', 'the source has no database with any contents')
  for (const side of ['source', 'target'] as const)
    if (new Set(databases.map((database) => database[side])).size < databases.length)
      throw new AllwriteError('configuration', '--database names the same database twice')
  return { systemId, selection, databases, keptRoles: await namesOf(home, 'SELECT rolname FROM pg_roles') }
}

/**
 * Returns the plan of the import that has begun, if there is one.
 * @throws AllwriteError if that import has another source
 */
export async function readPlan(context: ImportContext, home: Connection): Promise<Plan | undefined> {
  const plan = await readEntry<Plan>(home, 'plan')
  if (plan === undefined || plan.systemId === (await identifySource(context))) return plan
  throw new AllwriteError('configuration', 'the cluster is importing from another source', {
    hint: 'Finish that import with --cutover, or remove it with --abort.',
  })
}

/** The key of the advisory lock that the running command holds. It is "awimport" in ASCII. */
const lockKey = 0x6177696d706f7274n
/** The lock of a killed command is released only when the cluster notices that its connection has ended. */
const lockAttemptsMax = 20

/**
 * Admits one command at a time, on all machines.
 * @returns a connection to the cluster's database `postgres`. Disposing of it releases the lock.
 */
export async function lockImport({ cluster }: ImportContext): Promise<Connection> {
  // An error closes a connection, so the lock needs its own.
  const [holder, home] = [connectionTo(cluster, homeDatabase), connectionTo(cluster, homeDatabase)]
  const close = async (): Promise<void> => {
    await home[Symbol.asyncDispose]()
    await holder[Symbol.asyncDispose]()
  }
  for (let attempt = 1; attempt <= lockAttemptsMax; attempt++) {
    const [isLocked] = await namesOf(holder, `SELECT pg_try_advisory_lock(${lockKey})`)
    if (isLocked === 'true') return { ...home, [Symbol.asyncDispose]: close }
    await delay(250)
  }
  await close()
  throw new AllwriteError('unavailable', 'another "allwrite import" is running on this cluster')
}
