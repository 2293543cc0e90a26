/**
 * From a captured transaction to its place in a group, and the way back when a remote writeset needs its locks.
 *
 * A submission is in one of four states: being captured, ready (waits for its group), appended (only the journal decides),
 * settled. Brute force takes it out in the first two; afterwards the record goes its way without the local transaction.
 *
 * @module
 */
import type { Certifier } from '../../core/certifier.ts'
import { deferred, type Deferred } from '../../core/deferred.ts'
import { AllwriteError } from '../../core/errors.ts'
import { type DatabaseId, type Position, xid as toXid } from '../../core/ids.ts'
import { keyBytes, type WritesetRecord } from '../../core/writeset.ts'
import type { Capture, CapturedTransaction } from '../capture/capture.ts'
import type { StreamedTransaction } from '../capture/decoder.ts'
import { holdsLocks, noDependencies, parseLocks, type Dependencies } from '../capture/dependencies.ts'
import type { RecordKind } from '../capture/keys.ts'
import type { Writeset } from '../capture/writeset.ts'
import type { SentAhead } from '../features/large-transactions/waiting.ts'
import type { GroupBuilder } from './group-builder.ts'
import { toConflict } from './judge.ts'
import type { Pending } from './pending.ts'
import type { Conflict, Outcome, Participant, Submission } from '../session/contract.ts'

/** What its session says of it. */
type TransactionKind = Omit<RecordKind, 'schemaChange'>

export interface SubmissionsOptions {
  /** Whose transactions these are; absent: the first database's. */
  readonly database?: DatabaseId
  readonly capture: Capture
  readonly groups: GroupBuilder
  /** Who is registered stands here too, with those of other databases. */
  readonly everyone: Set<Participant>
  readonly renew: Certifier['renew']
  readonly applied: () => Position
  readonly build: (
    transaction: StreamedTransaction,
    dependencies: Dependencies,
    kind: TransactionKind,
    user: string,
  ) => Promise<Writeset>
  /** The writeset of a transaction that holds locks and changed nothing. */
  readonly buildUnwritten: (dependencies: Dependencies, kind: TransactionKind) => Writeset
  readonly describeKey: (
    record: WritesetRecord,
    dependencies: Dependencies,
    keyIndex: number,
  ) => ReturnType<Pending['describeKey']>
  /** Resolves when a schema change that is being applied counts as applied, or soon in any case. */
  readonly schemaSettled: () => Promise<void>
  /** Has the other nodes carry out a large transaction before its turn; undefined: that is not worth it. */
  readonly sendAhead?: (writeset: Writeset, early: Position) => SentAhead | undefined
  /** Is this transaction still open in this backend, holding its locks? Asked after a large writeset was sent ahead. */
  readonly stillOpen: (backendPid: number, xid: bigint) => Promise<boolean>
}

/** What became of this node's transactions since its agent began; each number only grows. */
export interface Counts {
  readonly committed: number
  /** By table as the client is told it, and reason; beyond {@link countedTablesMax} tables, under `other`. */
  readonly conflicts: readonly { readonly table: string; readonly reason: Conflict['reason']; readonly count: number }[]
}

/** A metric's labels must not grow with the schema. */
const countedTablesMax = 500

export interface Submissions {
  readonly counts: Counts
  submit(submission: Submission): Promise<Outcome>
  register(participant: Participant): () => void
  /**
   * Rolls a session back; undefined when the pid is none of ours.
   * @param askedMs performance.now() when the server was asked who is in the way: a transaction that began later is not
   */
  abort(backendPid: number, conflict: Conflict, askedMs?: number): Promise<void> | undefined
  /** The session's commit waits for another node's turn to be over. */
  isHeldBack(backendPid: number): boolean
  /** Ends a client's transaction, or its session, if it is one of ours, with this error. */
  endFor(backendPid: number, error: AllwriteError): Promise<void>
}

