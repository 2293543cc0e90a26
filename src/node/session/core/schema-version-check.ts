/**
 * The schema-version check: whether a transaction's statements were classified under the same schema that they ran
 * under. If not, the transaction gets the checks of opaque code before it is captured.
 *
 * The schema epoch is odd while the node reloads the catalog after a change. If statements would still be classified
 * the same way, as after most changes, the epoch then returns to its previous value (schema/schema-cache.ts). A
 * transaction that overlaps a reload is therefore checked after the reload.
 *
 * @module
 */
import { position } from '../../../core/ids.ts'
import type { NodeApi } from '../../contract.ts'
import type { Transaction } from './state.ts'

/**
 * The longest wait for a catalog reload, in ms. A reload takes about 10 ms, and a hundred times longer on a CPU-starved
 * machine.
 */
const settledMsMax = 2_000
/** The same for a commit, which may get a conflict after a timeout. A reload includes the run time of CREATE DATABASE. */
const commitMsMax = 60_000

export class SchemaVersionCheck {
  readonly #nodeApi: NodeApi
  /** The epoch under which the current request was classified. */
  #epoch = 0

  constructor(nodeApi: NodeApi) {
    this.#nodeApi = nodeApi
  }

  get reloading(): boolean {
    return (this.#nodeApi.schemaEpoch() & 1) === 1
  }

  /**
   * Waits for a catalog reload in progress, and for any that directly follow.
   */
  async settled(msMax = settledMsMax): Promise<void> {
    const nodeApi = this.#nodeApi
    if ((nodeApi.schemaEpoch() & 1) === 0) return
    const late = AbortSignal.timeout(msMax)
    // Read the position first: if the reload ends in between, no later position may ever come.
    for (let applied = nodeApi.applied(); this.reloading && !late.aborted; applied = nodeApi.applied())
      await nodeApi.whenApplied(position(applied + 1), late).catch(() => undefined)
  }

  /** Called before a request is classified. */
  begin(work: Transaction): void {
    this.#epoch = this.#nodeApi.schemaEpoch()
    this.#check(work, this.#epoch)
  }

  /** Called when a request has ended. */
  end(work: Transaction): void {
    const now = this.#nodeApi.schemaEpoch()
    if ((now | 1) !== (this.#epoch | 1)) work.schemaChanged = true
    else if (((now | this.#epoch) & 1) === 1) work.pendingSchemaEpoch ??= now & ~1
  }

  /** Implements `Submission.isSchemaStable`. Waits for a reload in progress, which precedes the transaction in the commit order. */
  confirm(work: Transaction): boolean | Promise<boolean> {
    if (!this.reloading) return !work.isMisclassified
    const applied = this.#nodeApi.applied()
    // Only DDL that committed before the capture matters, so a later reload may already have begun.
    const hasReloaded = (): boolean => !this.reloading || this.#nodeApi.applied() > applied
    return this.settled(commitMsMax).then(() => hasReloaded() && !work.isMisclassified)
  }

  /** Returns true if the schema is known to have been stable so far. */
  isStable(work: Transaction): boolean {
    const now = this.#nodeApi.schemaEpoch()
    this.#check(work, now)
    if (work.schemaChanged || work.pendingSchemaEpoch !== undefined) return false
    // A request that began during a reload is stable if the epoch has returned to its previous value.
    return now === (this.#epoch & ~1)
  }

  #check(work: Transaction, now: number): void {
    if (work.pendingSchemaEpoch === undefined || (now & 1) === 1) return
    work.schemaChanged ||= now !== work.pendingSchemaEpoch
    work.pendingSchemaEpoch = undefined
  }
}
