/**
 * A pool of forwarding connections to one node, for sessions with the same role and settings.
 *
 * @module
 */
import type { ScramKeys } from '../../../wire/pgwire/scram.ts'
import type { ForwardingConnection } from './forwarding-connection.ts'

/**
 * The maximum number of connections in a pool, and thus of concurrently forwarded statements. Further statements wait.
 */
const openMax = 16

interface Waiter {
  readonly keys: ScramKeys
  readonly give: (connection: ForwardingConnection | undefined) => void
}

export class ForwardingPool {
  readonly #open: (keys: ScramKeys) => Promise<ForwardingConnection | undefined>
  readonly #onClosed: (connection: ForwardingConnection) => void
  readonly #visitors = new Set<ForwardingConnection>()
  readonly #free: ForwardingConnection[] = []
  #waiting: Waiter[] = []
  #opening = false
  usedMs = 0

  /** @param open resolves with undefined, or rejects, if no connection can be opened */
  constructor(
    open: (keys: ScramKeys) => Promise<ForwardingConnection | undefined>,
    onClosed: (connection: ForwardingConnection) => void,
  ) {
    this.#open = open
    this.#onClosed = onClosed
  }

  /**
   * Borrows a connection, which the caller must return with `release`. Resolves with undefined if none is available in
   * time.
   */
  acquire(keys: ScramKeys, withinMs: number): Promise<ForwardingConnection | undefined> {
    for (let connection = this.#free.pop(); connection; connection = this.#free.pop()) {
      if (!connection.closed) return Promise.resolve(connection)
      this.#forget(connection)
    }
    return new Promise((resolve) => {
      const waiter: Waiter = {
        keys,
        give: (connection) => {
          clearTimeout(timer)
          resolve(connection)
        },
      }
      const timer = setTimeout(() => {
        this.#waiting = this.#waiting.filter((other) => other !== waiter)
        resolve(undefined)
      }, withinMs)
      this.#waiting.push(waiter)
      void this.#grow()
    })
  }

  release(connection: ForwardingConnection): void {
    if (connection.closed) {
      this.#forget(connection)
      void this.#grow()
      return
    }
    const next = this.#waiting.shift()
    if (next) next.give(connection)
    else this.#free.push(connection)
  }

  /** Closes the idle connections and gives every waiter undefined. Running statements finish normally. */
  drain(): void {
    for (const connection of this.#free.splice(0)) {
      connection.close()
      this.#forget(connection)
    }
    for (const { give } of this.#waiting.splice(0)) give(undefined)
  }

  get idle(): boolean {
    return !this.#opening && this.#free.length === this.#visitors.size
  }

  async #grow(): Promise<void> {
    const [first] = this.#waiting
    if (this.#opening || first === undefined || this.#visitors.size >= openMax) return
    this.#opening = true
    const connection = await this.#open(first.keys).catch(() => undefined)
    this.#opening = false
    if (connection === undefined) {
      if (this.#visitors.size === 0) this.drain()
      return
    }
    this.#visitors.add(connection)
    connection.onBlockingDatabaseCommand = () => this.drain()
    this.release(connection)
    void this.#grow()
  }

  #forget(connection: ForwardingConnection): void {
    if (this.#visitors.delete(connection)) this.#onClosed(connection)
  }
}
