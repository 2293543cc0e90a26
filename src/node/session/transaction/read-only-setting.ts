/**
 * Emulates the client's requested `default_transaction_read_only`. On the backend the setting is always on (RULES 4,
 * 16). The emulation follows PostgreSQL's rules: ROLLBACK and ROLLBACK TO undo SET, and SET LOCAL ends with the transaction.
 *
 * @module
 */
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import { guardName } from '../../statement/settings/read-only-guard.ts'

export class RequestedReadOnly {
  readonly #initial: boolean
  /** The value as of the last commit. */
  #session: boolean
  /** The value set in the open transaction. It becomes the session's value at commit. */
  #pending: boolean | undefined
  #local: boolean | undefined
  #reported: boolean
  readonly #fixed: boolean

  /** @param fixed true if the session stays read-only whatever it sets. `initial` must then be true */
  constructor(initial: boolean, fixed = false) {
    this.#fixed = fixed
    this.#initial = initial
    this.#session = initial
    this.#reported = initial
  }

  get value(): boolean {
    return this.#local ?? this.#pending ?? this.#session
  }

  /** As SHOW prints it. */
  get text(): string {
    return this.value ? 'on' : 'off'
  }

  /** @param value undefined: RESET */
  set(value: boolean | undefined, local: boolean): void {
    if (this.#fixed) return
    const wanted = value ?? this.#initial
    this.#local = local ? wanted : undefined
    if (!local) this.#pending = wanted
  }

  /** Returns a function that undoes all later changes in the open transaction. */
  savepoint(): () => void {
    const pending = this.#pending
    const local = this.#local
    return () => {
      this.#pending = pending
      this.#local = local
    }
  }

  ended(committed: boolean): void {
    if (committed && this.#pending !== undefined) this.#session = this.#pending
    this.#pending = undefined
    this.#local = undefined
  }

  /** Returns the ParameterStatus to send before ReadyForQuery, if the value differs from the one last reported. */
  report(): Buffer | undefined {
    if (this.#reported === this.value) return undefined
    this.#reported = this.value
    return parameterStatus(guardName, this.text)
  }
}
