/**
 * Batches ready transactions into groups and appends them to the journal. One group append is in flight at a time, and
 * transactions that become ready meanwhile form the next group. A group is formed at the end of a turn of the event loop.
 * An idle node therefore adds no delay, and a busy one builds large groups (group-pacer.ts).
 *
 * Contract
 * - An incarnation's append numbers have no gaps, because all appends (groups and chunks alike) go through `append`.
 * - A group contains records of only one database, because other nodes apply it in one transaction (core/writeset.ts).
 * - A group contains at most one record with notifications. Its members commit concurrently here and in one transaction
 *   on other nodes, where PostgreSQL would deduplicate identical notifications (ADR 20).
 * - Once an append is sent, only the journal decides its outcome (RULES 2). It is never withdrawn.
 * - A full journal rejects an append without storing anything, and its transactions fail with disk_full (53100). The
 *   unused number is reused once no appends are in flight; until then, an in-flight append with the old numbering could
 *   collide with the new one.
 * - Any other append failure stops the agent (`onFatal`). After the restart, the journal shows whether the append was
 *   stored.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, assert } from '../../core/errors.ts'
import type { AppendId, Entry, WritesetRecord } from '../../core/writeset.ts'
import type { Incarnation, NodeId, Position } from '../../core/ids.ts'
import { encodeEntry, recordByteLength } from '../../core/entry.ts'
import { keyBytes, LockMode } from '../../core/writeset.ts'
import type { Journal } from '../../journal/contract.ts'
import type { GroupPacer } from './group-pacer.ts'
import type { Pending } from './pending.ts'

/**
 * The size limits of a group; further transactions wait for the next one. They keep each apply transaction and each
 * certification pass small.
 */
const groupRecordsMax = 512
const groupBytesMax = 1024 * 1024
const groupKeysMax = 16_384
/**
 * The delay in ms before retrying a fence that a full journal rejected. The node cannot serve clients without its
 * fence.
 */
const fenceAgainMs = 500

export interface GroupBuilder {
  /** Appends the fence. This must be the incarnation's first append. */
  fence(): Promise<Position>
  readonly chunk: (transaction: number, index: number, bytes: Uint8Array) => Promise<Position>
  /** Appends an advisory message for the other agents. */
  appendAdvisory(bytes: Uint8Array): Promise<Position>
  add(pending: Pending): void
  /** Removes a transaction that has not been appended yet. Returns false if it has already been sent. */
  withdraw(pending: Pending): boolean
  /** Removes and returns the transactions of a group that this incarnation appended. */
  take(appendNumber: number): readonly Pending[] | undefined
  readonly waiting: number
}

export interface GroupBuilderOptions {
  readonly journal: Journal
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly signal: AbortSignal
  readonly onFatal: (error: Error) => void
  readonly pacer?: GroupPacer | undefined
  /** Returns the Unix time for a group, in ms, or undefined if the cluster version allows none. */
  readonly commitMs?: (() => number | undefined) | undefined
  /** Runs a function at the end of this turn of the event loop. The simulation replaces it. */
  readonly afterTurn?: ((run: () => void) => void) | undefined
}

/** Calls `visit` with part of each key's hash and its lock mode, until it returns true. */
const someKey = (group: readonly Pending[], visit: (hash: number, mode: number) => boolean): boolean =>
  group.some(({ record: { keys } }) => {
    for (let at = 0; at < keys.length; at += keyBytes)
      if (visit((keys[at]! << 16) | (keys[at + 1]! << 8) | keys[at + 2]!, keys[at + keyBytes - 1]! & LockMode.update))
        return true
    return false
  })

/** Returns false if no record of one list conflicts with a record of the other. */
const mayConflict = (earlier: readonly Pending[], later: readonly Pending[]): boolean => {
  const modes = new Map<number, number>()
  someKey(earlier, (hash, mode) => !modes.set(hash, mode | (modes.get(hash) ?? 0)))
  return someKey(later, (hash, mode) => modes.has(hash) && (mode | modes.get(hash)!) !== LockMode.keyShare)
}

