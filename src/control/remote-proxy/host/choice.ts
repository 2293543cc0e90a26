/**
 * Chooses the history that a remote proxy serves, and the machine whose view it adopts. Pure.
 *
 * The proxy never judges a node itself. Otherwise an application host with a bad network could move the write node of all clients.
 *
 * @module
 */
import { compareHistories } from '../../../backup/history/history.ts'
import { relationOf, type Lineage } from '../../model/lineage.ts'
import type { Report } from '../protocol.ts'

/**
 * Returns the latest lineage of the proxy's cluster, and never an earlier one than `current`. Returns undefined if the proxy has no
 * cluster yet, and the reports do not name exactly one.
 */
export function chooseLineage(current: Lineage | undefined, reported: readonly Lineage[]): Lineage | undefined {
  const own = current ? [current, ...reported.filter((one) => relationOf(one, current) !== 'foreign')] : reported
  const latest = own.toSorted(compareHistories).at(-1)
  return latest && own.some((one) => relationOf(one, latest) === 'foreign') ? current : latest
}

export interface Candidate {
  readonly report: Pick<Report, 'machine' | 'view' | 'livePeers' | 'lostPeers' | 'isUp'>
  readonly isOverdue: boolean
  /** True if the proxy uses this machine's view now. */
  readonly isCurrent: boolean
}

/**
 * Returns the best-informed machine. One that is partitioned or has just started hears from few others, and reports their nodes as failed.
 * The last report of a machine that another one has lost is outdated, even before the next one is overdue.
 * @param region if undefined, the primary region
 */
export function chooseSource<One extends Candidate>(
  candidates: readonly One[],
  region: string | undefined,
): One | undefined {
  const lost = new Set(candidates.flatMap(({ report, isOverdue }) => (isOverdue ? [] : report.lostPeers)))
  const rankOf = ({
    report: { machine, view, livePeers, isUp },
    isOverdue,
    isCurrent,
  }: Candidate): readonly number[] => {
    const isInRegion = view.region === (region ?? view.primaryRegion)
    return [isInRegion, !isOverdue, !view.isolated, !lost.has(machine), livePeers, isUp, isCurrent].map(Number)
  }
  const compare = (one: readonly number[], other: readonly number[]): number =>
    one.map((value, at) => value - (other[at] ?? 0)).find((difference) => difference !== 0) ?? 0
  return candidates.toSorted((one, other) => compare(rankOf(other), rankOf(one)))[0]
}
