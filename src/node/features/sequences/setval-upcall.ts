/**
 * Prepares this node's range for a backend that calls setval() (setval.sql, ADR 118).
 *
 * Contract
 * 1. When the upcall is granted, the value is in this node's range, and all values that other nodes can still allocate come after it.
 *    If that needed a change, the change is in the journal.
 * 2. The range stays as it is until the backend has set the position or has failed. That does not depend on its client.
 * 3. If the backend fails before it sets the position, the sequence goes on from the old position or after a gap.
 *
 * A transaction that has altered the sequence makes another upcall, which kept-positions.ts handles.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type InternalTransactions,
  type Query,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallResponder,
} from '../../feature-api.ts'
import type { KeptPositions } from './kept-positions.ts'
import { switchTimeoutMs, type SequenceLeaser } from './leases.ts'
import type { Positions } from './reading/positions.ts'
import type { RangeSwitches } from './range-switches.ts'

/** The first word of a setval() upcall. */
export const setvalUpcall = 'setval'
export const keepUpcall = 'keep-position'

/** While uncommitted DDL has locked the range's row, the pause between attempts grows by this step, up to the maximum. */
const retryStepMs = 200
const retryMsMax = 1_000
export const lockNotAvailable = '55P03'

const nameSql = 'SELECT name FROM allwrite.range WHERE sequence = $1'
const rangeSql = `SELECT g.runs, g.high::text, q.increment::text, ($3::int8 BETWEEN q.user_min AND q.user_max)::text AS fits,
    allwrite.is_local_move(g.sequence, $2, $3)::text AS local
  FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = $1`
const restartSql = `SELECT allwrite.restart_range($1, $2, $3, $4, $5, $6)::text AS covers
  WHERE coalesce(pg_relation_filenode($1::oid) = $7, true)`
const otherUsersSql = 'SELECT WHERE allwrite.has_other_users($1, $2)'
const hasLeftSql = 'SELECT WHERE allwrite.raw_pg_try_advisory_xact_lock_shared($1::int8)'
const blocksOthersSql = `SELECT FROM pg_lock_status() l
  WHERE NOT l.granted AND $1::int = ANY (allwrite.raw_pg_blocking_pids(l.pid)) LIMIT 1`

export interface MoveOptions {
  /** Runs on a connection that is never blocked for long. */
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  readonly leaser: Pick<SequenceLeaser, 'exclusively'>
  readonly rangeSwitches: Pick<RangeSwitches, 'asking' | 'switchWithin'>
  readonly positions: Positions
}

export interface SetvalOptions extends MoveOptions {
  /** Opens the connection on the first upcall. */
  readonly open: () => Promise<{ readonly answers: Query }>
  readonly kept: Pick<KeptPositions, 'add' | 'settle'>
  /** The sequences that are being set. Their values must not be returned to other nodes. */
  readonly setting: Set<string>
  readonly onLost: (error: unknown) => void
  readonly onError: (error: unknown) => void
}

interface Move {
  /** The backend that will set the position, or 0 if the file has it already. */
  readonly pid: number
  readonly name: string
  /** The OID. */
  readonly sequence: string
  readonly current: string
  readonly value: string
  readonly called: string
  /** If given, the move is void once the sequence has another file. */
  readonly filenode?: string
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

/** Returns true if the call moves forward on this node, but another node has already allocated a later value. */
const isOvertaken = async ({ positions }: MoveOptions, call: Move, increment: bigint): Promise<boolean> => {
  const value = BigInt(call.value)
  if ((value - BigInt(call.current)) * increment < 0n) return false
  const position = await positions.of(call.sequence)
  return position !== undefined && (position.value - value) * increment > 0n
}

/**
 * Makes this node's range contain the new position. The caller keeps the leaser off the sequence.
 * @param onReady runs as soon as the position is valid, while no range switch can happen
 */
export const prepareRange = async (options: MoveOptions, call: Move, onReady: () => Promise<void>): Promise<void> => {
  const { query, internal, rangeSwitches, positions } = options
  const { pid, name, sequence, value } = call
  const [range] = await query(rangeSql, [sequence, call.current, value], 'setval_range')
  if (range?.['fits'] !== 'true') return
  if (range['local'] === 'true') return onReady()
  const keepsLeases =
    range['runs'] !== 'elsewhere' && (await isOvertaken(options, call, BigInt(range['increment'] ?? 1)))
  const values = [sequence, value, call.called, keepsLeases, range['high'], pid, call.filenode]
  await rangeSwitches.switchWithin(switchTimeoutMs, name, async () => {
    for (;;) {
      const covers = (await internal.run(restartSql, values))[0]?.['covers']
      if (covers == null) return false
      // A transaction may have cached the old bound just before the commit.
      if (covers === 'true' || (await query(otherUsersSql, [sequence, pid])).length === 0) break
    }
    // Other nodes may be allocating without asking for the active range.
    if (range['runs'] !== 'here') await positions.appliedElsewhere()
    await onReady()
    return true
  })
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
    latest = upcall
    rangeSwitches.asking.add(pid)
    try {
      await (asked.about === keepUpcall ? keep : set)(asked.words, upcall)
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
      if (parsed?.kind !== 'ask' || ![setvalUpcall, keepUpcall].includes(parsed.asked.about)) return false
      ask(parsed.asked).catch(onLost)
      return true
    },
    idle: tracker.end,
    closed: tracker.end,
    transactionEnded: () => void options.kept.settle(),
    conditions: [],
  }
}
