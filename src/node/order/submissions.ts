/**
 * Takes a captured transaction through to its place in a group, and aborts it if a remote writeset needs its locks.
 *
 * A submission is in one of four states: being captured, ready (waiting for its group), appended (only the journal
 * decides its outcome), or settled. In the first two states, a brute-force abort withdraws it. Later, the record
 * proceeds without the local transaction.
 *
 * @module
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { AgentWait } from '../../core/activity/load.ts'
import type { Certifier, RecalledKeys } from '../../core/certifier.ts'
import { AllwriteError } from '../../core/errors.ts'
import { firstDatabase, type DatabaseId, type NodeId, type Position, xid as toXid } from '../../core/ids.ts'
import { proxyRole } from '../../login/proxy-token.ts'
import { keyBytes, type WritesetRecord } from '../../core/writeset.ts'
import type { Capture, CapturedTransaction } from '../capture/capture.ts'
import type { StreamedTransaction } from '../capture/decoder.ts'
import { holdsLocks, noDependencies, parseLocks, type Dependencies } from '../capture/dependencies.ts'
import type { Footprint } from '../capture/footprint.ts'
import { readEveryTableKey, type RecordKind } from '../capture/keys.ts'
import type { ChunkSink, Writeset } from '../capture/writeset.ts'
import type { GroupBuilder } from './group-builder.ts'
import { toConflict, type CertifiedEntry } from './certification-loop.ts'
import { OutcomeCounters, type Counts } from './outcome-counters.ts'
import { SerializableReads } from './serializable-reads.ts'
import { SerializableMutex, type SerializableServer, type CriticalSection, type Verdict } from './serializable-mutex.ts'
import type { OwnDdl } from './own-ddl.ts'
import type { Upload, Uploads } from './uploads.ts'
import type { Pending } from './pending.ts'
import type { Candidate, RemoteCommands } from './remote-commands.ts'
import {
  becameReadOnlyError,
  clientErrorOf,
  pausedCommitConflict,
  unserializableReadError,
  type Conflict,
  type NodeApi,
  type Outcome,
  type Participant,
  type Submission,
} from '../contract.ts'

/** The longest wait for the apply of other nodes' commands, such as CREATE DATABASE, in ms. After it, the keys decide. */
const remoteCommandsMsMax = 60_000

/** The properties of a transaction that its session supplies. */
type TransactionKind = Omit<RecordKind, 'schemaChange'>

/** A transaction for which speculative apply was requested. */
export interface SpeculativeApplyRequest {
  /** Resolves when there is no node left to wait for. */
  readonly ready: Promise<void>
  /** Tells the other nodes that no record will follow. */
  withdraw(): void
}

/** A reason for a record not to be appended yet. */
export interface AppendDelay {
  /** Resolves when the reason is gone. */
  readonly done: Promise<void>
  /** Whether it waits for another transaction, which may in turn need its locks. */
  readonly forOthers: boolean
}

