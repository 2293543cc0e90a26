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
 *
 * @module
 */
import { deferred } from '../core/deferred.ts'
import { assert } from '../core/errors.ts'
import { nodeId, position as toPosition, type Position } from '../core/ids.ts'
import { createRetentionPin } from '../node/join/retention-pin.ts'
import { openArchiveWriter, type ArchiveWriter } from './archive/writer.ts'
import { openArchive } from './archive/catalog.ts'
import { latestRestorePoint, readArchive } from './restore-target.ts'
import type { TimedPosition } from './archive/frame.ts'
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
/** The time after which an unresponsive journal is reported, ms. It is longer than a restart of the journal takes. */
const silentMs = 10_000
/** If a slow destination delays reading for longer than this, the time of reading no longer approximates the commit time, ms. */
const stallMsMax = 1_000

/**
 * Runs until the signal aborts.
 *
 * @throws AllwriteError any error of `takeBackup`, the journal or the destination
 */
export const followJournal = async (options: BackupOptions): Promise<void> => {
  const { destination } = options
  await openArchive(destination, options.identity)
  const next = toPosition((await joinArchive(options)) + 1)
  const ending = new AbortController()
  const failure = deferred<never>()
  let recorded = await readEnd(destination)
  let recording = Promise.resolve()
  // Runs concurrently with frame writes. Each step records the newest end, so steps that are already queued after it do
  // nothing.
  const writer = openArchiveWriter(destination, next, () => {
    recording = recording.then(async () => {
      if (writer.end <= recorded) return
      recorded = writer.end
      await writeEnd(destination, writer.end)
    })
    recording.catch(failure.reject)
  })
  const report = createTeller(options, writer)
  const timer = setInterval(() => {
    writer.flush().catch(failure.reject)
    report().catch(failure.reject)
  }, flushMs)
  options.onProgress(`following the journal from position ${next}`)
  try {
    const signal = AbortSignal.any([options.signal, ending.signal])
    await Promise.race([copyEntries({ ...options, signal }, writer), failure.promise])
    await writer.flush()
    await recording
  } finally {
    ending.abort()
    clearInterval(timer)
  }
}

/** Returns the archive's last position, after taking a new base backup if the journal cannot be followed from there. */
const joinArchive = async (options: BackupOptions): Promise<Position> => {
  const { destination, journal, signal } = options
  // Pin the journal, so that nothing is trimmed from now on.
  using retentionPin = createRetentionPin(journal, followReporter)
  await retentionPin.begin(signal)
  const { first } = await journal.tail(signal)
  const end = await archiveEnd(destination)
  if (end !== undefined && end + 1 >= first) return end
  await takeBackup(options)
  const begun = await archiveEnd(destination)
  assert(begun !== undefined, 'a new base backup is restorable')
  return begun
}

/** Returns the last position to which the newest backup can be restored, or undefined if there is none. */
const archiveEnd = async (destination: Destination): Promise<Position | undefined> => {
  const archive = await readArchive(destination)
  const newest = archive.copies.at(-1)
  return newest && latestRestorePoint(archive, newest)?.position
}

const copyEntries = async ({ journal, wallClock, signal }: BackupOptions, writer: ArchiveWriter): Promise<void> => {
  try {
    let { last } = await journal.tail(signal)
    let lastMs = wallClock()
    for await (const batch of journal.read(toPosition(writer.end + 1), { signal })) {
      const ms = wallClock()
      // The commit times of entries that were already in the journal are unknown.
      await writer.add(
        batch.filter(({ position }) => position <= last),
        lastMs,
        false,
      )
      await writer.add(
        batch.filter(({ position }) => position > last),
        ms,
        true,
      )
      if (wallClock() - ms > stallMsMax) {
        last = (await journal.tail(signal)).last
        lastMs = wallClock()
      }
    }
  } catch (error) {
    if (!signal.aborted) throw error
  }
}

/** Reports the archive's progress to the journal, the archive and monitoring, and warns if the journal does not respond. */
const createTeller = (options: BackupOptions, writer: ArchiveWriter): (() => Promise<void>) => {
  const { destination, journal, wallClock, signal, onProgress } = options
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
    const tail = await journal.tail(signal).catch(() => undefined)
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
