/**
 * Remote table locks (ADR 55). If DDL or TRUNCATE locks tables exclusively, all nodes take the same locks before it
 * commits. The statement thus waits for readers on other nodes as it does for local ones, and later users of the tables
 * wait for it.
 *
 * The mechanism is advisory, and no certification result depends on it. If a node did not lock a table in time, the
 * table's users there are rolled back when the record is applied.
 *
 * - Once the statement has its local locks, it makes an upcall (schema.sql). The agent sends an advisory message to the
 *   other nodes, and responds when all have acknowledged (lock-requests.ts).
 * - On the other nodes, the connection that will apply the record holds the locks (remote-locks.ts).
 * - If two transactions request the same table, the first in the journal proceeds. The other is rolled back, and is
 *   retried if that is transparent to its client.
 *
 * @module
 */
import { deferred } from '../../../core/deferred.ts'
import type { DatabaseId, Incarnation, NodeId, Position } from '../../../core/ids.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { CertifiedEntry } from '../../order/certification-loop.ts'
import type { Conflict } from '../../contract.ts'
import { createPoller } from '../../util/timers.ts'
import { parseTableLockUpcall } from './upcall.ts'
import { createWaitForGraph } from './wait-for-graph.ts'
import { createRemoteLocks, type RemoteLocks, type RemoteLocksOptions } from './remote-locks.ts'
import { parseUpcallNotice, type UpcallRequest, type UpcallResponder } from '../../coordination/upcall.ts'
import { createLockRequests, type LockRequests, type LockRequestsOptions } from './lock-requests.ts'
import {
  decodeTableLockMessage,
  encodeTableLockMessage,
  originNodeOfLocker,
  lockerId,
  haveCommonTable,
  type LocalTableLockMessage,
  type LockerId,
  type TableLockMessage,
} from './messages.ts'

/** The interval between checks for local sessions that block another node's DDL, in ms. */
const lookMs = 25

/**
 * The longest wait before a lost attempt is retried, in ms. The statement can do any further waiting itself, subject to
 * its timeouts.
 */
const settledMsMax = 300

export interface TableLocksOptions
  extends
    Pick<LockRequestsOptions, 'others' | 'now' | 'after'>,
    Pick<RemoteLocksOptions, 'hire' | 'dismiss' | 'whenApplied' | 'onError'> {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly database: DatabaseId
  /** Whether the node is serving and its server responds. */
  readonly listening: () => boolean
  readonly note: (bytes: Uint8Array) => Promise<Position>
  /** Returns the backends that block this backend. */
  readonly blockersOf: (pid: number) => Promise<readonly number[]>
  /** Reports whether any local session has requested remote table locks. */
  readonly onLocked: (locked: boolean) => void
  /** Whether the session's commit is waiting for another node's table reservation to end. */
  readonly isHeldBack: (pid: number) => boolean
  /** Rolls a session's transaction back. */
  readonly abort: (pid: number, conflict: Conflict) => void
  readonly openUpcall: (asked: UpcallRequest) => UpcallResponder
}

export interface TableLocks {
  /** The locks held here on behalf of other nodes. */
  readonly guards: Pick<RemoteLocks, 'has' | 'apply' | 'makeWay' | 'lockReports'>
  /** Must be called for every certified entry, in order. */
  handleEntry(judged: CertifiedEntry): void
  /** Handles a notice from a session's backend. Returns false if it is not a table lock upcall. */
  handleNotice(pid: number, notice: ErrorFields): boolean
  /** Called when the session's backend is idle. */
  idle(pid: number): void
  /**
   * Called when the client has received its response.
   * @param open whether the transaction is still open
   */
  unitEnded(pid: number, open: boolean): void
  /** Whether the session's transaction has remote table locks. */
  holds(pid: number): boolean
  /**
   * After a lost attempt, resolves when the other nodes hold the requested locks and this node has applied everything
   * before their acknowledgements, or after a short timeout.
   */
  settled(pid: number, signal: AbortSignal): Promise<void>
  close(): void
}

