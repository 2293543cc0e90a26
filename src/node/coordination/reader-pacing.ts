/**
 * Lets a large transaction wait until the other nodes have read its earlier chunks (ADR 130). It waits for a slow node, but
 * not for one that is unreachable, does not serve, or has stopped reading.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { Position } from '../../core/ids.ts'
import type { PeerRequests } from './peer-requests.ts'

const requestType = 'read-position'
const pollMs = 20
/** A node has stopped reading if this many consecutive polls return the same position. */
const stalledPolls = 100

export interface ReaderPacingOptions {
  readonly peers: Pick<PeerRequests, 'handle' | 'send'>
  readonly others: () => readonly number[]
  /** Returns the position that this node has read, or null if others need not wait for it. */
  readonly read: () => Position | null
  readonly sleep?: (ms: number) => Promise<unknown>
}

/** Answers the other nodes' requests, and returns the function that waits for those nodes. It never rejects. */
export function createReaderPacing(options: ReaderPacingOptions): (position: Position) => Promise<void> {
  const { peers, sleep = (ms) => delay(ms, undefined, { ref: false }) } = options
  const newest = new Map<number, { readonly read: number; readonly polls: number }>()
  peers.handle(requestType, async () => options.read())

  const whenRead = async (node: number, position: Position): Promise<void> => {
    for (; ; await sleep(pollMs)) {
      const read = await peers.send(node, requestType, null).catch(() => null)
      if (typeof read !== 'number' || read >= position) return
      const before = newest.get(node)
      const polls = before?.read === read ? before.polls + 1 : 1
      newest.set(node, { read, polls })
      if (polls >= stalledPolls) return
    }
  }

  return async (position) => void (await Promise.all(options.others().map((node) => whenRead(node, position))))
}
