/**
 * Ends an import after the application has stopped. Until the ledger has the entry `cutover`, a failure leaves the
 * import following the source. After that, a repeated cutover only finishes the clean-up.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { Connection } from './connection.ts'
import { copyTables, exportSnapshot } from './copy.ts'
import { catchUp, removeFeed } from './feed.ts'
import { about, formatFinding, formatList, warning } from './finding.ts'
import { syncGlobals } from './globals.ts'
import { syncLargeObjects } from './large-objects.ts'
import { addEntry, dropLedger, readEntry } from './ledger.ts'
import { homeDatabase, listDatabases, lockImport, namesOf, openMove, readPlan } from './plan.ts'
import type { ImportContext, Move } from './plan.ts'
import { checkingSchema } from './run.ts'
import { dumpUnchangedSchema, refreshViews, restoreConstraints } from './schema.ts'
import { copySequences } from './sequences.ts'
import { findDifferingTables, listTables, type Table } from './tables.ts'
import { enableWayBack, prepareWayBack, removeWayBack, requireWayBack, type Address } from './way-back.ts'

export interface CutoverOptions {
  /** Whether to compare the tables that the subscription follows. The others are always compared. */
  readonly checksums: boolean
  /** The address at which the source reaches the cluster, if the source is to subscribe to it. */
  readonly wayBack: Address | undefined
}

const stillWriting = ({ database }: Move, detail: string): AllwriteError =>
  new AllwriteError('unavailable', `database "${database.source}" is still being written on the source`, {
    detail,
    hint: 'Stop the application, and repeat the command. The cluster keeps following the source.',
  })

/** Every role can see a session's transaction ID, but only some can see its type. Autovacuum's sessions have no user. */
const otherSessions = `FROM pg_stat_activity WHERE datname = current_database() AND usename IS NOT NULL AND pid <> pg_backend_pid()
  AND application_name <> 'allwrite import' AND coalesce(backend_type, 'client backend') = 'client backend'`

/** Returns the position of the last change after the cluster has applied it. */
async function awaitLastChange(move: Move): Promise<string> {
  const open = await namesOf(
    move.source,
    `SELECT concat('session ', pid, ' of role ', usename) ${otherSessions} AND backend_xid IS NOT NULL
     UNION ALL SELECT format('prepared transaction %L', gid) FROM pg_prepared_xacts WHERE database = current_database()`,
  )
  if (open.length > 0) throw stillWriting(move, `Uncommitted changes: ${formatList(open)}.`)
  return catchUp(move)
}

async function requireNoChange(move: Move, last: string): Promise<void> {
  if ((await awaitLastChange(move)) !== last)
    throw stillWriting(move, 'A transaction has committed during the cutover.')
}

/** Copies the tables that differ, and returns those that still differ afterwards. */
async function recopy(move: Move, tables: readonly Table[]): Promise<Table[]> {
  const outdated = await findDifferingTables(move, tables)
  if (outdated.length === 0) return []
  await using snapshot = await exportSnapshot(move, false)
  await copyTables(move, snapshot, outdated)
  return await findDifferingTables(move, outdated)
}

/** Makes the database equal to the source's, and returns the position of the last change. */
async function complete(move: Move, { checksums }: CutoverOptions): Promise<string> {
  const dump = await dumpUnchangedSchema(move)
  const last = await checkingSchema(move, awaitLastChange(move))
  const tables = await listTables(move)
  const followed = tables.filter(({ isFollowed }) => isFollowed)
  const others = tables.filter(({ isFollowed }) => !isFollowed)
  // If the application is still running, fail before the slow steps.
  await requireNoChange(move, last)
  const unsettled = await recopy(move, others)
  if (checksums) move.report(`comparing checksums (${tables.length} tables)`)
  const differing = [...unsettled, ...(checksums ? await findDifferingTables(move, followed) : [])]
  if (differing.length > 0) {
    await requireNoChange(move, last)
    throw new AllwriteError('internal', `database "${move.database.source}" differs from the source`, {
      detail: `Tables: ${formatList(differing.map(({ name }) => name))}.`,
      hint: 'If a client has written to the cluster, or a command has rewritten a table on the source, remove the import with --abort and start it again.',
    })
  }
  if (checksums) move.report('the checksums match')
  if ((await syncLargeObjects(move)) > 0 && (await syncLargeObjects(move)) > 0)
    throw stillWriting(move, 'Its large objects have changed during the cutover.')
  await restoreConstraints(move, dump, [])
  await refreshViews(move, dump)
  await copySequences(move)
  return last
}

async function warnOfLeftovers(context: ImportContext, moves: readonly Move[]): Promise<void> {
  const clients: string[] = []
  for (const { source } of moves)
    clients.push(
      ...(await namesOf(
        source,
        `SELECT DISTINCT concat(usename, ' in ', datname, ' from ' || host(client_addr)) ${otherSessions}`,
      )),
    )
  const others = (await listDatabases(context)).filter(
    (name) => !moves.some(({ database }) => database.source === name),
  )
  const findings = [
    ...about(
      clients,
      warning('clients are still connected to the source', 'Their later writes will not reach the cluster.'),
    ),
    ...about(
      others,
      warning('these databases have not been imported', 'To move them, start another import with --database.'),
    ),
  ]
  for (const finding of findings) context.report(formatFinding(finding))
}

async function verify(
  context: ImportContext,
  home: Connection,
  moves: readonly Move[],
  options: CutoverOptions,
): Promise<void> {
  const positions = new Map<Move, string>()
  // The slot of an interrupted cutover would send the source's own changes back to it.
  await removeWayBack(home, moves)
  for (const move of moves) positions.set(move, await complete(move, options))
  try {
    if (options.wayBack !== undefined) await prepareWayBack(home, moves, options.wayBack)
    await warnOfLeftovers(context, moves)
    for (const [move, last] of positions) {
      await dumpUnchangedSchema(move)
      await requireNoChange(move, last)
    }
  } catch (thrown) {
    await removeWayBack(home, moves)
    throw thrown
  }
}

/** Returns the names of the source's subscriptions to the cluster. */
export async function cutOver(context: ImportContext, options: CutoverOptions): Promise<string[]> {
  await using stack = new AsyncDisposableStack()
  const home = stack.use(await lockImport(context))
  const plan = await readPlan(context, home)
  const unfinished = new AllwriteError('configuration', 'the cluster is not following the source', {
    hint: 'Run the command without --cutover first.',
  })
  if (plan === undefined) throw unfinished
  const moves = plan.databases.map((database) => stack.use(openMove(context, plan, database)))
  if ((await readEntry(home, 'cutover')) === undefined) {
    const existing = await namesOf(home, 'SELECT datname FROM pg_database')
    for (const { target, database } of moves)
      if (!existing.includes(database.target) || (await readEntry(target, 'following')) === undefined) throw unfinished
    if (options.wayBack !== undefined) for (const move of moves) await requireWayBack(move)
    const changed = warning(
      'the cutover has copied these recent changes to roles and databases',
      'If a change was only meant to stop the application on the source, undo it in the cluster.',
    )
    for (const finding of about(await syncGlobals(context, home, plan), changed)) context.report(formatFinding(finding))
    await verify(context, home, moves, options)
    await addEntry(home, 'cutover')
  }
  for (const move of moves) await removeFeed(move)
  const subscriptions = await enableWayBack(moves)
  for (const { target, database } of moves) if (database.target !== homeDatabase) await dropLedger(target)
  await dropLedger(home)
  return subscriptions
}
