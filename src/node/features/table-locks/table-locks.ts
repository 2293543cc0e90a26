/**
 * Tables that a schema change or a TRUNCATE has locked against everybody are locked so at all nodes before it is committed (ADR 55): it waits
 * for readers of other nodes as for those of its own, and whoever wants the tables behind it waits for it.
 *
 * Advice only. No verdict depends on it: what a node did not lock in time is rolled back there when the record is applied.
 *
 * - The statement asks at its home when it has its locks (schema.sql). The agent tells the others by a note, and answers when all have said that
 *   they have them too (wants.ts).
 * - There the locks are held by the connection that will apply the record (guards.ts).
 * - Of two that want one table the first in the journal goes on. The other one is rolled back, and run again where its client sees nothing of it.
 *
 * @module
 */
import { deferred } from '../../../core/deferred.ts'
import type { DatabaseId, Incarnation, NodeId, Position } from '../../../core/ids.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { Judged } from '../../order/judge.ts'
import type { Conflict } from '../../session/contract.ts'
import { readQuestion } from './notice.ts'
import { createWaits } from './circles.ts'
import { createGuards, type Guards, type GuardsOptions } from './guards.ts'
import { readNotice, type Asked, type Question } from '../questions/question.ts'
import { createWants, type Wants, type WantsOptions } from './wants.ts'
import { decodeWord, encodeWord, homeOf, lockerId, meet, type LocalWord, type LockerId, type Word } from './words.ts'

/** Between two looks at who keeps another node's schema change waiting here, ms. */
const lookMs = 25

/** Before a lost attempt is repeated, ms: the statement itself can wait as well, and does so by its timeouts. */
const settledMsMax = 300

export interface TableLocksOptions
  extends
    Pick<WantsOptions, 'others' | 'now' | 'after'>,
    Pick<GuardsOptions, 'hire' | 'dismiss' | 'whenApplied' | 'onError'> {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly database: DatabaseId
  /** The node serves, and its server answers. */
  readonly listening: () => boolean
  readonly note: (bytes: Uint8Array) => Promise<Position>
  /** Who has to go on at the server before this backend can. */
  readonly behind: (pid: number) => Promise<readonly number[]>
  /** Sessions of this node have locked tables at all nodes, or none has any more. */
  readonly onLocked: (locked: boolean) => void
  /** Its commit waits for another node's turn to be over. */
  readonly isHeldBack: (pid: number) => boolean
  /** Rolls a session's transaction back. */
  readonly abort: (pid: number, conflict: Conflict) => void
  readonly openQuestion: (asked: Asked) => Question
}

export interface TableLocks {
  /** Held here for other nodes. */
  readonly guards: Pick<Guards, 'has' | 'apply' | 'makeWay'>
  /** Sees each judged entry, in order. */
  see(judged: Judged): void
  /** Sees the notices of a session's backend; false: it is not for us. */
  told(pid: number, notice: ErrorFields): boolean
  /** The session's backend has nothing to do. */
  idle(pid: number): void
  /** The session's client has its answer. @param open its transaction goes on */
  unitEnded(pid: number, open: boolean): void
  /** The session's transaction has tables locked at the other nodes. */
  holds(pid: number): boolean
  /** Resolves when the other nodes hold what a lost attempt of the session wanted, and all before is applied here; or soon in any case. */
  settled(pid: number, signal: AbortSignal): Promise<void>
  close(): void
}

