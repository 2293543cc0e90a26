/**
 * Completes a setval() that its transaction could not journal (setval.sql, ADR 118).
 *
 * A transaction that has altered a sequence holds the rows that the agent would have to update, so it journals the new
 * position itself. A rollback removes that record and restores the old range, but the file keeps the position. This
 * module then moves the range to the position.
 *
 * Contract
 * 1. While {@link KeptPositions.has} is true, the agent must not replace the sequence's position.
 * 2. Until the range has moved, nextval fails after a forward move, because the position is beyond the bound.
 * 3. If the node stops first, the setval() is lost, like an uncommitted one in a crash of PostgreSQL. If the transaction
 *    commits after a rollback to a savepoint, it journals the position again.
 *
 * @module
 */
import { lockNotAvailable, prepareRange, type MoveOptions } from './prepare-range.ts'

/** A sequence as its transaction saw it just before the setval(). */
interface Kept {
  readonly xid: string
  /** The OID. */
  readonly sequence: string
  readonly current: string
  readonly wasCalled: string
  readonly filenode: string
  readonly epoch: string
}

export interface KeptPositions {
  add(kept: Kept): void
  isSetBy(xid: string, sequence: string): boolean
  readonly has: (name: string) => Promise<boolean>
  /** Moves the ranges of the transactions that have ended. Never rejects; the next call retries a failure. */
  readonly settle: () => Promise<void>
}

/** Empties the ranges that an earlier agent has left after a backward move. They would overlap those of other nodes. */
export const voidStrayRangesSql = `SELECT allwrite.void_range(g.sequence, q)
  FROM allwrite.range g JOIN allwrite.sequence q USING (name), allwrite.raw_pg_get_sequence_data(g.sequence) d
 WHERE (d.last_value::numeric - g.low) * q.increment < 0`

const hasSql = 'SELECT FROM allwrite.range WHERE name = $1 AND sequence = ANY ($2)'
const endedSql = `SELECT xid::text FROM unnest($1::xid8[]) xid
  WHERE allwrite.raw_pg_xact_status(xid) IS DISTINCT FROM 'in progress'`
/** A commit of the setval() has begun a new epoch, and a rollback of a rewrite has restored another file. */
const movedSql = `SELECT name, d.last_value::text AS value, d.is_called::text AS called
  FROM allwrite.range g JOIN allwrite.sequence q USING (name), allwrite.raw_pg_get_sequence_data(g.sequence) d
 WHERE g.sequence = $1 AND g.filenode = $2 AND q.epoch = $3 AND (d.last_value, d.is_called) <> ($4, $5)`

const moveRange = async (options: MoveOptions, kept: Kept): Promise<void> => {
  const { sequence, filenode, current } = kept
  const read = async () => (await options.query(movedSql, [sequence, filenode, kept.epoch, current, kept.wasCalled]))[0]
  const name = (await read())?.['name']
  if (name == null) return
  await options.leaser.exclusively(name, async () => {
    const { value, called } = (await read()) ?? {}
    if (value == null || called == null) return
    await prepareRange(options, { pid: 0, name, sequence, current, value, called, filenode }, () => Promise.resolve())
  })
}

export const createKeptPositions = (
  options: MoveOptions & { readonly onError: (error: unknown) => void },
): KeptPositions => {
  const { query } = options
  /** A loop with an exception block may set one sequence many times, and only its first entry counts. */
  const all = new Map<string, Kept>()
  const keyOf = ({ xid, sequence, filenode, epoch }: Kept): string => [xid, sequence, filenode, epoch].join()
  let settling: Promise<void> = Promise.resolve()
  let next: Promise<void> | undefined

  const onError = (error: unknown): void => {
    if ((error as { code?: unknown }).code !== lockNotAvailable) options.onError(error)
  }

  const moveEnded = async (): Promise<void> => {
    next = undefined
    const ended = new Set((await query(endedSql, [[...all.values()].map(({ xid }) => xid)])).map(({ xid }) => xid))
    for (const kept of [...all.values()].filter(({ xid }) => ended.has(xid)))
      await moveRange(options, kept).then(() => all.delete(keyOf(kept)), onError)
  }

  return {
    add: (kept) => void all.getOrInsert(keyOf(kept), kept),
    isSetBy: (xid, sequence) => all.values().some((kept) => kept.xid === xid && kept.sequence === sequence),
    has: async (name) =>
      all.size > 0 && (await query(hasSql, [name, [...all.values()].map(({ sequence }) => sequence)])).length > 0,
    settle: () => (all.size === 0 ? settling : (next ??= settling = settling.then(moveEnded).catch(onError))),
  }
}
