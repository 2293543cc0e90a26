/**
 * Prepares this node's range for a backend that calls setval() (setval.sql, ADR 118).
 *
 * Contract
 * 1. When the upcall is granted, the value is in this node's range, and all values that other nodes can still allocate come after it.
 *    If that needed a change, the change is in the journal.
 * 2. The range stays as it is until the backend has set the position or has failed. That does not depend on its client.
 * 3. If the backend fails before it sets the position, the sequence goes on from the old position or after a gap.
 *
 * A transaction that has altered the sequence makes the upcalls `setval keep` and `setval kept`, which kept-positions.ts handles.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type Query,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallResponder,
} from '../../feature-api.ts'
import type { KeptPositions } from './kept-positions.ts'
import { lockNotAvailable, prepareRange, type Move, type MoveOptions } from './prepare-range.ts'

/** The first word of a setval() upcall. */
export const setvalUpcall = 'setval'

/** While uncommitted DDL has locked the range's row, the pause between attempts grows by this step, up to the maximum. */
const retryStepMs = 200
const retryMsMax = 1_000

const nameSql = 'SELECT name FROM allwrite.range WHERE sequence = $1'
const hasLeftSql = 'SELECT WHERE allwrite.raw_pg_try_advisory_xact_lock_shared($1::int8)'
const blocksOthersSql = `SELECT FROM pg_lock_status() l
  WHERE NOT l.granted AND $1::int = ANY (allwrite.raw_pg_blocking_pids(l.pid)) LIMIT 1`

export interface SetvalOptions extends MoveOptions {
  /** Opens the connection on the first upcall. */
  readonly open: () => Promise<{ readonly answers: Query }>
  readonly kept: Pick<KeptPositions, 'add' | 'isSetBy' | 'settle'>
  /** The sequences that are being set. Their values must not be returned to other nodes. */
  readonly setting: Set<string>
  readonly onLost: (error: unknown) => void
  readonly onError: (error: unknown) => void
}

interface Call extends Move {
  /** The advisory lock that the backend holds until it has set the position. */
  readonly key: string
  readonly upcall: UpcallResponder
}

const grant = async ({ query }: SetvalOptions, { upcall, key }: Call): Promise<void> => {
  upcall.answer(true)
  while ((await query(hasLeftSql, [key], 'setval_left')).length === 0) await delay(1)
}

/** Waits for DDL as long as the caller does. If the caller blocks another backend, it may be in a deadlock that the server cannot see. */
const handle = async (options: SetvalOptions, call: Call): Promise<void> => {
  const { query } = options
  for (let pauseMs = retryStepMs; ; pauseMs = Math.min(retryMsMax, pauseMs + retryStepMs)) {
    try {
      return await options.leaser.exclusively(call.name, () => {
        options.setting.add(call.name)
        return prepareRange(options, call, () => grant(options, call)).finally(() => options.setting.delete(call.name))
      })
    } catch (error) {
      if ((error as { code?: unknown }).code !== lockNotAvailable) throw error
      if (pauseMs === retryMsMax && (await query(blocksOthersSql, [call.pid])).length > 0) throw error
    }
    await delay(pauseMs)
    if ((await query(hasLeftSql, [call.key], 'setval_left')).length > 0) return
  }
}

/** Creates the setval() handler for one session. */
export const createSetvalHandler = (pid: number, options: SetvalOptions): SessionUpcalls => {
  const { open, query, rangeSwitches, onLost, onError } = options
  const tracker = createUpcallTracker({ open, onLost, onOver: () => undefined })
  let latest: UpcallResponder | undefined

  const nameOf = async (sequence: string) => (await query(nameSql, [sequence], 'setval_name'))[0]?.['name']

  const set = async (words: readonly string[], upcall: UpcallResponder): Promise<void> => {
    const [sequence = '', current = '', value = '', called = '', key = ''] = words
    const name = await nameOf(sequence)
    if (name != null) await handle(options, { pid, name, sequence, current, value, called, key, upcall })
  }

  const keep = async (words: readonly string[], upcall: UpcallResponder): Promise<void> => {
    const [xid = '', sequence = '', current = '', wasCalled = '', filenode = '', epoch = ''] = words
    options.kept.add({ xid, sequence, current, wasCalled, filenode, epoch })
    // A range switch that has begun must not overwrite the position.
    await options.leaser.exclusively((await nameOf(sequence)) ?? '', async () => upcall.answer(true))
  }

  const ask = async (asked: UpcallRequest): Promise<void> => {
    const upcall = await tracker.begin(asked)
    if (upcall === undefined) return
    const [verb, xid = '', sequence = ''] = asked.words
    if (verb === 'kept') return upcall.answer(options.kept.isSetBy(xid, sequence))
    latest = upcall
    rangeSwitches.asking.add(pid)
    try {
      await (verb === 'keep' ? keep(asked.words.slice(1), upcall) : set(asked.words, upcall))
    } catch (error) {
      onError(error)
    } finally {
      if (latest === upcall) rangeSwitches.asking.delete(pid)
      upcall.answer(false)
    }
  }

  return {
    handleNotice(notice) {
      const parsed = parseUpcallNotice(notice)
      if (parsed?.kind !== 'ask' || parsed.asked.about !== setvalUpcall) return false
      ask(parsed.asked).catch(onLost)
      return true
    },
    idle: tracker.end,
    closed: tracker.end,
    transactionEnded: () => void options.kept.settle(),
    conditions: [],
  }
}
