/**
 * Writes a successor: a new journal that starts with another journal's entries at their original positions. It gets its
 * own identity, because the two journals diverge after those entries, and a client that has seen one must not mistake
 * the other for it.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import type { NodeId } from '../../core/ids.ts'
import { Admissions } from '../admission.ts'
import type { NodeAdmission } from '../admission.ts'
import type { StoredEntry } from '../contract.ts'
import { identityBytes } from './header.ts'
import { openStore } from './store.ts'
import type { Store } from './store.ts'

export interface SuccessorOptions {
  /** The directory to create the journal in. */
  readonly directory: string
  /** The position of the first entry. */
  readonly first: number
  readonly before: ReadonlyMap<NodeId, NodeAdmission>
  readonly entries: Iterable<readonly StoredEntry[]> | AsyncIterable<readonly StoredEntry[]>
}

/**
 * Writes the successor journal and resolves with its identity, in hexadecimal, when all of it is on disk.
 * @throws AllwriteError journal_full | journal_corrupt
 */
export const writeSuccessor = async (options: SuccessorOptions): Promise<string> => {
  await using store = await openStore({
    directory: options.directory,
    beginning: {
      identity: randomBytes(identityBytes),
      first: options.first,
      admissions: Admissions.restore(options.before),
    },
    // Open the store as a copy, so that appends do not each wait for the disk. It syncs when it closes.
    copiedBehind: 0,
    // Disable the size cap, because the node still has to read every entry.
    capBytes: Infinity,
  })
  for await (const batch of options.entries) await appendAll(store, batch)
  return store.identity.toString('hex')
}

const appendAll = async (store: Store, batch: readonly StoredEntry[]): Promise<void> => {
  const appended = batch.map(
    ({ id, payload, position }) =>
      new Promise<void>((resolve, reject) => {
        store.append(id, payload, (outcome) => {
          if (!outcome.ok) reject(outcome.error)
          else if (outcome.position === position) resolve()
          else reject(new AllwriteError('journal_corrupt', `position ${position} is out of order`))
        })
      }),
  )
  await Promise.all(appended)
}
