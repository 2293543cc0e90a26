/**
 * Searches for a serial order of concurrent transactions on a few lists. Pure.
 *
 * @module
 */

export interface Operation {
  readonly key: number
  /** The text that the operation appends to its list. It is empty for a read. */
  readonly item: string
  /** Whether the statement returns the list. */
  readonly returns: boolean
}

/** A transaction that has committed, or may have. */
export interface Observation {
  readonly session: number
  readonly operations: readonly Operation[]
  /** The lists that the client has received. */
  readonly results: readonly string[]
  readonly isAcknowledged: boolean
  readonly startMs: number
  readonly endMs: number
}

/** A transaction follows those of its own session, and every write that was acknowledged before it began. */
const mustPrecede = (one: Observation, other: Observation): boolean =>
  one.isAcknowledged &&
  one.endMs < other.startMs &&
  (one.session === other.session || one.operations.some(({ item }) => item !== ''))

/** Returns the lists after the transaction, or undefined if it would have had other results. */
const apply = (
  before: readonly string[],
  { operations, results, isAcknowledged }: Observation,
): string[] | undefined => {
  const lists = [...before]
  const expected = operations.flatMap(({ key, item, returns }) => {
    const list = (lists[key] ?? '') + item
    lists[key] = list
    return returns ? [list] : []
  })
  return !isAcknowledged || JSON.stringify(expected) === JSON.stringify(results) ? lists : undefined
}

/** Returns true if some order of the transactions turns empty lists into `final`, and explains all results. */
export const hasSerialOrder = (observations: readonly Observation[], final: readonly string[]): boolean => {
  const visited = new Set<string>()
  const search = (lists: readonly string[], left: readonly Observation[]): boolean => {
    if (!lists.every((list, key) => final[key]?.startsWith(list))) return false
    if (lists.join() === final.join() && !left.some(({ isAcknowledged }) => isAcknowledged)) return true
    // The lists are prefixes of the final ones, so the remaining transactions determine them.
    const state = left.map((one) => observations.indexOf(one)).join()
    if (visited.has(state)) return false
    visited.add(state)
    return left.some((next, at) => {
      const after = left.some((one) => mustPrecede(one, next)) ? undefined : apply(lists, next)
      return after !== undefined && search(after, left.toSpliced(at, 1))
    })
  }
  return search(
    final.map(() => ''),
    observations,
  )
}
