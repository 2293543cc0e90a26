/**
 * Removes an import before its cutover: its slots and publications on the source, and the databases and roles that it
 * has created in the cluster.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { Connection } from './connection.ts'
import { dropPublications, dropSlot, dropSubscription } from './feed.ts'
import { about, formatFinding, warning } from './finding.ts'
import { undoGlobals } from './globals.ts'
import { dropLedger, readEntry } from './ledger.ts'
import { dropDatabase } from './locale.ts'
import { connectSource, homeDatabase, identifySource, lockImport, namesOf, openMove } from './plan.ts'
import type { ImportContext, Plan } from './plan.ts'
import { removeWayBack } from './way-back.ts'

/** Returns the source's databases, or undefined if the source is gone. That must not block later imports. */
async function findSourceDatabases(context: ImportContext, plan: Plan): Promise<string[] | undefined> {
  const systemId = await identifySource(context).catch((thrown: unknown) => {
    if (AllwriteError.from(thrown).sqlState !== '08006') throw thrown
  })
  if (systemId !== plan.systemId) return undefined
  await using source = connectSource(context)
  return await namesOf(source, 'SELECT datname FROM pg_database')
}

/** Returns false if the source could not be cleaned up. */
async function removeDatabases(context: ImportContext, home: Connection, plan: Plan): Promise<boolean> {
  const theirs = await findSourceDatabases(context, plan)
  const ours = await namesOf(home, 'SELECT datname FROM pg_database')
  for (const database of plan.databases) {
    await using move = openMove(context, plan, database)
    const exists = ours.includes(database.target)
    if (exists) await dropSubscription(move.target, database.feed)
    if (theirs?.includes(database.source) === true) {
      await removeWayBack(home, [move])
      await dropSlot(move.source, database.feed)
      await dropPublications(move.source, database.feed)
    }
    if (database.isNew) await dropDatabase(home, database.target)
    else if (exists && database.target !== homeDatabase) await dropLedger(move.target)
  }
  return theirs !== undefined
}

export async function abortImport(context: ImportContext): Promise<void> {
  await using home = await lockImport(context)
  const plan = await readEntry<Plan>(home, 'plan')
  if (plan === undefined) throw new AllwriteError('configuration', 'the cluster has no unfinished import')
  if ((await readEntry(home, 'cutover')) !== undefined)
    throw new AllwriteError('configuration', 'the cutover has been interrupted', { hint: 'Finish it with --cutover.' })
  const hasSource = await removeDatabases(context, home, plan)
  const failures = await undoGlobals(home)
  await dropLedger(home)
  const findings = [
    ...about(
      plan.databases.filter(({ isNew }) => !isNew).map(({ target }) => target),
      warning('these databases existed before the import, and keep their imported objects', 'Drop the objects.'),
    ),
    ...about(failures, warning('these statements failed', 'Drop the objects that depend on them, and repeat them.')),
    ...about(
      hasSource ? [] : plan.databases.map(({ feed }) => feed),
      warning(
        'could not reach the source, so it keeps these slots and their publications',
        'Drop them there, or the slots will fill its disk with WAL.',
      ),
    ),
  ]
  for (const finding of findings) context.report(formatFinding(finding))
}
