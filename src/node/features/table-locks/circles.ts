/**
 * Deadlocks that no server sees alone: transactions of several nodes that wait for each other's tables.
 *
 * @module
 */
import type { LockerId } from './words.ts'

/** Who waits for whom, as nodes have said it last. */
export interface Waits {
  /** At `teller`, `locker` waits for these. */
  told(teller: number, locker: LockerId, waitsFor: readonly LockerId[]): void
  forget(locker: LockerId): void
  /** Those who wait for each other in a circle with this one; empty: it is in none. */
  circleOf(locker: LockerId): ReadonlySet<LockerId>
}

export const createWaits = (): Waits => {
  const waits = new Map<LockerId, Map<number, readonly LockerId[]>>()

  const reach = (from: LockerId): Set<LockerId> => {
    const seen = new Set<LockerId>()
    const next = [from]
    for (let locker = next.pop(); locker !== undefined; locker = next.pop()) {
      for (const other of [...(waits.get(locker)?.values() ?? [])].flat()) {
        if (seen.has(other)) continue
        seen.add(other)
        next.push(other)
      }
    }
    return seen
  }

  return {
    told(teller, locker, waitsFor) {
      const known = waits.get(locker) ?? new Map<number, readonly LockerId[]>()
      if (waitsFor.length > 0) known.set(teller, waitsFor)
      else known.delete(teller)
      if (known.size > 0) waits.set(locker, known)
      else waits.delete(locker)
    },
    forget: (locker) => void waits.delete(locker),
    circleOf: (locker) => new Set([...reach(locker)].filter((other) => reach(other).has(locker))),
  }
}
