/**
 * One endpoint, as the main thread sees it: a port whose clients are distributed over the threads. It also passes on the
 * calls between the threads' pools (pool/siblings.ts).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { distributeSockets } from '../../threads/group.ts'
import type { Remote } from '../../threads/link.ts'
import type { Thread } from '../../threads/thread.ts'
import type { EndpointSpec } from '../endpoint-spec.ts'
import { listen } from '../listen.ts'
import type { Audience, Member } from '../pool/siblings.ts'
import { createLoads } from '../routes.ts'
import { mergeStatus, type EndpointStatus } from '../status.ts'
import {
  names,
  type EndpointControl,
  type EndpointService,
  type EndpointStart,
  type ThreadControl,
} from './protocol.ts'

export interface SharedEndpoint {
  status(): Promise<EndpointStatus>
  /** @throws AllwriteError configuration; nothing is changed then */
  change(spec: EndpointSpec): Promise<void>
  /** Returns false if no session has the key. */
  cancel(pid: number, secret: Buffer): Promise<boolean>
  /** Closes the port, and ends pooled sessions as {@link Member.endSessions} does. */
  drain(which: 'idle' | 'all'): Promise<number>
  close(): Promise<void>
}

/** The limit on the total length of the names of hints. */
const hintCharactersMax = 1024 * 1024

const createMemories = (): EndpointService['memory'] => {
  const lasting = new Map<string, SharedArrayBuffer>()
  const hints = new LRUCache<string, SharedArrayBuffer>({
    maxSize: hintCharactersMax,
    sizeCalculation: (_, name) => name.length,
  })
  return (name, bytes, isHint) => {
    const known = isHint ? hints : lasting
    const memory = known.get(name) ?? new SharedArrayBuffer(bytes)
    known.set(name, memory)
    return memory
  }
}

const relayFor = (from: number, controls: readonly Remote<EndpointControl>[]): Omit<EndpointService, 'memory'> => {
  const audiences: Record<Audience, typeof controls> = {
    all: controls,
    others: controls.toSpliced(from, 1),
    first: controls.slice(0, 1),
  }
  return {
    call: (to, method, args) => Promise.all(audiences[to].map((control) => control.call('member', method, args))),
    notify: (to, method, args) => audiences[to].forEach((control) => control.notify('member', method, args)),
  }
}

/** @throws AllwriteError configuration if a setting is invalid or the port cannot be opened */
export async function openSharedEndpoint(
  threads: readonly Thread[],
  { spec, host, isPooled }: Omit<EndpointStart, 'id' | 'loads'>,
): Promise<SharedEndpoint> {
  const id = randomUUID()
  const listener = await listen({ host, port: spec.port }, distributeSockets(threads, id))
  // Nothing is awaited until `open` has been sent, so every thread gets it before its first socket.
  const controls = threads.map(({ link }) => link.remote<EndpointControl>(id))
  const memory = createMemories()
  const stops = threads.map(({ link }, index) =>
    link.serve<EndpointService>(id, { ...relayFor(index, controls), memory }),
  )
  const close = async (): Promise<void> => {
    listener.close()
    // The first thread closes last, because the others may still need its control connections.
    await Promise.allSettled(controls.slice(1).map((control) => control.call('close')))
    await controls[0]?.call('close').catch(() => undefined)
    for (const stop of stops) stop()
  }
  const start: EndpointStart = { id, spec: { ...spec, port: listener.port }, host, isPooled, loads: createLoads() }
  try {
    await Promise.all(threads.map(({ link }) => link.remote<ThreadControl>(names.proxy).call('open', start)))
  } catch (error) {
    await close()
    throw error
  }
  const callPools = (method: keyof Member, ...args: unknown[]) =>
    Promise.all(controls.map((control) => control.call('member', method, args)))
  return {
    status: async () => (await Promise.all(controls.map((control) => control.call('status')))).reduce(mergeStatus),
    change: async (next) => void (await Promise.all(controls.map((control) => control.call('change', next)))),
    cancel: async (pid, secret) => (await callPools('cancel', pid, secret)).includes(true),
    async drain(which) {
      listener.close()
      return (await callPools('endSessions', which)).reduce<number>((sum, count) => sum + Number(count ?? 0), 0)
    },
    close,
  }
}
