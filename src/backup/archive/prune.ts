/**
 * Removes unneeded objects from an archive: old base backups, entries that no remaining backup needs, and the remains
 * of killed backups.
 *
 * @module
 */
import { dataPrefix, dataPrefixOf, deleteManifests, listBackups, type StoredBackup } from './catalog.ts'
import { listFrames } from './journal-archive.ts'
import type { Destination } from '../destination/destination.ts'

/** The time without writes after which a backup counts as abandoned, ms. A running backup writes more often. */
const silentMsMax = 3_600_000

/** Keeps the newest `count` base backups and everything needed to restore from them, and deletes the rest. */
export const pruneArchive = async (destination: Destination, count: number): Promise<void> => {
  const copies = await listBackups(destination)
  await deleteBackups(destination, copies.slice(0, -count), copies.slice(-count))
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
  // Delete the manifests before the data. After a crash in between, `clearLeftovers` removes the data.
  await deleteManifests(destination, old)
  for (const copy of old) await removePrefix(destination, dataPrefixOf(copy))
  // A backup in progress may need any entry.
  if (kept.length === 0) return
  const needed = Math.min(...kept.map(({ from }) => from))
  const frames = await listFrames(destination)
  await destination.remove(frames.filter(({ last }) => last < needed).map(({ name }) => name))
}

export const removePrefix = async (destination: Destination, directory: string): Promise<void> =>
  destination.remove((await destination.list(directory)).map(({ name }) => name))

/** Deletes data that belongs to neither a complete backup nor a running one. */
export const clearLeftovers = async (destination: Destination, now: number): Promise<void> => {
  const known = new Set((await listBackups(destination)).map(dataPrefixOf))
  const written = new Map<string, number>()
  const objects = await destination.list(dataPrefix)
  const folderOf = (name: string): string => name.slice(0, name.lastIndexOf('/') + 1)
  for (const { name, ms } of objects) written.set(folderOf(name), Math.max(ms, written.get(folderOf(name)) ?? 0))
  const isLeftover = (directory: string): boolean =>
    !known.has(directory) && (written.get(directory) ?? 0) < now - silentMsMax
  await destination.remove(objects.map(({ name }) => name).filter((name) => isLeftover(folderOf(name))))
}
