/**
 * Tracks whether a session may have temporary objects, which shadow other objects of the same name. If it does, its
 * statements are classified conservatively for the rest of the session. Many statements only might create one (CREATE
 * VIEW, DO, CALL), so the agent asks the server.
 *
 * @module
 */
import { hiddenRoundTrip } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'

export class TemporaryObjects {
  readonly #core: Core
  /** True if the session has a temporary schema. It keeps that schema until it ends. */
  #known = false

  constructor(core: Core) {
    this.#core = core
  }

  /** True if it is unknown whether the session has temporary objects, and the server can be queried now. */
  get due(): boolean {
    const { temporaryObjects, provenCode, state } = this.#core
    if (state !== 'idle') return false
    return !this.#known && (temporaryObjects || (provenCode.mayBeShadowed && provenCode.isUsed))
  }

  /** @throws BackendLost */
  async refresh(): Promise<void> {
    const core = this.#core
    const { value } = await core.raw(core.callMessage('pg_my_temp_schema', []), hiddenRoundTrip)
    // If a cancel prevented the result, query again later.
    if (value === '0') core.temporaryObjects = core.provenCode.mayBeShadowed = false
    else this.#known = typeof value === 'string'
  }
}
