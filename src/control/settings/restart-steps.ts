/**
 * Derives this machine's next step in a rolling restart for new settings (restart.ts). Pure.
 *
 * @module
 */

export interface RestartingNode {
  readonly id: number
  /** True if it must restart, or if it holds the lock and does not serve with the new settings yet. */
  readonly isPending: boolean
  /** True if a restart or a start can apply the settings now. */
  readonly canApply: boolean
  /** True if the cluster can spare it. */
  readonly canRestart: boolean
}

export interface RestartView {
  /** The node that has the lock. */
  readonly holder: number | undefined
  /** False if that node has been removed. */
  readonly isHolderMember: boolean
  /** This machine's nodes. */
  readonly nodes: readonly RestartingNode[]
  /** True while another operation is running on this machine. */
  readonly isBusy: boolean
}

export interface RestartStep {
  readonly kind: 'lock' | 'restart' | 'unlock'
  readonly node: number
}

export function nextRestartStep({ holder, isHolderMember, nodes, isBusy }: RestartView): RestartStep | undefined {
  if (!isHolderMember) {
    const next = nodes.find(({ isPending, canRestart }) => isPending && canRestart)
    return next === undefined || isBusy ? undefined : { kind: 'lock', node: next.id }
  }
  const own = nodes.find(({ id }) => id === holder)
  if (own === undefined) return undefined
  if (!own.isPending) return { kind: 'unlock', node: own.id }
  return own.canApply && !isBusy ? { kind: 'restart', node: own.id } : undefined
}
