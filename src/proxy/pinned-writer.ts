/**
 * Decides when the writer of pinned endpoints fails over, and to which node. Any proxy may request a move, and the
 * journal accepts one request per epoch (ADR 26). There is no automatic failback: a node remains the writer for as long
 * as it serves.
 *
 * The writer is in the primary region, and only that region's proxies move it: a secondary region cannot tell a failed
 * writer from a failed WAN. Any proxy may choose the first writer.
 *
 * @module
 */
import { newerPin, topologyOfView, type ClusterView, type NodeView, type Pin } from './view.ts'

/** The next action for the writer. */
export type Step =
  | { readonly kind: 'none' }
  /** Evaluate again after `ms` milliseconds. */
  | { readonly kind: 'wait'; readonly ms: number }
  | { readonly kind: 'move'; readonly to: NodeView }

/** How long a draining writer has to finish its transactions, in ms. Each session ends with its transaction. */
export const writerDrainMsMax = 5_000

const isDraining = (writer: NodeView | undefined): boolean => writer?.alive === true && writer.draining

/**
 * @param drainingMs how long the writer has been draining
 * @param avoid nodes that recently failed to take over
 */
export function nextStep(view: ClusterView, drainingMs: number, avoid: ReadonlySet<number>): Step {
  const { isPrimary, isInPrimary } = topologyOfView(view)
  if (!isPrimary && view.pin.epoch > 0) return { kind: 'none' }
  const nodes = view.nodes.filter(({ id }) => isInPrimary(id))
  const writer = nodes.find(({ id }) => id === view.pin.node)
  if (writer?.serving && !isDraining(writer)) return { kind: 'none' }
  const timeoutMs = isDraining(writer) && writer?.pinnedSessions !== 0 ? writerDrainMsMax : 0
  if (drainingMs < timeoutMs) return { kind: 'wait', ms: timeoutMs - drainingMs }
  // Proxies with the same view choose the same node.
  const [to] = nodes
    .filter((node) => node.serving && !node.draining && !avoid.has(node.id) && node.id !== writer?.id)
    .sort((a, b) => a.lag - b.lag || a.id - b.id)
  return to ? { kind: 'move', to } : { kind: 'none' }
}

export interface PinnedWriterOptions {
  /** Asks a node to take over after the given epoch. @returns the resulting writer */
  readonly take: (node: NodeView, epoch: number) => Promise<Pin>
  /** Called when the writer changes. */
  readonly onChange: (pin: Pin) => void
  readonly now: () => number
  readonly log: (message: string) => void
}

export interface PinnedWriter {
  /** The latest known writer. */
  readonly pin: Pin
  /** The number of moves since this process started. */
  readonly moves: number
  update(view: ClusterView): void
  /** Signals that a client needs a writer, even if none has ever been chosen. */
  wanted(): void
  close(): void
}

/** How long a node that failed to take over is skipped, in ms. */
const failedForMs = 1_000

export function createPinnedWriter(options: PinnedWriterOptions): PinnedWriter {
  let view: ClusterView | undefined
  let pin: Pin = { epoch: 0, node: 0 }
  let isWanted = false
  let moving = false
  let closed = false
  let moves = 0
  let drainingSince: number | undefined
  const failed = new Map<number, number>()
  let timer: NodeJS.Timeout | undefined

  const learn = (other: Pin): void => {
    const newest = newerPin(pin, other)
    if (newest === pin) return
    pin = newest
    drainingSince = undefined
    options.onChange(pin)
  }

  const move = async (to: NodeView): Promise<void> => {
    moving = true
    const { epoch } = pin
    try {
      const answer = await options.take(to, epoch)
      if (answer.epoch > epoch) moves++
      // No node took over. Back off instead of retrying in a tight loop.
      else failed.set(to.id, options.now() + failedForMs)
      learn(answer)
      options.log(`the pinned writer is n${pin.node}, epoch ${pin.epoch}`)
    } catch (thrown) {
      failed.set(to.id, options.now() + failedForMs)
      options.log(
        `n${to.id} did not become the pinned writer: ${thrown instanceof Error ? thrown.message : String(thrown)}`,
      )
    } finally {
      moving = false
      poll()
    }
  }

  const poll = (): void => {
    clearTimeout(timer)
    // The first writer is chosen only when a client needs one.
    if (!view || moving || closed || (pin.epoch === 0 && !isWanted)) return
    const now = options.now()
    for (const [id, until] of failed) if (until <= now) failed.delete(id)
    drainingSince = isDraining(view.nodes.find(({ id }) => id === pin.node)) ? (drainingSince ?? now) : undefined
    const step = nextStep({ ...view, pin }, now - (drainingSince ?? now), new Set(failed.keys()))
    if (step.kind === 'move') void move(step.to)
    else if (step.kind === 'wait') timer = setTimeout(poll, step.ms + 1)
    else if (failed.size > 0) timer = setTimeout(poll, failedForMs)
  }

  return {
    get pin() {
      return pin
    },
    get moves() {
      return moves
    },
    update(next) {
      view = next
      learn(next.pin)
      poll()
    },
    wanted() {
      isWanted = true
      poll()
    },
    close() {
      closed = true
      clearTimeout(timer)
    },
  }
}
