/**
 * Moves the active range of a sequence between nodes (ADR 51). If one node at a time uses a sequence, its values have
 * no gaps. Before a statement allocates values here, this node requests the rest of the range from the node that used
 * it last.
 *
 * Contract
 * 1. The handover is only an optimization. A statement that allocates without it uses the node's own share, and is
 *    then retried. No value depends on a response that is late or never arrives.
 * 2. A node hands over a range once, in response to one request, and only after it has closed the range locally
 *    (active-range.sql). The requester takes the range only if it still waits for that response. A range that is not taken
 *    becomes a spare range (spare-ranges.sql).
 * 3. A node that takes over a range has applied everything that was committed before the range was handed over.
 * 4. If sessions on two nodes allocate concurrently, or the range moves too often, each node uses its own ranges from
 *    then on and stops requesting. So does a node that could not take a range that it was given. Otherwise, slow nodes
 *    would abandon one range after another. That lasts until one node claims the sequence (claims.ts).
 * 5. A request waits at most {@link answerMsMax} for an unresponsive node. None is sent if only a failed node could respond.
 * 6. A node in a secondary region allocates from its own share without a request, so that the range stays in the primary region.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { Position } from '../../../core/ids.ts'
import { namesIn, type KeyChanges } from '../../feature-api.ts'
import type { Claims } from './claims.ts'
import type { KeptPositions } from './kept-positions.ts'
import { Channel, openMailbox, type MailboxOptions } from './mailbox.ts'

export const sequenceTable = 'allwrite.sequence'

/**
 * The timeout for the response to a journaled request: the minimum and maximum in ms and, between them, a multiple of
 * the time that journaling the request took. A response normally takes three or four times that long, even on a loaded
 * machine.
 */
const answerMsMin = 200
const answerMsMax = 1_500
const answerTimeoutFactor = 20
/** The longest time that a session waits, whatever delays the request, in ms. */
const waitMsMax = 3_000
/**
 * The delay before a busy sequence is checked again, in ms. A session that has just responded to its client may still
 * hold its locks.
 */
const busyMs = 4
const pollsMax = 12
/**
 * If a range is handed over more often than this within `handoversMs`, several nodes are using the sequence
 * concurrently.
 */
const handoversMax = 12
const handoversMs = 1_000
/** After a handover, a statement that had already started may still use the node's own share. It is checked after these delays, in ms. */
const lateUseChecksMs = [200, 1_800]
/** A statement that was admitted just before a handover may begin this many ms after it. */
const admittedMs = 50
/** A running statement can prevent a claim. */
const claimsMax = 3
/** The maximum number of cached names. */
export const namesMax = 10_000

export interface ActiveRanges {
  /**
   * Prepares the sequences that the names lead to. Never rejects.
   * @param retryable whether the agent can retry the statements if a range runs out
   * @returns undefined if the next statement must call again. Otherwise, the names need no call until a sequence changes or a range is
   * lost. The result then lists their sequences that several nodes use, which must be reported to {@link Claims.used}.
   */
  bring(names: readonly string[], searchPath: string, retryable: boolean): Promise<readonly string[] | undefined>
  /**
   * Requests the active range or, if it is here already, moves it after the values of all other nodes. Resolves to false
   * if that is not possible now. Never rejects.
   */
  activate(name: string): Promise<boolean>
  /**
   * Returns true if a transaction that has allocated a value of this sequence should have had the active range.
   * @param ageMs how long ago the transaction began
   */
  readonly isOutOfOrder: (oid: string, ageMs: number) => Promise<boolean>
  /** Prepares the retry of such a transaction. Never rejects. */
  takeLead(name: string): Promise<void>
  /** Resolves when no request is in flight, so that every range handed to this node has been stored. */
  settled(): Promise<void>
  close(): void
}

