/**
 * A session's table reservation, which the main thread keeps. A session releases it after every transaction, and that
 * costs a message only if something was reserved.
 *
 * @module
 */
import type { Remote } from '../../../threads/link.ts'
import type { ReservationTerms, ReservedScope, TableReservation } from '../../contract.ts'
import type { ReservationNumber, SessionService } from '../protocol.ts'

export class RemoteReservation implements TableReservation {
  /** True if tables may have been reserved since the last release. */
  isUsed = false
  readonly #service: Remote<SessionService>
  readonly #number: ReservationNumber

  constructor(service: Remote<SessionService>, number: ReservationNumber) {
    this.#service = service
    this.#number = number
  }

  acquire(tables: ReservedScope, terms: ReservationTerms): Promise<void> | undefined {
    this.isUsed = true
    const mustWait = this.#service.callSync('reserve', this.#number, tables, terms)
    return mustWait ? this.#service.call('whenReserved', this.#number) : undefined
  }

  waitForMigrations(): Promise<void> {
    return this.#service.call('waitForMigrations', this.#number)
  }

  get isExhausted(): boolean {
    return this.isUsed && this.#service.callSync('isExhausted', this.#number)
  }

  release(): void {
    if (this.isUsed) this.#service.notify('release', this.#number)
    this.isUsed = false
  }
}