/** The changes name a relation as this node's catalog does not have it yet (capture/keys.ts). */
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
  ahead: SentAhead | undefined
  /** Rejects where its changes never come. */
  readonly refused: Deferred<never>
}

/** The transaction is gone although nobody reported a conflict: its backend was ended from outside. */
const vanished: Outcome = {
  kind: 'refused',
  error: new AllwriteError('unavailable', 'the transaction was ended before it could commit', { sqlState: '40001' }),
}

export const createSubmissions = (options: SubmissionsOptions): Submissions => {
  let committed = 0
  const conflicts = new Map<string, { table: string; reason: Conflict['reason']; count: number }>()
  const countConflict = ({ table: name, reason }: Conflict): void => {
    const table = conflicts.size < countedTablesMax || conflicts.has(`${reason} ${name}`) ? name : 'other'
    const counted = conflicts.get(`${reason} ${table}`)
    if (counted) counted.count++
    else conflicts.set(`${reason} ${table}`, { table, reason, count: 1 })
  }
  const participants = new Map<number, Participant>()
  const underway = new Map<Participant, Underway>()

  /** Nothing of it concerns other nodes: an xid without rows, such as nextval or a temporary table's. */
  const commitAlone = async (participant: Participant): Promise<Outcome> =>
    (await participant.commit()) ? { kind: 'committed', position: options.applied(), local: true } : vanished

  const lateOf = async (submission: Submission, captured: CapturedTransaction, writeset: Writeset) => {
    if (writeset.changes.kind === 'inline') return submission.late
    // Its chunks took a while: a later position is as good, once the transaction is seen to hold its locks still.
    const late = options.applied()
    return (await options.stillOpen(submission.participant.backendPid, captured.xid)) ? late : undefined
  }

  const build = async (
    changes: StreamedTransaction,
    dependencies: Dependencies,
    kind: TransactionKind,
    user: string,
  ): Promise<Writeset> => {
    try {
      return await options.build(changes, dependencies, kind, user)
    } finally {
      // Before the record is on its way: an error behind that could not be told to the client any more.
      changes.log.dispose()
    }
  }

  /** What it locked has to be certified, so that nobody changes it before its place in the order; reads alone need no place. */
  const unwritten = (dependencies: Dependencies, kind: TransactionKind): Writeset | undefined =>
    holdsLocks(dependencies) ? options.buildUnwritten(dependencies, kind) : undefined

  /** Resolves when it is worth to go on. False: the others do nothing before its turn. */
  const sendAhead = async (
    { early }: Submission,
    state: Underway,
    writeset: Writeset,
    changes: StreamedTransaction | undefined,
  ): Promise<boolean> => {
    if (writeset.changes.kind === 'inline' || writeset.schemaChange || writeset.truncates === true) return false
    const ahead = (state.ahead = options.sendAhead?.(writeset, early))
    if (ahead === undefined) return false
    if (changes !== undefined) changes.onAborted = () => ahead.giveUp()
    if (state.lost !== undefined || changes?.aborted === true) ahead.giveUp()
    await Promise.race([ahead.ready, state.refused.promise])
    return true
  }

  const submitCaptured = async (submission: Submission, state: Underway): Promise<Outcome> => {
    const captured = await Promise.race([options.capture.captured(submission.nonce), state.refused.promise])
    const { changes } = captured
    const dependencies: Dependencies = {
      ...(submission.locks === undefined ? noDependencies : parseLocks(submission.locks)),
      reads: captured.reads ?? [],
    }
    const known = submission.steady?.() ?? false
    const steady = known instanceof Promise ? await known : known
    const kind = { steady, keepsState: submission.keepsState === true }
    const written = changes === undefined ? undefined : await build(changes, dependencies, kind, submission.user ?? '')
    const writeset = written?.empty === false ? written : unwritten(dependencies, kind)
    if (writeset === undefined) return commitAlone(submission.participant)
    const ahead = await sendAhead(submission, state, writeset, changes)
    const late = await lateOf(submission, captured, writeset)
    const { conditions = [] } = submission
    for (const condition of conditions) {
      const refusal = condition.refusal()
      if (refusal !== undefined) return { kind: 'refused', error: refusal }
    }
    if (state.lost !== undefined) return { kind: 'aborted', conflict: state.lost }
    if (late === undefined || changes?.aborted === true) return vanished
    const record: WritesetRecord = {
      xid: toXid(captured.xid),
      early: submission.early,
      late,
      schemaChange: writeset.schemaChange,
      ...(writeset.notifies === true ? { notifies: true as const } : {}),
      keys:
        conditions.length === 0 ? writeset.keys : Buffer.concat([writeset.keys, ...conditions.map(({ keys }) => keys)]),
      changes: writeset.changes,
    }
    const describeKey: Pending['describeKey'] = (keyIndex) => {
      let at = keyIndex * keyBytes - writeset.keys.length
      if (at < 0) return options.describeKey(record, dependencies, keyIndex)
      const condition = conditions.find(({ keys }) => (at -= keys.length) < 0)
      return condition && { table: condition.names, key: undefined }
    }
    const renewed = options.renew(record)
    if (renewed.kind === 'abort') return { kind: 'aborted', conflict: toConflict({ describeKey }, renewed) }
    const pending: Pending = {
      ...(options.database === undefined ? {} : { database: options.database }),
      participant: submission.participant,
      record: renewed.record,
      outcome: deferred(),
      describeKey,
      // Members of one group don't conflict, since all held their locks at one time; SIREAD locks hold nobody off.
      // What others have carried out is committed there by itself.
      alone: record.schemaChange || captured.reads !== undefined || ahead,
      // Who has the turn may wait for what others have carried out of this one.
      ...(ahead ? { onHeldBack: () => state.ahead?.giveUp() } : {}),
      appended: false,
    }
    state.pending = pending
    // A group's records all held their locks at the same time: who has lost them must not be in one with their next holder.
    // One that changed nothing may be: whatever it did came before the next holder.
    if (changes !== undefined) {
      changes.onAborted = () => {
        if (options.groups.withdraw(pending)) pending.outcome.resolve(vanished)
      }
    }
    options.groups.add(pending)
    return pending.outcome.promise
  }

  return {
    get counts() {
      return { committed, conflicts: [...conflicts.values()] }
    },
    async submit(submission) {
      const state: Underway = { lost: undefined, pending: undefined, ahead: undefined, refused: deferred() }
      state.refused.promise.catch(() => undefined)
      underway.set(submission.participant, state)
      try {
        const outcome = await submitCaptured(submission, state)
        if (outcome.kind !== 'committed') state.ahead?.giveUp()
        if (outcome.kind === 'committed') committed += submission.transactions ?? 1
        // Brute force is counted where it is used.
        else if (outcome.kind === 'aborted' && outcome.conflict.reason !== 'brute_force')
          countConflict(outcome.conflict)
        return outcome
      } catch (thrown) {
        state.ahead?.giveUp()
        const error = AllwriteError.from(thrown)
        if (!isStaleCatalog(error)) return { kind: 'refused', error }
        // A schema change is visible here before its position counts as applied. Started anew behind it, it can be certified.
        await options.schemaSettled()
        return { kind: 'aborted', conflict: state.lost ?? schemaConflict }
      } finally {
        // A lost attempt may end when the next one is under way.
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
      countConflict(conflict)
      const state = underway.get(participant)
      if (state !== undefined) {
        state.lost ??= conflict
        state.ahead?.giveUp()
        const { pending } = state
        if (pending !== undefined && options.groups.withdraw(pending)) {
          pending.outcome.resolve({ kind: 'aborted', conflict })
        }
      }
      return participant.abort(conflict)
    },
    isHeldBack(backendPid) {
      const participant = participants.get(backendPid)
      const pending = participant && underway.get(participant)?.pending
      return pending !== undefined && options.groups.isHeldBack(pending)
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
