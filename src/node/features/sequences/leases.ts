/**
 * Leases of sequence values (RULES 14). Each node allocates only within ranges that a certified transaction gave it.
 * The first range comes with the DDL (ranges.sql, Shares). This module leases all later ones.
 *
 * Contract: `leaseTransaction` runs one statement as its own transaction through the node's write path, and resolves
 * with the rows once it has *committed*. A lease is used only after that. `query` runs on a superuser connection to the
 * local server. {@link SequenceLeaser.poll} is called every {@link pollIntervalMs}. If it rejects, the next poll
 * retries the failed work.
 *
 * A lease first becomes a spare range (spare-ranges.sql). If nothing is left to lease, the node uses the values that it
 * has skipped, and then those of other nodes. Only after that does a CYCLE sequence wrap around (ADR 67).
 *
 * Failures: a lost response, a lease voided by ALTER SEQUENCE or RESTART, or a crash between lease and grant leaves a
 * gap in the values. It never causes a duplicate.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { quoteLiteral } from '../../../core/quote.ts'
import type { RangeSwitches } from './range-switches.ts'
import type { Query } from '../../feature-api.ts'

type Row = Readonly<Record<string, unknown>>

export interface SequenceLeaserOptions {
  readonly leaseTransaction: (sql: string) => Promise<readonly Row[]>
  readonly query: Query
  readonly rangeSwitches: RangeSwitches
  /** Adds other nodes' unused values to the spare ranges, and resolves to false if there are none. */
  readonly reclaim?: (name: string) => Promise<boolean>
  /** Resolves to true if the sequence's position must stay as it is (kept-positions.ts). */
  readonly isKept?: (name: string) => Promise<boolean>
  /** Returns monotonic time in ms. Used to measure how quickly a lease is consumed. */
  readonly now: () => number
}

export interface SequenceLeaser {
  /**
   * Handles a nextval failure with 2200H. Resolves when it is worth calling nextval again.
   * @param sequence the sequence's name as the error message quotes it, without schema
   * @throws AllwriteError with SQLSTATE 2200H if the cluster has reached the declared bound, or another error if no
   * lease could be obtained
   */
  exhausted(sequence: string): Promise<void>
  /**
   * Replaces the range if it is exhausted, so that the next statement does not have to fail first.
   * @param name the sequence's name in allwrite.range
   */
  replenish(name: string): Promise<void>
  /**
   * Moves to a range after all values that have been leased. Resolves to false if a running statement prevents that. A sequence
   * with few values left stays in its range.
   */
  advance(name: string): Promise<boolean>
  /** Runs `work`, which may replace the sequence's range, while the leaser leaves that range alone. */
  exclusively<T>(name: string, work: () => Promise<T>): Promise<T>
  /** Resolves when the values that are being leased or switched to are in this node's ranges. */
  settled(): Promise<void>
  /**
   * Obtains the next range before the one that ends at `bound` runs out. Resolves with false if none is available.
   * @param sequence the sequence's OID
   */
  ensureHeadroom(sequence: number, bound: bigint): Promise<boolean>
  /**
   * Leases ahead for active sequences that have used enough of their range. Also refills ranges that are empty although
   * values remain, because a crash voided them or code that swallows exceptions used them up. Costs one small query if
   * nothing has been written.
   */
  poll(): Promise<void>
}

export const pollIntervalMs = 250
/** The number of sequences that a poll reads on average. If there are more, most polls read only those in use. */
const polledMax = 100
/**
 * The default number of values in a lease. The server raises it to 4,096 for large sequences (allwrite.first_block).
 */
const rangeSizeMin = 1_024
/**
 * The maximum size of a lease taken in advance. One lease per second then supplies a million values per second. Larger
 * leases would waste too many values when a node is lost.
 */
const aheadMax = 1_048_576
/**
 * The maximum size of a lease, as in allwrite.bounded_block(). A statement that calls nextval() directly cannot use
 * more than one lease, because its backend sees a new bound only when it acquires a lock. Leases therefore keep growing
 * after errors until the statement fits.
 */
