/**
 * Starts the nodes and decides when the cluster is up. If one node has lost its data, users should not have to wait for
 * it before they can use the others.
 *
 * - A new cluster is up when all its nodes are ready, so that it never starts out incomplete.
 * - An existing cluster is up when at least one node is serving, and every other node is ready, has failed to start,
 *   is inconsistent, or is joining (copying a donor or applying a long part of the journal). Joiners continue in the
 *   background and report their progress.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Reporter } from '../events.ts'
import type { NodeSlot } from '../processes/node-slot.ts'

export interface StartNodesOptions {
  readonly isNew: boolean
  readonly report: Reporter
  /** Subscribes to changes of node state. Returns a function that unsubscribes. */
  readonly onChange: (poll: () => void) => () => void
}

/** @throws AllwriteError from the first node that failed to start, if the failures prevent the cluster from being up */
export async function startNodes(slots: readonly NodeSlot[], options: StartNodesOptions): Promise<void> {
  if (options.isNew) return void (await Promise.all(slots.map((slot) => slot.start())))
  if (slots.length === 0) return
  const pending = new Set(slots)
  const failures: AllwriteError[] = []
  const up = Promise.withResolvers<void>()
  const poll = (): void => {
    const [first] = failures
    if (first && failures.length === slots.length) up.reject(first)
    const ready = slots.length - pending.size - failures.length
    if (ready > 0 && [...pending].every(({ state }) => state === 'joining')) up.resolve()
  }
  const forget = options.onChange(poll)
  for (const slot of slots) {
    slot
      .start()
      .catch((thrown: unknown) => {
        const failure = AllwriteError.from(thrown)
        const { code, message, hint } = failure
        failures.push(failure)
        if (code === 'cancelled' || slot.child.wanted) return
        const errorText = [message, hint].filter(Boolean).join(' ')
        options.report({ event: 'progress', node: slot.name, text: `stays down: ${errorText}` })
      })
      .finally(() => {
        pending.delete(slot)
        poll()
      })
  }
  await up.promise.finally(forget)
}