export const createTableLocks = (options: TableLocksOptions): TableLocks => {
  const { node, incarnation, database } = options
  /** From the journal alone: all nodes see the same circles, and agree on who gives way. */
  const waits = createWaits()
  /** Whom other nodes' lockers have waited for here at the last look. */
  let waitingHere = new Map<LockerId, readonly LockerId[]>()
  let stopLooking: (() => void) | undefined
  let closed = false

  const tell = (word: LocalWord): void => {
    // A full journal refuses it: then nobody is waited for.
    options.note(encodeWord({ ...word, database })).catch(() => undefined)
  }

  const guards: Guards = createGuards({
    ...options,
    isWantedBefore: (tables, since) =>
      wants.all.some((mine) => mine.at !== undefined && mine.at < since && meet(tables, mine.tables)),
    answer(locker, round, say) {
      if (say !== 'wait') tell({ say, locker, round })
      // A server that does not answer is not waited for.
      else if (options.listening()) tell({ say, locker, round, waitsFor: waitingHere.get(locker) ?? [] })
    },
  })

  const lockersAmong = (pids: readonly number[]): LockerId[] =>
    pids.flatMap((pid) => guards.lockerOf(pid) ?? wants.all.find((mine) => mine.pid === pid)?.locker ?? [])

  const tellLocked = (): void => options.onLocked(wants.all.length > 0)

  const wants: Wants = createWants({
    ...options,
    onOver() {
      guards.goOn()
      tellLocked()
    },
    nameOf: (n) => lockerId(node, incarnation, n),
    tell,
    waitsFor: async (pid) => {
      try {
        return lockersAmong(await options.behind(pid))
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

  /** Two that have locked a table at their homes wait for each other: the one that asked later gives way. */
  const giveWay = (): void => {
    for (const mine of wants.all) {
      const first = mine.open ? guards.firstOf(mine.tables) : undefined
      if (first !== undefined && first.since < (mine.at ?? Infinity))
        options.abort(mine.pid, conflictWith(homeOf(first.locker)))
    }
  }

  /** Of a circle the one that came last gives up what it wants, by its home. */
  const endCircle = (): void => {
    for (const mine of wants.all) {
      const others = [...waits.circleOf(mine.locker)].filter((other) => other !== mine.locker)
      const sinceOf = (other: LockerId): number =>
        wants.all.find(({ locker }) => locker === other)?.at ?? guards.sinceOf(other) ?? 0
      if (others.length === 0 || others.some((other) => sinceOf(other) > (mine.at ?? Infinity))) continue
      wants.giveUp(mine.pid)
      if (mine.holds) options.abort(mine.pid, conflictWith(node))
    }
  }

  /** A commit that is kept back for the turn of just this schema change would wait for it, and it for the commit. */
  const look = async (): Promise<void> => {
    const seen = new Map<LockerId, readonly LockerId[]>()
    for (const { locker, pid } of guards.waiting) {
      const blockers = await options.behind(pid)
      seen.set(locker, lockersAmong(blockers))
      for (const blocker of blockers) {
        if (options.isHeldBack(blocker)) options.abort(blocker, conflictWith(homeOf(locker)))
      }
    }
    waitingHere = seen
  }

  const lookLater = (): void => {
    if (stopLooking !== undefined || closed || guards.count === 0) return
    stopLooking = options.after(lookMs, () => {
      guards.sweep()
      void look()
        .catch(options.onError)
        .finally(() => {
          stopLooking = undefined
          lookLater()
        })
    })
  }

  const hear = (from: NodeId, word: Word, at: Position): void => {
    const { locker } = word
    if (from === node) {
      if (word.say === 'want') wants.seen(locker, at)
      giveWay()
    } else if (word.say === 'want') {
      if (!options.listening()) return
      guards.want(word, at)
      giveWay()
      lookLater()
    } else if (word.say === 'over') guards.over(locker)
    else wants.answered(from, word, at)
    if (word.say === 'over') return waits.forget(locker)
    waits.told(from, locker, word.waitsFor ?? [])
    endCircle()
  }

  return {
    guards,
    see({ position, entry, committed }) {
      const { node: from } = entry
      if (entry.kind === 'note') {
        const word = decodeWord(entry)
        if (word?.database === database) hear(from, word, position)
        return
      }
      if (entry.kind === 'fence') {
        guards.forget(from)
        return
      }
      if (entry.kind !== 'group') return
      if (from !== node) wants.heard(from)
      if (from === node ? wants.all.length === 0 : guards.count === 0) return
      for (const index of committed) {
        const record = entry.records[index]!
        const locker = from === node ? wants.committed(String(record.xid)) : guards.committed(from, record)
        if (locker !== undefined) waits.forget(locker)
      }
    },
    told(pid, notice) {
      const told = readNotice(notice)
      const asked = told?.kind === 'ask' ? readQuestion(told.asked) : undefined
      if (told?.kind !== 'ask' || asked === undefined) return false
      wants.ask(pid, asked.xid, asked.tables, options.openQuestion(told.asked))
      tellLocked()
      return true
    },
    idle: (pid) => wants.idle(pid),
    unitEnded: (pid, open) => wants.unitEnded(pid, open),
    holds: (pid) => wants.all.some((mine) => mine.pid === pid && mine.holds),
    async settled(pid, signal) {
      const had = wants.had(pid)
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
      closed = true
      stopLooking?.()
      wants.close()
      tellLocked()
    },
  }
}