export interface SubmissionsOptions {
  /** The database of these transactions; absent for the first database. */
  readonly database?: DatabaseId
  readonly node: NodeId
  readonly capture: Capture
  readonly groups: GroupBuilder
  readonly serializable: SerializableServer
  /** The set of participants across all databases. `register` adds to it. */
  readonly everyone: Set<Participant>
  readonly certifier: Pick<Certifier, 'renew' | 'exempt' | 'retains' | 'recall'>
  /** Adds the missing entries, up to the last one that is certified. */
  readonly recallEntries: (recalled: RecalledKeys) => Promise<void>
  readonly uploads: Pick<Uploads, 'open'>
  readonly ownDdl: Pick<OwnDdl, 'isIndependent' | 'keepsDatabase' | 'mayMissObjects'>
  readonly remoteCommands: Pick<RemoteCommands, 'isIndependent' | 'undecided'>
  readonly applied: () => Position
  /** Passes on the entries after the returned position, until `stop` is called. */
  readonly follow?: (see: (certified: CertifiedEntry) => void) => { readonly after: Position; stop(): void }
  readonly build: (
    transaction: StreamedTransaction,
    dependencies: Dependencies,
    kind: TransactionKind,
    submission: Pick<Submission, 'user' | 'batch'>,
    openChunks: () => ChunkSink,
  ) => Promise<Writeset>
  /** Builds the writeset of a transaction that holds locks but changed nothing. */
  readonly buildUnwritten: (dependencies: Dependencies, kind: TransactionKind) => Writeset
  readonly describeKey: (
    record: WritesetRecord,
    dependencies: Dependencies,
    keyIndex: number,
  ) => ReturnType<Pending['describeKey']>
  /** Resolves when the schema change being applied counts as applied, or after a short timeout. */
  readonly schemaSettled: () => Promise<void>
  /** Asks the other nodes to apply a large transaction speculatively. Returns undefined if that is not worthwhile. */
  readonly requestSpeculativeApply?: (writeset: Writeset, xid: bigint) => SpeculativeApplyRequest | undefined
  /** Called before a record is built, and again after each delay that it returns. */
  readonly delayAppend?: (
    backendPid: number,
    writeset: Writeset,
    changes: StreamedTransaction | undefined,
  ) => AppendDelay | undefined
  /**
   * Returns whether the transaction is still open in this backend, and so still holds its locks. Called after a large
   * writeset's chunks were sent, and after a delay.
   */
  readonly stillOpen: (backendPid: number, xid: bigint) => Promise<boolean>
  /** Decides {@link Conflict.acrossRegions}. */
  readonly isAcrossRegions?: (winner: Conflict['winner']) => boolean
}

export interface Submissions extends Pick<NodeApi, 'countRetry' | 'countAbort' | 'commitWaitOf'> {
  readonly counts: Counts
  submit(submission: Submission): Promise<Outcome>
  /** See `SerializableReads.admit`. */
  admitSerializableRead(early: Position): Promise<boolean>
  register(participant: Participant): () => void
  /**
   * Brute-force aborts a session's transaction. Returns undefined if the pid does not belong to a registered session.
   * @param askedMs the performance.now() time at which the server was queried for blockers. A transaction that began
   * later is not the blocker and is left running.
   */
  abort(backendPid: number, conflict: Conflict, askedMs?: number): Promise<void> | undefined
  /** Returns whether the session is waiting for another transaction's table reservation to end. */
  isHeldBack(backendPid: number): boolean
  /** Runs a wait for a reservation, during which the session counts as held back. */
  readonly holdBack: <T>(backendPid: number, wait: () => Promise<T>) => Promise<T>
  /** Resolves when the submissions that `delayAppend` has already admitted have an outcome. */
  whenAdmittedEnd(): Promise<unknown>
  /** Ends a registered client's transaction or session with this error. Does nothing for other pids. */
  endFor(backendPid: number, error: AllwriteError): Promise<void>
  /** Call it before the database's connections are closed. */
  close(): Promise<void>
}

/**
 * Returns whether the changes refer to a version of a relation that this node's catalog does not have yet
 * (capture/keys.ts).
 */
const isStaleCatalog = (error: AllwriteError): boolean => error.code === 'unavailable' && error.sqlState === '40001'

const schemaConflict: Conflict = {
  table: 'schema',
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'certification',
}

interface Underway {
  lost: Conflict | undefined
  pending: Pending | undefined
  speculative: SpeculativeApplyRequest | undefined
  section?: CriticalSection
  upload?: Upload
  /** Present if the transaction began before the certifier's history horizon. */
  recalled?: RecalledKeys
  /** Set if the transaction got all checks that it needs, and its keys were derived from the current catalog. */
  isSchemaStable?: boolean
  footprint?: Footprint
  /** The performance.now() time at which the wait for other nodes' commands ends. */
  waitsUntilMs?: number
  /** Ends a delay after a brute-force abort. */
  interrupt?: () => void
  /** Rejected to fail a submission whose changes may never arrive. */
  readonly refused: PromiseWithResolvers<never>
}