const rangeSizeMax = 67_108_864
/**
 * If a lease is consumed faster than this, the next one is larger. If it takes ten times as long, the next one is
 * halved.
 */
const quickMs = 10_000
/** Growth after an error: a statement that needs a million values is retried four times. */
const growthAfterError = 8
/** The minimum size of a lease after an error. PostgreSQL can lose this many values in a crash. */
const blockAfterError = 32
const growthAhead = 2
/** The fraction of a range that must be used before switching to a non-adjacent one. The switch skips the rest. */
const switchAt = 0.9
/**
 * How long a session that needs a range switch waits for other statements that use the sequence, in ms. After that,
 * those statements may fail.
 */
export const switchTimeoutMs = 2_000
/**
 * The used fraction at which the next range is leased. If a quarter is consumed in one polling interval, three more
 * intervals remain.
 */
const leaseAt = 0.25
/**
 * The maximum number of empty ranges that one transaction refills. Limits its writeset and the cost of a conflict with
 * another node.
 */
const batchMax = 500
/**
 * How many times a lease may turn out to be void, because the sequence was restarted, before the caller gets an error.
 */
const attemptsMax = 5
/**
 * After an error, a switch to an earlier range waits this many ms for the open transactions that have used the sequence.
 * Each retry of the statement waits again.
 */
const busyMsMax = 2_000
const busyPollMs = 20
/** After a sequence has turned out to be used up, the other nodes are not asked again for this many ms. */
const usedUpMs = 1_000

interface Range {
  readonly name: string
  readonly epoch: number
  readonly cycle: boolean
  readonly increment: bigint
  readonly high: bigint
  /** The last allocated value, or undefined if there is none. */
  readonly position: bigint | undefined
  readonly used: number
  /** The number of values in the range. */
  readonly size: number
  readonly exhausted: boolean
  /** Whether the cluster has enough values left to lease in advance. */
  readonly available: boolean
  /** Whether any value is left to lease. */
  readonly leasable: boolean
  /** The first value of the next spare range after this range, if there is one. */
  readonly spare: bigint | undefined
  /** Whether a column uses the sequence. Inserting statements then request the next range in time (headroom.sql). */
  readonly watched: boolean
  /** The value of performance.now() just before the range was read. */
  readonly readAtMs: number
}

interface Lease {
  readonly name: string
  readonly epoch: number
  readonly first: bigint
  readonly last: bigint
  /** The number of values in the lease. */
  readonly block: number
}

interface LeaseSize {
  /** The server reduces this for a small sequence. */
  readonly wanted: number
  readonly needed: number
}

/** The leaser's in-memory state for a sequence. There is at most one per sequence, and each poll prunes idle ones. */
interface Memory {
  block: number
  leasedAtMs: number
  /** The value of performance.now() when the last range was granted. */
  grantedAtMs: number
  position: bigint | undefined
  /** When a poll last found that the position had moved. */
  movedAtMs?: number
  /** When the sequence last turned out to be used up, and its epoch at that time. */
  usedUp?: { readonly epoch: number; readonly atMs: number }
}

/** The result of allwrite.use_spare(). */
type Switch = 'switched' | 'none' | 'busy'

/** Awaits a task and records its failure instead of throwing. */
type Tried = (work: Promise<unknown>) => Promise<void>

/** Extracts the sequence's name from a 2200H message. Returns undefined for any other message. */
export const exhaustedSequence = (message: string): string | undefined =>
  /sequence "(.+)" \(-?\d+\)$/s.exec(message)?.[1]

