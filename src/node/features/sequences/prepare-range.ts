/**
 * Moves this node's range to the position that setval() sets (setval.sql, ADR 118).
 *
 * @module
 */
import type { InternalTransactions, Query } from '../../feature-api.ts'
import { switchTimeoutMs, type SequenceLeaser } from './leases.ts'
import type { Positions } from './reading/positions.ts'
import type { RangeSwitches } from './range-switches.ts'

/** The SQLSTATE of a move whose rows uncommitted DDL has locked. */
export const lockNotAvailable = '55P03'

const rangeSql = `SELECT g.runs, g.high::text, q.increment::text, ($3::int8 BETWEEN q.user_min AND q.user_max)::text AS fits,
    allwrite.is_local_move(g.sequence, $2, $3)::text AS local
  FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = $1`
const restartSql = `SELECT allwrite.restart_range($1, $2, $3, $4, $5, $6)::text AS covers
  WHERE coalesce(pg_relation_filenode($1::oid) = $7, true)`
const otherUsersSql = 'SELECT WHERE allwrite.has_other_users($1, $2)'

export interface MoveOptions {
  /** Runs on a connection that is never blocked for long. */
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  readonly leaser: Pick<SequenceLeaser, 'exclusively'>
  readonly rangeSwitches: Pick<RangeSwitches, 'asking' | 'switchWithin'>
  readonly positions: Positions
}

export interface Move {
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
