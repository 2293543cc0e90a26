/**
 * The logical replication from the source into the cluster: publications, a slot and a subscription (ADR 41).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import { quoteLiteral } from '../core/quote.ts'
import { connectionTo, formatConninfo, withoutLogging, type Connection } from './connection.ts'
import { readCopiedTables } from './copy.ts'
import { formatSize } from './finding.ts'
import { namesOf, type Move } from './plan.ts'
import { tablesQuery, type Table } from './tables.ts'

const pollMs = 100
const reportEveryMs = 5_000
/** A subscription retries every 5 s, and a node that cannot reach the source reports an error while another one works. */
const failingMsMax = 20_000

/** Returns the publication of all changes, and that of inserts only. */
export const publicationsOf = (name: string): string => `${name}, ${name}_inserts`

export const dropPublications = (side: Connection, name: string): Promise<unknown> =>
  side.query(`DROP PUBLICATION IF EXISTS ${publicationsOf(name)}`)

/**
 * Publishes the tables of either side, replacing any earlier publications of that name.
 * @param begin starts the transaction
 * @param unmatchable the tables whose rows the subscriber could not find for an update
 * @returns the tables
 */
export const publishTables = (
  move: Move,
  side: Connection,
  name: string,
  begin = 'BEGIN',
  unmatchable: readonly string[] = [],
): Promise<Table[]> =>
  side.use(async (client) => {
    // A cluster adjusts its replica identities to a new publication, so the tables are examined afterwards.
    await client.query(
      `${begin}; DROP PUBLICATION IF EXISTS ${publicationsOf(name)};
       CREATE PUBLICATION ${name}; CREATE PUBLICATION ${name}_inserts WITH (publish = 'insert, truncate')`,
    )
    const tables = (await client.query<Table>(tablesQuery(move))).rows.map((table): Table =>
      table.publishable === 'all' && unmatchable.includes(table.name)
        ? Object.assign(table, { publishable: table.hasUniqueIndex ? 'none' : 'inserts' } as const)
        : table,
    )
    for (const [publication, kind] of [
      [name, 'all'],
      [`${name}_inserts`, 'inserts'],
    ]) {
      const names = tables.filter(({ publishable }) => publishable === kind).map((table) => `ONLY ${table.name}`)
      if (names.length > 0) await client.query(`ALTER PUBLICATION ${publication} ADD TABLE ${names.join(', ')}`)
    }
    await client.query('COMMIT')
    return tables
  })

/** Creates a slot unless it exists. That waits for the server's open transactions. */
export const createSlot = (side: Connection, name: string): Promise<void> =>
  side.use(async (client) => {
    if ((await client.query('SELECT FROM pg_replication_slots WHERE slot_name = $1', [name])).rowCount === 0)
      await client.query(`SELECT pg_create_logical_replication_slot($1, 'pgoutput')`, [name])
  })

/** Drops a slot if it exists. Its consumer must have been told to stop. */
export async function dropSlot(side: Connection, name: string): Promise<void> {
  for (const started = performance.now(); ; await delay(pollMs)) {
    try {
      if ((await side.query('SELECT FROM pg_replication_slots WHERE slot_name = $1', [name])).length > 0)
        await side.query('SELECT pg_drop_replication_slot($1)', [name])
      return
    } catch (thrown) {
      if (AllwriteError.from(thrown).sqlState !== '55006' || performance.now() - started > failingMsMax) throw thrown
    }
  }
}

export const hasSubscription = async (side: Connection, name: string): Promise<boolean> =>
  (await side.query('SELECT FROM pg_subscription WHERE subname = $1', [name])).length > 0

/** Drops a subscription if it exists, without contacting its publisher. */
export async function dropSubscription(side: Connection, name: string): Promise<void> {
  if (!(await hasSubscription(side, name))) return
  await side.query(`ALTER SUBSCRIPTION ${name} DISABLE`)
  await side.query(`ALTER SUBSCRIPTION ${name} SET (slot_name = NONE)`)
  await side.query(`DROP SUBSCRIPTION IF EXISTS ${name}`)
}

