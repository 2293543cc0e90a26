/**
 * COPY … FROM STDIN: streams the client's CopyData to the backend, with back-pressure. A COPY is never retried.
 *
 * @module
 */
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { copyFail, sync } from '../../../wire/pgwire/messages.ts'
import type { RoundTripResult, RoundTripOptions } from '../backend/channel.ts'
import { exchangeSingle } from './single-statement.ts'
import type { Core } from '../core/core.ts'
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
  terminate: typeByte('X'),
} as const

/** How long data is buffered at most, in ms. A slow stream of rows must reach the server, whose clock its defaults may read. */
const bufferMsMax = 1_000

/** Runs a COPY of the simple protocol. @param feed sends its data */
export async function runCopy(
  core: Core,
  query: Buffer,
  options: RoundTripOptions,
  feed: (watch: CopyWatch) => Promise<void>,
): Promise<RoundTripResult> {
  const watch = new CopyWatch(core)
  const answer = exchangeSingle(core, query, watch.options(options)).finally(() => watch.finish())
  const [result] = await Promise.all([answer, feed(watch)])
  return result
}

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
      if (await this.#start()) await this.#pump(early)
    } finally {
      core.bruteForce.onAbort = undefined
    }
  }

  /**
   * Moves the client's data into `frames` without sending it. Resolves to true if `bytes` have arrived. Otherwise the
   * data has ended or is slow, or the COPY has failed, and `relay` must follow.
   */
  async buffer(frames: ClientFrame[], bytes: number): Promise<boolean> {
    const core = this.#core
    let timer: NodeJS.Timeout | undefined
    let slow = false
    const giveUp = (): void => {
      slow = true
      this.#wake()
    }
    core.bruteForce.onAbort = () => this.#wake()
    try {
      if (!(await this.#start())) return false
      for (let buffered = 0; !(slow || this.#over || core.aborting || core.channel.lost || core.input.exhausted);) {
        if (buffered >= bytes) return true
        const next = core.input.peek(0)
        if (next !== undefined && next.type !== type.data) return false
        const frame = core.input.take()
        if (frame === undefined) await core.input.wait()
        else {
          frames.push(frame)
          buffered += frame.bytes.length
          timer ??= setTimeout(giveUp, bufferMsMax)
        }
      }
      return false
    } finally {
      clearTimeout(timer)
      core.bruteForce.onAbort = undefined
    }
  }

  /** Resolves to true when the COPY has started, or to false if it never will. */
  async #start(): Promise<boolean> {
    // Keep waiting after an abort: if the cancel came too early, the COPY still starts and the agent must end it.
    while (!this.#started && !this.#over && !this.#core.channel.lost) {
      await new Promise<void>((resolve) => {
        this.#changed = resolve
      })
    }
    return this.#started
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
    while (!core.channel.lost && !this.#over) {
      if (core.aborting) {
        core.channel.write(copyFail('the transaction was aborted'))
        return
      }
      const frame = early() ?? core.input.take()
      if (!frame) {
        if (core.input.exhausted) throw new ClientGone()
        await core.input.wait()
        continue
      }
      if (frame.type === type.terminate) throw new ClientGone()
      // Ignore these as PostgreSQL does: libpq sends Sync before it knows that the statement is a COPY.
      if (frame.type === type.flush || frame.type === type.sync) continue
      if (!core.channel.write(frame.bytes)) await new Promise<void>((resolve) => core.channel.drained(resolve))
      // Any other message ends the COPY: CopyDone, CopyFail, or a message that the server rejects.
      if (frame.type !== type.data) return
    }
  }
}
