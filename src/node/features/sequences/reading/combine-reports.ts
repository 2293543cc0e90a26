/**
 * Computes a sequence's position in the cluster from the reports of the nodes (ADR 118). The result is the last allocated value if the
 * reports show it, and otherwise a value that no node has passed.
 *
 * @module
 */

/** One node's result of allwrite.sequence_reports(). */
export interface Report {
  readonly name: string
  readonly oid: string
  readonly epoch: number
  /** The number of nodes that get shares. */
  readonly nodes: number | null
  readonly increment: string
  readonly cycle: boolean
  /** The last value that any node has leased. */
  readonly leased: string
  /** The end of the node's range. */
  readonly high: string
  readonly isEmpty: boolean
  /** The state of the node's file. */
  readonly position: string
  readonly called: boolean
  /** The value before `position`, unless that is out of bounds. */
  readonly previous: string | null
  /** The furthest value that the node has allocated. */
  readonly issued: string | null
  /** False if the node may have allocated more than that before a crash. */
  readonly knows: boolean
  readonly leads: boolean
  readonly runs: 'here' | 'elsewhere' | 'everywhere'
}

export interface SequencePosition {
  readonly value: bigint
  readonly called: boolean
}

/**
 * @param others the other members' reports; undefined for a member that has not reported the sequence
 * @param isDump true to allow for values that an unresponsive node has allocated without the active range
 */
export function combineReports(
  own: Report,
  others: readonly (Report | undefined)[],
  isDump: boolean,
): SequencePosition {
  const reports = [own, ...others].filter((report): report is Report => report?.epoch === own.epoch)
  const furthest = (values: readonly (string | null)[]): SequencePosition | undefined => {
    const sign = BigInt(own.increment) > 0n ? 1 : -1
    const sorted = values.flatMap((value) => (value === null ? [] : BigInt(value))).toSorted((a, b) => (a < b ? -1 : 1))
    const value = sorted.at(sign > 0 ? -1 : 0)
    return value === undefined ? undefined : { value, called: true }
  }
  const issued = reports.map((report) => report.issued)
  const isComplete = reports.length > others.length
  const isKnown = isComplete && reports.length >= (own.nodes ?? Infinity) && reports.every(({ knows }) => knows)
  /** Returns the position if no unreported value comes after this node's range. */
  const after = ({ position, called, previous, leads }: Report): SequencePosition => {
    const last = called ? position : leads ? null : previous
    // In a cycle, the other nodes' values may be those of the last round.
    return furthest(own.cycle ? [last] : [last, ...issued]) ?? { value: BigInt(position), called: false }
  }
  const owner = reports.find(({ runs }) => runs === 'here' || own.nodes === 1)
  const isAllocating = owner !== undefined || reports.some(({ runs }) => runs === 'everywhere')
  const exact = isKnown && isAllocating && !own.cycle && !isDump ? furthest(issued) : undefined
  if (exact !== undefined && owner?.leads !== true) return exact
  if (owner !== undefined && !owner.isEmpty && (isComplete || !isDump || !owner.leads)) return after(owner)
  const latest = reports.find(({ high, isEmpty }) => high === own.leased && !isEmpty)
  return latest === undefined ? { value: BigInt(own.leased), called: true } : after({ ...latest, leads: false })
}