/** Starts to apply the changes that each table's copy lacks. Like a restore, it runs the tables' code as a superuser. */
export async function subscribe(move: Move): Promise<void> {
  const { context, database, target } = move
  const conninfo = formatConninfo({ ...context.source.conninfo, database: database.source })
  await using unlogged = connectionTo(context.cluster, database.target)
  await unlogged.use(async (client) => {
    if ((await client.query('SELECT FROM pg_subscription WHERE subname = $1', [database.feed])).rowCount === 1) return
    await client.query(withoutLogging('SESSION'))
    await client.query(
      `CREATE SUBSCRIPTION ${database.feed} CONNECTION ${quoteLiteral(conninfo)} PUBLICATION ${publicationsOf(database.feed)}
         WITH (create_slot = false, enabled = false, run_as_owner = true)`,
    )
  })
  const copied = await readCopiedTables(move)
  await target.query(
    'SELECT count(allwrite.set_table_copied($1, copied, lsn)) FROM unnest($2::regclass[], $3::pg_lsn[]) t (copied, lsn)',
    [database.feed, [...copied.keys()], [...copied.values()]],
  )
  await target.query(`ALTER SUBSCRIPTION ${database.feed} ENABLE`)
}

interface Subscription {
  readonly enabled: boolean
  /** The end of the last transaction that changed a published table. */
  readonly applied_lsn: string
  readonly last_error: string | null
}

async function readSubscription({ target, database }: Move): Promise<Subscription> {
  const [found] = await target.query<Subscription>(
    'SELECT enabled, applied_lsn::text, last_error FROM allwrite.subscriptions WHERE name = $1',
    [database.feed],
  )
  if (found?.enabled === true) return found
  throw new AllwriteError('unavailable', `subscription "${database.feed}" is disabled or has been dropped`, {
    hint: 'Enable it, or remove the import with --abort and start it again.',
  })
}

/**
 * Returns the number of bytes between the slot's confirmed position and an LSN.
 * @throws AllwriteError if the slot no longer has all changes
 */
export async function slotLag({ source, database }: Move, lsn = '0/0'): Promise<number> {
  const [lag] = await namesOf(
    source,
    `SELECT $2::pg_lsn - confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = $1 AND wal_status IS DISTINCT FROM 'lost'`,
    [database.feed, lsn],
  )
  if (lag !== undefined) return Number(lag)
  throw new AllwriteError('unavailable', `the source has lost the replication slot "${database.feed}"`, {
    detail: 'A failover of the source drops it, and so does exceeding max_slot_wal_keep_size.',
    hint: 'Remove the import with --abort, and start it again.',
  })
}

/** Returns an LSN that follows all commits so far, and that the slot will reach without further writes. */
const markEnd = ({ source }: Move): Promise<string> =>
  source.use(async (client) => {
    const isCluster =
      (await client.query(`SELECT WHERE to_regclass('allwrite.subscriptions') IS NOT NULL`)).rowCount === 1
    // A slot sends only flushed WAL. This commit flushes that of earlier asynchronous commits.
    await client.query(isCluster ? 'BEGIN' : 'BEGIN; SET LOCAL synchronous_commit = local')
    const { rows } = await client.query<{ lsn: string }>(
      `SELECT ${isCluster ? 'pg_current_wal_lsn()' : `pg_logical_emit_message(true, 'allwrite_import', '')`}::text AS lsn`,
    )
    await client.query('COMMIT')
    return rows[0]?.lsn ?? ''
  })

/**
 * Waits until the cluster has every transaction that the source has committed so far.
 * @returns the end of the last transaction that changed a published table
 * @throws AllwriteError if the subscription keeps failing
 */
export async function catchUp(move: Move): Promise<string> {
  const end = await markEnd(move)
  let [lastLag, advancedMs, reportedMs] = [Infinity, performance.now(), performance.now()]
  for (; ; await delay(pollMs)) {
    const lag = await slotLag(move, end)
    const { applied_lsn: applied, last_error: failure } = await readSubscription(move)
    if (lag <= 0) return applied
    if (lag < lastLag || failure === null) [lastLag, advancedMs] = [lag, performance.now()]
    if (performance.now() - advancedMs > failingMsMax)
      throw new AllwriteError('postgres', `subscription "${move.database.feed}" keeps failing: ${failure}`, {
        hint: 'Remove the cause, and repeat the command.',
      })
    if (performance.now() - reportedMs < reportEveryMs) continue
    reportedMs = performance.now()
    move.report(`applying changes, ${formatSize(lag)} of WAL left`)
  }
}

/** Drops the subscription, and then the slot and the publications on the source. */
export async function removeFeed(move: Move): Promise<void> {
  await dropSubscription(move.target, move.database.feed)
  await dropSlot(move.source, move.database.feed)
  await dropPublications(move.source, move.database.feed)
}
