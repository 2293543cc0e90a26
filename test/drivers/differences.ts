/**
 * The known differences that an application may observe between a cluster and a bare server. Any other difference fails
 * the comparison.
 *
 * @module
 */

/** One node, the pinned endpoint, or the cluster endpoint and several nodes. */
export type TargetKind = 'agent' | 'pinned' | 'endpoint'

export interface Difference {
  readonly scenario: string
  /** The connection types on which the difference appears. */
  readonly at: readonly TargetKind[]
  /** Lines of the transcript that are left out on both sides. */
  readonly lines: RegExp
  readonly reason: string
}

export const differences: readonly Difference[] = [
  {
    scenario: 'node-postgres',
    at: ['agent', 'pinned', 'endpoint'],
    lines: /^the pid is the one that the driver was told: /,
    reason:
      'The process id in BackendKeyData names session and node, so that a cancel request finds its way through the endpoint; pg_backend_pid() is that of the server process.',
  },
  {
    scenario: 'node-postgres',
    at: ['agent', 'pinned', 'endpoint'],
    lines: /^no such database: /,
    reason: 'The same error with a HINT besides.',
  },
]

/** Returns the transcript without the known differences. These lines must be equal on both sides. */
export const withoutKnownDifferences = (
  scenario: string,
  at: TargetKind,
  lines: readonly string[],
): readonly string[] => {
  const known = differences.filter((difference) => difference.scenario === scenario && difference.at.includes(at))
  return lines.filter((line) => !known.some((difference) => difference.lines.test(line)))
}
