/**
 * The retention policy: pure functions that decide which segments to delete, based on their sizes and the nodes'
 * reports.
 *
 * @module
 */
import type { NodeId, Position } from '../../core/ids.ts'
import { liveMsMax } from '../contract.ts'

/** The bytes retained even if no live node needs them, so that a node can catch up after an outage. */
export const retainBytesDefault = 4 * 1024 ** 3

/**
 * The maximum bytes retained, even if a node still needs older entries. One stuck node must not fill the shared disk.
 */
export const capBytesDefault = 16 * 1024 ** 3

/** Returns the cap that applies, which is never less than the retained size. */
export const effectiveCapBytes = (capBytes = capBytesDefault, retainBytes = retainBytesDefault): number =>
  Math.max(capBytes, retainBytes)

export interface RetentionLimits {
  readonly retainBytes: number
  readonly capBytes: number
  /**
   * Entries written since this time (Unix time in ms) are retained if the cap allows. Infinity disables time-based
   * retention.
   */
  readonly keptSinceMs: number
}

/** The number of oldest segments to delete, and how many of those a live node may still need. */
export interface TrimPlan {
  readonly segments: number
  readonly needed: number
}

/**
 * Plans a trim. `segments` is ordered oldest first; the last one is active and is never deleted. Entries above `floor`
 * are deleted only if the total size exceeds the cap.
 */
export const planTrim = (
  segments: readonly { readonly last: number; readonly bytes: number; readonly writtenMs: number }[],
  lowWaterMark: number,
  limits: RetentionLimits,
): TrimPlan => {
  let total = segments.reduce((sum, { bytes }) => sum + bytes, 0)
  let count = 0
  let needed = 0
  for (const { last, bytes, writtenMs } of segments.slice(0, -1)) {
    const free = total - bytes >= limits.retainBytes && last <= lowWaterMark && writtenMs < limits.keptSinceMs
    if (!free && total <= limits.capBytes) break
    if (last > lowWaterMark) needed++
    total -= bytes
    count++
  }
  return { segments: count, needed }
}

/** Tracks the position that each node last reported. */
export class Reporters {
  readonly #reports = new Map<NodeId, { safe: Position; atMs: number }>()
  readonly #startMs: number
  readonly #isWitness: boolean

  /**
   * `nowMs` is from a monotonic clock. `isWitness` means that no nodes read from this store; other machines retain the
   * journal for their own nodes.
   */
  constructor(nowMs: number, isWitness = false) {
    this.#startMs = nowMs
    this.#isWitness = isWitness
  }

  report(node: NodeId, safe: Position, nowMs: number): void {
    this.#reports.set(node, { safe, atMs: nowMs })
  }

  /**
   * Returns the retention low-water mark: no live node needs entries at or below it. Returns 0 shortly after start-up,
   * before nodes have had time to report. Also returns 0 if no node is alive (except on a witness), because the journal
   * is then all that remains of the cluster.
   */
  lowWaterMark(nowMs: number): number {
    if (nowMs - this.#startMs < liveMsMax) return 0
    let lowWaterMark = Infinity
    for (const { safe, atMs } of this.#reports.values())
      if (nowMs - atMs <= liveMsMax) lowWaterMark = Math.min(lowWaterMark, safe)
    return lowWaterMark === Infinity && !this.#isWitness ? 0 : lowWaterMark
  }
}
