/**
 * Checks a batch of targets or indexes. Whatever a round leaves undecided is repeated in the next, at a new position.
 *
 * A difference counts only if two rounds find the same groups of nodes, and neither has a doubt about it.
 *
 * @module
 */
import { nodeName, type NodeId } from '../../../../core/ids.ts'
import { labelOf, type Digest, type Failure, type Target } from '../messages.ts'
import { doubtAbout, groupNodes } from './compare.ts'
import type { Findings } from './findings.ts'
import { resolveDifferences, type ConfirmedDifference, type ResolveContext } from './resolve.ts'
import { openRound, resultsAt, roundsMax, splitResults } from './round.ts'

export interface CheckContext extends ResolveContext {
  readonly findings: Findings
  /** Returns a suffix for progress messages. @param fraction how much of the batch has been checked */
  readonly describeOverall?: (fraction: number) => string
}

const progressOf = (context: CheckContext, labels: readonly string[]) => (done: number) => {
  const label = labels[Math.floor(done)]
  const overall = context.describeOverall?.(done / labels.length) ?? ''
  if (label !== undefined) context.onProgress(`${label}, ${Math.floor((done % 1) * 100)}%${overall}`)
}

const recordCoverage = (
  { database, members, findings }: CheckContext,
  object: { readonly kind: string; readonly name: string },
  {
    values,
    failures,
  }: { readonly values: ReadonlyMap<NodeId, unknown>; readonly failures: ReadonlyMap<NodeId, Failure> },
): void => {
  for (const [node, { failure }] of failures)
    findings.notChecked.push({ node: nodeName(node), database, object: object.name, reason: failure })
  if (values.size === members.all.length) findings.checked.add(labelOf(database, object))
}

const countRows = ({ findings }: CheckContext, { kind, name }: Target, digest: Digest | undefined): void => {
  if (kind !== 'table' || digest?.sums == null || name.startsWith('pg_catalog.')) return
  findings.tables += 1
  findings.rows += digest.sums[0]?.[1] ?? 0
}

export const checkTargets = async (context: CheckContext, targets: readonly Target[]): Promise<void> => {
  const { database, members, findings, quarantines } = context
  const confirmed: ConfirmedDifference[] = []
  /** The undecided targets, each with the groups that an earlier round has found. */
  const pending = new Map<Target, string | undefined>(targets.map((target) => [target, undefined]))
  for (let attempt = 0; pending.size > 0 && members.active.length > 1; attempt++) {
    const isLast = attempt === roundsMax - 1
    const batch = [...pending.keys()]
    using round = await openRound(context, attempt)
    const onProgress = progressOf(
      context,
      batch.map((target) => labelOf(database, target)),
    )
    const results = await round.run('summarize', { targets: batch, bits: 0 }, { onProgress })
    for (const [index, target] of batch.entries()) {
      const split = splitResults(resultsAt(results, index))
      const groups = groupNodes(split.values)
      let doubt = groups.length > 1 ? doubtAbout([...split.values.values()]) : undefined
      if (groups.length > 1 && doubt === undefined && pending.get(target) !== JSON.stringify(groups)) {
        pending.set(target, JSON.stringify(groups))
        doubt = 'a difference was not confirmed'
      }
      if (!isLast && (split.canRetry || doubt !== undefined)) continue
      pending.delete(target)
      if (doubt !== undefined) {
        findings.notChecked.push({ database, object: target.name, reason: doubt })
        continue
      }
      recordCoverage(context, target, split)
      const [largest = []] = groups
      countRows(context, target, largest[0] && split.values.get(largest[0]))
      if (groups.length > 1) confirmed.push({ target, groups, position: round.position })
      else if (largest.length > members.all.length / 2)
        for (const node of largest) await quarantines.release(node, labelOf(database, target))
    }
  }
  await resolveDifferences(context, confirmed, (found) => findings.differences.set(labelOf(database, found), found))
}

export const checkIndexes = async (context: CheckContext, names: readonly string[]): Promise<void> => {
  const { database, members, findings } = context
  const pending = new Set(names)
  for (let attempt = 0; pending.size > 0 && members.active.length > 0; attempt++) {
    const indexes = [...pending]
    using round = await openRound(context, attempt)
    const onProgress = progressOf(
      context,
      indexes.map((name) => labelOf(database, { kind: 'index', name })),
    )
    const results = await round.run('amcheck', { indexes }, { onProgress })
    for (const [index, name] of indexes.entries()) {
      const split = splitResults(resultsAt(results, index))
      if (split.canRetry && attempt < roundsMax - 1) continue
      pending.delete(name)
      recordCoverage(context, { kind: 'index', name }, split)
      if (split.values.size > 0) findings.indexes += 1
      for (const [node, { corruption: message }] of split.values)
        if (message !== null) findings.corruptIndexes.push({ database, name, node: nodeName(node), message })
    }
  }
}
