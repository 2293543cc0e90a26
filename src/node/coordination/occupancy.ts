/**
 * Tracks whether a database has clients on this node. While it has none, a feature may defer work that only protects
 * clients, and do it before the next login completes (ADR 104).
 *
 * @module
 */
import { proxyRole } from '../../login/proxy-token.ts'
import { loginMsMax } from '../util/limits.ts'

/** A proxy's control connection uses no table of a user. */
const isClient = (user: string): boolean => user !== proxyRole

export class Occupancy {
  readonly #now: () => number
  readonly #preparations: (() => Promise<void>)[] = []
  #connections = 0
  /** The logins that have not become connections. Nothing reports a failed one, so they count until they have timed out. */
  #logins = 0
  #loginsEndMs = 0

  /** @param now returns monotonic time in ms */
  constructor(now: () => number) {
    this.#now = now
  }

  get isVacant(): boolean {
    return this.#connections === 0 && (this.#logins === 0 || this.#now() > this.#loginsEndMs)
  }

  /** Makes every login wait for `prepare`. The database is no longer vacant when it is called. */
  beforeLogin(prepare: () => Promise<void>): void {
    this.#preparations.push(prepare)
  }

  /** Resolves when a login may open its backend. */
  async login(user: string): Promise<void> {
    if (!isClient(user)) return
    this.#logins = this.#now() > this.#loginsEndMs ? 1 : this.#logins + 1
    this.#loginsEndMs = this.#now() + loginMsMax
    for (const prepare of this.#preparations) await prepare()
  }

  /** Turns a login into a connection. Returns the function to call when that has closed. */
  connect(user: string): () => void {
    if (!isClient(user)) return () => undefined
    this.#logins = Math.max(0, this.#logins - 1)
    this.#connections += 1
    return () => void (this.#connections -= 1)
  }
}
