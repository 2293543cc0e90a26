/**
 * Remote table locks, which this node holds on behalf of transactions on other nodes. The DDL thus waits for local
 * readers, as in PostgreSQL, and later users of the tables wait for the DDL. Its record is then applied in the
 * transaction that holds the locks. A `Guard` is the set of locks for one remote transaction.
 *
 * A certified writeset ordered before the DDL preempts these locks. They are then requested again.
 *
 * If several transactions request the same table, every node grants it in journal order, so they cannot deadlock over
 * it.
 *
 * @module
 */
import { deferred, type Deferred } from '../../../core/deferred.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'
import type { NodeId, Position } from '../../../core/ids.ts'
import {
  originNodeOfLocker,
  haveCommonTable,
  type LockerId,
  type TableLine,
  type TableLockMessage,
} from './messages.ts'
import type { LockingConnection } from '../../coordination/helper-connections.ts'
import type { LockReporter } from '../../util/lock-reports.ts'
import { cancelUntilSettled, IncomingRequests, type IncomingRequest } from '../../coordination/reservation.ts'

export interface RemoteLocksOptions {
  /**
   * Acquires a helper connection, or resolves with undefined if none is free. It is released once it holds no locks.
   */
  readonly hire: () => Promise<LockingConnection | undefined>
  readonly dismiss: (keeper: LockingConnection) => void
  /** Resolves when the entries before this position have been applied. */
  readonly whenApplied: (position: Position) => Promise<void>
  readonly answer: (locker: LockerId, round: number, say: 'have' | 'wait' | 'deadlock') => void
  /** Whether a local session requested one of these tables before `since` and has not finished. */
  readonly isRequestedBefore: (tables: ReadonlySet<TableLine>, since: Position) => boolean
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  readonly onError: (error: unknown) => void
}

interface Guard extends IncomingRequest {
  readonly locker: LockerId
  /** The position of the first request. */
  readonly since: Position
  readonly tables: Set<TableLine>
  /** The ID of the remote transaction whose record the locks are for. */
  xid: string
  round: number
  /** Whether the locks of the latest round are held. */
  held: boolean
  keeper: LockingConnection | undefined
  /** Whether the helper connection is in a transaction and may hold some of the locks. */
  begun: boolean
  /** The number of rounds whose position has not been applied yet. */
  early: number
  /** Set while the locks are being preempted. Resolves when they have been released. */
  inTheWay: Deferred<void> | undefined
  over: boolean
}

export interface RemoteLocks {
  /** Handles a lock request from another node's transaction. */
  handleRequest(word: Extract<TableLockMessage, { say: 'want' }>, at: Position): void
  handleRelease(locker: LockerId): void
  /** Releases a node's uncertified requests after its agent has restarted. */
  forget(node: NodeId): void
  /** Re-evaluates waiting requests after a local session's request has ended. */
  recheckWaiting(): void
  /** Expires requests that have not been renewed. */
  sweep(): void
  /** Handles a committed record. If locks are held for its transaction, they are now reserved for the record. */
  committed(home: NodeId, record: WritesetRecord): LockerId | undefined
  /** Whether the record's locks were held when it was certified. */
  has(record: WritesetRecord): boolean
  /**
   * Applies the records on the connection that holds the locks for one of them. Returns undefined if no locks are held.
   */
  apply(
    position: Position,
    records: readonly WritesetRecord[],
  ): { readonly pid: number; readonly done: Promise<void> } | undefined
  /**
   * Releases this backend's locks because a certified record needs one. Returns undefined if the backend is not a
   * helper that holds remote locks.
   */
  makeWay(pid: number): Promise<void> | undefined
  /** Returns the locker for which this backend holds or awaits locks. */
  lockerOf(pid: number): LockerId | undefined
  /** Returns the earliest locker that requested any of these tables. */
  firstOf(tables: ReadonlySet<TableLine>): { readonly locker: LockerId; readonly since: Position } | undefined
  /** Returns the position of a locker's first request. */
  sinceOf(locker: LockerId): Position | undefined
  readonly count: number
  /** The lockers that are waiting for local users of their tables. */
  readonly waiting: readonly { readonly locker: LockerId; readonly pid: number }[]
  /** Lists the helper connections and the transactions that they lock tables for. */
  readonly lockReports: LockReporter
}

