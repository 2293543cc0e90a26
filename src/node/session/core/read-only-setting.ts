/**
 * Tracks the client's requested `default_transaction_read_only`. Outside transactions, the backend has the read-only guard
 * instead (RULES 4, 16, ADR 99).
 *
 * - For SET and RESET, this class follows PostgreSQL's rules: a rollback undoes them, and SET LOCAL ends with the transaction.
 * - Before a statement that may use the setting in another way, SET LOCAL gives the backend the client's value. That is safe
 *   because the setting affects only new transactions. The backend then reports any change.
 * - After the transaction, the setting's source shows whether such a change has lasted. The guard's source is `client`.
 *
 * @module
 */
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import { guardName } from '../../statement/settings/read-only-guard.ts'

const sourceSql = `SELECT source AS allwrite_source FROM pg_catalog.pg_show_all_settings()
  WHERE name OPERATOR(pg_catalog.=) '${guardName}'`

export const restoreGuardSql = `RESET ${guardName}`

export class RequestedReadOnly {
  readonly #initial: boolean
  /** The value as of the last commit. */
  #session: boolean
  /** The value set in the open transaction. It becomes the session's value at commit. */
  #pending: boolean | undefined
  #local: boolean | undefined
  #reported: boolean
  readonly #fixed: boolean
  /** True if code may have changed the session's value. */
  #isUncertain = false
  /** The value that the backend has last reported. */
  onBackend = true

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

  /** True if an error would change the value. */
  get isChanged(): boolean {
    return (this.#local ?? this.#pending) !== undefined
  }

  /** The statement that gives the backend the client's value, unless it has that value. */
  get exposingSql(): string | undefined {
    // If SET LOCAL follows a RESET, the commit leaves the guard with the source `session` (guc.c, AtEOXact_GUC).
    const mayFollowReset = this.#pending !== undefined || this.#isUncertain
    const scope = mayFollowReset && this.#local === undefined ? 'SESSION' : 'LOCAL'
    return this.onBackend === this.value ? undefined : `SET ${scope} ${guardName} = ${this.text}`
  }

  /** Adopts the backend's value after code has run with the client's. */
  observe(): void {
    // A RESET from on is not reported, because the guard is on too.
    this.#isUncertain ||= this.onBackend !== this.value || (this.value && !this.#initial)
    if (this.onBackend !== this.value) this.set(this.onBackend, true)
  }

  /** Records that code is about to run under the guard, so that a change to on is not reported. */
  mayChange(): void {
    this.#isUncertain = true
  }

  /** True if {@link settle} must run before the next statement outside a transaction. */
  get isUnsettled(): boolean {
    return this.#isUncertain || !this.onBackend
  }

  /** Adopts the value that the last transaction has left, and restores the guard. Returns true if the value has changed. */
  async settle(query: (sql: string) => Promise<unknown>): Promise<boolean> {
    const before = this.#session
    const isOn = this.onBackend && ((await query(sourceSql)) === 'session' || (before && this.#initial))
    this.#session = isOn || this.#fixed
    this.#isUncertain = false
    if (!this.onBackend) await query(restoreGuardSql)
    this.onBackend = true
    return this.#session !== before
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
    // The client's own SET LOCAL may have followed its RESET, so restore the guard's source.
    if (committed && this.#pending === false && this.#local !== undefined && !this.#isUncertain) this.onBackend = false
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
