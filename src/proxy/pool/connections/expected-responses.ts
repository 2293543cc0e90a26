/**
 * The responses that a server connection owes, in the order of their messages. Pure.
 *
 * @module
 */
import { backendType } from '../../../wire/pgwire/frames.ts'
import {
  endsWithReady,
  framesOf,
  responseKindCompletedBy,
  type Description,
  type InternalResponse,
  type ResponseKind,
} from './responses.ts'

/** A message is `skipped` if an earlier one of its batch has failed. */
export type Outcome = 'answered' | 'failed' | 'skipped'

/** After an error, the calls come in reverse order, so that each can undo what its message was expected to do. */
export type Done = (outcome: Outcome, description?: Description) => void

export interface Expected {
  readonly kind: ResponseKind
  readonly hidden: InternalResponse | undefined
  /** True for a hidden message in the borrower's batch. An error in its place is that batch's only error. */
  readonly showsError?: boolean
  /** True if an unknown number of ReadyForQuery messages, which are not for the borrower, precede the response. */
  readonly followsReady?: boolean
  readonly done: Done | undefined
}

const isShownReady = ({ kind, hidden }: Expected): boolean => !hidden && endsWithReady(kind)

export class ExpectedResponses {
  #queue: Expected[] = []
  #head = 0
  /** True after an error, while messages are skipped until the next Sync. */
  skipping = false
  /** The number of ReadyForQuery messages that the borrower is waiting for. */
  readyDue = 0

  get current(): Expected | undefined {
    return this.#queue[this.#head]
  }

  /** The outstanding responses, beginning with the current one. */
  get outstanding(): readonly Expected[] {
    return this.#queue.slice(this.#head)
  }

  add(expected: Expected): void {
    if (expected.kind === 'sync') this.skipping = false
    if (this.skipping) return expected.done?.('skipped')
    this.#queue.push(expected)
    if (isShownReady(expected)) this.readyDue++
  }

  /** Removes the current response. */
  shift(): void {
    const { current } = this
    if (current && isShownReady(current)) this.readyDue--
    if (++this.#head < this.#queue.length) return
    this.#queue = []
    this.#head = 0
  }

  /** Handles an error in an extended-protocol batch. The server does not respond to the messages before the next Sync. */
  skipToSync(): void {
    const ended: Expected[] = []
    for (let next = this.current; next && next.kind !== 'sync'; next = this.current) {
      ended.push(next)
      this.shift()
    }
    this.skipping = this.current === undefined
    for (let at = ended.length - 1; at >= 0; at--) ended[at]?.done?.(at === 0 ? 'failed' : 'skipped')
  }

  /**
   * Stops expecting a response to a Sync that was sent before a COPY started, because the COPY ignores it. Returns false
   * if there was none.
   */
  dropSync(): boolean {
    this.readyDue = 0
    return this.#queue.splice(this.#head + 1).length > 0
  }

  /** Removes all responses, and ends the waits for hidden ones. */
  abandon(): void {
    const { outstanding } = this
    this.#queue = []
    this.#head = 0
    for (const { hidden, done } of outstanding) if (hidden) done?.('skipped')
  }

  /** Given the outstanding responses of the borrower's request, returns those that are for the borrower. */
  shownPartOf(responses: Buffer): Buffer {
    const due = this.outstanding.filter(({ kind, hidden }) => !hidden || !endsWithReady(kind))
    if (!due.some(({ hidden }) => hidden)) return responses
    const shown: Buffer[] = []
    let at = 0
    for (const { type, start, end } of framesOf(responses)) {
      if (!due[at]?.hidden || type === backendType.parameter) shown.push(responses.subarray(start, end))
      if (responseKindCompletedBy.get(type) === due[at]?.kind) at++
    }
    return Buffer.concat(shown)
  }
}