const codeOf = (error: unknown): string => (error instanceof Error && 'code' in error ? String(error.code) : '')

export const createRemoteLocks = (options: RemoteLocksOptions): RemoteLocks => {
  const guards = new IncomingRequests<Guard>((guard) => end(guard))
  const records = new WeakMap<WritesetRecord, Guard>()

  /** Resolves when any guard may have work to do. */
  let changed = deferred<void>()
  const goOn = (): void => {
    changed.resolve()
    changed = deferred()
  }

  const isBehind = ({ since, tables }: Guard): boolean =>
    options.isRequestedBefore(tables, since) ||
    [...guards.values()].some(
      (other) => other.since < since && !other.held && !other.certified && haveCommonTable(tables, other.tables),
    )

  const end = (guard: Guard): void => {
    // The locker may have a newer guard by now, which must not be deleted.
    if (guard.over) return
    guard.over = true
    guard.held = false
    guards.delete(guard.locker)
    goOn()
  }

  /** Resolves when the guard has released its locks. It then requests them again, at the end of the lock queue. */
  const release = (guard: Guard): Promise<void> => {
    guard.held = false
    guard.inTheWay ??= deferred()
    goOn()
    return guard.inTheWay.promise
  }

  const letGo = async (guard: Guard): Promise<void> => {
    if (guard.begun) await guard.keeper?.rollback()
    guard.begun = false
    guard.inTheWay?.resolve()
    guard.inTheWay = undefined
  }

  /**
   * Locks the tables on the helper connection, and cancels the attempt if the guard ends or is preempted.
   * @throws the server's error
   */
  const ask = async (guard: Guard, keeper: LockingConnection): Promise<void> => {
    const asked = keeper.lock([...guard.tables])
    let waits = true
    const ended = asked.catch(() => undefined).then(() => (waits = false))
    while (waits && !guard.over && guard.inTheWay === undefined) await Promise.race([ended, changed.promise])
    if (waits) await cancelUntilSettled(keeper, asked, options.after)
    await asked
  }

  const lock = async (guard: Guard, keeper: LockingConnection): Promise<void> => {
    const { round, locker } = guard
    guard.begun = true
    try {
      await ask(guard, keeper)
    } catch (error) {
      const code = codeOf(error)
      if (code === '57014') return letGo(guard)
      end(guard)
      if (code !== '40P01') options.onError(error)
      return options.answer(locker, round, code === '40P01' ? 'deadlock' : 'have')
    }
    if (guard.over || guard.inTheWay !== undefined || guard.round !== round || isBehind(guard)) return
    guard.held = true
    goOn()
    options.answer(locker, round, 'have')
  }

  const hire = async (guard: Guard): Promise<void> => {
    guard.keeper = await options.hire()
    if (guard.keeper !== undefined) return
    // Without a helper connection, acknowledge without locking, as if there had been no request.
    end(guard)
    options.answer(guard.locker, guard.round, 'have')
  }

  /**
   * The main loop of a guard, and the only user of its helper connection. Every wait in it can be interrupted by
   * preemption, because the awaited position may come after a write that needs these locks.
   */
  const keep = async (guard: Guard): Promise<void> => {
    try {
      while (!guard.over) {
        const behind = !guard.held && isBehind(guard)
        if (guard.inTheWay !== undefined || (behind && guard.begun)) await letGo(guard)
        else if (guard.held || behind || guard.early > 0) await changed.promise
        else if (guard.keeper === undefined) await hire(guard)
        else await lock(guard, guard.keeper)
      }
      await letGo(guard)
      if (guard.keeper !== undefined) options.dismiss(guard.keeper)
    } catch (error) {
      end(guard)
      guard.inTheWay?.resolve()
      options.onError(error)
    }
  }

  /** Delays locking until the request's position is applied, because the tables may be new or renamed. */
  const askFrom = async (guard: Guard, at: Position): Promise<void> => {
    guard.early += 1
    await options.whenApplied(at)
    guard.early -= 1
    goOn()
  }

  const ofPid = (pid: number): Guard | undefined => [...guards.values()].find(({ keeper }) => keeper?.pid === pid)

  /**
   * Preempts later requests for the same tables. This requester has locked them on its origin node, so no later
   * requester can hold them on all nodes, and its locks would only block.
   */
  const goFirst = (guard: Guard): void => {
    for (const other of guards.values()) {
      if (
        other.since <= guard.since ||
        other.certified ||
        other.keeper === undefined ||
        !haveCommonTable(other.tables, guard.tables)
      )
        continue
      void release(other)
    }
  }

  return {
    handleRequest({ locker, round, xid, tables, ...word }, at) {
      const since = word.since ?? at
      let guard = guards.get(locker)
      const isNew = guard === undefined
      if (guard === undefined) {
        guard = {
          locker,
          origin: originNodeOfLocker(locker),
          since,
          tables: new Set(),
          xid,
          round: 0,
          renewedAt: 0,
          held: false,
          keeper: undefined,
          begun: false,
          early: 0,
          inTheWay: undefined,
          over: false,
          certified: false,
        }
        guards.set(locker, guard)
      }
      guard.renewedAt = options.now()
      guard.xid = xid
      if (guard.round === round) {
        if (!guard.held) options.answer(locker, round, 'wait')
        return
      }
      guard.round = round
      if (guard.held && tables.every((table) => guard.tables.has(table))) return options.answer(locker, round, 'have')
      guard.held = false
      for (const table of tables) guard.tables.add(table)
      goFirst(guard)
      askFrom(guard, at).catch(options.onError)
      if (isNew) void keep(guard)
    },
    handleRelease(locker) {
      const guard = guards.get(locker)
      if (guard !== undefined) end(guard)
    },
    forget: (node) => guards.forget(node),
    recheckWaiting: goOn,
    sweep: () => guards.expire(options.now()),
    committed(home, record) {
      const xid = String(record.xid)
      const guard = [...guards.values()].find((one) => one.xid === xid && !one.certified && one.origin === home)
      if (guard === undefined) return undefined
      guard.certified = true
      if (guard.held) records.set(record, guard)
      else end(guard)
      return guard.locker
    },
    has: (record) => records.has(record),
    apply(position, some) {
      const [guard, ...others] = some.flatMap((record) => records.get(record) ?? [])
      for (const other of others) end(other)
      const keeper = guard?.keeper
      if (guard === undefined || keeper === undefined) return undefined
      if (!guard.held) {
        end(guard)
        return undefined
      }
      // From here on, the helper's transaction belongs to the record.
      guard.keeper = undefined
      end(guard)
      return { pid: keeper.pid, done: keeper.apply(position, some).then(() => options.dismiss(keeper)) }
    },
    makeWay(pid) {
      const guard = ofPid(pid)
      return guard && release(guard)
    },
    lockerOf: (pid) => ofPid(pid)?.locker,
    firstOf: (tables) =>
      [...guards.values()]
        .filter((guard) => haveCommonTable(guard.tables, tables))
        .toSorted((a, b) => a.since - b.since)[0],
    sinceOf: (locker) => guards.get(locker)?.since,
    get count() {
      return guards.size
    },
    lockReports: () =>
      [...guards.values()].flatMap(({ locker, keeper, xid }) =>
        keeper === undefined ? [] : { kind: 'helper', pid: keeper.pid, origin: originNodeOfLocker(locker), xid },
      ),
    get waiting() {
      return [...guards.values()].flatMap(({ locker, keeper, held }) =>
        keeper === undefined || held ? [] : [{ locker, pid: keeper.pid }],
      )
    },
  }
}
