/**
 * Leases of sequence values (RULES 14): each node draws only inside ranges that a certified transaction gave it. The first
 * one comes with the DDL (ranges.sql, Shares); this is where all others come from.
 *
 * Contract: `leaseTransaction` runs one statement as a transaction of its own through the node's write path and resolves
 * with its rows after the outcome *committed*; a lease is used only then. `query` asks on a superuser's connection to this
 * node's own server. {@link SequenceLeaser.poll} is called every {@link pollIntervalMs}; it never rejects for a reason
 * that the next poll would not show again.
 *
 * Failures: a lost answer, a lease made void by ALTER SEQUENCE or RESTART, or a crash between lease and grant leaves a
 * gap in the numbers, never a number drawn twice.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { quoteLiteral } from '../../../core/quote.ts'
import type { Query } from '../../recovery/progress.ts'
import type { Jumps } from './jumps.ts'

type Row = Readonly<Record<string, unknown>>

export interface SequenceLeaserOptions {
  readonly leaseTransaction: (sql: string) => Promise<readonly Row[]>
  readonly query: Query
  readonly jumps: Jumps
  /** Milliseconds, monotonic: tells how fast a lease was used up. */
  readonly now: () => number
}

export interface SequenceLeaser {
  /**
   * After nextval failed with 2200H: resolves when this node may draw again.
   * @param sequence the sequence's name as the error message quotes it, without schema
   * @throws AllwriteError with SQLSTATE 2200H when the declared bound is reached cluster-wide; others if no lease was to be had
   */
  exhausted(sequence: string): Promise<void>
  /** Before a range that ends at `bound` is used up: resolves when there is another. False: none is to be had. @param sequence its OID */
  makeRoom(sequence: number, bound: bigint): Promise<boolean>
  /**
   * Leases ahead where a sequence in use has gone far enough, and where a range is empty though there are values left: what
   * a crash made void, and what code that swallows exceptions has used up. Costs one small query while nothing is written.
   */
  poll(): Promise<void>
}

export const pollIntervalMs = 250
/** Values in a lease that nothing asks to be larger; the server makes it 4,096 where there are plenty (allwrite.first_block). */
const blockMin = 1_024
/** Leases ahead grow to this: one a second then serves a million values a second; more would waste too much with a node. */
const aheadMax = 1_048_576
/**
 * A statement that calls nextval() by itself can't use more than one lease: its backend sees a new bound only when it takes a lock. So after
 * errors leases grow on, until it finds room. As in allwrite.bounded_block().
 */
const blockMax = 67_108_864
/** A lease used up faster than this makes the next one larger; ten times slower halves it. */
const quickMs = 10_000
/** Growth after an error: a statement that needs a million values is retried four times. */
const growthAfterError = 8
/** At least so many follow an error: as many as a PostgreSQL that crashes may lose. */
const blockAfterError = 32
const growthAhead = 2
/** A leased range not next to the running one waits until this much is used: the jump loses the rest. */
const jumpAt = 0.9
/** Who needs the jump waits this long for other statements that run with the sequence, ms; then these may fail. */
const jumpPatienceMs = 2_000
/** A quarter of a block in one poll's time leaves time for three more. */
const leaseAt = 0.25
/** Empty ranges filled by one transaction: bounds its writeset and what a conflict with another node's costs. */
const batchMax = 500
/** Grants that find their lease void (numbering started over) before the caller gets an error. */
const attemptsMax = 5

interface Range {
  readonly name: string
  readonly increment: bigint
  readonly high: bigint
  /** Last value drawn; undefined if none. */
  readonly position: bigint | undefined
  readonly used: number
  /** Values in it. */
  readonly size: number
  readonly exhausted: boolean
  /** Enough is left cluster-wide to lease unasked. */
  readonly available: boolean
  /** A column draws from it: who inserts asks for the next range in time (room.sql). */
  readonly watched: boolean
  /** performance.now() before it was read. */
  readonly readAtMs: number
}

interface Lease {
  readonly name: string
  readonly epoch: number
  readonly first: bigint
  readonly last: bigint
  /** Values in it. */
  readonly block: number
}

/** What the leaser knows of a sequence beyond the server: bounded by the number of sequences, pruned by each poll. */
interface Memory {
  block: number
  leasedAtMs: number
  /** performance.now() when it got its range. */
  grantedAtMs: number
  position: bigint | undefined
  ahead: Lease | undefined
}

/** Waits for a piece of work and notes its failure. */
type Tried = (work: Promise<unknown>) => Promise<void>

/** The sequence's name out of a 2200H message; undefined if it is another message. */
export const exhaustedSequence = (message: string): string | undefined =>
  /sequence "(.+)" \(-?\d+\)$/s.exec(message)?.[1]

