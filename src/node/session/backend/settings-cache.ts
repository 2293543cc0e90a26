/**
 * Caches a session's settings until something may have changed them, so that transactions need not query them each
 * time.
 *
 * @module
 */
import type { RoundTripResult } from './channel.ts'

/**
 * The settings are queried only after this many transactions could have used them since the last possible change. The
 * query costs about a millisecond.
 */
const wantedMin = 4

export interface Settings {
  /** A fingerprint that is equal for all sessions with the same roles and settings. */
  readonly fingerprint: string
  /** The result of `allwrite.session_context()`. */
  readonly context: string
}

export class SettingsCache {
  /** The settings that the server reports with ParameterStatus. */
  readonly reported = new Map<string, string>()
  /** `session_replication_role` may be set (features/replica-role). */
  mayBeReplica = false
  /** The session has run `SET seed`: it needs its own backend's random number generator. */
  seeded = false
  readonly #catalogState: () => number
  readonly #ask: () => Promise<RoundTripResult>
  /** `none` if the settings rule out the fast capture call. Undefined if they are unknown. */
  #settings: Settings | 'none' | undefined
  /** The catalog state when the settings were queried. Schemas in a search_path can be created and dropped. */
  #asOf = -1
  #wanted = 0
  /**
   * The number of possible changes so far. A query result is discarded if this changed while the query was in flight.
   */
  #touches = 0

  /** @param ask calls `allwrite.known_settings()` */
  constructor(catalogState: () => number, ask: () => Promise<RoundTripResult>) {
    this.#catalogState = catalogState
    this.#ask = ask
  }

  /** Invalidates the cache, because code or a SET may change the session for one transaction or longer. */
  invalidate(): void {
    this.#touches += 1
    this.#settings = undefined
    this.#wanted = 0
  }

  get current(): Settings | undefined {
    if (this.#asOf !== this.#catalogState()) this.#settings = undefined
    return this.#settings === 'none' ? undefined : this.#settings
  }

  /** True if the settings are unknown and should be queried now. Each read counts as one use. */
  get due(): boolean {
    if (this.current !== undefined || this.#settings === 'none') return false
    this.#wanted += 1
    return this.#wanted > wantedMin
  }

  /** Queries the settings. Call it only outside a transaction, which an error would abort. @throws BackendLost */
  async refresh(): Promise<void> {
    this.#wanted = 0
    this.#asOf = this.#catalogState()
    const touches = this.#touches
    const { value, error } = await this.#ask()
    // After a cancel or statement_timeout, query again later.
    if (error !== undefined || touches !== this.#touches) return
    const at = value?.indexOf(' ') ?? -1
    this.#settings =
      typeof value === 'string' ? { fingerprint: value.slice(0, at), context: value.slice(at + 1) } : 'none'
  }
}
