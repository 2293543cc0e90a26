/**
 * COPY … FROM STDIN: streams the client's CopyData to the backend, with back-pressure. A COPY is never retried.
 *
 * @module
 */
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { copyFail, sync } from '../../../wire/pgwire/messages.ts'
import type { RoundTripResult, RoundTripOptions } from '../backend/channel.ts'
import type { Core } from '../core.ts'
import type { ClientFrame } from '../../../login/client-input.ts'

/** The client disconnected or sent Terminate in the middle of a request. */
export class ClientGone extends Error {
  constructor() {
    super('the client disconnected')
    this.name = 'ClientGone'
  }
}

const type = {
  data: typeByte('d'),
  done: typeByte('c'),
  fail: typeByte('f'),
  flush: typeByte('H'),
  sync: typeByte('S'),
  bye: typeByte('X'),
} as const

/** Watches one round trip for a COPY that it may start. */
export class CopyWatch {
  readonly #core: Core
  #started = false
  #over = false
  #changed: (() => void) | undefined

  constructor(core: Core) {
    this.#core = core
  }

  /** Returns the round trip's options with the COPY callbacks added. */
  options(options: RoundTripOptions): RoundTripOptions {
    return {
      ...options,
      copyIn: () => {
        this.#started = true
        this.#wake()
      },
      failed: () => this.finish(),
    }
  }

  /** Called when the round trip has completed or failed. The backend reads no more CopyData. */
  finish(): void {
    this.#over = true
    this.#wake()
  }

  #wake(): void {
    this.#changed?.()
    this.#core.input.wake()
  }

  /**
   * Relays the client's data. Resolves when the client's side of the COPY has ended, or if no COPY started.
   * @param early returns frames that were already read from the client
   * @throws ClientGone
   */
  async relay(early: () => ClientFrame | undefined = () => undefined): Promise<void> {
    const core = this.#core
    core.bruteForce.onAbort = () => this.#wake()
    try {
      // Keep waiting after an abort: if the cancel came too early, the COPY still starts and the agent must end it.
      while (!this.#started && !this.#over && !core.channel.lost) {
        await new Promise<void>((resolve) => {
          this.#changed = resolve
        })
      }
      if (this.#started) await this.#pump(early)
    } finally {
      core.bruteForce.onAbort = undefined
    }
  }

  /** Runs a COPY in the extended protocol, and sends Sync after all data. @param early as in relay */
  async during(exchange: Promise<RoundTripResult>, early: () => ClientFrame | undefined): Promise<RoundTripResult> {
    const answer = exchange.finally(() => this.finish())
    const relayed = this.relay(early).finally(() => {
      this.#core.channel.write(sync)
    })
    const [result] = await Promise.all([answer, relayed])
    return result
  }

  async #pump(early: () => ClientFrame | undefined): Promise<void> {
    const core = this.#core
    // A partly sent frame must be completed, even if the backend no longer wants it.
    let inside = false
    for (;;) {
      if (core.channel.lost) return
      if (!inside && this.#over) return
      if (!inside && core.aborting) {
        core.channel.write(copyFail('the transaction was aborted'))
        return
      }
      const frame = early() ?? core.input.take()
      if (!frame) {
        if (core.input.exhausted) throw new ClientGone()
        await core.input.wait()
        continue
      }
      if (frame.type === type.bye) throw new ClientGone()
      // Ignore these as PostgreSQL does: libpq sends Sync before it knows that the statement is a COPY.
      if (frame.type === type.flush || frame.type === type.sync) continue
      inside = !frame.complete
      if (!core.channel.write(frame.bytes)) await new Promise<void>((resolve) => core.channel.drained(resolve))
      // Any other message ends the COPY: CopyDone, CopyFail, or a message that the server rejects.
      if (frame.type !== type.data) return
    }
  }
}
