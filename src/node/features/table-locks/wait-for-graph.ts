/**
 * Detects cross-node deadlocks, in which transactions on different nodes wait for each other's tables.
 *
 * @module
 */
import type { LockerId } from './messages.ts'

/** The wait-for graph, built from each node's latest report. */
export interface WaitForGraph {
  /** Records that `locker` waits for these lockers on node `reporter`. */
  recordWaits(reporter: number, locker: LockerId, waitsFor: readonly LockerId[]): void
  forget(locker: LockerId): void
  /** Returns the lockers that are in a deadlock cycle with this one. Empty if there is no cycle. */
  findCycle(locker: LockerId): ReadonlySet<LockerId>
}

export const createWaitForGraph = (): WaitForGraph => {
  const waits = new Map<LockerId, Map<number, readonly LockerId[]>>()

  const reachableFrom = (from: LockerId): Set<LockerId> => {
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
    recordWaits(reporter, locker, waitsFor) {
      const known = waits.get(locker) ?? new Map<number, readonly LockerId[]>()
      if (waitsFor.length > 0) known.set(reporter, waitsFor)
      else known.delete(reporter)
      if (known.size > 0) waits.set(locker, known)
      else waits.delete(locker)
    },
    forget: (locker) => void waits.delete(locker),
    findCycle: (locker) => new Set([...reachableFrom(locker)].filter((other) => reachableFrom(other).has(locker))),
  }
}
