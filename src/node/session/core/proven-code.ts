/**
 * Keeps a session from relying on an outdated proof about functions, triggers or sequences (ADR 75).
 *
 * A proof holds for one version of the catalog, and only if no temporary object shadows a name. If either may have
 * changed while the transaction ran, its code counts as opaque after all, and the transaction gets all checks.
 *
 * @module
 */
import { tracesReport } from '../../../wire/pgwire/traces.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import { reportSequenceValues, type ReportingSession } from './pool-reports.ts'
import type { Transaction } from './state.ts'

/** The parts of a session's core that this module uses. */
interface ProvingSession extends ReportingSession {
  readonly work: Transaction
  reportSessionChange(change: 'incidental'): void
}

export class ProvenCode {
  readonly #core: ProvingSession
  /** True if opaque code or DDL may have created a temporary object that no statement has named. */
  mayBeShadowed = false
  /** True once the session has had use for a proof. Until then, it is not worth asking the server for temporary objects. */
  isUsed = false

  constructor(core: ProvingSession) {
    this.#core = core
  }

  /** Records that a statement which is not opaque is about to run. */
  record({ provenCode, mayDeclare, tag }: WriteStatement): void {
    const { work, options } = this.#core
    work.catalogState ??= options.catalogState()
    this.isUsed ||= provenCode === true || (tag === 'INSERT' && this.#core.pooled !== undefined)
    if (!provenCode) return
    this.#core.out.report(tracesReport(mayDeclare ? { catalogVersion: options.catalogState() } : { plans: true }))
    work.provenCode = true
    work.code = true
    if (this.mayBeShadowed) this.revoke()
    else this.recheck()
  }

  /** True if the catalog may have changed since the transaction's first write was classified. */
  get isOutdated(): boolean {
    const { work, options } = this.#core
    if (work.catalogState === undefined) return false
    return work.catalogState !== options.catalogState() || (options.nodeApi.schemaEpoch() & 1) === 1
  }

  /** Treats the transaction's proven code as opaque if the proof is outdated. */
  recheck(): void {
    if (this.#core.work.provenCode && this.isOutdated) this.revoke()
  }

  /** Treats everything that the transaction has run as opaque. */
  revoke(): void {
    const core = this.#core
    const { work } = core
    work.provenCode = false
    work.mayHaveUndecodedWrites = work.mayLock = work.sessionState = this.mayBeShadowed = true
    core.reportSessionChange('incidental')
    recordAllocation(core, undefined)
  }
}

/**
 * Records that the transaction may allocate sequence values, which a pool must keep for its session.
 * @param sequences their OIDs, or undefined if they are unknown
 */
export function recordAllocation(core: ProvingSession, sequences: readonly number[] | undefined): void {
  if (core.pooled === undefined || sequences?.length === 0) return
  const { work } = core
  work.allocates = true
  work.sequences = sequences && work.sequences && [...new Set([...work.sequences, ...sequences])]
  reportSequenceValues(core, '')
}