export const createSequenceLeaser = ({
  leaseTransaction,
  query,
  jumps,
  now,
}: SequenceLeaserOptions): SequenceLeaser => {
  const memories = new Map<string, Memory>()
  /** One lease at a time for each name: whoever comes later waits for it. */
  const running = new Map<string, Promise<void>>()
  /** Where the server's WAL stood when a poll last went through. */
  let lookedAt: string | undefined

  const memoryOf = (name: string): Memory => {
    let memory = memories.get(name)
    if (memory === undefined)
      memories.set(
        name,
        (memory = {
          block: blockMin,
          leasedAtMs: -Infinity,
          grantedAtMs: -Infinity,
          position: undefined,
          ahead: undefined,
        }),
      )
    return memory
  }

  const lease = async (name: string, growth: number, max: number, usedUp = blockMin): Promise<Lease> => {
    const memory = memoryOf(name)
    const ageMs = now() - memory.leasedAtMs
    // A statement may need more than the part of a short sequence that a node should hold.
    const after = growth === growthAfterError
    const needed = after ? Math.max(blockAfterError, ageMs < quickMs ? memory.block * growth : 0) : 1
    if (ageMs < quickMs) memory.block = Math.max(memory.block, Math.min(max, memory.block * growth))
    else if (ageMs > quickMs * 10) memory.block = Math.max(blockMin, memory.block >> 1)
    // After an error what there was did not suffice, however long ago it was leased.
    if (after) memory.block = Math.max(memory.block, Math.min(max, usedUp * growth))
    const [row] = await leaseTransaction(leaseSql([name], memory.block, Math.min(max, needed)))
    if (row === undefined) throw await reachedBound(query, name)
    return remember(leaseOf(row))
  }

  const remember = (taken: Lease): Lease => {
    const memory = memoryOf(taken.name)
    memory.leasedAtMs = now()
    // What was asked for, or as much as the server found right.
    memory.block = taken.block
    return taken
  }

  const grant = async ({ name, epoch, first, last }: Lease): Promise<boolean> => {
    const [row] = await query(
      `SELECT allwrite.grant_range(${quoteLiteral(name)}, ${epoch}, ${first}, ${last})::text AS granted`,
    )
    const granted = row?.['granted'] === 'true'
    if (granted) memoryOf(name).grantedAtMs = performance.now()
    return granted
  }

  const once = async (name: string, work: () => Promise<void>): Promise<void> => {
    const other = running.get(name)
    if (other !== undefined) return other
    const mine = work().finally(() => running.delete(name))
    running.set(name, mine)
    return mine
  }

  const refill = async ({ name, size }: Range): Promise<void> => {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const memory = memoryOf(name)
      const held = memory.ahead
      memory.ahead = undefined
      const next = held ?? (await lease(name, growthAfterError, blockMax, Math.max(blockMin, size)))
      if (await jumps.within(0, name, () => grant(next))) return
    }
    throw new AllwriteError('unavailable', `no range of sequence ${name} was to be had`, {
      hint: 'The sequence is being altered. Retry.',
    })
  }

  /** @param awaited somebody waits for it */
  const ahead = async ({ name, high, increment, used, watched, readAtMs }: Range, awaited: boolean): Promise<void> => {
    const memory = memoryOf(name)
    // Somebody else has seen to it since.
    if (memory.grantedAtMs > readAtMs) return
    const next = (memory.ahead ??= await lease(name, growthAhead, aheadMax))
    // A void lease is a gap; the next look tells whether another is needed.
    const take = (): Promise<boolean> => {
      memory.ahead = undefined
      return grant(next)
    }
    if (awaited) await jumps.within(jumpPatienceMs, name, take)
    // A statement that is in the way will ask by itself.
    else if (watched && used >= jumpAt) await jumps.ifQuiet(name, take)
    else if (!watched && (used >= jumpAt || next.first === high + increment)) await jumps.within(0, name, take)
  }

  /** First leases for ranges that a crash or a late arrival left empty: many in one transaction, as after a start. */
  const fill = async (names: readonly string[]): Promise<void> => {
    const leases = (await leaseTransaction(leaseSql(names, blockMin))).map(leaseOf)
    for (const taken of leases) await grant(remember(taken))
  }

  /** Drawn from lately, or with a lease at hand: not a case for a first lease. */
  const inUse = (name: string): boolean => {
    const memory = memories.get(name)
    return memory !== undefined && (memory.ahead !== undefined || now() - memory.leasedAtMs < quickMs)
  }

  const fillEmpty = async (ranges: readonly Range[], tried: Tried): Promise<void> => {
    const empty = ranges.filter(({ name, exhausted, available }) => exhausted && available && !running.has(name))
    for (const range of empty.filter(({ name }) => inUse(name))) await tried(once(range.name, () => refill(range)))
    const names = empty.map(({ name }) => name).filter((name) => !inUse(name) && !running.has(name))
    for (let i = 0; i < names.length; i += batchMax) {
      const batch = names.slice(i, i + batchMax)
      const work = fill(batch)
      await tried(Promise.all(batch.map((name) => once(name, () => work))))
    }
  }

  const leaseAhead = async (ranges: readonly Range[], tried: Tried): Promise<void> => {
    for (const range of ranges) {
      if (range.exhausted || !range.available) continue
      const memory = memoryOf(range.name)
      const drawing = memory.position !== undefined && range.position !== memory.position
      if (drawing) await tried(once(range.name, () => ahead(range, false)))
      memory.position = range.position
    }
  }

  return {
    exhausted: async (sequence) => {
      const ranges = await readRanges(query, `WHERE relname = ${quoteLiteral(sequence)}`)
      if (ranges.length === 0)
        throw new AllwriteError('unavailable', `sequence "${sequence}" is not known or is being altered`)
      for (const range of ranges) if (range.exhausted) await once(range.name, () => refill(range))
    },
    makeRoom: async (sequence, bound) => {
      for (let attempt = 0; attempt < attemptsMax; attempt++) {
        const [range] = await readRanges(
          query,
          `WHERE name = (SELECT g.name FROM allwrite.range g WHERE g.sequence = ${sequence})`,
        )
        if (range !== undefined && range.high !== bound) return true
        // The last values of a sequence are too few to leave a gap among them.
        if (range?.available !== true) return false
        await once(range.name, () => ahead(range, true))
      }
      return false
    },
    poll: async () => {
      const rows = await query(`SELECT pg_current_wal_insert_lsn()::text AS written`)
      const written = field(rows[0] ?? {}, 'written')
      // nextval writes WAL for every 32nd value at least: without new WAL no large range has gone much further.
      if (written === lookedAt) return
      const ranges = await readRanges(query, `WHERE used >= ${leaseAt} OR exhausted`, 'used_ranges')
      const names = new Set(ranges.map((range) => range.name))
      for (const [name, memory] of memories) {
        const idle = memory.ahead === undefined && now() - memory.leasedAtMs > quickMs
        if (idle && !names.has(name) && !running.has(name)) memories.delete(name)
      }
      // One sequence's trouble is not the others'; it is told at the end, and looked at again by the next poll.
      const failures: unknown[] = []
      const tried: Tried = (work) => work.then(() => undefined).catch((error: unknown) => void failures.push(error))
      await fillEmpty(ranges, tried)
      await leaseAhead(ranges, tried)
      if (failures.length > 0) throw AllwriteError.from(failures[0])
      lookedAt = written
    },
  }
}