export const createGroupBuilder = (options: GroupBuilderOptions): GroupBuilder => {
  const { journal, node, incarnation, signal, pacer, afterTurn = setImmediate } = options
  let ready: Pending[] = []
  const appended = new Map<number, readonly Pending[]>()
  let nextNumber = 0
  let inFlight = false
  let isFlushScheduled = false
  let pause: NodeJS.Timeout | undefined
  /** The number of appends that the journal has not answered yet. */
  let unanswered = 0
  /** The lowest append number that a full journal rejected. Cleared when no appends are in flight. */
  let refused: { readonly number: number; readonly error: Error } | undefined

  const isFull = (error: unknown): boolean => error instanceof AllwriteError && error.code === 'journal_full'

  /** Returns whether an append failed only because it follows a rejected number, which the journal sees as a gap. */
  const followsRefusedAppend = (number: number, error: unknown): boolean =>
    refused !== undefined && number > refused.number && error instanceof AllwriteError && error.code === 'protocol'

  const failed = (number: number, error: Error): Error => {
    if (isFull(error)) {
      if (refused === undefined || number < refused.number) refused = { number, error }
      return error
    }
    if (refused !== undefined && followsRefusedAppend(number, error)) return refused.error
    // The number is consumed and it is unknown whether the append was stored, so no further append can follow.
    options.onFatal(error)
    return error
  }

  const answered = (): void => {
    unanswered -= 1
    if (unanswered > 0 || refused === undefined) return
    nextNumber = refused.number
    refused = undefined
    scheduleFlush()
  }

  const append = (build: (id: AppendId) => Entry): { number: number; done: Promise<Position> } => {
    if (refused !== undefined) return { number: -1, done: Promise.reject(refused.error) }
    const id: AppendId = { node, incarnation, number: nextNumber }
    nextNumber += 1
    unanswered += 1
    const done = journal.append(id, encodeEntry(build(id)), signal).then(
      (position) => {
        assert(refused === undefined || id.number < refused.number, 'no append is stored after a rejected append')
        answered()
        return position
      },
      (error: unknown) => {
        const failure = failed(id.number, error as Error)
        answered()
        throw failure
      },
    )
    // Callers that do not await the result learn the outcome from the journal entry, or the agent stops.
    done.catch(() => undefined)
    return { number: id.number, done }
  }

  /**
   * Removes the next group from the ready list, using the database of the first transaction. Reordering across
   * databases is safe, because all ready transactions hold their locks at the same time.
   */
  const cut = (): Pending[] => {
    const [first] = ready
    if (first?.alone === true) return ready.splice(0, 1)
    const group: Pending[] = []
    const others: Pending[] = []
    let bytes = 0
    let keys = 0
    let notifies = false
    for (const [at, pending] of ready.entries()) {
      const { record, alone, database } = pending
      if (database !== first?.database) {
        others.push(pending)
        continue
      }
      bytes += recordByteLength(record)
      keys += record.keys.length / keyBytes
      const full = bytes > groupBytesMax || keys > groupKeysMax || group.length >= groupRecordsMax
      if (group.length > 0 && (full || alone || (notifies && record.notifies === true))) {
        others.push(...ready.slice(at))
        break
      }
      notifies ||= record.notifies === true
      group.push(pending)
    }
    ready = others
    return group
  }

  /**
   * Waits until this turn's input has been handled, so that the submissions of all session threads can share a group.
   * Each group costs an append, a certification pass and a round of COMMIT messages.
   */
  const scheduleFlush = (): void => {
    if (isFlushScheduled || inFlight || ready.length === 0) return
    const waitMs = pacer?.waitMs(ready.length) ?? 0
    if (waitMs >= 1) return void (pause ??= setTimeout(endPause, waitMs))
    clearTimeout(pause)
    pause = undefined
    isFlushScheduled = true
    afterTurn(flush)
  }

  const endPause = (): void => {
    pause = undefined
    if (!signal.aborted) scheduleFlush()
  }

  const flush = (): void => {
    isFlushScheduled = false
    if (refused !== undefined || ready.length === 0) return
    // A record can be exempted only from records that this node has already certified (ADR 89).
    if (appended.size > 0 && mayConflict([...appended.values()].flat(), ready)) return
    assert(!inFlight, 'one group is in flight at a time')
    inFlight = true
    const group = cut()
    for (const pending of group) {
      pending.appended = true
      pending.record = pending.finalRecord?.(pending.record) ?? pending.record
    }
    const records: readonly WritesetRecord[] = group.map((pending) => pending.record)
    const database = group[0]?.database
    const ms = options.commitMs?.()
    const { number, done } = append((id) => ({
      kind: 'group',
      ...id,
      ...(database === undefined ? {} : { database }),
      ...(ms === undefined ? {} : { ms }),
      records,
    }))
    // Register the group now, before the journal reader can deliver its entry.
    appended.set(number, group)
    const onStored = pacer?.sent(group.length)
    done.then(
      () => {
        onStored?.()
        inFlight = false
        scheduleFlush()
      },
      (error: Error) => {
        // After any other failure, the outcome is unknown and the agent stops.
        if (!isFull(error)) return
        appended.delete(number)
        for (const pending of group) pending.outcome.resolve({ kind: 'refused', error })
        inFlight = false
        scheduleFlush()
      },
    )
  }

  return {
    async fence() {
      for (;;) {
        try {
          return await append((id) => ({ kind: 'fence', ...id })).done
        } catch (error) {
          if (!isFull(error)) throw error
          await delay(fenceAgainMs, undefined, { signal })
        }
      }
    },
    chunk: (transaction, index, bytes) => append((id) => ({ kind: 'chunk', ...id, transaction, index, bytes })).done,
    appendAdvisory: (bytes) => append((id) => ({ kind: 'note', ...id, bytes })).done,
    add(pending) {
      ready.push(pending)
      scheduleFlush()
    },
    withdraw(pending) {
      if (pending.appended) return false
      ready = ready.filter((other) => other !== pending)
      return true
    },
    take(appendNumber) {
      const group = appended.get(appendNumber)
      appended.delete(appendNumber)
      scheduleFlush()
      return group
    },
    get waiting() {
      return ready.length
    },
  }
}