export interface ActiveRangesOptions extends MailboxOptions {
  /** Reports changes to {@link sequenceTable}. */
  readonly sequences: Pick<KeyChanges, 'at'>
  readonly applied: () => Position
  readonly isSecondary: () => boolean
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Replaces the range of a sequence that has few values left, if that range is exhausted. */
  readonly replenish: (name: string) => Promise<void>
  readonly onHandover: (name: string) => void
  /** Called when a sequence has stopped having its active range here. */
  readonly onRangeLost: () => void
  readonly claims: Claims
  readonly kept: Pick<KeptPositions, 'has' | 'settle'>
  /** Starts the services of a node that has one of these active ranges, but has had no client. Resolves to false if there is none. */
  readonly wakeOwner: (names: readonly string[]) => Promise<boolean>
  readonly isOwnerLost: (names: readonly string[]) => Promise<boolean>
}

/** A range as returned by allwrite.give_range(). */
type Range = readonly [epoch: string, stands: string, called: string, last: string]

/** The response for one requested sequence. */
interface Given {
  readonly runs: 'here' | 'everywhere'
  /** The rest of the active range. Absent if no values are left. */
  readonly range?: Range
  /** True if all values that other nodes may still allocate come after this range. Absent if that is unknown. */
  readonly leads?: true
}

interface Question {
  readonly sequences: readonly string[]
}

interface Answer {
  readonly given: Readonly<Record<string, Given>>
}

interface Asked {
  readonly question: Question
  readonly given: Map<string, Given>
  readonly answered: () => void
}

const giveRange =
  'SELECT runs, epoch::text, stands::text, called::text, last::text, leads::text FROM allwrite.give_range($1)'
const takeRange = 'SELECT allwrite.take_range($1, $2, $3, $4, $5, $6)::text AS taken'
/** Makes this node use its own ranges, unless the sequence has since been restarted or is about to be. */
const keepApart = `UPDATE allwrite.range SET runs = 'everywhere' WHERE sequence = (
  SELECT g.sequence FROM allwrite.range g JOIN ${sequenceTable} q USING (name) WHERE name = $1 AND q.epoch = $2 FOR UPDATE OF g SKIP LOCKED)`
const keepRange = `SELECT allwrite.keep_range(name, $2, $3::numeric + CASE WHEN $4 THEN increment ELSE 0 END, $5) FROM ${sequenceTable} WHERE name = $1`
const followClaims = 'SELECT allwrite.follow_claims($1)'
const shareIfUsed = `UPDATE allwrite.range SET runs = 'everywhere'
  WHERE name = $1 AND runs = 'elsewhere' AND low <> high AND allwrite.raw_pg_sequence_last_value(sequence) IS NOT NULL RETURNING name`
const scansRemote = `SELECT WHERE allwrite.scanned_sequences($1, $2) <> '{}'`
const hereSql = `SELECT FROM allwrite.range g JOIN ${sequenceTable} q USING (name)
  WHERE name = $1 AND g.runs = 'here' AND NOT allwrite.is_claimed(q.home, g.claim)`
const elsewhereSql = `SELECT g.name FROM allwrite.range g, allwrite.unprepared_sequences(ARRAY[g.name], true, '{}') u
  WHERE g.sequence = $1 AND u.name = g.name AND u.elsewhere AND NOT u.scarce`
const readUnprepared =
  'SELECT name, elsewhere::text, scarce::text, exhausted::text FROM allwrite.unprepared_sequences($1, $2, $3)'

