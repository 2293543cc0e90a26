/**
 * Restores a database's schema in stages, and detects schema changes on the source.
 *
 * Indexes follow the copy, because building them is faster than maintaining them. After a resumed copy, the tables have
 * different snapshots, so foreign keys must wait until the subscription has caught up.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { batchesOf, connectionTo, inParallel, withoutLogging } from './connection.ts'
import { dumpSchema, fingerprintOf, type Dump, type DumpedObject } from './dump.ts'
import { formatList } from './finding.ts'
import { addEntry, readEntries, readEntry, runOnce, withoutTriggers } from './ledger.ts'
import { namesOf, type Move } from './plan.ts'
import type { Table } from './tables.ts'

/** The number of objects in one transaction. Each can take several entries of the server's lock table. */
export const objectsPerTransaction = 100

const prefix = 'object '

export const isRefresh = ({ title, catalog }: DumpedObject): boolean =>
  catalog === 0 && title.startsWith('MATERIALIZED VIEW DATA ')
const isIndex = ({ title, catalog }: DumpedObject): boolean => catalog !== 0 && /^(?:INDEX|CONSTRAINT) /.test(title)
const isUserMapping = ({ title }: DumpedObject): boolean => title.startsWith('USER MAPPING ')
const isForeignKey = ({ title }: DumpedObject): boolean => title.startsWith('FK CONSTRAINT ')

/**
 * Dumps the source's schema. The first call records it, and later calls compare it.
 * @throws AllwriteError if it has changed
 */
export async function dumpUnchangedSchema(move: Move): Promise<Dump> {
  const dump = await dumpSchema(move)
  const now = fingerprintOf(await dump.sqlOf([...dump.preData, ...dump.postData]))
  const first = await readEntry<Record<string, string>>(move.target, 'fingerprint')
  if (first === undefined) await addEntry(move.target, 'fingerprint', now)
  const changes = Object.keys({ ...first, ...now })
    .filter((name) => first !== undefined && first[name] !== now[name])
    .map(
      (name) => `${first?.[name] === undefined ? 'added' : now[name] === undefined ? 'dropped' : 'changed'}: ${name}`,
    )
  if (changes.length === 0) return dump
  throw new AllwriteError(
    'configuration',
    `the schema of database "${move.database.source}" has changed on the source`,
    {
      detail: formatList(changes, '\n'),
      hint: 'Undo the change on the source, or remove the import with --abort and start it again.',
    },
  )
}

async function missingOf({ target }: Move, objects: readonly DumpedObject[]): Promise<DumpedObject[]> {
  const restored = await readEntries(target, prefix)
  return objects.filter(({ title }) => !restored.has(title))
}

async function restoreInOrder(move: Move, dump: Dump, objects: readonly DumpedObject[], what: string): Promise<void> {
  const missing = await missingOf(move, objects)
  if (missing.length > 0) move.report(`creating ${what} (${missing.length})`)
  // The SQL of a dump changes the settings of its session.
  await using target = connectionTo(move.context.cluster, move.database.target)
  for (const batch of batchesOf(missing, objectsPerTransaction)) {
    const keys = batch.map(({ title }) => prefix + title)
    const begin = batch.some(isUserMapping) ? `BEGIN; ${withoutLogging('LOCAL')}` : 'BEGIN'
    await runOnce(target, keys, `${withoutTriggers}; ${await dump.sqlOf(batch)}`, begin)
  }
}

export const restoreTables = (move: Move, dump: Dump): Promise<void> =>
  restoreInOrder(move, dump, dump.preData, 'tables and other objects')

export async function buildIndexes(move: Move, dump: Dump): Promise<void> {
  const missing = await missingOf(move, dump.postData.filter(isIndex))
  if (missing.length > 0) move.report(`building indexes (${missing.length})`)
  await inParallel(move.context.jobs, missing, async (indexes) => {
    await using target = connectionTo(move.context.cluster, move.database.target)
    for (const index of indexes) await runOnce(target, [prefix + index.title], await dump.sqlOf([index]))
  })
}

/**
 * Restores the remaining objects.
 * @param outdated tables whose rows may differ from the source's. Their foreign keys are left for a later call.
 */
export async function restoreConstraints(move: Move, dump: Dump, outdated: readonly Table[]): Promise<void> {
  const waiting = await namesOf(
    move.source,
    `SELECT k.oid FROM pg_constraint k WHERE k.contype = 'f' AND ARRAY[k.conrelid, k.confrelid] && ARRAY(
       SELECT t::oid FROM unnest($1::regclass[]) t UNION SELECT a.relid::oid FROM unnest($1::regclass[]) t, pg_partition_ancestors(t) a)`,
    [outdated.map(({ name }) => name)],
  )
  const objects = dump.postData.filter(
    (object) => !isRefresh(object) && !(isForeignKey(object) && waiting.includes(String(object.oid))),
  )
  await restoreInOrder(move, dump, objects, 'foreign keys, triggers and policies')
}

export async function refreshViews(move: Move, dump: Dump): Promise<void> {
  const views = dump.postData.filter(isRefresh)
  if (views.length > 0) move.report(`refreshing materialized views (${views.length})`)
  await using target = connectionTo(move.context.cluster, move.database.target)
  for (const view of views) {
    const sql = await dump.sqlOf([view])
    await target.use((client) => client.query(`${withoutTriggers}; ${sql}`))
  }
}
