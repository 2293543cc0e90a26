/**
 * Manages the terms in which this node allocates transaction IDs for one database (schema.sql).
 *
 * Contract
 * 1. A node allocates only IDs that it has published as open (open-ids.ts), in a term that it took after all other
 *    terms. Its low-water mark (*floor*) is the oldest term with an open ID.
 * 2. A new term closes the previous one. An ID stays open until its transaction has ended, by a local rollback or by
 *    the journal's decision.
 * 3. While IDs are being allocated, a new term starts every few tens of milliseconds. The `xmin` of snapshots lags by
 *    one or two terms. An idle node has no floor.
 * 4. A node with a floor writes a heartbeat at least once a second. If it becomes unresponsive, the other nodes expire
 *    its floor. Transactions with IDs that it allocates anyway do not commit, because their records depend on a key
 *    that the expiry changes.
 * 5. All nodes compete for the next term, and a faster node would always win. A node that keeps losing goes on writing
 *    heartbeats, and reserves the table of terms (ADR 18) unless it is in a secondary region. If it still loses, it fails
 *    the waiting statements with 40001, keeps its open IDs, and backs off.
 *
 * Failure cases: a lost connection stops the agent. On its next start, it clears the floor before it admits clients.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { nodeId } from '../../../core/ids.ts'
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import {
  createUpcallTracker,
  heartbeatMs,
  parseUpcallNotice,
  watchLeases,
  type Condition,
  type LeaseServices,
  type NodeApi,
  type NodeServices,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallResponder,
} from '../../feature-api.ts'
import { formatRanges, OpenIds, parseSnapshot, planTerm, rangesOfPlan } from './open-ids.ts'
import type { ServerSnapshot, TermPlan } from './open-ids.ts'

export const lowWaterMarkTable = 'allwrite.transaction_floor'

/** The initial duration of a term, in ms. */
const termMs = 25
/**
 * After this many terms, a term lasts twice as long, and after twice as many, three times as long. Two billion terms
 * must last for decades.
 */
const termsYoung = 2 ** 26
/** The bounds of the interval for polling whether the open IDs' transactions have ended, in ms. */
const pollMsMin = 2
const pollMsMax = 50
/** The number of polls without a heartbeat that is tolerated if the supervisor reports the node as failed. */
const failedPollsMax = 2

/** The number of attempts to take a term. */
const attemptsMax = 50
/** The number of attempts to take a term in a secondary region, where each takes a round trip to the primary. */
const secondaryAttemptsMax = 8
/** The pause after a term could not be taken, in ms. */
const backoffMs = 100
/** The bounds with which a backend fails instead of asking again (schema.sql). They contain no ID. */
const refusedBounds = [0, 1]
/** The number of consecutive terms that a node may lose to others before it reserves the table. */
const lossesBeforeReservation = 4
/** The longest wait for that reservation, in ms. A schema change may have one, and the next heartbeat must not be late. */
const reservationWaitMsMax = heartbeatMs / 2

const termTables = ['allwrite.transaction_term']

const takeSql = 'SELECT allwrite.publish_term($1, $2, $3, $4)::text AS term'
const allocateInSql = `SELECT allwrite.raw_setval('allwrite.drawing', $1, true)::text, allwrite.raw_setval('allwrite.drawing_last', $2, true)::text`
const allocatedSql = 'SELECT last_value::text AS term FROM allwrite.drawn'
/** When this transaction has ended, the `xmax` of a snapshot is above all IDs that were assigned before it. */
const markSql = 'SELECT allwrite.raw_pg_current_xact_id()::text'
const snapshotSql = 'SELECT allwrite.raw_pg_current_snapshot()::text AS snapshot'
const heartbeatSql = `UPDATE ${lowWaterMarkTable} SET words = words + 1 WHERE node = $1`
const othersSql = `SELECT node::text, words::text AS heartbeat FROM ${lowWaterMarkTable} WHERE node <> $1 AND floor IS NOT NULL`
/** Expires a node's floor. A heartbeat in flight wins against it. The new term has no transactions. */
const silentSql = `WITH silent AS (UPDATE ${lowWaterMarkTable} SET floor = NULL, words = words + 1 WHERE node = $1 AND words = $2 RETURNING node)
  INSERT INTO allwrite.transaction_term SELECT (SELECT max(term) + 1 FROM allwrite.transaction_term), node FROM silent`
