/**
 * Opens a journal that is stored in etcd: the directory's local store, the relay, and the socket for agents.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { Admissions } from '../admission.ts'
import { nodeDisk } from '../file/disk.ts'
import { lockJournalDirectory } from '../file/lock.ts'
import type { Log } from '../file/recover.ts'
import { serveJournal, type ServerOptions } from '../file/server.ts'
import { recreateStore, openStore } from '../file/store.ts'
import type { StoreOptions } from '../file/store.ts'
import { claimJournal } from './claim.ts'
import { copyMissingEntries } from './copy.ts'
import type { CopyOptions, ClaimedStore } from './copy.ts'
import { withStartupTimeout } from './members.ts'
import type { Members } from './members.ts'
import { readLocalState } from './local-state.ts'
import { openRelay } from './relay.ts'
import type { Relay, RelayOptions } from './relay.ts'

/** The highest machine number. The log stores it in 16 bits. */
export const machineMax = 65_535

export interface EtcdJournalOptions
  extends
    Pick<StoreOptions, 'directory' | 'retainBytes' | 'retainMs' | 'capBytes' | 'segmentBytes' | 'isWitness'>,
    Pick<RelayOptions, 'keptBytesMax'> {
  /** The etcd client, which is closed with the journal. Its member list may be replaced while the journal runs. */
  readonly members: Members
  /** This machine's number in the journal, starting at 1. */
  readonly machine: number
  readonly socketPath: string
  /** If true and etcd is empty, the directory's standalone journal becomes the start of the journal in etcd. */
  readonly move?: boolean
  /** If true, the directory may hold a follower's copy of the journal. */
  readonly hasRegions?: boolean
  /** Replaces `serveJournal`. */
  readonly serve?: (options: ServerOptions) => Promise<AsyncDisposable>
  /**
   * Unix sockets forwarded to other machines' journal processes. They supply missing entries that etcd has compacted.
   */
  readonly donors?: readonly string[]
  /** Receives progress messages during a long start. */
  readonly progress?: (text: string) => void
  readonly onTrouble?: RelayOptions['onTrouble']
  readonly log: Log
  /** Called on an unrecoverable error. The process should exit with a non-zero status. */
  readonly onFatal: (error: AllwriteError) => void
}

/**
 * Serves the journal on the Unix socket until disposed.
 * @throws AllwriteError configuration | unavailable | journal_corrupt | journal_full | position_trimmed
 */
export const openEtcdJournal = async (options: EtcdJournalOptions): Promise<AsyncDisposable> => {
  const {
    directory,
    members,
    machine,
    socketPath,
    log,
    move = false,
    donors = [],
    progress = () => undefined,
  } = options
  const { onTrouble = () => undefined, hasRegions = false, serve = serveJournal } = options
  nodeDisk.makeDirectory(directory)
  const opened: AsyncDisposable[] = []
  const close = async (): Promise<void> => {
    for (let last = opened.pop(); last !== undefined; last = opened.pop()) await last[Symbol.asyncDispose]()
  }
  try {
    opened.push(await lockJournalDirectory(directory))
    const storeOptions = { ...options, copiedBehind: readLocalState(directory)?.place.position ?? Infinity }
    const store = await openStore(storeOptions)
    // The store may be replaced later, so dispose of the current one.
    let held: ClaimedStore | undefined
    opened.push({ [Symbol.asyncDispose]: () => (held?.store ?? store)[Symbol.asyncDispose]() })
    const claim = await withStartupTimeout(members, async (signal) => {
      await members.checkVersions(signal)
      return claimJournal(members, { machine, directory, store, move, hasRegions }, signal)
    })
    held = { store, claim }
    const { identity } = claim
    if (!store.identity.equals(identity)) {
      const beginning = { identity, first: 1, admissions: new Admissions() }
      held.store = await recreateStore(store, { ...storeOptions, beginning })
    }
    const appender = await follow(held, { members, donors, storeOptions, log, progress }, { ...options, onTrouble })
    opened.push(appender)
    opened.push(await serve({ store: held.store, appender, socketPath, log }))
    return { [Symbol.asyncDispose]: close }
  } catch (error) {
    await close()
    members.close()
    throw error
  }
}

const follow = async (
  held: ClaimedStore,
  copying: CopyOptions,
  options: Omit<RelayOptions, 'store'>,
): Promise<Relay> => {
  await copyMissingEntries(held, copying)
  try {
    return await openRelay({ ...options, store: held.store }, held.claim)
  } catch (error) {
    // If etcd has compacted more history in the meantime, copy again.
    if (!(error instanceof AllwriteError && error.code === 'position_trimmed') || copying.donors.length === 0)
      throw error
    return follow(held, copying, options)
  }
}
