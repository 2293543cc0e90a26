/**
 * The state of one request's protocol as its client sees it, whichever connections have run it. Pure.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { endsWithReady, ProtocolState } from '../../../wire/pgwire/protocol-state.ts'
import { kindsOf } from './frames.ts'

const ignore = (): undefined => undefined

export class ClientView {
  readonly #protocol = new ProtocolState(ignore)
  /** True if the client has received an error. It cannot handle a second one. */
  hasError = false
  /** True if the client has received a row or a command tag. */
  hasResult = false
  hasRows = false

  /** True if the client sends nothing but COPY data until it has a ReadyForQuery. Otherwise it still owes a Sync. */
  get awaitsReady(): boolean {
    const { last } = this.#protocol
    return last !== undefined && endsWithReady(last.kind)
  }

  /** True if every message so far has succeeded, as after a Flush. Drivers would ignore an error that arrives now. */
  get isAnswered(): boolean {
    return this.#protocol.current === undefined && !this.hasError
  }

  sent(frame: ClientFrame): this {
    for (const kind of kindsOf(frame)) this.#protocol.send({ kind })
    return this
  }

  /** Records a response other than ReadyForQuery. @throws AllwriteError protocol */
  received(type: number): void {
    this.hasError ||= type === backendType.error
    this.hasRows ||= type === backendType.row
    this.hasResult ||= this.hasRows || type === backendType.complete
    this.#protocol.receive(type)
  }
}