export const createActiveRanges = (options: ActiveRangesOptions): ActiveRanges => {
  const { query, sequences, claims, kept } = options
  /** Sequences whose active range has been requested but has not arrived. */
  const pendingRanges = new Map<string, Promise<void>>()
  let waiting: Set<string> | undefined
  let rangeRequest: Promise<void> = Promise.resolve()
  let asked: Asked | undefined
  const handovers = new Map<string, number[]>()
  /** The sequences whose active range this node has handed over, and not requested since, with the time. */
  const handedOver = new Map<string, number>()
  const leading = new Map<string, Promise<void>>()
  let closed = false

  const onError = (error: unknown): void => {
    if (!closed) options.onError(error)
  }

  const becameShared = (name: string): void => {
    claims.shared(name)
    options.onRangeLost()
  }

  /** Treats the sequence as shared if this node has used its own share since it handed over the active range. */
  const checkForLateUse = async (name: string): Promise<void> => {
    if (!handedOver.has(name) || (await query(shareIfUsed, [name])).length === 0) return
    becameShared(name)
    await claims.republish(name)
  }

  const watchForLateUse = async (name: string): Promise<void> => {
    if (handedOver.size > namesMax) handedOver.clear()
    handedOver.set(name, options.now())
    for (const ms of lateUseChecksMs) {
      await delay(ms, undefined, { ref: false })
      if (!closed) await checkForLateUse(name)
    }
  }

  // --- requesting ---

  const notTaken = async (name: string, range: Range): Promise<void> => {
    await query(keepRange, [name, ...range])
    await query(keepApart, [name, range[0]])
    becameShared(name)
  }

  const takeOver = async (name: string, given: Given | undefined): Promise<void> => {
    await checkForLateUse(name)
    handedOver.delete(name)
    if (given?.range !== undefined) {
      const values = [name, ...given.range, given.leads === true]
      const [row] = (await kept.has(name)) ? [] : await query(takeRange, values)
      if (row?.['taken'] === 'true') return
      await notTaken(name, given.range)
    }
    const isUnowned = given?.runs !== 'everywhere' && given?.range === undefined
    if (isUnowned && (await claims.claim(name).catch(onError))) return
    await query(`UPDATE allwrite.range SET runs = 'everywhere' WHERE name = $1 AND runs = 'elsewhere'`, [name])
    becameShared(name)
  }

  const request = async (names: readonly string[]): Promise<ReadonlyMap<string, Given>> => {
    const question: Question = { sequences: names }
    const given = new Map<string, Given>()
    const complete = new Promise<void>((answered) => {
      asked = { question, given, answered }
    })
    try {
      await query(followClaims, [names])
      if (await options.isOwnerLost(names)) return given
      const start = options.now()
      await mailbox.send(question)
      const timeoutMs = Math.min(answerMsMax, Math.max(answerMsMin, answerTimeoutFactor * (options.now() - start)))
      const late = new AbortController()
      await Promise.race([complete, delay(timeoutMs, undefined, { signal: late.signal })]).finally(() => late.abort())
    } finally {
      asked = undefined
    }
    return given
  }

  const ask = async (names: readonly string[]): Promise<void> => {
    const given = await request(names)
    for (const [name, one] of given) await takeOver(name, one)
    const missing = names.filter((name) => !given.has(name))
    const late = missing.length > 0 && (await options.wakeOwner(missing)) ? await request(missing) : undefined
    for (const name of missing) await takeOver(name, late?.get(name))
  }

  /** Requests a sequence's active range. If a request is already in flight, the sequence is added to the next one. */
  const comes = (name: string): Promise<void> => {
    const known = pendingRanges.get(name)
    if (known !== undefined) return known
    if (waiting === undefined) {
      const names = (waiting = new Set())
      rangeRequest = rangeRequest.then(async () => {
        waiting = undefined
        try {
          if (!closed) await ask([...names])
        } catch (error) {
          onError(error)
        } finally {
          for (const one of names) pendingRanges.delete(one)
        }
      })
    }
    waiting.add(name)
    pendingRanges.set(name, rangeRequest)
    return rangeRequest
  }

  const bringNames: ActiveRanges['bring'] = async (names, path, retryable) => {
    await kept.settle()
    const isNew = options.applied() >= sequences.at
    const rows = await query(readUnprepared, [names, retryable, namesIn(path)], 'unprepared_sequences')
    await Promise.all(
      rows.map(async ({ name, elsewhere, scarce, exhausted }) => {
        if (elsewhere === 'true' && !options.isSecondary()) await comes(name ?? '')
        if (elsewhere !== 'true' && scarce !== 'true') await claims.used(name ?? '')
        if (exhausted === 'true') await options.replenish(name ?? '')
      }),
    )
    // While code would read an outdated file, each statement must be checked (reading/scans.sql).
    if (rows.length > 0 && (await query(scansRemote, [names, namesIn(path)], 'scanned_sequences')).length > 0)
      return undefined
    // The range of a scarce sequence is checked before every statement.
    if (!isNew || rows.some(({ scarce }) => scarce === 'true')) return undefined
    return rows.flatMap(({ name, elsewhere }) => (elsewhere === 'true' ? [] : (name ?? '')))
  }

  // --- responding ---

  const changesHandsOften = (name: string): boolean => {
    const now = options.now()
    const times = (handovers.get(name) ?? []).filter((time) => now - time < handoversMs)
    times.push(now)
    handovers.set(name, times)
    if (handovers.size > namesMax) handovers.clear()
    return times.length > handoversMax
  }

  const give = async (name: string): Promise<Given | undefined> => {
    const often = changesHandsOften(name)
    for (let polls = 0; polls < pollsMax && !often; polls++) {
      if (polls > 0) await delay(busyMs)
      await kept.settle()
      if (await kept.has(name)) continue
      const [row] = await query(giveRange, [name])
      const { runs, epoch, stands, called, last, leads } = row ?? {}
      if (runs === 'elsewhere') return undefined
      if (runs === 'everywhere') return { runs }
      if (runs !== 'here') continue
      options.onRangeLost()
      options.onHandover(name)
      watchForLateUse(name).catch(onError)
      if (epoch == null || stands == null || called == null || last == null) return { runs }
      return { runs, range: [epoch, stands, called, last], ...(leads === 'true' ? { leads: true } : {}) }
    }
    await query(`UPDATE allwrite.range SET runs = 'everywhere' WHERE name = $1 AND runs = 'here'`, [name])
    becameShared(name)
    return { runs: 'everywhere' }
  }

  const mailbox = openMailbox<Question, Answer>(options, {
    channel: Channel.activeRange,
    // Requests from before this agent started have been answered or have timed out.
    servesEarlier: false,
    async respond({ sequences: names }) {
      const given: Record<string, Given> = {}
      await query(followClaims, [names])
      for (const name of names) {
        const one = await give(name)
        if (one !== undefined) given[name] = one
      }
      return Object.keys(given).length === 0 ? undefined : { given }
    },
    async receive(_from, { given }, current) {
      const open = current ? asked : undefined
      const unwanted = Object.entries(given).filter(([name]) => open?.given.has(name) !== false)
      for (const [name, one] of Object.entries(given)) if (open?.given.has(name) === false) open.given.set(name, one)
      if (open !== undefined && open.given.size === open.question.sequences.length) open.answered()
      for (const [name, { range }] of unwanted) if (range !== undefined) await notTaken(name, range)
    },
  })

  const bring: ActiveRanges['bring'] = async (names, path, retryable) => {
    if (names.length === 0 || closed) return undefined
    const enough = new AbortController()
    const brought = bringNames(names, path, retryable).catch((error: unknown): undefined => {
      onError(error)
    })
    return Promise.race([brought, delay(waitMsMax, undefined, { signal: enough.signal })]).finally(() => enough.abort())
  }

  const isHere = async (name: string): Promise<boolean> => (await query(hereSql, [name])).length > 0

  const activate = async (name: string): Promise<boolean> => {
    if (await isHere(name)) return claims.claim(name)
    await bring([name], '', false)
    return (await isHere(name)) || claims.claimIfUnused(name)
  }

  /** Prefers a claim, because the active range may come before the value that was just allocated here. */
  const takeLead = async (name: string): Promise<void> => {
    await query(followClaims, [[name]])
    for (let tries = 0; tries < claimsMax; tries++)
      if ((await isHere(name)) || (await claims.claimIfUnused(name))) return
    await bring([name], '', false)
  }

  return {
    settled: () => rangeRequest,
    bring,
    async isOutOfOrder(oid, ageMs) {
      const beganMs = options.now() - ageMs
      const name = options.isSecondary() ? undefined : (await query(elsewhereSql, [oid]))[0]?.['name']
      return name != null && (handedOver.get(name) ?? -Infinity) < beganMs - admittedMs
    },
    takeLead: (name) =>
      leading.getOrInsertComputed(name, () =>
        takeLead(name)
          .catch(onError)
          .finally(() => leading.delete(name)),
      ),
    activate: (name) =>
      activate(name).catch((error: unknown) => {
        onError(error)
        return false
      }),
    close() {
      closed = true
      mailbox.close()
    },
  }
}
