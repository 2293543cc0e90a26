/**
 * Archives the journal continuously, which allows point-in-time recovery to any position or timestamp.
 *
 * Contract
 * 1. An acknowledged commit is in the archive about a second later. The journal retains entries that are not archived
 *    yet, up to its cap.
 * 2. The follower survives restarts of the cluster, and may be killed at any time. The next one resumes at the end of
 *    the archive.
 * 3. If the journal has trimmed the entries after the archive's end, the follower first takes a new base backup. The
 *    gap remains, and no restore can cross it.
 * 4. Several followers may write to one archive at once. Their frames overlap, and each deletes only its own.
 * 5. A follower archives one history. If a failover replaces the journal, it fails, and the next one continues from the fork.
 *
 * @module
 */
import { AllwriteError, assert } from '../core/errors.ts'
import { nodeId, position as toPosition, type Position } from '../core/ids.ts'
import { createRetentionPin } from '../node/join/retention-pin.ts'
import { CommitTimes } from './archive/commit-times.ts'
import { openArchiveWriter, type ArchiveWriter } from './archive/writer.ts'
import type { JournalTail } from '../journal/contract.ts'
import { readEntries } from './archive/journal-archive.ts'
import { openHistory } from './history/view.ts'
import { latestRestorePoint, readArchive } from './restore-target.ts'
import { recordOf, type TimedPosition } from './archive/frame.ts'
import { readEnd, writeEnd } from './archive/gaps.ts'
import type { Destination } from './destination/destination.ts'
import { takeBackup, type BackupOptions } from './take-backup.ts'
import { timeText, writeSeen } from './archive/times.ts'

/** The pseudo node ID under which the follower reports its progress to the journal. No node or backup uses it. */
const followReporter = nodeId(0xfffe)
/** The longest time that an entry waits to be archived, and the interval of progress reports to the journal, ms. */
const flushMs = 1_000
/**
 * The interval at which an idle follower records that nothing was committed, ms. Each record is a billable request to a
 * bucket.
 */
const seenMs = 10_000
/** The shortest interval between records of the archive's end in a bucket that keeps each of them as a version, ms. */
const versionedEndMs = 60_000
/** The time after which an unresponsive journal is reported, ms. It is longer than a restart of the journal takes. */
const silentMs = 10_000
/** If a slow destination delays reading for longer than this, the time of reading no longer approximates the commit time, ms. */
const stallMsMax = 1_000
/** The same applies if the journal has not responded for this long, for example on a partitioned or suspended machine, ms. */
const contactMsMax = 5_000

/**
 * Runs until the signal aborts.
 *
 * @throws AllwriteError any error of `takeBackup`, the journal or the destination
 */
export const followJournal = async (requested: BackupOptions): Promise<void> => {
  const destination = await openHistory(requested.destination, requested.history)
  const options = { ...requested, destination }
  const next = toPosition((await joinArchive(options, () => takeBackup(requested))) + 1)
  const backlog = createBacklog(options)
  const ending = new AbortController()
  const failure = Promise.withResolvers<never>()
  let recorded = await readEnd(destination)
  let recordedMs = -Infinity
  let recording = Promise.resolve()
  // Runs concurrently with frame writes. Each step records the newest end, so steps that are already queued after it do
  // nothing.
  const recordEnd = (isLast: boolean): Promise<void> =>
    (recording = recording.then(async () => {
      const isEarly = destination.versions?.areKept() === true && performance.now() - recordedMs < versionedEndMs
      if (writer.end <= recorded || (isEarly && !isLast)) return
      recorded = writer.end
      recordedMs = performance.now()
      await writeEnd(destination, writer.end)
    }))
  const writer = openArchiveWriter(destination, next, () => void recordEnd(false).catch(failure.reject))
  const report = createStatusReporter(options, writer, backlog)
  const timer = setInterval(() => {
    writer.flush().catch(failure.reject)
    report().catch(failure.reject)
  }, flushMs)
  options.onProgress(`following the journal from position ${next}`)
  const signal = AbortSignal.any([options.signal, ending.signal])
  try {
    await Promise.race([copyEntries({ ...options, signal }, writer, backlog), failure.promise])
    await writer.flush()
    await recordEnd(true)
  } finally {
    ending.abort()
    clearInterval(timer)
  }
}

/** Returns the archive's last position, after taking a new base backup if the journal cannot be followed from there. */
const joinArchive = async (options: BackupOptions, takeBase: () => Promise<unknown>): Promise<Position> => {
  const { destination, journal, signal } = options
  // Pin the journal, so that nothing is trimmed from now on.
  using retentionPin = createRetentionPin(journal, followReporter)
  await retentionPin.begin(signal)
  const end = await archiveEnd(destination)
  const { first, last } = await journal.tail(signal)
  if (end !== undefined && end > last)
    options.onProgress(`waiting for the journal to reach the archive's position ${end}`)
  if (end !== undefined && end >= first) await requireSameEntry(options, end)
  if (end !== undefined && end + 1 >= first) return end
  await takeBase()
  const begun = await archiveEnd(destination)
  assert(begun !== undefined, 'a new base backup is restorable')
  return begun
}

