/**
 * Manages the terms in which this node allocates transaction IDs for one database (schema.sql).
 *
 * Contract
 * 1. A node allocates IDs only in a term that it took after all other terms, and only while its low-water mark
 *    (*floor*), which is at most that term, is visible.
 * 2. A new term ends the previous one. The floor rises to the new term when every transaction that was open at its
 *    start has ended, by a local rollback or by the journal's decision.
 * 3. While IDs are being allocated, a new term starts every few tens of milliseconds, and readers lag by that much. An
 *    idle node has no floor.
 * 4. A node with a floor writes a heartbeat at least once a second. If it becomes unresponsive, the other nodes expire
 *    its floor. Transactions with IDs that it allocates anyway do not commit, because their records depend on a key
 *    that the expiry changes.
 *
 * Failure cases: a lost connection stops the agent. On its next start, it clears the floor before it admits clients.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Condition } from '../../contract.ts'
import type { SessionUpcalls } from '../../session/session-options.ts'
import { heartbeatMs, watchLeases, type LeaseServices } from '../../coordination/lease.ts'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type UpcallRequest,
  type UpcallResponder,
} from '../../coordination/upcall.ts'

export const lowWaterMarkTable = 'allwrite.transaction_floor'

/** The initial duration of a term, in ms. */
const termMs = 25
/**
 * After this many terms, a term lasts twice as long, and after twice as many, three times as long. Two billion terms
 * must last for decades.
 */
const termsYoung = 2 ** 26
/** The bounds of the interval for polling whether a term's transactions have ended, in ms. */
const lookMsMin = 2
const lookMsMax = 50
/**
 * The number of consecutive polls that may find no new heartbeat from a node. An expired node only has to retry some
 * transactions.
 */
const silentLooksMax = 2

const takeSql = 'SELECT allwrite.take_term($1, $2, $3)::text AS term'
const drawInSql = `SELECT allwrite.raw_setval('allwrite.drawing', $1, true)::text`
const drawnSql = 'SELECT last_value::text AS term FROM allwrite.drawn'
const markSql = 'SELECT allwrite.raw_pg_current_xact_id()::text AS mark'
const overSql = 'SELECT (pg_snapshot_xmin(allwrite.raw_pg_current_snapshot()) > $1::xid8)::text AS over'
const wordSql = `UPDATE ${lowWaterMarkTable} SET words = words + 1 WHERE node = $1`
const othersSql = `SELECT node::text, words::text AS heartbeat FROM ${lowWaterMarkTable} WHERE node <> $1 AND floor IS NOT NULL`
/** Expires a node's floor. A heartbeat in flight wins against it. The new term has no transactions. */
const silentSql = `WITH silent AS (UPDATE ${lowWaterMarkTable} SET floor = NULL, words = words + 1 WHERE node = $1 AND words = $2 RETURNING node)
  INSERT INTO allwrite.transaction_term SELECT (SELECT max(term) + 1 FROM allwrite.transaction_term), node FROM silent`
const hadFloorSql = `SELECT FROM ${lowWaterMarkTable} WHERE node = $1 AND floor IS NOT NULL`

export interface TransactionTermsOptions extends LeaseServices {
  /** Resolves when the journal has decided all that this node's sessions have submitted under a condition. */
  readonly settled: () => Promise<unknown>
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
  /** The term in which IDs are being allocated, or 0 for none. */
  let term = 0
  /** The position of the fence key's last change when the node began to allocate. */
  let since = fence.at
  let serving = false
  let closed = false

  const { open } = options
  const lost = (error: unknown): void => {
    if (!closed) options.onLost(AllwriteError.from(error, 'postgres'))
  }
  const pause = (ms: number): Promise<void> => new Promise((resolve) => options.after(ms, resolve))

  /**
   * Takes a new term.
   * @param floor the floor to publish; undefined for the new term itself
   * @returns the term, or 0 if the floor has been expired
   */
  const take = async (drawing: boolean, floor?: number): Promise<number> => {
    const { internal } = await open()
    const [row] = await internal.run(takeSql, [node, drawing, floor ?? null])
    return Number(row?.['term'] ?? 0)
  }

  const answer = (): void => {
    for (const question of asking) question.answer(true)
    asking.clear()
  }

  const drawIn = async (next: number): Promise<void> => {
    term = next
    await query(drawInSql, [next])
    if (next > 0) answer()
  }

  const isDrawn = async (): Promise<boolean> => Number((await query(drawnSql))[0]?.['term']) >= term

  /**
   * Waits for all transactions that may have an ID from a term before the current one. Returns false if a session
   * requests an ID meanwhile, because its transaction cannot end until it gets one.
   */
  const earlierOver = async (): Promise<boolean> => {
    const { internal } = await open()
    const mark = (await query(markSql))[0]?.['mark']
    let said = now()
    for (let ms = lookMsMin; !closed; ms = Math.min(ms * 1.5, lookMsMax)) {
      if ((await query(overSql, [mark]))[0]?.['over'] === 'true') break
      if (asking.size > 0) return false
      if (now() - said > heartbeatMs) {
        await internal.run(wordSql, [node])
        said = now()
      }
      await pause(ms)
    }
    // The record of a backend that has exited may still be in flight.
    await options.settled()
    return true
  }

  /** Keeps starting new terms until a whole term passes without an allocation. */
  const draw = async (): Promise<void> => {
    since = fence.at
    let floor = await take(true)
    await drawIn(floor)
    while (!closed && fence.at === since) {
      await pause(termMs * (1 + term / termsYoung))
      if (asking.size === 0 && !(await isDrawn())) {
        await drawIn(0)
        if (await earlierOver()) return void (await take(false))
      }
      const next = await take(true, floor)
      if (next === 0) break
      await drawIn(next)
      if (await earlierOver()) floor = next
    }
    // The IDs allocated so far are invalid.
    await drawIn(0)
  }

  const serve = async (): Promise<void> => {
    serving = true
    while (asking.size > 0 && !closed) await draw()
    serving = false
  }

  const stopWatching = watchLeases(
    options,
    {
      table: lowWaterMarkTable,
      holdersSql: othersSql,
      missedMax: silentLooksMax,
      expire: (run, other, heartbeat) => run(silentSql, [other, heartbeat]),
    },
    lost,
  )

  const conditions: readonly Condition[] = [{ keys: fence.reads, names: lowWaterMarkTable, refusal: () => undefined }]
  const none: readonly Condition[] = []

  return {
    enter() {
      const asker = createUpcallTracker({ open, onLost: lost, onOver: (question) => asking.delete(question) })
      let draws = false
      const ask = async (asked: UpcallRequest): Promise<void> => {
        const question = await asker.begin(asked)
        if (question === undefined) return
        if (term > 0 && fence.at === since) return question.answer(true)
        question.deferResponse()
        asking.add(question)
        if (!serving) serve().catch(lost)
      }
      return {
        told(notice) {
          const told = parseUpcallNotice(notice)
          if (told?.kind !== 'ask' || told.asked.about !== 'transaction') return false
          draws = true
          ask(told.asked).catch(lost)
          return true
        },
        idle: asker.end,
        closed: asker.end,
        get conditions() {
          return draws ? conditions : none
        },
      }
    },
    async begin() {
      await drawIn(0)
      if ((await query(hadFloorSql, [node])).length > 0) await take(false)
    },
    close() {
      closed = true
      stopWatching()
    },
  }
}
