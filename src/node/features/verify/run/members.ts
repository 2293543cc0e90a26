/**
 * The nodes of a run, as its coordinator sees them. A node that does not respond, refuses or is too slow is dropped. It
 * then takes no further part, and is reported as not checked.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { NodeId } from '../../../../core/ids.ts'
import type { NodeServices } from '../../../feature-api.ts'
import { format, requestType, type Refusal, type Requests } from '../messages.ts'

/** How long a request is repeated, in ms: until a node has responded for the first time, and afterwards. */
const firstResponseMsMax = 2_500
const responseMsMax = 10_000
const repeatAfterMs = 250

export interface Members {
  /** All nodes of the cluster at the start of the run, in ascending order. */
  readonly all: readonly NodeId[]
  /** The nodes that have not been dropped. */
  readonly active: readonly NodeId[]
  /** The reason for each dropped node. */
  readonly dropped: ReadonlyMap<NodeId, string>
  /** Sends a request. Returns undefined if the node is or gets dropped. @throws if the run is cancelled */
  ask<Type extends keyof Requests>(
    node: NodeId,
    type: Type,
    request: Requests[Type]['request'],
  ): Promise<Requests[Type]['response'] | undefined>
  /** Sends a request once, even to a dropped node or after the run is cancelled, and ignores the outcome. */
  notify<Type extends keyof Requests>(node: NodeId, type: Type, request: Requests[Type]['request']): void
  drop(node: NodeId, reason: string): void
}

export const createMembers = (
  { node: self, peers, topology, now }: Pick<NodeServices, 'node' | 'peers' | 'topology' | 'now'>,
  signal: AbortSignal,
): Members => {
  const all = [self, ...topology().others].toSorted((one, other) => one - other)
  const dropped = new Map<NodeId, string>()
  const responded = new Set<NodeId>()
  const drop = (node: NodeId, reason: string): void => void dropped.set(node, dropped.get(node) ?? reason)
  const send = (node: NodeId, type: string, request: object): Promise<object | undefined> => {
    const body = { ...request, type, format }
    const response = node === self ? peers.call(requestType, body) : peers.send(node, requestType, body)
    return (response as Promise<object>).catch(() => undefined)
  }
  return {
    all,
    get active() {
      return all.filter((node) => !dropped.has(node))
    },
    dropped,
    drop,
    notify: (node, type, request) => void send(node, type, request),
    async ask(node, type, request) {
      const deadlineMs = now() + (responded.has(node) ? responseMsMax : firstResponseMsMax)
      while (!dropped.has(node)) {
        signal.throwIfAborted()
        const response = await send(node, type, request)
        if (response !== undefined && !('refusal' in response)) {
          responded.add(node)
          return response
        }
        if (response !== undefined) drop(node, (response as Refusal).refusal)
        else if (now() > deadlineMs) drop(node, 'it did not respond')
        else await delay(repeatAfterMs)
      }
      return undefined
    },
  }
}
