/**
 * A session's values of currval() and lastval(), which follow it from one connection to the next
 * (node/catalog/sql/session/sequence-values.sql).
 *
 * The agent reports that a statement may allocate values, and reports the values before it commits. If a transaction
 * ends in another way, the pool queries them. A value that the pool cannot determine is forgotten, so the session gets
 * 55000 on another connection and never an outdated value.
 *
 * @module
 */
import { quoteString } from '../../../core/quote.ts'

/** Values by key: a sequence's OID, or `last` for lastval(). The least recently changed value comes first. */
type Values = ReadonlyMap<string, string>

/** The result of `allwrite.sequence_values()`. A null value could not be read. */
type Report = Readonly<Record<string, string | null>>

/**
 * For each sequence that a replayed INSERT has used, by OID, maps its replayed values to those that have been restored. The map is
 * undefined if they are unknown, because a default has transformed them.
 */
export type RestoredSequences = ReadonlyMap<string, ReadonlyMap<string, string> | undefined>

const lastKey = 'last'
const none: Values = new Map()
/** The maximum number of values kept for a session. */
const valuesMax = 1_000

export class SequenceValues {
  /** The values at the start of the open transaction, which a replay needs. */
  #before = none
  #current = none
  /** True if the transaction may have allocated values since the last report. */
  unreported = false

  /** True if the open transaction may have changed the values on its connection. */
  get changed(): boolean {
    return this.unreported || this.#current !== this.#before
  }

  /** The value for the setting `allwrite.sequence_values`. */
  get setting(): string {
    return this.#current.size === 0 ? '' : JSON.stringify(Object.fromEntries(this.#current))
  }

  /** The query for a report. It names the known sequences, because the server may no longer know which ones were used. */
  get query(): string {
    const known = [...this.#current.keys()].filter((key) => key !== lastKey)
    return `SELECT allwrite.sequence_values(${quoteString(`{${known.join(',')}}`)})`
  }

  /** @param report the result of `allwrite.sequence_values()`, or an empty string if a statement may allocate values */
  record(report: string): void {
    this.unreported = report === ''
    if (report !== '') this.#merge(JSON.parse(report) as Report)
  }

  /** Records a report that follows a replayed INSERT whose rows have got their original IDs (replay/restore-rows.ts). */
  recordRestored(report: string, restored: RestoredSequences): void {
    const replayed = JSON.parse(report) as Report
    const values = { ...replayed }
    for (const [sequence, originals] of restored) {
      const value = replayed[sequence] ?? null
      values[sequence] = value === null || originals === undefined ? null : (originals.get(value) ?? value)
    }
    // lastval() is the value of one of the INSERT's sequences. If several have that value, they must agree on its replacement.
    const sources = [...restored.keys()].filter((sequence) => replayed[sequence] === replayed[lastKey])
    const [last = null, ...others] = new Set(sources.map((sequence) => values[sequence]))
    this.#merge({ ...values, [lastKey]: others.length === 0 ? last : null })
  }

  #merge(report: Report): void {
    const values = new Map(this.#current)
    for (const [key, value] of Object.entries(report)) {
      values.delete(key)
      if (value !== null) values.set(key, value)
    }
    for (const key of values.keys()) if (values.size > valuesMax) values.delete(key)
    this.#current = values
  }

  forget(): void {
    this.#current = none
    this.unreported = false
  }

  /** Returns to the values at the start of the transaction, before a replay. */
  rewind(): void {
    this.#current = this.#before
    this.unreported = false
  }

  endTransaction(): void {
    if (this.unreported) this.forget()
    this.#before = this.#current
  }
}