export const createSequenceLeaser = ({
  leaseTransaction,
  query,
  rangeSwitches,
  reclaim = () => Promise.resolve(false),
  isKept = () => Promise.resolve(false),
  now,
}: SequenceLeaserOptions): SequenceLeaser => {
  const memories = new Map<string, Memory>()
  /** The lease in progress for each sequence. Later callers wait for it instead of starting another. */
  const running = new Map<string, Promise<void>>()
  /** Work during which some of this node's values are in none of its ranges. */
  const moving = new Set<Promise<unknown>>()
  /** The server's WAL position at the last successful poll. */
  let polledAt: string | undefined
  /** The number of polls until all sequences are read again. */
  let pollsToWhole = 0

  const memoryOf = (name: string): Memory => {
    let memory = memories.get(name)
    if (memory === undefined)
      memories.set(
        name,
        (memory = {
          block: rangeSizeMin,
          leasedAtMs: -Infinity,
          grantedAtMs: -Infinity,
          position: undefined,
        }),
      )
    return memory
  }

  const inTransit = <T>(move: () => Promise<T>): Promise<T> => {
    const work = move().finally(() => moving.delete(work))
    moving.add(work)
    return work
  }

  /** Runs a lease statement, and stores the leases as spare ranges. */
  const take = (sql: string): Promise<readonly Lease[]> =>
    inTransit(async () => {
      const leases = (await leaseTransaction(sql)).map(leaseOf)
      for (const { name, epoch, first, last, block } of leases) {
        // The server may have adjusted the requested size.
        Object.assign(memoryOf(name), { leasedAtMs: now(), block })
        await query(`SELECT allwrite.keep_range(${quoteLiteral(name)}, ${epoch}, ${first}, ${last})`)
      }
      return leases
    })

  /** Leases the successors of these ranges. Omits a sequence that was restarted meanwhile, because it has a new range. */
  const takeAfter = async (ranges: readonly Range[], size: LeaseSize): Promise<readonly Lease[]> => {
    const epochs = new Map(ranges.map(({ name, epoch }) => [name, epoch]))
    return (await take(leaseSql([...epochs.keys()], size))).filter(({ name, epoch }) => epoch === epochs.get(name))
  }

  /** Adapts the size of the next lease to how quickly the last one was consumed. */
  const nextSize = (name: string, growth: number, max: number): number => {
    const memory = memoryOf(name)
    const ageMs = now() - memory.leasedAtMs
    if (ageMs < quickMs) memory.block = Math.max(memory.block, Math.min(max, memory.block * growth))
    else if (ageMs > quickMs * 10) memory.block = Math.max(rangeSizeMin, memory.block >> 1)
    return memory.block
  }

  const sizeInAdvance = (name: string): LeaseSize => ({
    wanted: nextSize(name, growthAhead, aheadMax),
    needed: blockAfterError,
  })

  const sizeAfterError = ({ name, size }: Range): LeaseSize => {
    const { block, leasedAtMs } = memoryOf(name)
    // A statement may need more values than a node should normally hold of a small sequence.
    const needed = Math.max(blockAfterError, now() - leasedAtMs < quickMs ? block * growthAfterError : 0)
    // The previous range was too small, however long ago it was leased.
    const wanted = Math.max(
      nextSize(name, growthAfterError, rangeSizeMax),
      Math.max(rangeSizeMin, size) * growthAfterError,
    )
    return { wanted: Math.min(rangeSizeMax, wanted), needed: Math.min(rangeSizeMax, needed) }
  }

  const useSpare = (name: string, earlier = false): Promise<Switch> =>
    inTransit(async () => {
      if (await isKept(name)) return 'busy'
      const literal = quoteLiteral(name)
      const [spare] = await query(
        `SELECT concat_ws(', ', epoch, first, last) AS range FROM allwrite.remove_spare(${literal}, ${earlier})`,
      )
      if (spare === undefined) return 'none'
      const [row] = await query(`SELECT allwrite.use_spare(${literal}, ${field(spare, 'range')}) AS result`)
      const result = field(row ?? {}, 'result') as Switch
      if (result === 'switched') memoryOf(name).grantedAtMs = performance.now()
      return result
    })

  const once = async (name: string, work: () => Promise<void>): Promise<void> => {
    const other = running.get(name)
    if (other !== undefined) return other
    const own = work().finally(() => running.delete(name))
    running.set(name, own)
    return own
  }

  const exclusively = async <T>(name: string, work: () => Promise<T>): Promise<T> => {
    while (running.has(name)) await Promise.allSettled([running.get(name)])
    const result = work().finally(() => (memoryOf(name).grantedAtMs = performance.now()))
    await once(name, async () => void (await Promise.allSettled([result])))
    return result
  }

  /** Switches to any spare range. Returns false if there is none. If the switch is not possible in time, gives up. */
  const useAnySpare = async (name: string, timeoutMs: number): Promise<boolean> => {
    for (const end = performance.now() + timeoutMs; ; await delay(busyPollMs)) {
      const result = await rangeSwitches.switchWithin(0, name, () => useSpare(name, true))
      if (result !== 'busy' || performance.now() >= end) return result !== 'none'
    }
  }

  /** Looks for values that other nodes have not used, or else starts a new cycle. Returns false if neither is possible. */
  const findMore = async ({ name, epoch, cycle }: Range, size: LeaseSize): Promise<boolean> => {
    const memory = memoryOf(name)
    if (memory.usedUp?.epoch === epoch && now() - memory.usedUp.atMs < usedUpMs) return false
    if (await reclaim(name)) return true
    if (cycle) await take(leaseSql([name], size, epoch))
    else memory.usedUp = { epoch, atMs: now() }
    return cycle
  }

  /** Replaces an exhausted range. @throws AllwriteError 2200H if the sequence is used up */
  const refill = async (name: string, failed: boolean): Promise<void> => {
    if (await isKept(name)) return
    let size: LeaseSize | undefined
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const [range] = await readRanges(query, `WHERE name = ${quoteLiteral(name)}`)
      if (range === undefined) break
      if (!range.exhausted) return
      size ??= failed ? sizeAfterError(range) : sizeInAdvance(name)
      if (range.spare !== undefined || (range.leasable && (await take(leaseSql([name], size))).length > 0)) {
        if ((await rangeSwitches.switchWithin(0, name, () => useSpare(name))) === 'switched') return
      }
      const timeoutMs = failed ? busyMsMax : 0
      if (await useAnySpare(name, timeoutMs)) return
      const found = await findMore(range, size)
      // A late response may have arrived, and another node may have taken the values that were found.
      if (await useAnySpare(name, timeoutMs)) return
      if (found) continue
      const [row] = await query(`SELECT allwrite.show_bound(${quoteLiteral(name)}, ${range.epoch})::text AS moved`)
      if (row?.['moved'] === 'true' || !failed) return
      throw await reachedBound(query, name)
    }
  }

  /**
   * Leases the next range in advance, and switches to it when that is due.
   * @param awaited whether a session is waiting for the range
   */
  const ahead = async (range: Range, awaited: boolean): Promise<void> => {
    const { name, high, increment, used, watched, readAtMs } = range
    // Another caller has granted a range since this one was read.
    if (memoryOf(name).grantedAtMs > readAtMs) return
    const next = range.spare ?? (await takeAfter([range], sizeInAdvance(name)))[0]?.first
    if (next === undefined) return
    // A void lease becomes a gap. The next check shows whether another lease is needed.
    const use = (): Promise<Switch> => useSpare(name)
    if (awaited) await rangeSwitches.switchWithin(switchTimeoutMs, name, use)
    // If a running statement prevents the switch, it will request the range itself.
    else if (watched && used >= switchAt) await rangeSwitches.switchIfIdle(name, use)
    else if (!watched && (used >= switchAt || next === high + increment)) await rangeSwitches.switchWithin(0, name, use)
  }

  /**
   * Leases ranges that are empty after a crash or because the node joined late. One transaction leases many, as is
   * needed after startup.
   */
  const fill = async (ranges: readonly Range[]): Promise<void> => {
    for (const { name } of await takeAfter(ranges, { wanted: rangeSizeMin, needed: 1 })) await useSpare(name, true)
  }

  const advance = async (name: string): Promise<boolean> => {
    const [row] = await query(hasLastLeaseSql, [name])
    if (row?.['available'] !== 'true') return row !== undefined
    if (row['last'] !== 'true') await take(leaseSql([name], { wanted: rangeSizeMin, needed: 1 }))
    const switched = await rangeSwitches.switchIfIdle(name, async () => {
      let result: Switch
      do result = await useSpare(name)
      while (result === 'switched')
      return result
    })
    return switched === 'none'
  }

  /** Whether the sequence was leased recently or has a lease in reserve, and so does not need an initial lease. */
  const inUse = ({ name, spare }: Range): boolean =>
    spare !== undefined || now() - (memories.get(name)?.leasedAtMs ?? -Infinity) < quickMs

  const fillEmpty = async (ranges: readonly Range[], tried: Tried): Promise<void> => {
    const empty = ranges.filter(({ name, exhausted, available }) => exhausted && available && !running.has(name))
    for (const range of empty.filter(inUse)) await tried(once(range.name, () => refill(range.name, true)))
    const unused = empty.filter((range) => !inUse(range))
    const isStillEmpty = ({ name, readAtMs }: Range): boolean =>
      !running.has(name) && (memories.get(name)?.grantedAtMs ?? -Infinity) <= readAtMs
    for (let i = 0; i < unused.length; i += batchMax) {
      const batch = unused.slice(i, i + batchMax).filter(isStillEmpty)
      if (batch.length === 0) continue
      const work = fill(batch)
      await tried(Promise.all(batch.map(({ name }) => once(name, () => work))))
    }
  }

  const leaseAhead = async (ranges: readonly Range[], tried: Tried): Promise<void> => {
    for (const range of ranges) {
      if (range.exhausted || !range.available) continue
      const memory = memoryOf(range.name)
      const isAllocating = memory.position !== undefined && range.position !== memory.position
      if (isAllocating) memory.movedAtMs = now()
      if (isAllocating) await tried(once(range.name, () => ahead(range, false)))
      memory.position = range.position
    }
  }

  /** Forgets the idle sequences, and schedules the next poll of all sequences. */
  const afterWholePoll = async (due: readonly Range[]): Promise<void> => {
    const names = new Set(due.map((range) => range.name))
    for (const [name, memory] of memories) {
      const idle = now() - memory.leasedAtMs > quickMs
      if (idle && !names.has(name) && !running.has(name)) memories.delete(name)
    }
    const [row] = await query('SELECT count(*)::text AS sequences FROM allwrite.range', [], 'count_ranges')
    pollsToWhole = Math.ceil(Number(row?.['sequences']) / polledMax)
  }

  return {
    exhausted: async (sequence) => {
      const ranges = await readRanges(query, `WHERE relname = ${quoteLiteral(sequence)}`)
      if (ranges.length === 0)
        throw new AllwriteError('unavailable', `sequence "${sequence}" is not known or is being altered`)
      for (const range of ranges) if (range.exhausted) await once(range.name, () => refill(range.name, true))
    },
    replenish: (name) => once(name, () => refill(name, false)),
    advance: (name) => exclusively(name, () => advance(name)),
    exclusively,
    settled: async () => void (await Promise.allSettled(moving)),
    ensureHeadroom: async (sequence, bound) => {
      for (let attempt = 0; attempt < attemptsMax; attempt++) {
        const [range] = await readRanges(
          query,
          `WHERE name = (SELECT g.name FROM allwrite.range g WHERE g.sequence = ${sequence})`,
        )
        if (range !== undefined && range.high !== bound) return true
        if (range === undefined || (range.spare === undefined && !range.leasable)) return false
        await once(range.name, () => ahead(range, true))
      }
      return false
    },
    poll: async () => {
      const isWhole = --pollsToWhole <= 0
      const active = [...memories].flatMap(([name, { leasedAtMs, movedAtMs = -Infinity }]) =>
        now() - Math.max(leasedAtMs, movedAtMs) < quickMs ? quoteLiteral(name) : [],
      )
      if (!isWhole && active.length === 0) return
      const rows = await query(`SELECT pg_current_wal_insert_lsn()::text AS written`)
      const written = field(rows[0] ?? {}, 'written')
      // nextval writes WAL at least every 32 values, so without new WAL no large range has advanced much.
      if (written === polledAt) return
      const isDue = `(used >= ${leaseAt} OR exhausted)`
      const ranges = isWhole
        ? await readRanges(query, `WHERE ${isDue}`, 'used_ranges')
        : await readRanges(query, `WHERE name IN (${active.join(', ')}) AND ${isDue}`)
      if (isWhole) await afterWholePoll(ranges)
      // A failure on one sequence must not affect the others. It is thrown at the end, and the next poll retries.
      const failures: unknown[] = []
      const tried: Tried = (work) => work.then(() => undefined).catch((error: unknown) => void failures.push(error))
      await fillEmpty(ranges, tried)
      await leaseAhead(ranges, tried)
      if (failures.length > 0) {
        pollsToWhole = 0
        throw AllwriteError.from(failures[0])
      }
      if (isWhole) polledAt = written
    },
  }
}

