/**
 * Keeps the clients that have no backend within an operator's reach. A client has none before its first statement, after a move and under
 * pressure, and no server lists it then (ADR 28).
 *
 * Contract
 * 1. If the pool has room, each pool key with clients has at least one backend, which stands in for those clients.
 * 2. A move replaces them at once. A query of this endpoint on `pg_stat_activity` waits for that.
 * 3. If a user terminates the last backend of a pool key, all of its clients end.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { Target } from '../contract.ts'
import { terminatedError } from './errors.ts'
import { textOfKey } from './pool-keys.ts'
import type { PooledSession } from './session/session.ts'
import type { Siblings } from './siblings.ts'
import type { Connections, PoolKey } from './connections/connections.ts'

/** The pause between two attempts for one pool key, in ms. It doubles while the pool cannot open or keep a stand-in. */
const retryMsMin = 125
const retryMsMax = 10_000
/** Leaves the pool's other connection attempts to the clients that have a request. */
const openingMax = 2

/** How long a query waits for stand-ins, in ms. */
const providedMsMax = 2_000

/** Returns true if the SQL may list the sessions. */
export const mayListSessions = (text: string): boolean => /stat_activity|allwrite"?\."?activity/i.test(text)

export interface StandInsOptions {
  readonly connections: Pick<Connections, 'poolKeys' | 'opening' | 'prepare'>
  readonly siblings: Pick<Siblings, 'call' | 'notify'>
  readonly sessions: () => Iterable<PooledSession>
  /** Returns the node on which the key's next transaction will probably run. */
  readonly targetOf: (poolKey: PoolKey) => Target | undefined
}

export class StandIns {
  readonly #options: StandInsOptions
  readonly #retries = new WeakMap<PoolKey, { readonly pauseMs: number; readonly atMs: number }>()
  readonly #opening = new Map<PoolKey, Promise<void>>()
  #isDue = false

  constructor(options: StandInsOptions) {
    this.#options = options
  }

  /** Opens a backend for each pool key whose idle clients have none. */
  provide(): void {
    const { connections, sessions, targetOf } = this.#options
    const staying = [...connections.poolKeys].flatMap(([{ isLeaving }, poolKey]) => (isLeaving ? [] : poolKey))
    const provided = new Set([...staying, ...connections.opening, ...this.#opening.keys()])
    for (const { poolKey, idle, silent } of sessions()) {
      if (this.#opening.size === openingMax) return
      if (!idle || !silent || provided.has(poolKey)) continue
      provided.add(poolKey)
      const target = performance.now() >= (this.#retries.get(poolKey)?.atMs ?? 0) ? targetOf(poolKey) : undefined
      if (target !== undefined) this.#opening.set(poolKey, this.#open(target, poolKey))
    }
  }

  /** A move closes many connections together. */
  provideSoon(): void {
    if (this.#isDue) return
    this.#isDue = true
    setImmediate(() => {
      this.#isDue = false
      this.provide()
    })
  }

  /** Resolves when the pool has opened the stand-ins that it can open now. */
  async provided(): Promise<void> {
    this.provide()
    const untilMs = performance.now() + providedMsMax
    while (this.#opening.size > 0 && performance.now() < untilMs)
      await Promise.race([...this.#opening.values(), delay(untilMs - performance.now(), undefined, { ref: false })])
  }

  async #open(target: Target, poolKey: PoolKey): Promise<void> {
    await this.#options.connections.prepare(target, poolKey, false)
    this.#opening.delete(poolKey)
    const [last, nowMs] = [this.#retries.get(poolKey), performance.now()]
    const isRepeated = last !== undefined && nowMs < last.atMs + retryMsMax
    const pauseMs = isRepeated ? Math.min(2 * last.pauseMs, retryMsMax) : retryMsMin
    this.#retries.set(poolKey, { pauseMs, atMs: nowMs + pauseMs })
    this.provide()
  }

  /** Must be called when a user has terminated a backend of the pool key. */
  async terminated(poolKey: PoolKey): Promise<void> {
    const { siblings } = this.#options
    const key = textOfKey(poolKey)
    // The call fails only if the endpoint is closing, which ends the clients too.
    const found = await siblings.call('all', 'hasBackend', key).catch(() => [true])
    if (!found.includes(true)) siblings.notify('all', 'endClients', key)
  }

  /** @param key the result of {@link textOfKey} */
  hasBackend(key: string): boolean {
    return [...new Set(this.#options.connections.poolKeys.values())].some((poolKey) => textOfKey(poolKey) === key)
  }

  /** A session that has a connection ends with that connection's error instead. */
  endClients(key: string): void {
    for (const session of this.#options.sessions())
      if (session.server === undefined && session.idle && textOfKey(session.poolKey) === key)
        session.kill(terminatedError())
  }
}