/**
 * One statement, each row computed from itself alone: after a wait for a concurrent lease PostgreSQL evaluates it again on
 * the newest version (EvalPlanQual), which a join would spoil.
 */
const leaseSql = (names: readonly string[], wanted: number, needed = 1): string => {
  const amount = `greatest(${needed}, allwrite.bounded_block(${wanted}, increment, user_min, user_max))`
  const first = `CASE WHEN next BETWEEN user_min AND user_max OR NOT cycle THEN next WHEN increment > 0 THEN user_min ELSE user_max END`
  return (
    `UPDATE allwrite.sequence SET next = ${first} + increment::numeric * ${amount}, block = ${amount}, shares = 0` +
    ` WHERE name IN (${names.map(quoteLiteral).join(', ')}) AND ${first} BETWEEN user_min AND user_max` +
    ` RETURNING name, block::text, epoch::text, (next - increment::numeric * block)::text AS first,` +
    ` least(user_max, greatest(user_min, next - increment))::text AS last`
  )
}

/** As PostgreSQL says it. */
const reachedBound = async (query: Query, name: string): Promise<AllwriteError> => {
  const rows = await query(
    `SELECT CASE WHEN q.increment > 0 THEN 'maximum' ELSE 'minimum' END AS which, c.relname::text,
        (CASE WHEN q.increment > 0 THEN q.user_max ELSE q.user_min END)::text AS bound
      FROM allwrite.sequence q JOIN allwrite.range g ON g.name = q.name JOIN pg_class c ON c.oid = g.sequence WHERE q.name = ${quoteLiteral(name)}`,
  )
  const [row] = rows
  if (row === undefined) return new AllwriteError('unavailable', `sequence ${name} is being altered`)
  const words = `nextval: reached ${field(row, 'which')} value of sequence "${field(row, 'relname')}" (${field(row, 'bound')})`
  return new AllwriteError('postgres', words, { sqlState: '2200H' })
}

const field = (row: Row, name: string): string => {
  const value = row[name]
  if (typeof value !== 'string') throw new AllwriteError('internal', `row without "${name}"`)
  return value
}

const leaseOf = (row: Row): Lease => ({
  name: field(row, 'name'),
  block: Number(field(row, 'block')),
  epoch: Number(field(row, 'epoch')),
  first: BigInt(field(row, 'first')),
  last: BigInt(field(row, 'last')),
})

const readRanges = async (query: Query, where: string, name?: string): Promise<Range[]> => {
  const readAtMs = performance.now()
  const rows = await query(
    `SELECT name, increment::text, high::text, position::text, used::text, size::text, exhausted::text, available::text, watched::text FROM allwrite.range_use ${where}`,
    [],
    name,
  )
  return rows.map((row) => ({
    name: field(row, 'name'),
    increment: BigInt(field(row, 'increment')),
    high: BigInt(field(row, 'high')),
    position: row['position'] === null ? undefined : BigInt(field(row, 'position')),
    used: Number(field(row, 'used')),
    size: Number(field(row, 'size')),
    exhausted: field(row, 'exhausted') === 'true',
    available: field(row, 'available') === 'true',
    watched: field(row, 'watched') === 'true',
    readAtMs,
  }))
}
