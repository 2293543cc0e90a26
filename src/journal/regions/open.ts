/**
 * Opens a journal directory as a follower: its store, the follower, and the socket for agents.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { Admissions } from '../admission.ts'
import { timeLimit } from '../cancel.ts'
import { deleteLocalState, readLocalState } from '../etcd/local-state.ts'
import { nodeDisk } from '../file/disk.ts'
import { decodeHeader } from '../file/header.ts'
import { lockJournalDirectory } from '../file/lock.ts'
import type { Log } from '../file/recover.ts'
import { listSegments } from '../file/segment.ts'
import type { ServerOptions } from '../file/server.ts'
import { openStore, type InitialStoreState, type Store, type StoreOptions } from '../file/store.ts'
import { Follower, type Upstreams } from './follower.ts'
import { findUpstream } from './upstream.ts'

export interface FollowerJournalOptions extends Omit<StoreOptions, 'copiedBehind' | 'beginning'> {
  readonly socketPath: string
  readonly identity: Buffer
  readonly upstreams: Upstreams
  readonly log: Log
  readonly serve: (options: ServerOptions) => Promise<AsyncDisposable>
  readonly onReceived: (bytes: number) => void
  /** Called if the primary journal has trimmed the next entry. The caller must reopen the journal with `restart`. */
  readonly onTrimmed: () => void
  /** If true, the store is replaced by one that starts at the upstream's newest entries. */
  readonly restart?: boolean
}

export interface FollowerJournal extends AsyncDisposable {
  follow(upstreams: Upstreams): Promise<void>
}

/** How long an empty directory waits for an upstream before the start fails and is retried, in ms. */
const originMsMax = 10_000

/** @throws AllwriteError unavailable if the directory is empty and no upstream responds; journal_corrupt; journal_full */
export const openFollowerJournal = async (options: FollowerJournalOptions): Promise<FollowerJournal> => {
  const { directory, socketPath, log, onReceived, onTrimmed } = options
  nodeDisk.makeDirectory(directory)
  const opened: AsyncDisposable[] = []
  const close = async (): Promise<void> => {
    for (let last = opened.pop(); last !== undefined; last = opened.pop()) await last[Symbol.asyncDispose]()
  }
  try {
    opened.push(await lockJournalDirectory(directory))
    const store = await openCopy(options)
    opened.push(store)
    // Until now, a node could be ahead of a copy that etcd had filled. `etcd.json` records that (history.ts).
    const onCaughtUp = (): void => {
      if (readLocalState(directory) !== undefined) deleteLocalState(directory)
    }
    const follower = new Follower({ store, log, onReceived, onTrimmed, onCaughtUp })
    opened.push(follower)
    await follower.follow(options.upstreams)
    opened.push(await options.serve({ store, appender: follower, socketPath, log }))
    return { follow: (upstreams) => follower.follow(upstreams), [Symbol.asyncDispose]: close }
  } catch (error) {
    await close()
    throw error
  }
}

const openCopy = async (options: FollowerJournalOptions): Promise<Store> => {
  const { directory, upstreams, identity, restart = false } = options
  const segments = listSegments(nodeDisk, directory)
  if (segments.length === 0)
    return openStore({ ...options, beginning: await fetchBeginning(allOf(upstreams), identity) })
  const beginning = restart ? await fetchBeginning(upstreams.far, identity) : undefined
  const copiedBehind = readLocalState(directory)?.place.position
  // A relay does not sync each write, so its copy may end with damage that must be cut off.
  if (copiedBehind !== undefined) await (await openStore({ ...options, copiedBehind }))[Symbol.asyncDispose]()
  const store = await openStore(options)
  // The store must never end before a position that a node has applied. For the same reason, the oldest segment goes first.
  if (beginning === undefined || beginning.first <= store.last + 1) return store
  await store[Symbol.asyncDispose]()
  for (const path of segments) nodeDisk.unlink(path)
  return openStore({ ...options, beginning })
}

const allOf = ({ near, far }: Upstreams): readonly string[] => [...near, ...far]

const fetchBeginning = async (socketPaths: readonly string[], identity: Buffer): Promise<InitialStoreState> => {
  using limit = timeLimit(new AbortController().signal, originMsMax)
  const upstream = await findUpstream(socketPaths, identity, limit.signal)
  await using client = upstream?.client
  const origin = await client?.origin(limit.signal).catch(() => undefined)
  const header = origin && decodeHeader(origin.header)?.header
  if (header === undefined)
    throw new AllwriteError('unavailable', 'cannot copy the journal: the primary region is not responding')
  return { identity, first: header.first, admissions: Admissions.restore(header.nodes) }
}
