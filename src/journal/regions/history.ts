/**
 * Operations on a closed journal directory after a regional failover.
 *
 * A failover forks the journal's history, so the journal gets a new identity. A client or a backup that has seen one
 * history then rejects the other.
 *
 * @module
 */
import { fenceOthers } from '../fence.ts'
import { isStoppedCleanly, deleteLocalState, readLocalState } from '../etcd/local-state.ts'
import { nodeDisk } from '../file/disk.ts'
import { openFileJournal } from '../file/local.ts'
import { lockJournalDirectory } from '../file/lock.ts'
import { listSegments, readHeader } from '../file/segment.ts'
import { openStore, type StoreOptions } from '../file/store.ts'

/** Returns the identity of the directory's journal in hexadecimal, or undefined if it has none. */
export const readIdentity = async (directory: string): Promise<string | undefined> => {
  nodeDisk.makeDirectory(directory)
  const path = listSegments(nodeDisk, directory).at(-1)
  if (path === undefined) return undefined
  const file = nodeDisk.open(path, 'read')
  const { header } = await readHeader(file, path).finally(() => file.close())
  return header.identity.toString('hex')
}

/**
 * Returns true if a node may have applied entries that the directory lacks. A relay shows entries from etcd before it syncs
 * them, so this is possible if it did not stop cleanly.
 */
export const mayLackAppliedEntries = (directory: string): boolean =>
  readLocalState(directory) !== undefined && !isStoppedCleanly(directory)

/** Nothing is trimmed, and a new segment is not preallocated: the journal process does that with its own settings. */
const closedDirectory = (directory: string): StoreOptions => {
  const copiedBehind = readLocalState(directory)?.place.position
  return { directory, capBytes: Infinity, segmentBytes: 0, ...(copiedBehind !== undefined && { copiedBehind }) }
}

export const readLastPosition = async (directory: string): Promise<number> => {
  await using _ = await lockJournalDirectory(directory)
  await using store = await openStore(closedDirectory(directory))
  return store.last
}

/** Gives the journal a new identity from its next entry on. All of its entries must belong to the new history. */
export const changeIdentity = async (directory: string, identity: string): Promise<void> => {
  await using _ = await lockJournalDirectory(directory)
  await using store = await openStore(closedDirectory(directory))
  await store.changeIdentity(Buffer.from(identity, 'hex'))
}

/** Makes the directory independent of an etcd that no longer holds the journal. */
export const forgetEtcd = (directory: string): void => {
  if (readLocalState(directory) !== undefined) deleteLocalState(directory)
}

/** Fences every node, which releases the reservations and unfinished large transactions of the unreachable ones. */
export const fenceAllNodes = async (directory: string): Promise<void> => {
  await using journal = await openFileJournal({ directory, capBytes: Infinity })
  await fenceOthers(journal, [])
}
