/**
 * Collects what a run finds, and turns it into the caller's report and the cluster's summary. Pure.
 *
 * @module
 */
import type {
  CorruptIndex,
  Difference,
  NotChecked,
  VerificationReport,
  VerificationSummary,
  VerifyOptions,
} from '../../../../core/verification.ts'
import { labelOf } from '../messages.ts'

/** The limits on the entries of a report's lists, and on the unresolved objects of a summary. */
const listedMax = 1_000
const unresolvedMax = 20

export interface Findings {
  tables: number
  rows: number
  indexes: number
  /** By label. */
  readonly differences: Map<string, Difference>
  readonly corruptIndexes: CorruptIndex[]
  readonly notChecked: NotChecked[]
  /** The labels of the objects that were checked on all of the cluster's nodes. */
  readonly checked: Set<string>
}

export const noFindings = (): Findings => ({
  tables: 0,
  rows: 0,
  indexes: 0,
  differences: new Map(),
  corruptIndexes: [],
  notChecked: [],
  checked: new Set(),
})

export interface RunFacts extends Pick<VerificationReport, 'position' | 'startedAt' | 'finishedAt' | 'nodes'> {
  readonly options: VerifyOptions
  /** False if the run was cancelled or has failed. */
  readonly isFinished: boolean
}

/** Returns the objects that need an operator. An earlier one stays until all nodes are checked, or it no longer exists. */
const unresolvedOf = (findings: Findings, earlier: readonly string[], isComplete: boolean, amcheck: boolean) => {
  const isSettled = (label: string): boolean =>
    findings.checked.has(label) || (isComplete && (amcheck || !label.startsWith('index ')))
  const labels = [
    ...[...findings.differences]
      .filter(([, { repairs }]) => repairs.length === 0 || repairs.some(({ action }) => action === 'none'))
      .map(([label]) => label),
    ...findings.corruptIndexes.map(({ database, name }) => labelOf(database, { kind: 'index', name })),
    ...earlier.filter((label) => !isSettled(label)),
  ]
  return [...new Set(labels)].slice(0, unresolvedMax)
}

export const conclude = (
  findings: Findings,
  { options, isFinished, ...facts }: RunFacts,
  earlier: VerificationSummary | undefined,
): { readonly report: VerificationReport; readonly summary: VerificationSummary } => {
  const { tables, rows, indexes, corruptIndexes, notChecked } = findings
  const count = findings.differences.size + corruptIndexes.length
  const outcome = count > 0 ? 'different' : notChecked.length > 0 ? 'incomplete' : 'equal'
  const isFull = isFinished && options.database === undefined
  const isComplete = isFull && notChecked.length === 0
  const unresolved = unresolvedOf(findings, earlier?.unresolved ?? [], isComplete, options.amcheck === true)
  const differences = [...findings.differences.values()].slice(0, listedMax).map((difference): Difference => ({
    ...difference,
    repairs: difference.repairs.map((repair) =>
      repair.action === 'rebuild' && unresolved.length > 0 ? { ...repair, action: 'quarantined' } : repair,
    ),
  }))
  return {
    report: {
      outcome,
      ...facts,
      tables,
      rows,
      indexes,
      differences,
      corruptIndexes: corruptIndexes.slice(0, listedMax),
      notChecked: notChecked.slice(0, listedMax),
    },
    summary: {
      outcome,
      finishedAt: facts.finishedAt,
      differences: count,
      nodesNotChecked: [...new Set(notChecked.flatMap(({ node }) => node ?? facts.nodes))].toSorted(),
      unresolved,
      fullRunAt: isFull ? facts.startedAt : (earlier?.fullRunAt ?? null),
      completeAt: isComplete ? facts.finishedAt : (earlier?.completeAt ?? null),
    },
  }
}