/** A transaction that no reservation delays any more. */
interface Admitted {
  readonly captured: CapturedTransaction
  readonly dependencies: Dependencies
  readonly writeset: Writeset
  readonly late: Position
}

const recordOf = ({ early, conditions = [] }: Submission, { captured, writeset, late }: Admitted): WritesetRecord => ({
  xid: toXid(captured.xid),
  early,
  late,
  schemaChange: writeset.schemaChange,
  ...(writeset.notifies === true ? { notifies: true as const } : {}),
  keys: conditions.length === 0 ? writeset.keys : Buffer.concat([writeset.keys, ...conditions.map(({ keys }) => keys)]),
  changes: writeset.changes,
})

/**
 * The outcome for a transaction that ended without a reported conflict, because its backend was terminated externally,
 * its paused COMMIT was cancelled, or its PREPARE failed.
 */
const vanished: Outcome = {
  kind: 'refused',
  isRolledBack: true,
  error: new AllwriteError('unavailable', 'the transaction was aborted before it could commit', { sqlState: '40001' }),
}

export const createSubmissions = (options: SubmissionsOptions): Submissions => {
  const { certifier } = options
  const counters = new OutcomeCounters()
  const participants = new Map<number, Participant>()
  const underway = new Map<Participant, Underway>()
  const heldBack = new Set<number>()
  const mutex = new SerializableMutex(options.serializable)
  const readEveryTable = readEveryTableKey(options.database)
  const following = options.follow?.((certified) => reads.see(certified))
  const reads = new SerializableReads({
    ...options,
    startsAfter: following?.after ?? options.applied(),
    emptyKeys: () => options.buildUnwritten(noDependencies, { isSchemaStable: true }).keys,
  })

  /** The number of appended records that have lost their locks here, and whose outcome is not known yet. */
  let orphans = 0
  /** The position of the newest such record that has committed. */
  let orphanedAt = 0

  /**
   * Records that an appended transaction was rolled back here. If its record commits, it is applied like a remote one, so the
   * server has not ordered it with the transactions that are open.
   */
  const orphaned = ({ outcome }: Pending): void => {
    orphans += 1
    void outcome.promise.then(
      (result) => {
        orphans -= 1
        if (result.kind === 'committed') orphanedAt = Math.max(orphanedAt, result.position)
      },
      () => undefined,
    )
  }

  const mayMissObjects = ({ early }: WritesetRecord, footprint: Footprint | undefined): boolean =>
    footprint !== undefined && options.ownDdl.mayMissObjects(early, footprint)

  const candidateOf = (early: Position, late: Position, footprint: Footprint): Candidate => ({
    database: options.database ?? firstDatabase,
    early,
    late,
    footprint,
  })

  /** Delays a client's DDL until this node has applied the commands on roles and databases that precede it in the journal. */
  const delayForCommands = ({ user, early }: Submission, state: Underway, late: Position): AppendDelay | undefined => {
    if (state.footprint === undefined || user === undefined) return undefined
    const progress = options.remoteCommands.undecided(candidateOf(early, late, state.footprint))
    if (progress === undefined) return undefined
    const leftMs = (state.waitsUntilMs ??= performance.now() + remoteCommandsMsMax) - performance.now()
    if (leftMs <= 0) return undefined
    return { done: Promise.race([progress, sleep(leftMs, undefined, { ref: false })]), forOthers: false }
  }

  /** Delays a transaction that began before the history horizon until the entries since then have been read again. */
  const delayForRecall = (
    { early, conditions = [] }: Submission,
    state: Underway,
    { keys }: Writeset,
  ): AppendDelay | undefined => {
    if (certifier.retains(state.recalled?.through ?? early)) return undefined
    state.recalled ??= certifier.recall(
      Buffer.concat([keys, readEveryTable, ...conditions.map((one) => one.keys)]),
      early,
    )
    return { done: options.recallEntries(state.recalled), forOthers: false }
  }

  /** Exempts a client's record from conflicts with the other transactions of this server (ADR 89). */
  const exempt = (
    record: WritesetRecord,
    { user }: Submission,
    { writeset: { keys, isCountOnly }, late }: Admitted,
    { isSchemaStable, footprint, recalled }: Underway,
    verdict: Verdict,
  ): WritesetRecord =>
    user !== undefined && orphans === 0 && orphanedAt <= record.early && !mayMissObjects(record, footprint)
      ? certifier.exempt(
          record,
          {
            bytes: keys.length,
            includesReads: verdict !== 'unknown',
            includesDdl:
              isSchemaStable === true &&
              (isCountOnly === true
                ? options.ownDdl.keepsDatabase(options.database ?? firstDatabase, record.early)
                : options.ownDdl.isIndependent(record, options.database ?? firstDatabase, footprint)),
            includesTracked:
              isSchemaStable === true &&
              footprint !== undefined &&
              options.remoteCommands.isIndependent(candidateOf(record.early, late, footprint)),
          },
          recalled,
        )
      : record

  const located = (conflict: Conflict): Conflict => {
    if (conflict.winner === options.node) return { ...conflict, isLocal: true }
    return options.isAcrossRegions?.(conflict.winner) === true ? { ...conflict, acrossRegions: true } : conflict
  }

  const holdBack: Submissions['holdBack'] = (backendPid, wait) => {
    heldBack.add(backendPid)
    return wait().finally(() => heldBack.delete(backendPid))
  }

  /**
   * Commits a transaction that has nothing to replicate, such as one that got its xid from nextval or from writing a
   * temporary table.
   */
  const commitAlone = async (participant: Participant): Promise<Outcome> =>
    (await participant.commit())
      ? { kind: 'committed', position: options.applied(), local: true, isUnjournaled: true }
      : vanished

  /**
   * Samples the late position again after sending chunks or a delay took time. A later position is equally valid, provided
   * that the transaction is then confirmed to still hold its locks.
   */
  const renewLate = async (submission: Submission, captured: CapturedTransaction): Promise<Position | undefined> => {
    const late = options.applied()
    return (await options.stillOpen(submission.participant.backendPid, captured.xid)) ? late : undefined
  }

  const build = async (
    changes: StreamedTransaction,
    dependencies: Dependencies,
    kind: TransactionKind,
    submission: Submission,
    state: Underway,
  ): Promise<Writeset> => {
    try {
      return await options.build(changes, dependencies, kind, submission, () => (state.upload = options.uploads.open()))
    } finally {
      // Dispose of the log before the record is sent, because a later error could no longer be reported to the client.
      changes.log.dispose()
    }
  }

  /**
   * Returns the writeset for a transaction without changes. Its locks must be certified, so that the locked rows cannot
   * change before its place in the commit order. A transaction that only read needs no record.
   */
  const unwritten = (dependencies: Dependencies, kind: TransactionKind): Writeset | undefined =>
    holdsLocks(dependencies) ? options.buildUnwritten(dependencies, kind) : undefined

  /**
   * Starts speculative apply on the other nodes, and resolves when the commit should proceed. Resolves to false if they
   * do not apply the transaction speculatively.
   */
  const requestSpeculativeApply = async (
    state: Underway,
    writeset: Writeset,
    { xid, changes }: CapturedTransaction,
  ): Promise<boolean> => {
    if (writeset.changes.kind === 'inline' && writeset.slowDdl === undefined) return false
    const speculative = (state.speculative = options.requestSpeculativeApply?.(writeset, xid))
    if (speculative === undefined) return false
    if (changes !== undefined) changes.onAborted = () => speculative.withdraw()
    if (state.lost !== undefined || changes?.aborted === true) speculative.withdraw()
    await Promise.race([speculative.ready, state.refused.promise])
    return true
  }

  const waitOut = async (backendPid: number, state: Underway, { done, forOthers }: AppendDelay): Promise<void> => {
    const interrupted = new Promise<void>((resolve) => (state.interrupt = resolve))
    const wait = (): Promise<void> => Promise.race([done, interrupted, state.refused.promise])
    if (!forOthers) return wait()
    // The other transaction may need the locks that this one's speculative apply holds.
    state.speculative?.withdraw()
    state.upload?.release()
    return holdBack(backendPid, wait)
  }

  const submitCaptured = async (submission: Submission, state: Underway): Promise<Outcome> => {
    const captured = await Promise.race([options.capture.captured(submission.nonce), state.refused.promise])
    const { changes } = captured
    if (captured.incomplete) {
      changes?.log.dispose()
      return { kind: 'refused', error: incompleteCaptureError() }
    }
    const dependencies: Dependencies = {
      ...(submission.locks === undefined ? noDependencies : parseLocks(submission.locks)),
      reads: captured.reads ?? [],
    }
    const known = submission.isSchemaStable?.() ?? false
    const isSchemaStable = known instanceof Promise ? await known : known
    const kind = { isSchemaStable, keepsState: submission.keepsState === true }
    const written = changes === undefined ? undefined : await build(changes, dependencies, kind, submission, state)
    const writeset = written?.empty === false ? written : unwritten(dependencies, kind)
    if (writeset === undefined) {
      const isAdmitted = captured.reads === undefined || (await reads.admit(submission.early))
      return isAdmitted ? commitAlone(submission.participant) : { kind: 'refused', error: unserializableReadError() }
    }
    if (submission.isUncounted && !writeset.empty) return { kind: 'refused', error: becameReadOnlyError() }
    state.isSchemaStable = isSchemaStable
    if (writeset.footprint !== undefined) state.footprint = await writeset.footprint.build()
    const speculative = await requestSpeculativeApply(state, writeset, captured)
    const { backendPid } = submission.participant
    let late =
      writeset.changes.kind === 'inline' && !speculative ? submission.late : await renewLate(submission, captured)
    // Nothing is awaited between the last check and the mutex or group, so `whenAdmittedEnd` misses no record.
    while (state.lost === undefined && late !== undefined) {
      const delay =
        delayForCommands(submission, state, late) ??
        delayForRecall(submission, state, writeset) ??
        options.delayAppend?.(backendPid, writeset, changes)
      if (delay === undefined) break
      await waitOut(backendPid, state, delay)
      late = await renewLate(submission, captured)
    }
    if (state.lost !== undefined) return { kind: 'aborted', conflict: state.lost }
    if (late === undefined) return vanished
    if (captured.reads === undefined)
      return append(submission, state, { captured, dependencies, writeset, late }, 'unknown')
    return appendUnderMutex(submission, state, { captured, dependencies, writeset, late })
  }

  /** Appends a SERIALIZABLE transaction unless its server rejects it (ADR 95). */
  const appendUnderMutex = async (submission: Submission, state: Underway, admitted: Admitted): Promise<Outcome> => {
    const { captured, writeset } = admitted
    // A writer on another node could complete a cycle through a transaction with outdated reads.
    const outdated = (): Admitted => ({
      ...admitted,
      writeset: { ...writeset, keys: Buffer.concat([writeset.keys, readEveryTable]) },
    })
    const isUncontested = (): boolean => {
      const candidate = outdated()
      const record = recordOf(submission, candidate)
      return exempt(record, submission, candidate, state, 'outdated') !== record
    }
    state.section = mutex.take({ submission, xid: captured.xid, notifies: writeset.notifies === true, isUncontested })
    const verdict = await state.section.verdict
    if (state.lost !== undefined) return { kind: 'aborted', conflict: state.lost }
    if (verdict === 'rejected') return vanished
    // The server could fail its COMMIT after the append, and a procedure cannot continue from there.
    if (verdict === 'unknown' && submission.isPaused) return { kind: 'aborted', conflict: pausedCommitConflict }
    return append(submission, state, verdict === 'outdated' ? outdated() : admitted, verdict)
  }

  const append = (
    submission: Submission,
    state: Underway,
    admitted: Admitted,
    verdict: Verdict,
  ): Outcome | Promise<Outcome> => {
    const { captured, dependencies, writeset } = admitted
    const { changes } = captured
    const { conditions = [], participant } = submission
    const { section } = state
    for (const condition of conditions) {
      const refusal = condition.refusal()
      if (refusal !== undefined) return { kind: 'refused', error: refusal }
    }
    if (changes?.aborted === true) return vanished
    let record = recordOf(submission, admitted)
    // Empty chunks may have been appended since the writeset was built.
    if (record.changes.kind === 'chunked' && state.upload) record = { ...record, changes: state.upload.seal() }
    const describeKey: Pending['describeKey'] = (keyIndex) => {
      let at = keyIndex * keyBytes - writeset.keys.length
      // A large record's keys cannot be described. Without DDL, it has most likely not lost on the schema.
      const unknown = record.schemaChange ? undefined : { table: '', key: undefined }
      if (verdict === 'outdated' && at === -keyBytes) return { table: '', key: undefined }
      if (at < 0) return options.describeKey(record, dependencies, keyIndex) ?? unknown
      const condition = conditions.find(({ keys }) => (at -= keys.length) < 0)
      return condition && { table: condition.names, key: undefined }
    }
    const finalRecord = (latest: WritesetRecord): WritesetRecord => exempt(latest, submission, admitted, state, verdict)
    let renewed = certifier.renew(record, state.recalled)
    if (renewed.kind === 'abort') renewed = certifier.renew(finalRecord(record), state.recalled)
    if (renewed.kind === 'abort') return { kind: 'aborted', conflict: toConflict({ describeKey }, renewed) }
    const pending: Pending = {
      participant: section
        ? { backendPid: participant.backendPid, commit: () => section.finishPrepared(true) ?? participant.commit() }
        : participant,
      record: renewed.record,
      finalRecord,
      footprint: state.footprint,
      mayDifferInWal: writeset.mayDifferInWal,
      outcome: Promise.withResolvers(),
      describeKey,
      // Members of a group are assumed not to conflict because they held their locks at the same time, but SIREAD locks
      // block no other transaction. A speculatively applied transaction must also commit on its own.
      // A change stream may have to buffer the records that share a group (features/slots).
      alone:
        record.schemaChange ||
        record.changes.kind === 'chunked' ||
        captured.reads !== undefined ||
        state.speculative !== undefined,
      appended: false,
      ...(options.database === undefined ? {} : { database: options.database }),
    }
    state.pending = pending
    // A group's records must all have held their locks at the same time, so a transaction that has lost its locks must
    // not share a group with their next holder. A transaction without changes may, because everything it did preceded
    // the next holder.
    if (changes !== undefined) {
      changes.onAborted = () => {
        if (options.groups.withdraw(pending)) pending.outcome.resolve(vanished)
        else orphaned(pending)
      }
    }
    options.groups.add(pending)
    return pending.outcome.promise
  }

  /** Counts a submission that has lost. The transactions of the node and of proxies have no client that could get the error. */
  const countLost = ({ user }: Submission, conflict: Conflict): void => {
    // Certification orders the agent's own work with this node's clients, and with any node's DDL. That repeats no client's transaction.
    const isOwn = user === undefined || user === proxyRole
    if (isOwn && (conflict.winner === options.node || conflict.table === 'schema')) return
    counters.countConflict(conflict)
    if (isOwn) counters.countRetry()
  }

  const commitWaitOf = (participant: Participant): AgentWait | undefined => {
    const state = underway.get(participant)
    if (state === undefined) return undefined
    if (state.pending !== undefined) return state.pending.certified ? 'CommitOrder' : 'Journal'
    if (state.section !== undefined) return 'CommitOrder'
    if (state.interrupt !== undefined) return 'Reservation'
    return state.speculative === undefined ? 'Capture' : 'SpeculativeApply'
  }

  return {
    get counts() {
      return counters.counts
    },
    countRetry: () => counters.countRetry(),
    countAbort: (conflict) => counters.countConflict(conflict),
    commitWaitOf,
    admitSerializableRead: (early) => reads.admit(early),
    async submit(submission) {
      const submittedMs = performance.now()
      const state: Underway = {
        lost: undefined,
        pending: undefined,
        speculative: undefined,
        refused: Promise.withResolvers(),
      }
      state.refused.promise.catch(() => undefined)
      underway.set(submission.participant, state)
      let committed: Position | undefined
      try {
        const outcome = await submitCaptured(submission, state)
        if (outcome.kind === 'committed') committed = outcome.position
        // The capture stream may report the rollback only after the next critical section has begun.
        if (outcome.kind === 'committed' && !outcome.local) orphanedAt = Math.max(orphanedAt, outcome.position)
        if (outcome.kind !== 'committed') state.speculative?.withdraw()
        if (outcome.kind === 'committed')
          counters.countCommit(submission.batch?.statements ?? 1, performance.now() - submittedMs)
        else if (outcome.kind === 'aborted') countLost(submission, outcome.conflict)
        return outcome.kind === 'aborted' ? { ...outcome, conflict: located(outcome.conflict) } : outcome
      } catch (thrown) {
        state.speculative?.withdraw()
        const error = clientErrorOf(thrown)
        if (!isStaleCatalog(error)) return { kind: 'refused', error }
        // A schema change becomes visible on this server before its position counts as applied. A retry that starts
        // after that position can pass certification.
        await options.schemaSettled()
        const conflict = state.lost ?? schemaConflict
        countLost(submission, conflict)
        return { kind: 'aborted', conflict }
      } finally {
        state.upload?.close()
        if (state.section) await state.section.end(committed)
        // An aborted attempt may finish after the next attempt has started.
        if (underway.get(submission.participant) === state) underway.delete(submission.participant)
      }
    },
    register(participant) {
      participants.set(participant.backendPid, participant)
      options.everyone.add(participant)
      return () => {
        options.everyone.delete(participant)
        if (participants.get(participant.backendPid) === participant) participants.delete(participant.backendPid)
      }
    },
    abort(backendPid, conflict, askedMs = Infinity) {
      const participant = participants.get(backendPid)
      if (participant === undefined) return undefined
      if ((participant.work?.beganMs ?? 0) > askedMs) return Promise.resolve()
      const state = underway.get(participant)
      if (state !== undefined) {
        state.lost ??= conflict
        state.interrupt?.()
        state.speculative?.withdraw()
        const { pending } = state
        if (pending !== undefined && options.groups.withdraw(pending)) {
          pending.outcome.resolve({ kind: 'aborted', conflict })
        }
      }
      return (
        state?.section?.finishPrepared(false)?.then(() => undefined) ?? participant.abort(located(conflict), askedMs)
      )
    },
    isHeldBack: (backendPid) => heldBack.has(backendPid),
    holdBack,
    whenAdmittedEnd: () =>
      Promise.allSettled([
        mutex.whenEnded(),
        ...[...underway.values()].flatMap(({ pending }) => (pending ? [pending.outcome.promise] : [])),
      ]),
    close() {
      following?.stop()
      return mutex.close()
    },
    async endFor(backendPid, error) {
      const participant = participants.get(backendPid)
      const answered = participant?.answered?.()
      const state = participant && underway.get(participant)
      if (state) state.refused.reject(error)
      else participant?.endFor?.(error)
      await answered
    },
  }
}

/** The error for a transaction whose streaming is paused and cannot be resumed (catalog/sql/capture/streaming.sql). */
const incompleteCaptureError = (): AllwriteError =>
  becameReadOnlyError(
    'Logical decoding has not delivered all of its changes, because of a failed write or a large object.',
  )
