/**
 * Returns a sequence to one ascending series once only one node uses it (ADR 51). That node *claims* the sequence: it moves to a
 * range after all values that any node may have allocated, and makes that the active range. The claim is in the journal, so
 * every other node requests the range before it allocates again, even if it was down at the time.
 *
 * Contract
 * 1. Uniqueness does not depend on a claim. A claim that fails or is mistaken leaves only a gap.
 * 2. Each claim skips values, so the interval between two claims of a sequence that several nodes keep using doubles each time.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import type { InternalTransactions, Query } from '../../feature-api.ts'

/** While a node uses a sequence without an active range, it reports that to {@link Claims.used} at least this often, in ms. */
export const reportEveryMs = 500
/** A node that has not reported a sequence for this many ms has stopped using it. */
const idleAfterMs = 3 * reportEveryMs
const checkEveryMs = 1_000
/** The longest interval between claims, in ms. It limits the skipped values to about ten million per node and year. */
const backoffMsMax = 3_600_000
const namesMax = 10_000
/** A claim is the negative of a node's number plus a random multiple of this (active-range.sql). */
const nodesMax = 65_536

export interface ClaimsOptions {
  readonly node: number
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  /** Moves this node to a range after all others, and resolves to false if that is not possible now. */
  readonly advance: (name: string) => Promise<boolean>
  readonly isUsedElsewhere: (name: string) => Promise<boolean>
  /** Called when a sequence has got its active range here. */
  readonly onClaimed: () => void
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly onError: (error: unknown) => void
}

export interface Claims {
  /** Claims a sequence whose active range no node has handed over. Resolves to false if that is not possible now. */
  claim(name: string): Promise<boolean>
  /** Like {@link claim}, unless another node is using the sequence. */
  claimIfUnused(name: string): Promise<boolean>
  /** Makes the other nodes request the active range again, so that they learn that there is none. */
  republish(name: string): Promise<void>
  /** Records that several nodes are using a sequence right now. */
  shared(name: string): void
  /**
   * Records that a statement is about to use such a sequence, and claims it if the other nodes have stopped. Only the first
   * statement after a pause waits for that. Never rejects.
   */
  used(name: string): Promise<void>
  isInUse(name: string): boolean
}

interface Use {
  usedMs: number
  checkAtMs: number
  claimedMs: number
  backoffMs: number
}

const activateSql = `UPDATE allwrite.range SET runs = 'here' WHERE name = $1 AND runs <> 'here'`
/** Finds a client's open transaction that may have read the position before the move. Its check must still fail (reading/scans.sql). */
const readersSql = `SELECT FROM allwrite.range g JOIN pg_lock_status() l ON l.relation = g.sequence, pg_stat_get_activity(l.pid) a
  WHERE g.name = $1 AND g.runs <> 'here' AND l.mode = 'AccessShareLock' AND a.usesysid <> 'allwrite'::regrole
    AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())`
/** If few values are left, the node has not moved, and the other nodes must go on using theirs. */
const publishSql = `UPDATE allwrite.sequence SET home = $2, shares = 0 WHERE name = $1 AND (SELECT available FROM allwrite.range_use WHERE name = $1)`

export const createClaims = (options: ClaimsOptions): Claims => {
  const { query, now } = options
  const uses = new Map<string, Use>()

  const useOf = (name: string): Use => {
    if (uses.size > namesMax) uses.clear()
    const use = uses.get(name) ?? { usedMs: -Infinity, checkAtMs: 0, claimedMs: -Infinity, backoffMs: 0 }
    uses.set(name, use)
    return use
  }

  const publish = async (name: string): Promise<void> =>
    void (await options.internal
      .run(publishSql, [name, -(options.node + nodesMax * randomInt(2 ** 15))])
      .catch(options.onError))

  const claim = async (name: string): Promise<boolean> => {
    const use = useOf(name)
    const sinceMs = now() - use.claimedMs
    if (sinceMs < use.backoffMs || !(await options.advance(name))) return false
    if ((await query(readersSql, [name])).length > 0) return false
    const recurs = sinceMs < Math.max(60_000, 4 * use.backoffMs)
    use.backoffMs = recurs ? Math.min(backoffMsMax, 2 * use.backoffMs) : checkEveryMs
    use.claimedMs = now()
    use.checkAtMs = now() + use.backoffMs
    await query(activateSql, [name])
    options.onClaimed()
    await publish(name)
    return true
  }

  const claimIfUnused = async (name: string): Promise<boolean> => !(await options.isUsedElsewhere(name)) && claim(name)

  const isInUse = (name: string): boolean => now() - (uses.get(name)?.usedMs ?? -Infinity) < idleAfterMs

  return {
    claim,
    claimIfUnused,
    republish: publish,
    isInUse,
    shared(name) {
      const use = useOf(name)
      use.usedMs = now()
      use.checkAtMs = Math.max(use.checkAtMs, now() + checkEveryMs)
    },
    async used(name) {
      const afterPause = !isInUse(name)
      const use = useOf(name)
      use.usedMs = now()
      if (now() < use.checkAtMs) return
      use.checkAtMs = now() + checkEveryMs
      const checked = claimIfUnused(name).catch(options.onError)
      if (afterPause) await checked
    },
  }
}
