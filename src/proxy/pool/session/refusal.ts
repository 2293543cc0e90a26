/**
 * Protects a client whose BEGIN the pool has failed, after a cancel, a timeout or an overload. On PostgreSQL, BEGIN does not wait, so
 * drivers send the next statement without waiting for its result. That statement would commit on its own.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { errorFrame } from '../errors.ts'
import { commandsOf, mayBeginBlock, startsWithBegin } from '../statements/parse-tree.ts'
import { SqlResolver } from '../statements/sql-resolver.ts'
import { SessionEnd } from '../context.ts'
import { frontend } from '../messages/frames.ts'
import type { SessionState } from '../state/state.ts'

/** The pool's error for a request outside a transaction. */
export class Refusal {
  readonly #error: AllwriteError
  #hasBegin = false
  readonly #resolver = new SqlResolver()

  constructor(error: AllwriteError) {
    this.#error = error
  }

  /** Records messages of the refused request. */
  add(frames: readonly ClientFrame[], state: SessionState): this {
    this.#hasBegin ||= frames.some((frame) => mayBeginBlock(this.#sqlRunBy(frame, state) ?? ''))
    return this
  }

  /** Returns an empty string if the message runs nothing, and undefined if its code is unknown. */
  #sqlRunBy(item: ClientFrame, state: SessionState): string | undefined {
    for (const frame of singleFramesOf(item)) {
      const sql = this.#resolver.next(frame, state.statements)
      if (frame.type === frontend.query || frame.type === frontend.execute || frame.type === frontend.call) return sql
    }
    return ''
  }

  /**
   * Checks a later message. Returns true once it shows that the client does not rely on a transaction block.
   * @throws SessionEnd if its statement may be meant for that block
   */
  isSettledBy(frame: ClientFrame, state: SessionState): boolean {
    if (!this.#hasBegin) return true
    const sql = this.#sqlRunBy(frame, state)
    if (sql === '') return false
    if (sql !== undefined && (commandsOf(sql)[0] === 'rollback' || startsWithBegin(sql))) return true
    const { code, sqlState, message } = this.#error
    const error = new AllwriteError(code, 'terminating connection because its transaction could not begin', {
      sqlState,
      detail: `BEGIN has failed (${message}), so this statement would have committed on its own. It has not run.`,
      hint: 'Reconnect, and retry the transaction.',
    })
    throw new SessionEnd(errorFrame(error, 'FATAL'))
  }
}