/**
 * Returns the statement that takes the leases. Each row is computed only from itself. After waiting for a concurrent
 * lease, PostgreSQL re-evaluates the latest row version (EvalPlanQual), and a join would break that.
 * @param usedUpEpoch starts a new cycle, unless another node has done so since this epoch
 */
const leaseSql = (names: readonly string[], { wanted, needed }: LeaseSize, usedUpEpoch?: number): string => {
  const amount = `greatest(${needed}, allwrite.bounded_block(${wanted}, increment, user_min, user_max))`
  const [first, epoch, allowed] =
    usedUpEpoch === undefined
      ? ['next', 'epoch', 'next BETWEEN user_min AND user_max']
      : [
          'CASE WHEN increment > 0 THEN user_min ELSE user_max END',
          '(epoch + 1) % 1073741824',
          `cycle AND epoch = ${usedUpEpoch} AND next NOT BETWEEN user_min AND user_max`,
        ]
  return (
    `UPDATE allwrite.sequence SET next = ${first} + increment::numeric * ${amount}, block = ${amount}, shares = 0, epoch = ${epoch}` +
    ` WHERE name IN (${names.map(quoteLiteral).join(', ')}) AND ${allowed}` +
    ` RETURNING name, block::text, epoch::text, (next - increment::numeric * block)::text AS first,` +
    ` least(user_max, greatest(user_min, next - increment))::text AS last`
  )
}

const hasLastLeaseSql = `SELECT u.available::text, (q.next - q.increment IN (
    SELECT u.high UNION ALL SELECT s.last FROM allwrite.spare_range s WHERE s.sequence = g.sequence AND s.epoch = q.epoch))::text AS last
  FROM allwrite.range_use u JOIN allwrite.sequence q USING (name) JOIN allwrite.range g USING (name) WHERE name = $1`

/** Returns PostgreSQL's own error for a sequence that has reached its bound. */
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
  if (typeof value !== 'string') throw new AllwriteError('internal', `result row has no column "${name}"`)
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
    `SELECT name, epoch::text, cycle::text, leasable::text, spare::text, increment::text, high::text, position::text, used::text, size::text, exhausted::text, available::text, watched::text FROM allwrite.range_use ${where}`,
    [],
    name,
  )
  return rows.map((row) => ({
    name: field(row, 'name'),
    epoch: Number(field(row, 'epoch')),
    cycle: field(row, 'cycle') === 'true',
    leasable: field(row, 'leasable') === 'true',
    spare: row['spare'] === null ? undefined : BigInt(field(row, 'spare')),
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
