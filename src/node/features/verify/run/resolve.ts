/**
 * Acts on a confirmed difference: quarantines the nodes that are not correct, finds the differing rows, and repairs them
 * if possible. A node leaves the quarantine only when a later round finds it equal to the correct nodes.
 *
 * @module
 */
import { nodeName, type NodeId } from '../../../../core/ids.ts'
import type { Difference, Repair } from '../../../../core/verification.ts'
import { labelOf, type Target } from '../messages.ts'
import { correctGroup, doubtAbout, groupNodes, type Groups } from './compare.ts'
import { findDifferingRows, firstBits } from './narrow.ts'
import type { Quarantines } from './quarantines.ts'
import { openRound, resultsAt, roundsMax, splitResults, type RoundContext } from './round.ts'

/** The number of attempts to repair a table online. */
const repairsMax = 3
const sampleKeysMax = 10

export interface ResolveContext extends RoundContext {
  readonly trust: number | undefined
  readonly quarantines: Quarantines
  /** Reports the current work. */
  readonly onProgress: (text: string) => void
}

/** A target for which two rounds have found the same groups of nodes. */
export interface ConfirmedDifference {
  readonly target: Target
  readonly groups: Groups
  readonly position: number
}

interface Case extends ConfirmedDifference {
  /** Empty while there is neither a majority nor a trusted node. */
  correct: readonly NodeId[]
  /** The quarantined nodes that still differ, and the number of attempts to repair each. */
  readonly wrong: Map<NodeId, number>
  readonly repairs: Map<NodeId, Repair>
  sampleKeys: readonly string[]
}

const update = ({ repairs }: Case, node: NodeId, action: Repair['action'], ...files: readonly string[]): void =>
  void repairs.set(node, { node: nodeName(node), action, files: [...(repairs.get(node)?.files ?? []), ...files] })

/** Records which nodes are correct, and quarantines the others. */
const decide = async (
  { database, quarantines }: ResolveContext,
  found: Case,
  correct: readonly NodeId[],
): Promise<void> => {
  if (correct.length === 0) return
  const label = labelOf(database, found.target)
  found.correct = correct
  for (const node of correct) await quarantines.release(node, label)
  for (const node of found.groups.flat().filter((one) => !correct.includes(one))) {
    const isQuarantined = await quarantines.add(node, label)
    if (isQuarantined) found.wrong.set(node, 0)
    update(found, node, isQuarantined ? 'rebuild' : 'none')
  }
}

/** Runs one round. Returns false if another could achieve nothing more. */
const attemptRepair = async (context: ResolveContext, found: Case, attempt: number): Promise<boolean> => {
  const { target, wrong } = found
  using round = await openRound(context, attempt)
  const results = await round.run('summarize', { targets: [target], bits: firstBits })
  const { values: digests } = splitResults(resultsAt(results, 0))
  const groups = groupNodes(digests)
  const references = groups.filter((group) => group.some((node) => found.correct.includes(node)))
  const [reference = []] = references
  if (references.length > 1) return true

  for (const node of reference.filter((one) => wrong.has(one))) {
    await context.quarantines.release(node, labelOf(context.database, target))
    update(found, node, wrong.get(node) === 0 ? 'overwritten' : 'repaired')
    wrong.delete(node)
  }
  for (const [node, attempts] of wrong)
    if (!context.members.active.includes(node) || (attempts >= repairsMax && digests.has(node))) wrong.delete(node)
  if (wrong.size === 0 && found.sampleKeys.length > 0) return false
  if (groups.length < 2) return wrong.size > 0

  const rows = await findDifferingRows(round, target, digests)
  const isInDoubt = doubtAbout([...digests.values()]) !== undefined
  if (rows === undefined || (isInDoubt && attempt < roundsMax - 1)) return true
  if (found.sampleKeys.length === 0) found.sampleKeys = rows.keys.slice(0, sampleKeysMax)
  if (found.correct.length === 0 && !isInDoubt && JSON.stringify(groups) === JSON.stringify(found.groups))
    await decide(context, found, rows.correctByKey(context.members.all.length))
  const source = found.correct.find((node) => digests.has(node))
  for (const [node, attempts] of wrong) {
    const difference = source === undefined ? undefined : rows.between(node, source)
    if (difference === undefined) continue
    const repaired = splitResults(await round.run('repair', { target, difference }, { nodes: [node] })).values.get(node)
    if (repaired !== undefined) update(found, node, 'rebuild', repaired.file)
    if (repaired?.isRepairable === false) wrong.delete(node)
    else wrong.set(node, attempts + 1)
  }
  return wrong.size > 0
}

/** @param onFound receives each difference at once, and again whenever more is known, in case the run is cancelled */
export const resolveDifferences = async (
  context: ResolveContext,
  confirmed: readonly ConfirmedDifference[],
  onFound: (difference: Difference) => void,
): Promise<void> => {
  const { database, members, trust } = context
  const report = ({ target, position, groups, sampleKeys, repairs }: Case): void =>
    onFound({
      database,
      ...target,
      position,
      groups: groups.map((group) => group.map(nodeName)),
      sampleKeys,
      repairs: [...repairs.values()],
    })
  const cases = confirmed.map((one): Case => ({
    ...one,
    correct: [],
    wrong: new Map(),
    repairs: new Map(),
    sampleKeys: [],
  }))
  // Quarantine first, so that a node does not return to service between two repairs.
  for (const found of cases) {
    await decide(context, found, correctGroup(found.groups, members.all.length, trust) ?? [])
    report(found)
  }
  const urgently: ResolveContext = { ...context, pace: context.pace === 'usual' ? 'urgent' : context.pace }
  for (const found of cases) {
    context.onProgress(`resolving a difference in ${labelOf(database, found.target)}`)
    for (let [attempt, isUseful] = [0, true]; isUseful && attempt < roundsMax; attempt++) {
      isUseful = await attemptRepair(urgently, found, attempt)
      report(found)
    }
  }
}