const hadFloorSql = `SELECT FROM ${lowWaterMarkTable} WHERE node = $1 AND floor IS NOT NULL`

export interface TransactionTermsOptions extends LeaseServices {
  /** Resolves when the journal has decided all that this node's sessions have submitted under a condition. */
  readonly settled: () => Promise<unknown>
  readonly isSecondary: () => boolean
  readonly hasFailed: NodeServices['hasFailed']
  readonly createReservation: NodeApi['createReservation']
  /** Monotonic, ms. */
  readonly now: () => number
}

export interface TransactionTerms {
  enter(): SessionUpcalls
  /** Resets allocation and clears any floor left by a previous agent. Call it before the first client. */
  begin(): Promise<void>
  close(): void
}

export const createTransactionTerms = (options: TransactionTermsOptions): TransactionTerms => {
  const { node, query, now } = options
  const fence = options.fenceOf(node)
  const asking = new Set<UpcallResponder>()
  let ids = new OpenIds()
  /** The term in which IDs are being allocated, or 0 for none. */
  let term = 0n
  /** Ends the current pause early. */
  let wake: (() => void) | undefined
  /** The position of the fence key's last change when the node began to allocate. */
  let since = fence.at
  /** When the node last changed its heartbeat, in ms. */
  let heartbeatAt = now()
  let serving = false
  let closed = false

  const { open } = options
  const lost = (error: unknown): void => {
    if (!closed) options.onLost(AllwriteError.from(error, 'postgres'))
  }
  /** Waits for `ms`, or until a session needs a new term. */
  const pause = (ms: number): Promise<void> =>
    new Promise((resolve) => {
      if (asking.size > 0) return resolve()
      wake = resolve
      options.after(ms, resolve)
    })

  const writeHeartbeatAfter = async (ms: number): Promise<void> => {
    if (now() - heartbeatAt <= ms) return
    await (await open()).internal.run(heartbeatSql, [node])
    heartbeatAt = now()
  }

  const waitBriefly = (acquiring: Promise<void> | undefined): Promise<void> | undefined =>
    acquiring && Promise.race([acquiring, new Promise<void>((resolve) => options.after(reservationWaitMsMax, resolve))])

  /**
   * Takes a new term, and publishes the node's open IDs.
   * @param hasLowWaterMark true if this node has published open IDs, and relies on them
   * @param plan the IDs of the new term; undefined if none are allocated in it
   * @returns the term, 0 if the floor has been expired, or undefined if other nodes kept taking the term first
   */
  const publish = async (hasLowWaterMark: boolean, plan?: TermPlan): Promise<bigint | undefined> => {
    const { internal } = await open()
    const values = [node, hasLowWaterMark, formatRanges(ids.ranges), formatRanges(plan ? rangesOfPlan(plan) : [])]
    const isSecondary = options.isSecondary()
    const reservation = options.createReservation(internal.backendPid)
    try {
      for (let losses = 0; losses < (isSecondary ? secondaryAttemptsMax : attemptsMax); losses++) {
        if (!isSecondary && losses >= lossesBeforeReservation)
          await waitBriefly(reservation.acquire(termTables, { drain: false }))
        const attempt = await internal.attempt((inTransaction) =>
          inTransaction((client) => client.query<{ term: string | null }>(takeSql, values)),
        )
        if (!attempt.lost) {
          heartbeatAt = now()
          return BigInt(attempt.result.rows[0]?.term ?? 0)
        }
        if (hasLowWaterMark) await writeHeartbeatAfter(heartbeatMs - reservationWaitMsMax)
      }
      return undefined
    } finally {
      reservation.release()
    }
  }

  const stopAllocating = async (bounds = [0, 0]): Promise<void> => {
    await query(allocateInSql, bounds)
    term = 0n
    ids.close()
  }

  const allocateIn = async (next: bigint, plan: TermPlan): Promise<void> => {
    // A backend may claim an ID as soon as it can read the range. The previous term is not pruned before this returns.
    term = next
    ids.start(next, plan)
    await query(
      allocateInSql,
      plan.range.map((xid) => String((next << 32n) | xid)),
    )
    for (const upcall of asking) upcall.answer(false)
    asking.clear()
  }

  const refuseAndBackOff = async (): Promise<void> => {
    await stopAllocating(refusedBounds)
    for (const upcall of asking) upcall.answer(false)
    asking.clear()
    await new Promise<void>((resolve) => options.after(backoffMs, resolve))
  }

  const isNeeded = async (): Promise<boolean> =>
    asking.size > 0 || (term > 0n && BigInt((await query(allocatedSql))[0]?.['term'] ?? '0') >= term)

  /** Removes the IDs of closed terms that can no longer commit. Returns the server's snapshot. */
  const prune = async (): Promise<ServerSnapshot> => {
    await query(markSql)
    const snapshot = parseSnapshot((await query(snapshotSql))[0]?.['snapshot'] ?? '')
    // The record of a transaction that was rolled back locally may still be in flight. If a large record delays the
    // decision, a later term publishes the result.
    const decided = options.settled().then(ids.prune(snapshot))
    await Promise.race([decided, pause(termMs)])
    return snapshot
  }

  /** Publishes terms until no ID is open, or until the floor has been expired. */
  const allocate = async (): Promise<void> => {
    since = fence.at
    let hasLowWaterMark = false
    let planned: bigint | undefined
    let published = ''
    for (let pollMs = pollMsMin; !closed && fence.at === since;) {
      const allocates = await isNeeded()
      if (!allocates && term > 0n) await stopAllocating()
      const snapshot = await prune()
      const plan = allocates ? planTerm(snapshot, term > 0n ? planned : undefined) : undefined
      planned = snapshot.xmax
      if (plan || formatRanges(ids.ranges) !== published) {
        published = formatRanges(ids.ranges)
        const next = await publish(hasLowWaterMark, plan)
        if (next === undefined) {
          await refuseAndBackOff()
          // Without heartbeats, the other nodes expire a floor that this node cannot clear.
          if (formatRanges(ids.ranges) === formatRanges([])) break
          published = ''
          continue
        }
        if (next === 0n || (!plan && published === formatRanges([]))) break
        hasLowWaterMark = true
        if (plan) {
          published = ''
          await allocateIn(next, plan)
        }
      } else await writeHeartbeatAfter(heartbeatMs)
      pollMs = plan ? pollMsMin : Math.min(pollMs * 1.5, pollMsMax)
      await pause(plan ? termMs * (1 + Number(term) / termsYoung) : pollMs)
    }
    // If the floor has been expired, the IDs allocated so far are invalid.
    ids = new OpenIds()
    if (term > 0n) await stopAllocating()
  }

  const serve = async (): Promise<void> => {
    serving = true
    while (asking.size > 0 && !closed) await allocate()
    serving = false
  }

  const stopWatching = watchLeases(
    options,
    {
      table: lowWaterMarkTable,
      holdersSql: othersSql,
      missedMax: (other) => (options.hasFailed(nodeId(other)) ? failedPollsMax : lockLeaseMs / heartbeatMs),
      expire: (run, other, [heartbeat]) => run(silentSql, [other, heartbeat]),
    },
    lost,
  )

  const conditions: readonly Condition[] = [{ keys: fence.reads, names: lowWaterMarkTable, refusal: () => undefined }]
  const none: readonly Condition[] = []

  return {
    enter() {
      const tracker = createUpcallTracker({ open, onLost: lost, onOver: (upcall) => asking.delete(upcall) })
      let draws = false
      const ask = async (asked: UpcallRequest): Promise<void> => {
        const upcall = await tracker.begin(asked)
        if (upcall === undefined) return
        const id = BigInt(asked.words[0] ?? 0)
        if (fence.at === since && ids.claim(id)) return upcall.answer(true)
        // The backend has read an earlier term, and tries again with the current one.
        if (fence.at === since && term > id >> 32n) return upcall.answer(false)
        upcall.deferResponse()
        asking.add(upcall)
        wake?.()
        if (!serving) serve().catch(lost)
      }
      return {
        handleNotice(notice) {
          const parsed = parseUpcallNotice(notice)
          if (parsed?.kind !== 'ask' || parsed.asked.about !== 'transaction') return false
          draws = true
          ask(parsed.asked).catch(lost)
          return true
        },
        idle: tracker.end,
        closed: tracker.end,
        get conditions() {
          return draws ? conditions : none
        },
      }
    },
    async begin() {
      await stopAllocating()
      if ((await query(hadFloorSql, [node])).length > 0) await publish(false)
    },
    close() {
      closed = true
      stopWatching()
    },
  }
}
