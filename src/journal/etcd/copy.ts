/**
 * Copies entries from another machine if this machine lacks them and etcd has compacted them. This happens on a new
 * machine, and on one that was down for a long time.
 *
 * Contract
 * 1. The store always holds a gapless range of the journal's entries, even after a kill, and the next process continues
 *    from its end. Nothing is served until etcd has all entries that follow.
 * 2. If no other machine still has the next entry, the store is reset and starts over with two certification windows of
 *    entries. Nodes at an earlier position must then be rebuilt.
 *
 * Failures: if no other machine responds or has this journal, the problem is reported and the copy is retried. If the
 * store has no space, the error is `journal_full`.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { position as asPosition } from '../../core/ids.ts'
import { Admissions } from '../admission.ts'
import { timeLimit } from '../cancel.ts'
import type { StoredEntry } from '../contract.ts'
import { connectFileJournal } from '../file/client.ts'
import type { FileJournal } from '../file/client.ts'
import type { CopyCheckpoint } from '../file/frames.ts'
import { decodeHeader } from '../file/header.ts'
import type { SegmentHeader } from '../file/header.ts'
import type { Log } from '../file/recover.ts'
import { recreateStore } from '../file/store.ts'
import type { Store, StoreOptions } from '../file/store.ts'
import type { ClaimResult } from './claim.ts'
import { isTrimmed } from './log.ts'
import type { Members } from './members.ts'
import { writeLocalState } from './local-state.ts'

/** A donor that sends nothing for this long is considered unreachable, in ms. */
const silentMs = 10_000
/** The delay before all donors are tried again, in ms. */
const pauseMs = 1_000
/** The interval between progress reports, in ms. */
const reportEveryMs = 1_000

export interface CopyOptions {
  readonly members: Members
  /** The Unix sockets of other machines' journal processes. */
  readonly donors: readonly string[]
  /** The options with which the store was opened. */
  readonly storeOptions: StoreOptions
  readonly log: Log
  /** Receives progress messages. */
  readonly progress: (text: string) => void
}

/** The machine's current store and claim. They are kept up to date even if a copy is interrupted. */
export interface ClaimedStore {
  store: Store
  claim: ClaimResult
}

/**
 * Resolves when the store has all entries that etcd no longer has.
 * @throws AllwriteError journal_corrupt or position_trimmed if entries are missing and there is no donor; journal_full
 */
export const copyMissingEntries = async (held: ClaimedStore, options: CopyOptions): Promise<void> => {
  const { members, donors, log } = options
  let reported = ''
  for (let round = 0; ; round++) {
    const why = await lacks(held, members)
    if (why === undefined) return
    if (donors.length === 0) throw why
    if (round > 0) await delay(pauseMs)
    try {
      await copyFrom(await firstToAnswer(donors, held.claim.identity), held, options)
    } catch (thrown) {
      const error = AllwriteError.from(thrown)
      // This error comes from the local store.
      if (error.code === 'journal_full') throw error
      if (error.message !== reported)
        log('warn', `journal: could not copy the entries that this machine lacks: ${error.message}`)
      reported = error.message
    }
  }
}

/** Returns the reason why the store cannot continue from etcd, or undefined if it can. */
const lacks = async ({ store, claim }: ClaimedStore, members: Members): Promise<AllwriteError | undefined> => {
  const { last } = store.tail()
  const { position, revision } = claim.memory.place
  const isBefore = last < claim.beginning.position
  if (last < position) {
    const message = `this machine's copy of the journal ends at position ${last}, but had ${position} on disk`
    return new AllwriteError('journal_corrupt', message)
  }
  if (!isBefore && !(await isTrimmed(members, revision, new AbortController().signal))) return undefined
  return new AllwriteError('position_trimmed', 'this machine lacks journal entries that etcd has already compacted')
}

interface Donor {
  readonly socketPath: string
  readonly place: CopyCheckpoint
  readonly header: SegmentHeader
}

