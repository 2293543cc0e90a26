/**
 * Removes unneeded objects from an archive: old base backups, entries that no remaining backup needs, and the remains
 * of killed backups.
 *
 * @module
 */
import { dataPrefix, dataPrefixOf, deleteManifests, listBackups, type StoredBackup } from './catalog.ts'
import { listFrames } from './journal-archive.ts'
import type { Destination, StoredObject } from '../destination/destination.ts'
import { readHistories } from '../history/stored.ts'

/** The time without writes after which a backup counts as abandoned, ms. A running backup writes more often. */
const silentMsMax = 3_600_000

/**
 * Keeps the newest `count` base backups and everything needed to restore from them, and deletes the rest. Scheduled backups
 * are left to their retention period, and do not count.
 * @returns the kept backups
 */
export const pruneArchive = async (destination: Destination, count: number): Promise<readonly StoredBackup[]> => {
  const copies = await listBackups(destination)
  const old = copies.filter(({ isScheduled }) => !isScheduled).slice(0, -count)
  const kept = copies.filter((copy) => !old.includes(copy))
  await deleteBackups(destination, old, kept)
  return kept
}

/** Frees the space of the objects that were deleted before this Unix time, if the destination keeps versions. */
export const purgeOldVersions = async (
  { name, versions }: Destination,
  beforeMs: number,
  onProgress: (text: string) => void,
): Promise<void> => {
  if ((await versions?.purge(beforeMs)) !== false) return
  onProgress(
    `warning: "${name}" keeps old object versions, because they are locked or the credentials lack s3:ListBucketVersions or s3:DeleteObjectVersion`,
  )
}

/** Deletes one base backup, and the journal entries that only it needed. */
export const deleteBackup = async (destination: Destination, name: string): Promise<void> => {
  const copies = await listBackups(destination)
  const kept = copies.filter((copy) => copy.name !== name)
  await deleteBackups(
    destination,
    copies.filter((copy) => copy.name === name),
    kept,
  )
}

const deleteBackups = async (
  destination: Destination,
  old: readonly StoredBackup[],
  kept: readonly StoredBackup[],
): Promise<void> => {
  await deleteBackupData(destination, old)
  // A backup in progress may need any entry.
  if (kept.length === 0) return
  const needed = Math.min(...kept.map(({ from }) => from))
  const frames = await listFrames(destination)
  await destination.remove(frames.filter(({ last }) => last < needed).map(({ name }) => name))
}

/** Deletes base backups, but no journal entries. */
export const deleteBackupData = async (destination: Destination, copies: readonly StoredBackup[]): Promise<void> => {
  // Delete the manifests before the data. After a crash in between, `clearLeftovers` removes the data.
  await deleteManifests(destination, copies)
  for (const copy of copies) await removePrefix(destination, dataPrefixOf(copy))
}

export const removePrefix = async (destination: Destination, directory: string): Promise<void> =>
  destination.remove((await destination.list(directory)).map(({ name }) => name))

const directoryOf = (name: string): string => name.slice(0, name.lastIndexOf('/') + 1)

/** Returns the data objects that belong to no complete backup of any history. */
export const listUnfinished = async (root: Destination): Promise<readonly StoredObject[]> => {
  const objects = await root.list(dataPrefix)
  const copies = await Promise.all((await readHistories(root)).map((history) => listBackups(history.objects)))
  const known = new Set(copies.flat().map(dataPrefixOf))
  return objects.filter(({ name }) => !known.has(directoryOf(name)))
}

/** Deletes data that belongs to neither a complete backup nor a running one. */
export const clearLeftovers = async (root: Destination, now: number): Promise<void> => {
  const objects = await listUnfinished(root)
  const running = new Set(objects.filter(({ ms }) => ms >= now - silentMsMax).map(({ name }) => directoryOf(name)))
  await root.remove(objects.map(({ name }) => name).filter((name) => !running.has(directoryOf(name))))
}
