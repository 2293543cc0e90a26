/**
 * Corrects the supervisor's view of the cluster by what the proxy has observed itself. Pure: the caller supplies the clock.
 *
 * @module
 */
import { emptyView, type ClusterView, type NodeView } from './view.ts'

/** How long a node that has closed a new connection counts as not serving, in ms. By then the supervisor has noticed a failure. */
export const unreachableMs = 1_500

export class ObservedView {
  readonly #now: () => number
  readonly #unreachableUntil = new Map<number, number>()
  #reported = emptyView
  /** False while the supervisor is not reporting. */
  isCurrent = true

  constructor(now: () => number) {
    this.#now = now
  }

  report(view: ClusterView): void {
    this.#reported = view
    this.isCurrent = true
    for (const id of this.#unreachableUntil.keys())
      if (!view.nodes.some((node) => node.id === id && node.serving)) this.#unreachableUntil.delete(id)
  }

  /** Returns true if that changes the view. */
  markUnreachable(node: number): boolean {
    if (this.#isUnreachable(node)) return false
    this.#unreachableUntil.set(node, this.#now() + unreachableMs)
    return true
  }

  get view(): ClusterView {
    const { nodes, hasOneProxy } = this.#reported
    return {
      ...this.#reported,
      hasOneProxy: hasOneProxy && this.isCurrent,
      nodes: nodes.map((node) => this.#correct(node)),
    }
  }

  #isUnreachable(node: number): boolean {
    return (this.#unreachableUntil.get(node) ?? 0) > this.#now()
  }

  #correct(node: NodeView): NodeView {
    if (this.#isUnreachable(node.id)) return { ...node, serving: false, writes: [] }
    // No report would announce the end of a handover, or of a shortage.
    return this.isCurrent ? node : { ...node, writes: [], sessionsMax: 0, saturation: undefined }
  }
}