/** Asks all donors at once, because an unreachable one could take arbitrarily long. */
const firstToAnswer = async (donors: readonly string[], identity: Buffer): Promise<Donor> => {
  const others = new AbortController()
  using limit = timeLimit(others.signal, silentMs)
  try {
    return await Promise.any(donors.map((socketPath) => askDonor(socketPath, identity, limit.signal)))
  } catch (error) {
    const troubles = error instanceof AggregateError ? error.errors.map((each) => AllwriteError.from(each).message) : []
    throw new AllwriteError('unavailable', troubles.join('; '), { cause: error })
  } finally {
    others.abort()
  }
}

const askDonor = async (socketPath: string, identity: Buffer, signal: AbortSignal): Promise<Donor> => {
  await using donor = connectFileJournal({ socketPath })
  const { place, header } = await donor.origin(signal).catch((error: unknown) => {
    throw signal.aborted ? new AllwriteError('unavailable', `${socketPath} is not responding`, { cause: error }) : error
  })
  // A follower has no point in the log from which the relay could continue.
  if (place.revision === 0) throw new AllwriteError('unavailable', `${socketPath} does not follow etcd yet`)
  const decoded = decodeHeader(header)
  if (decoded === undefined) throw new AllwriteError('journal_corrupt', `${socketPath} has a damaged segment`)
  if (!decoded.header.identity.equals(identity)) {
    throw new AllwriteError('configuration', `${socketPath} has the journal of another cluster`)
  }
  return { socketPath, place, header: decoded.header }
}

const copyFrom = async (
  { socketPath, place, header }: Donor,
  held: ClaimedStore,
  options: CopyOptions,
): Promise<void> => {
  await using donor = connectFileJournal({ socketPath })
  const isNew = held.store.tail().last === 0
  if (isNew && header.first > 1) await beginAt(header, held, options)
  try {
    await copyEntries(donor, held.store, place.position, options)
  } catch (error) {
    if (!(error instanceof AllwriteError && error.code === 'position_trimmed') || isNew) throw error
    await beginAt(header, held, options)
    await copyEntries(donor, held.store, place.position, options)
  }
  await held.store.sync()
  await note(place, held, options)
}

const note = async (place: CopyCheckpoint, held: ClaimedStore, { storeOptions }: CopyOptions): Promise<void> => {
  const memory = { ...held.claim.memory, place }
  await writeLocalState(storeOptions.directory, memory)
  held.claim = { ...held.claim, memory }
}

/** Empties the directory and restarts the store at the first position of the given segment. */
const beginAt = async ({ first, nodes }: SegmentHeader, held: ClaimedStore, options: CopyOptions): Promise<void> => {
  const { identity, beginning } = held.claim
  // Record this first. A process that finds a partly deleted store must know that the rest is missing.
  await note({ ...beginning, position: 0 }, held, options)
  held.store = await recreateStore(held.store, {
    ...options.storeOptions,
    beginning: { identity, first, admissions: Admissions.restore(nodes) },
  })
}

/** Copies the entries after the store's last position, up to `to`. */
const copyEntries = async (donor: FileJournal, store: Store, to: number, { progress }: CopyOptions): Promise<void> => {
  const first = store.tail().last + 1
  if (first > to) return
  const silence = new AbortController()
  const timer = setTimeout(() => silence.abort(), silentMs)
  let reportedMs = performance.now()
  try {
    for await (const entries of donor.read(asPosition(first), { to: asPosition(to), signal: silence.signal })) {
      timer.refresh()
      await Promise.all(entries.map((entry) => keep(store, entry)))
      if (performance.now() - reportedMs < reportEveryMs) continue
      reportedMs = performance.now()
      const done = store.tail().last - first + 1
      progress(`copying the journal from another machine: ${Math.floor((100 * done) / (to - first + 1))} %`)
    }
  } catch (error) {
    throw silence.signal.aborted
      ? new AllwriteError('unavailable', 'the other machine stopped responding', { cause: error })
      : error
  } finally {
    clearTimeout(timer)
  }
}

const keep = (store: Store, { id, position, payload }: StoredEntry): Promise<void> =>
  new Promise((resolve, reject) => {
    store.append(id, payload, (outcome) => {
      if (!outcome.ok) reject(outcome.error)
      else if (outcome.position === position) resolve()
      else
        reject(new AllwriteError('journal_corrupt', `the other machine has a duplicate entry at position ${position}`))
    })
  })
