/**
 * Copies the source and starts to follow it. A repeated run resumes, or checks an import that is already following.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import { checkPlan } from './check.ts'
import { batchesOf, type Connection } from './connection.ts'
import { copyTables, exportSnapshot, readCopiedTables } from './copy.ts'
import { catchUp, createSlot, publishTables, slotLag, subscribe } from './feed.ts'
import { formatFinding } from './finding.ts'
import { syncGlobals } from './globals.ts'
import { syncLargeObjects } from './large-objects.ts'
import { addEntry, createLedger, readEntry, unlessDone } from './ledger.ts'
import { createDatabase, readLocale } from './locale.ts'
import { isUserSchema, lockImport, makePlan, namesOf, openMove, readPlan, connectSource } from './plan.ts'
import type { ImportContext, Move, Plan, Selection } from './plan.ts'
import {
  buildIndexes,
  dumpUnchangedSchema,
  objectsPerTransaction,
  refreshViews,
  restoreConstraints,
  restoreTables,
} from './schema.ts'
import { listTables, type Table } from './tables.ts'

async function begin(context: ImportContext, home: Connection, selection: Selection): Promise<Plan> {
  const plan = await makePlan(context, home, selection)
  const findings = await checkPlan(context, home, plan)
  for (const finding of findings) context.report(formatFinding(finding))
  if (findings.some(({ severity }) => severity === 'error'))
    throw new AllwriteError('configuration', 'the source cannot be imported', {
      hint: 'Resolve the errors above. Nothing has been changed.',
    })
  await createLedger(home)
  await addEntry(home, 'plan', plan)
  return plan
}

async function copyMissingTables(move: Move, tables: readonly Table[]): Promise<void> {
  const copied = await readCopiedTables(move)
  const missing = tables.filter(({ name }) => !copied.has(name))
  if (missing.length === 0) return
  await using snapshot = await exportSnapshot(move, true)
  await copyTables(move, snapshot, missing)
}

/** A plain ANALYZE would include the catalogs. */
async function analyze({ target, report }: Move): Promise<void> {
  const tables = await namesOf(
    target,
    `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
      WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND ${isUserSchema}`,
  )
  report(`analyzing tables (${tables.length})`)
  for (const batch of batchesOf(tables, objectsPerTransaction)) await target.query(`ANALYZE ${batch.join(', ')}`)
}

async function moveDatabase(move: Move): Promise<void> {
  const { source, target, database } = move
  await createLedger(target)
  // A slot can decode only those changes that follow the creation of its publications.
  await unlessDone(target, 'publications', () => publishTables(move, source, database.feed))
  await unlessDone(target, 'slot', () => {
    move.report('creating a replication slot, which waits for the open transactions on the source')
    return createSlot(source, database.feed)
  })
  await slotLag(move)
  const dump = await dumpUnchangedSchema(move)
  const tables = await listTables(move)
  await restoreTables(move, dump)
  await unlessDone(target, 'rows', () => copyMissingTables(move, tables))
  await buildIndexes(move, dump)
  await unlessDone(target, 'subscription', () => subscribe(move))
  await unlessDone(target, 'statistics', () => analyze(move))
  // An object that the source drops meanwhile fails the comparison. The cutover repeats it in any case.
  await unlessDone(target, 'large objects', () =>
    syncLargeObjects(move).catch((thrown: unknown) => {
      if (AllwriteError.from(thrown).sqlState !== '42704') throw thrown
    }),
  )
  await catchUp(move)
  await restoreConstraints(
    move,
    dump,
    tables.filter(({ isFollowed }) => !isFollowed),
  )
  await unlessDone(target, 'views', () => refreshViews(move, dump))
  await addEntry(target, 'following')
}

/** A schema change on the source is the likely cause of an error in a copy or in the subscription, so it is reported instead. */
export async function checkingSchema<Result>(move: Move, work: Promise<Result>): Promise<Result> {
  try {
    return await work
  } catch (thrown) {
    if (AllwriteError.from(thrown).code === 'postgres' && (await readEntry(move.target, 'fingerprint')) !== undefined)
      await dumpUnchangedSchema(move)
    throw thrown
  }
}

/** Returns the names of the databases when the cluster has caught up with all of them. */
export async function runImport(context: ImportContext, selection: Selection): Promise<string[]> {
  await using home = await lockImport(context)
  const plan = (await readPlan(context, home)) ?? (await begin(context, home, selection))
  const hasOptions = selection.changeLocale || selection.databases.length + selection.excludedExtensions.length > 0
  if (hasOptions && !isDeepStrictEqual(selection, plan.selection))
    throw new AllwriteError('configuration', 'the import has begun with other options', {
      hint: 'Omit the options to continue it, or remove it with --abort.',
    })
  if ((await readEntry(home, 'cutover')) !== undefined)
    throw new AllwriteError('configuration', 'the cutover has been interrupted', { hint: 'Finish it with --cutover.' })
  for (const { source: name, target } of plan.databases.filter(({ isNew }) => isNew)) {
    await using source = connectSource(context)
    await unlessDone(home, `database ${target}`, async () =>
      createDatabase(home, target, await readLocale(source, name)),
    )
  }
  await syncGlobals(context, home, plan)
  for (const database of plan.databases) {
    await using move = openMove(context, plan, database)
    await checkingSchema(move, moveDatabase(move))
    await dumpUnchangedSchema(move)
  }
  return plan.databases.map(({ source }) => source)
}
