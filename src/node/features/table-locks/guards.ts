/**
 * Tables that transactions of other nodes have locked, locked at this server too: so their readers here are waited for as PostgreSQL would
 * wait, and who comes behind waits for the schema change. Its record is then applied in the very transaction that holds the locks.
 *
 * Whatever the journal brings before that record needs no leave: it takes a guard's locks away, and the guard asks for them again.
 *
 * Of those that want the same table the first in the journal has it first, at every node: so no two of them wait for each other.
 *
 * @module
 */
import { deferred, type Deferred } from '../../../core/deferred.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'
import type { NodeId, Position } from '../../../core/ids.ts'
import { homeOf, meet, type LockerId, type TableLine, type Word } from './words.ts'

/** A locker that has said nothing for so long is gone, ms. */
export const forgottenMs = 4_000
/** A cancel that comes before its statement is lost: it is sent again after this, ms. */
const cancelEveryMs = 10

/** A connection that locks tables, and can apply a record in the same transaction. */
export interface Keeper {
  readonly pid: number
  /** @throws the server's error; the transaction is rolled back */
  lock(tables: readonly TableLine[]): Promise<void>
  /** Interrupts `lock`. */
  cancel(): Promise<void>
  rollback(): Promise<void>
  apply(position: Position, records: readonly WritesetRecord[]): Promise<void>
}

export interface GuardsOptions {
  /** undefined: none is free. It is given back when it holds nothing any more. */
  readonly hire: () => Promise<Keeper | undefined>
  readonly dismiss: (keeper: Keeper) => void
  /** Resolves when what stands before this position is applied. */
  readonly whenApplied: (position: Position) => Promise<void>
  readonly answer: (locker: LockerId, round: number, say: 'have' | 'wait' | 'deadlock') => void
  /** A session of this node has wanted one of these before, and has not had its turn. */
  readonly isWantedBefore: (tables: ReadonlySet<TableLine>, since: Position) => boolean
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  readonly onError: (error: unknown) => void
}

interface Guard {
  readonly locker: LockerId
  /** Where it was asked for first. */
  readonly since: Position
  readonly tables: Set<TableLine>
  /** Of the transaction whose record it is for. */
  xid: string
  round: number
  heardAt: number
  /** Of the newest round: the locks are held. */
  held: boolean
  keeper: Keeper | undefined
  /** Its keeper is in a transaction, and may have some of the locks. */
  begun: boolean
  /** Rounds whose position is not applied yet. */
  early: number
  /** Somebody else needs its locks: resolves when it has none. */
  inTheWay: Deferred<void> | undefined
  over: boolean
  /** Its record is certified, and waits for its place. */
  due: boolean
}

export interface Guards {
  /** Another node's transaction wants these. */
  want(word: Extract<Word, { say: 'want' }>, at: Position): void
  over(locker: LockerId): void
  /** The node's agent has started anew: what it wanted before is over. */
  forget(node: NodeId): void
  /** A session of this node wants nothing any more. */
  goOn(): void
  /** Those that nobody speaks for any more. */
  sweep(): void
  /** A committed record: where it is one of those that locks are held for, they are for it from now on. */
  committed(home: NodeId, record: WritesetRecord): LockerId | undefined
  /** The record's locks were held when it came. */
  has(record: WritesetRecord): boolean
  /** Applies these under the locks of one of them; undefined: none is held. */
  apply(
    position: Position,
    records: readonly WritesetRecord[],
  ): { readonly pid: number; readonly done: Promise<void> } | undefined
  /** What the journal brings needs a lock of this backend. undefined: it is none of ours. */
  makeWay(pid: number): Promise<void> | undefined
  /** Whose locks this backend holds or waits for. */
  lockerOf(pid: number): LockerId | undefined
  /** The one that wanted any of these first. */
  firstOf(tables: ReadonlySet<TableLine>): { readonly locker: LockerId; readonly since: Position } | undefined
  /** Where its tables were wanted first. */
  sinceOf(locker: LockerId): Position | undefined
  readonly count: number
  /** Those that wait for who uses their tables here. */
  readonly waiting: readonly { readonly locker: LockerId; readonly pid: number }[]
}

const codeOf = (error: unknown): string => (error instanceof Error && 'code' in error ? String(error.code) : '')

