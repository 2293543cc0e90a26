/**
 * Decides whether clients leave a node that is running but does not respond (ADR 15). Pure: the caller supplies the clock.
 *
 * Contract
 * 1. Clients leave only for a node of the same region that has been responding steadily. If a stall affects all nodes, nothing moves,
 *    even though they recover at slightly different times.
 * 2. If write nodes keep being left, each further move needs a longer silence.
 * 3. If another machine has replaced a write node that was suspect here too, this machine's clients leave as well. Otherwise their locks
 *    would not exclude that machine's clients.
 *
 * @module
 */
import { hungMsMax, silentMsMax } from './silence.ts'

export interface NodeEvidence {
  readonly id: number
  readonly region: string | undefined
  /** `recovering`: it is catching up after a stall. `absent`: it does not serve for a reason that needs no judgement. */
  readonly condition: 'serving' | 'stalled' | 'recovering' | 'absent'
  readonly silentMs: number
  readonly isDraining: boolean
  readonly isWriteNode: boolean
  /** True if it may be running sessions of a database whose write node is another one by now. */
  readonly isReplaced: boolean
}

/** A node is suspect from this silence on, and for as long after it. */
export const suspectMs = 1_000
/** The silence that a move needs, by the number of moves within {@link movesForgottenMs}. */
const timeoutsMs = [silentMsMax, silentMsMax, hungMsMax, 2 * hungMsMax] as const
const movesForgottenMs = 60_000

interface History {
  isInService: boolean
  suspectUntilMs: number
  recoveringSinceMs: number | undefined
}

export class FailureDetector {
  #histories = new Map<number, History>()
  #movesMs: number[] = []

  /** Returns the nodes that clients should use. Call it several times a second. */
  judge(nodes: readonly NodeEvidence[], nowMs: number): ReadonlySet<number> {
    this.#movesMs = this.#movesMs.filter((ms) => nowMs - ms < movesForgottenMs)
    const all = nodes.map((node) => ({ node, history: this.#observe(node, nowMs) }))
    this.#histories = new Map(all.map(({ node, history }) => [node.id, history]))
    const steady = all.filter(
      ({ node, history }) => node.condition === 'serving' && !node.isDraining && history.suspectUntilMs <= nowMs,
    )
    for (const { node, history } of all) {
      const hasBetter = steady.some((other) => other.node.region === node.region)
      if (node.condition === 'absent') history.isInService = false
      else if (hasBetter && this.#hasFailed(node, history, nowMs)) {
        if (history.isInService && (node.isWriteNode || node.isReplaced)) this.#movesMs.push(nowMs)
        history.isInService = false
      } else if (node.condition === 'serving') history.isInService = true
    }
    return new Set(all.flatMap(({ node, history }) => (history.isInService ? node.id : [])))
  }

  #observe({ id, condition, silentMs }: NodeEvidence, nowMs: number): History {
    const before = this.#histories.get(id)
    return {
      isInService: before?.isInService ?? false,
      suspectUntilMs: silentMs >= suspectMs ? nowMs + suspectMs : (before?.suspectUntilMs ?? -Infinity),
      recoveringSinceMs: condition === 'recovering' ? (before?.recoveringSinceMs ?? nowMs) : undefined,
    }
  }

  #hasFailed(node: NodeEvidence, history: History, nowMs: number): boolean {
    if (node.isReplaced && history.suspectUntilMs > nowMs) return true
    const moves = node.isWriteNode ? Math.min(this.#movesMs.length, timeoutsMs.length - 1) : 0
    const troubleMs = Math.max(node.silentMs, nowMs - (history.recoveringSinceMs ?? nowMs))
    return node.condition !== 'serving' && troubleMs >= (timeoutsMs[moves] ?? silentMsMax)
  }
}
