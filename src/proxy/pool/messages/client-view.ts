/**
 * The state of one request's protocol as its client sees it, whichever connections have run it. Pure.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { endsWithReady, ProtocolState, type MessageKind } from '../../../wire/pgwire/protocol-state.ts'
import { kindsOf, replacesUnnamed } from './frames.ts'

const ignore = (): undefined => undefined

export class ClientView {
  readonly #protocol = new ProtocolState<{ readonly kind: MessageKind; readonly replacesUnnamed: boolean }>(ignore)
  /** True if the client has received an error. It cannot handle a second one. */
  hasError = false
  /** True if the client has received a row or a command tag. */
  hasResult = false
  hasRows = false
  /** The number of statements whose results are complete. */
  completed = 0
  /** True if the error has answered a message that runs no statement. */
  hasFailedBetweenStatements = false

  /** True if the client sends nothing but COPY data until it has a ReadyForQuery. Otherwise it still owes a Sync. */
  get awaitsReady(): boolean {
    const { last } = this.#protocol
    return last !== undefined && endsWithReady(last.kind)
  }

  /** True if every message so far has succeeded, as after a Flush. Drivers would ignore an error that arrives now. */
  get isAnswered(): boolean {
    return this.#protocol.current === undefined && !this.hasError
  }

  /** True if the next response belongs to a message that destroys the unnamed statement. */
  get isReplacingUnnamed(): boolean {
    return this.#protocol.current?.replacesUnnamed === true
  }

  /** The messages that wait for their responses. */
  get outstanding(): MessageKind[] {
    return this.#protocol.outstanding.map(({ kind }) => kind)
  }

  sent(frame: ClientFrame): this {
    for (const kind of kindsOf(frame)) this.#protocol.send({ kind, replacesUnnamed: replacesUnnamed(frame) })
    return this
  }

  /** Records a response other than ReadyForQuery. @throws AllwriteError protocol */
  received(type: number): void {
    if (type === backendType.error) {
      const kind = this.#protocol.current?.kind
      this.hasError = true
      this.hasFailedBetweenStatements = kind !== 'execute' && kind !== 'query'
    } else if (type === backendType.complete || type === backendType.empty || type === backendType.suspended)
      this.completed++
    this.hasRows ||= type === backendType.row
    this.hasResult ||= this.hasRows || type === backendType.complete
    this.#protocol.receive(type)
  }
}