export const createGuards = (options: GuardsOptions): Guards => {
  const guards = new Map<LockerId, Guard>()
  const records = new WeakMap<WritesetRecord, Guard>()

  /** Resolves when a guard may have something to do. */
  let changed = deferred<void>()
  const goOn = (): void => {
    changed.resolve()
    changed = deferred()
  }

  const isBehind = ({ since, tables }: Guard): boolean =>
    options.isWantedBefore(tables, since) ||
    [...guards.values()].some((other) => other.since < since && !other.held && !other.due && meet(tables, other.tables))

  const end = (guard: Guard): void => {
    // Its locker may have another one by now.
    if (guard.over) return
    guard.over = true
    guard.held = false
    guards.delete(guard.locker)
    goOn()
  }

  /** Resolves when it has no locks; then it asks again, behind whoever may have the tables now. */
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

  /** Has the keeper lock the tables, for as long as the guard wants them. @throws the server's error */
  const ask = async (guard: Guard, keeper: Keeper): Promise<void> => {
    const asked = keeper.lock([...guard.tables])
    let waits = true
    const ended = asked.catch(() => undefined).then(() => (waits = false))
    while (waits) {
      if (guard.over || guard.inTheWay !== undefined) {
        await keeper.cancel()
        await Promise.race([ended, new Promise<void>((resolve) => options.after(cancelEveryMs, resolve))])
      } else await Promise.race([ended, changed.promise])
    }
    await asked
  }

  const lock = async (guard: Guard, keeper: Keeper): Promise<void> => {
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
    // Without anybody to lock them it is as if nobody had asked.
    end(guard)
    options.answer(guard.locker, guard.round, 'have')
  }

  /**
   * A guard's life. Nothing else speaks to its keeper, and whatever it waits for, it hears when it is in the way: the position that it waits for may
   * stand behind a write that needs its locks.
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

  /** The tables may be new, or have new names. */
  const askFrom = async (guard: Guard, at: Position): Promise<void> => {
    guard.early += 1
    await options.whenApplied(at)
    guard.early -= 1
    goOn()
  }

  const ofPid = (pid: number): Guard | undefined => [...guards.values()].find(({ keeper }) => keeper?.pid === pid)

  /** Who wants a table has locked it at home: so nobody who came later has it at all nodes, and what he has is only in the way. */
  const goFirst = (guard: Guard): void => {
    for (const other of guards.values()) {
      if (other.since <= guard.since || other.due || other.keeper === undefined || !meet(other.tables, guard.tables))
        continue
      void release(other)
    }
  }

  return {
    want({ locker, round, xid, tables, ...word }, at) {
      const since = word.since ?? at
      let guard = guards.get(locker)
      const isNew = guard === undefined
      if (guard === undefined) {
        guard = {
          locker,
          since,
          tables: new Set(),
          xid,
          round: 0,
          heardAt: 0,
          held: false,
          keeper: undefined,
          begun: false,
          early: 0,
          inTheWay: undefined,
          over: false,
          due: false,
        }
        guards.set(locker, guard)
      }
      guard.heardAt = options.now()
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
    over(locker) {
      const guard = guards.get(locker)
      if (guard !== undefined) end(guard)
    },
    forget(node) {
      for (const guard of guards.values()) if (!guard.due && homeOf(guard.locker) === node) end(guard)
    },
    goOn,
    sweep() {
      for (const guard of guards.values()) {
        if (!guard.due && options.now() - guard.heardAt > forgottenMs) end(guard)
      }
    },
    committed(home, record) {
      const xid = String(record.xid)
      const guard = [...guards.values()].find((one) => one.xid === xid && !one.due && homeOf(one.locker) === home)
      if (guard === undefined) return undefined
      guard.due = true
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
      // Its transaction is the record's from here on.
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
      [...guards.values()].filter((guard) => meet(guard.tables, tables)).toSorted((a, b) => a.since - b.since)[0],
    sinceOf: (locker) => guards.get(locker)?.since,
    get count() {
      return guards.size
    },
    get waiting() {
      return [...guards.values()].flatMap(({ locker, keeper, held }) =>
        keeper === undefined || held ? [] : [{ locker, pid: keeper.pid }],
      )
    },
  }
}
