/**
 * Passes a backend's upcalls (coordination/upcall.ts) to their handlers in the main thread. A session that makes none
 * sends no message until it closes.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { Remote } from '../../../threads/link.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { upcallSqlState } from '../../catalog/sql/builtins.ts'
import type { UpcallRelay } from '../../session/core/session-options.ts'
import type { SessionService } from '../protocol.ts'

type State = ReturnType<SessionService['upcallState']>

export class RemoteUpcalls implements UpcallRelay {
  /** The number of the upcall for whose response the backend may be waiting. */
  current: number | undefined
  readonly #service: Remote<SessionService>
  #count = 0
  #hasAskedInTransaction = false
  /** Undefined if an upcall may have changed it. */
  #state: State | undefined = { readsFrom: undefined, hasConditions: false }

  constructor(service: Remote<SessionService>) {
    this.#service = service
  }

  handleNotice(notice: ErrorFields): boolean {
    if (notice.sqlState !== upcallSqlState) return false
    const running = this.current
    this.current = ++this.#count
    const isOurs = this.#service.callSync('handleNotice', notice, this.current)
    if (isOurs) this.#hasAskedInTransaction = true
    else this.current = running
    return isOurs
  }

  idle(): void {
    // A session with conditions may hold advisory locks, which any statement can release.
    if (this.current === undefined && this.#state?.hasConditions === false) return
    this.#service.notify('backendIdle')
    if (this.current !== undefined) this.#state = undefined
    this.current = undefined
  }

  transactionEnded(): void {
    if (!this.#hasAskedInTransaction) return
    this.#hasAskedInTransaction = false
    this.#state = undefined
    this.#service.notify('transactionEnded')
  }

  closed(): void {
    this.current = undefined
    this.#service.notify('backendClosed')
  }

  get readsFrom(): Position | undefined {
    return this.#readState().readsFrom
  }

  get hasConditions(): boolean {
    return this.#readState().hasConditions
  }

  #readState(): State {
    if (this.current !== undefined) this.#state = undefined
    return (this.#state ??= this.#service.callSync('upcallState'))
  }
}