export const createTableLocks = (options: TableLocksOptions): TableLocks => {
  const { node, incarnation, database } = options
  /** Built only from the journal, so all nodes see the same cycles and choose the same victim. */
  const waits = createWaitForGraph()
  /** For each remote locker, the lockers that blocked it here at the last poll. */
  let waitingHere = new Map<LockerId, readonly LockerId[]>()

  const tell = (word: LocalTableLockMessage): void => {
    // A full journal rejects the message. The wait for the other nodes then times out.
    options.note(encodeTableLockMessage({ ...word, database })).catch(() => undefined)
  }

  const guards: RemoteLocks = createRemoteLocks({
    ...options,
    isRequestedBefore: (tables, since) =>
      wants.all.some((mine) => mine.at !== undefined && mine.at < since && haveCommonTable(tables, mine.tables)),
    answer(locker, round, say) {
      if (say !== 'wait') tell({ say, locker, round })
      // If the server is unresponsive, stay silent so that the origin node stops waiting.
      else if (options.listening()) tell({ say, locker, round, waitsFor: waitingHere.get(locker) ?? [] })
    },
  })

  const lockersAmong = (pids: readonly number[]): LockerId[] =>
    pids.flatMap((pid) => guards.lockerOf(pid) ?? wants.all.find((mine) => mine.pid === pid)?.locker ?? [])

  const tellLocked = (): void => options.onLocked(wants.all.length > 0)

  const wants: LockRequests = createLockRequests({
    ...options,
    onEnded() {
      guards.recheckWaiting()
      tellLocked()
    },
    nameOf: (n) => lockerId(node, incarnation, n),
    send: tell,
    waitsFor: async (pid) => {
      try {
        return lockersAmong(await options.blockersOf(pid))
      } catch (error) {
        options.onError(error)
        return []
      }
    },
  })

  const conflictWith = (winner: NodeId): Conflict => ({
    table: 'schema',
    key: undefined,
    winner,
    position: undefined,
    reason: 'brute_force',
  })

  /**
   * If two transactions have locked the same table on their origin nodes, they wait for each other. Aborts the one that
   * requested later.
   */
  const giveWay = (): void => {
    for (const mine of wants.all) {
      const first = mine.open ? guards.firstOf(mine.tables) : undefined
      if (first !== undefined && first.since < (mine.at ?? Infinity))
        options.abort(mine.pid, conflictWith(originNodeOfLocker(first.locker)))
    }
  }

  /** Breaks a deadlock cycle. The origin node of the latest locker withdraws its request. */
  const endCircle = (): void => {
    for (const mine of wants.all) {
      const others = [...waits.findCycle(mine.locker)].filter((other) => other !== mine.locker)
      const sinceOf = (other: LockerId): number =>
        wants.all.find(({ locker }) => locker === other)?.at ?? guards.sinceOf(other) ?? 0
      if (others.length === 0 || others.some((other) => sinceOf(other) > (mine.at ?? Infinity))) continue
      wants.withdraw(mine.pid)
      if (mine.holds) options.abort(mine.pid, conflictWith(node))
    }
  }

  /**
   * Records what blocks each remote lock, and aborts blockers whose commit waits for a table reservation. If the
   * reservation belongs to this DDL, the two would otherwise wait for each other.
   */
  const look = async (): Promise<void> => {
    guards.sweep()
    const seen = new Map<LockerId, readonly LockerId[]>()
    for (const { locker, pid } of guards.waiting) {
      const blockers = await options.blockersOf(pid)
      seen.set(locker, lockersAmong(blockers))
      for (const blocker of blockers) {
        if (options.isHeldBack(blocker)) options.abort(blocker, conflictWith(originNodeOfLocker(locker)))
      }
    }
    waitingHere = seen
  }

  const poller = createPoller({ ...options, intervalMs: lookMs, isNeeded: () => guards.count > 0, poll: look })

  const hear = (from: NodeId, word: TableLockMessage, at: Position): void => {
    const { locker } = word
    if (from === node) {
      if (word.say === 'want') wants.seen(locker, at)
      giveWay()
    } else if (word.say === 'want') {
      if (!options.listening()) return
      guards.handleRequest(word, at)
      giveWay()
      poller.start()
    } else if (word.say === 'over') guards.handleRelease(locker)
    else wants.answered(from, word, at)
    if (word.say === 'over') return waits.forget(locker)
    waits.recordWaits(from, locker, word.waitsFor ?? [])
    endCircle()
  }

  return {
    guards,
    handleEntry({ position, entry, committed }) {
      const { node: from } = entry
      if (entry.kind === 'note') {
        const word = decodeTableLockMessage(entry)
        if (word?.database === database) hear(from, word, position)
        return
      }
      if (entry.kind === 'fence') {
        guards.forget(from)
        return
      }
      if (entry.kind !== 'group') return
      if (from !== node) wants.markResponsive(from)
      if (from === node ? wants.all.length === 0 : guards.count === 0) return
      for (const index of committed) {
        const record = entry.records[index]!
        const locker = from === node ? wants.committed(String(record.xid)) : guards.committed(from, record)
        if (locker !== undefined) waits.forget(locker)
      }
    },
    handleNotice(pid, notice) {
      const told = parseUpcallNotice(notice)
      const asked = told?.kind === 'ask' ? parseTableLockUpcall(told.asked) : undefined
      if (told?.kind !== 'ask' || asked === undefined) return false
      wants.request(pid, asked.xid, asked.tables, options.openUpcall(told.asked))
      tellLocked()
      return true
    },
    idle: (pid) => wants.idle(pid),
    unitEnded: (pid, open) => wants.unitEnded(pid, open),
    holds: (pid) => wants.all.some((mine) => mine.pid === pid && mine.holds),
    async settled(pid, signal) {
      const had = wants.waitForAcknowledgements(pid)
      if (had === undefined) return
      const over = deferred<undefined>()
      const giveUp = (): void => over.resolve(undefined)
      const stopClock = options.after(settledMsMax, giveUp)
      signal.addEventListener('abort', giveUp, { once: true })
      const at = await Promise.race([had, over.promise])
      if (at !== undefined) await Promise.race([options.whenApplied(at), over.promise])
      stopClock()
      signal.removeEventListener('abort', giveUp)
    },
    close() {
      poller.close()
      wants.close()
      tellLocked()
    },
  }
}
