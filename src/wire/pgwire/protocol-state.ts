/**
 * The state of one connection's protocol, as its sender sees it (PostgreSQL manual, "Message Flow"). Pure: its events are the
 * messages that are sent and received, and its output is the outcome of each sent message.
 *
 * Invariants
 * 1. Every message that expects a response gets exactly one outcome, unless the connection is lost first.
 * 2. Responses arrive in the order of their messages. Any other response is a protocol violation.
 * 3. After an error in a batch, no message before the next Sync has a response.
 *
 * @module
 */
import { AllwriteError, assert } from '../../core/errors.ts'
import { backendType } from './frames.ts'
import { Status } from './messages.ts'

/** `call` is a FunctionCall, and `copyEnd` is CopyDone or CopyFail. */
export type MessageKind =
  | 'parse'
  | 'bind'
  | 'describe'
  | 'close'
  | 'execute'
  | 'sync'
  | 'query'
  | 'call'
  | 'flush'
  | 'copyData'
  | 'copyEnd'

/** A message that ends with ReadyForQuery is `answered` even if its response has an error. */
export type Outcome = 'answered' | 'failed' | 'skipped'

/**
 * - `ready`: the last message has ended a request.
 * - `batch`: a batch lacks its Sync.
 * - `skipping`: that batch has failed.
 * - `copying`: the server expects CopyData.
 */
export type Phase = 'ready' | 'batch' | 'skipping' | 'copying'

export const endsWithReady = (kind: MessageKind): boolean => kind === 'sync' || kind === 'query' || kind === 'call'

/** The kind of message whose response ends with a backend message, by that message's type. */
const completedBy = new Map<number, MessageKind>([
  [backendType.parseComplete, 'parse'],
  [backendType.bindComplete, 'bind'],
  [backendType.closeComplete, 'close'],
  [backendType.complete, 'execute'],
  [backendType.empty, 'execute'],
  [backendType.suspended, 'execute'],
  [backendType.description, 'describe'],
  [backendType.noData, 'describe'],
])

const unexpected = (type: number, kind: MessageKind | undefined): AllwriteError =>
  new AllwriteError('protocol', `unexpected message "${String.fromCharCode(type)}" in response to ${kind ?? 'nothing'}`)

export class ProtocolState<Message extends { readonly kind: MessageKind }> {
  readonly #settle: (message: Message, outcome: Outcome) => void
  /** The messages from `#head` on wait for their responses. */
  #queue: Message[] = []
  #head = 0
  #phase: Phase = 'ready'
  #status: number = Status.idle

  /** @param settle receives each outcome, after the state has changed */
  constructor(settle: (message: Message, outcome: Outcome) => void) {
    this.#settle = settle
  }

  get phase(): Phase {
    return this.#phase
  }

  /** The transaction status of the last ReadyForQuery. */
  get status(): number {
    return this.#status
  }

  /** The message to which the next response belongs. */
  get current(): Message | undefined {
    return this.#queue[this.#head]
  }

  /** The last of the messages that wait for their responses. */
  get last(): Message | undefined {
    return this.#queue.at(-1)
  }

  get outstanding(): readonly Message[] {
    return this.#queue.slice(this.#head)
  }

  send(message: Message): void {
    const { kind } = message
    if (kind === 'flush' || kind === 'copyData') return
    if (kind === 'copyEnd') return this.#endCopy()
    // A COPY ignores Sync. Any other message makes it fail.
    const isIgnored = this.#phase === (kind === 'sync' ? 'copying' : 'skipping')
    if (isIgnored) return this.#settle(message, 'skipped')
    this.#queue.push(message)
    this.#phase = endsWithReady(kind) ? 'ready' : 'batch'
  }

  /**
   * Takes any backend message except the asynchronous ones: notices, notifications and parameters.
   * @param status that of a ReadyForQuery
   * @throws AllwriteError protocol if no outstanding message can have this response
   */
  receive(type: number, status = 0): void {
    const kind = this.current?.kind
    if (kind === undefined) throw unexpected(type, kind)
    if (type === backendType.row) return
    if (type === backendType.error) return this.#fail(kind)
    if (type === backendType.copyIn) return this.#beginCopy(kind)
    if (type === backendType.ready) {
      if (!endsWithReady(kind)) throw unexpected(type, kind)
      this.#status = status
      return this.#shift('answered')
    }
    const completed = completedBy.get(type)
    if (completed === 'execute') this.#endCopy()
    if (completed === kind) this.#shift('answered')
    else if (completed !== undefined && kind !== 'query') throw unexpected(type, kind)
  }

  #shift(outcome: Outcome): void {
    const message = this.#queue[this.#head++]
    assert(message, 'only an outstanding message has an outcome')
    if (this.#head === this.#queue.length) {
      this.#queue = []
      this.#head = 0
    }
    this.#settle(message, outcome)
  }

  #fail(kind: MessageKind): void {
    this.#endCopy()
    if (endsWithReady(kind)) return
    const sync = this.outstanding.findIndex((message) => message.kind === 'sync')
    if (sync < 0) this.#phase = 'skipping'
    const count = sync < 0 ? this.#queue.length - this.#head : sync
    for (let at = 0; at < count; at++) this.#shift(at === 0 ? 'failed' : 'skipped')
  }

  /** The COPY reads the messages that were sent after its Execute. Drivers send a Sync there. */
  #beginCopy(kind: MessageKind): void {
    this.#phase = 'copying'
    if (kind === 'execute') for (const message of this.#queue.splice(this.#head + 1)) this.#settle(message, 'skipped')
  }

  #endCopy(): void {
    if (this.#phase === 'copying') this.#phase = this.current?.kind === 'execute' ? 'batch' : 'ready'
  }
}