/** A journal that was restored from a disk snapshot keeps its identity, but reuses positions for other entries. */
const requireSameEntry = async ({ destination, journal, signal }: BackupOptions, at: Position): Promise<void> => {
  const archived: Buffer[] = []
  try {
    for await (const entries of readEntries(destination, at, at)) archived.push(...entries.map(recordOf))
  } catch (thrown) {
    // The next base backup replaces a damaged frame.
    if (thrown instanceof AllwriteError && thrown.code === 'journal_corrupt') return
    throw thrown
  }
  for await (const entries of journal.read(at, { to: at, signal })) {
    if (entries.every((entry) => archived[0]?.equals(recordOf(entry)))) continue
    throw new AllwriteError('configuration', `the journal has diverged from the archive in "${destination.name}"`, {
      detail: `They have different entries at position ${at}. The cluster may have been restored from a disk snapshot.`,
      hint: 'Choose another destination.',
    })
  }
}

/** Returns the last position to which the newest backup can be restored, or undefined if there is none. */
const archiveEnd = async (destination: Destination): Promise<Position | undefined> => {
  const archive = await readArchive(destination)
  const newest = archive.copies.at(-1)
  return newest && latestRestorePoint(archive, newest)?.position
}

/** Tracks the entries whose commit times are unknown, because the follower was not reading when they were committed. */
interface Backlog {
  /** Returns the journal's extent, and records that the journal responds. */
  tail(): Promise<JournalTail>
  /** Returns the end of the backlog, and a time by which it was committed. */
  end(): Promise<TimedPosition>
  /** Adds everything that the journal holds now to the backlog. */
  extend(): Promise<void>
  /** Has the times of the entries after the backlog. */
  readonly times: CommitTimes
}

const createBacklog = ({ journal, wallClock, signal }: BackupOptions): Backlog => {
  let end: TimedPosition = { position: toPosition(0), ms: 0 }
  const times = new CommitTimes()
  let contactMs = -Infinity
  const isOutOfContact = (): boolean => wallClock() - contactMs > contactMsMax
  const tail = async (mustExtend: boolean): Promise<JournalTail> => {
    const askedMs = wallClock()
    const extent = await journal.tail(signal)
    times.observeEnd({ position: extent.last, ms: askedMs })
    if (mustExtend || isOutOfContact()) end = { position: extent.last, ms: wallClock() }
    contactMs = wallClock()
    return extent
  }
  return {
    times,
    tail: () => tail(false),
    extend: async () => void (await tail(true)),
    async end() {
      if (isOutOfContact()) await tail(true)
      return end
    },
  }
}

const copyEntries = async (
  { journal, wallClock, signal }: BackupOptions,
  writer: ArchiveWriter,
  backlog: Backlog,
): Promise<void> => {
  try {
    await backlog.extend()
    for await (const batch of journal.read(toPosition(writer.end + 1), { signal })) {
      const { position: last, ms: lastMs } = await backlog.end()
      const ms = wallClock()
      await writer.add(
        batch.filter(({ position }) => position <= last),
        lastMs,
        false,
      )
      const live = batch.filter(({ position }) => position > last)
      for (const [commitMs, entries] of Map.groupBy(live, (entry) => backlog.times.timeOf(entry, ms)))
        await writer.add(entries, commitMs, true)
      if (wallClock() - ms > stallMsMax) await backlog.extend()
    }
  } catch (error) {
    if (!signal.aborted) throw error
  }
}

/** Reports the archive's progress to the journal, the archive and monitoring, and warns if the journal does not respond. */
const createStatusReporter = (
  options: BackupOptions,
  writer: ArchiveWriter,
  backlog: Backlog,
): (() => Promise<void>) => {
  const { destination, journal, wallClock, onProgress } = options
  /** The Unix time at which the pending request to the journal was sent. */
  let asked: number | undefined
  let isSilent = false
  let seen = -Infinity
  /** An observed end of the journal that the archive has not been seen to reach. */
  let awaited: TimedPosition | undefined
  return async () => {
    journal.report(followReporter, writer.end)
    if (awaited !== undefined && awaited.position <= writer.end) {
      options.onState('archived', awaited)
      awaited = undefined
    }
    const ms = wallClock()
    if (asked !== undefined) {
      if (!isSilent && ms - asked > silentMs) {
        isSilent = true
        onProgress(`the journal is not responding; the archive ends at position ${writer.end}, at ${timeText(asked)}`)
      }
      return
    }
    asked = ms
    const tail = await backlog.tail().catch(() => undefined)
    asked = undefined
    if (isSilent && tail !== undefined) onProgress('the journal is responding again')
    if (tail !== undefined) isSilent = false
    awaited ??= tail && { position: tail.last, ms }
    // If the archive has reached the journal's end, it contains everything that was committed by `ms`.
    if (tail?.last !== writer.end || ms - seen < seenMs) return
    seen = ms
    await writeSeen(destination, { position: tail.last, ms })
  }
}
