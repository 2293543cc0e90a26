/**
 * Collects the sequence values that the lost transactions of one database may have used, so that the script can advance the sequences.
 *
 * The lost leases cover every use of `nextval()`. A lease from before the failover stays reserved unless its sequence has been reset
 * since, so the integers in the rows count too.
 *
 * @module
 */
import { quoteLiteral } from '../../core/quote.ts'
import type { ConditionalWrite } from '../../node/order/row-tracker.ts'
import type { Lease } from './read.ts'

/** The lowest and highest integer that was written to each column of a table. Any of the columns may have a sequence. */
type IntegerRanges = Map<string, readonly [bigint, bigint]>

function widen(ranges: IntegerRanges, { wanted }: ConditionalWrite): void {
  for (const [name, text] of Object.entries(wanted)) {
    if (text === null || !/^-?\d{1,19}$/.test(text)) continue
    const value = BigInt(text)
    const [low, high] = ranges.get(name) ?? [value, value]
    ranges.set(name, [value < low ? value : low, value > high ? value : high])
  }
}

export class UsedSequenceValues {
  /** The furthest leased value of each sequence. */
  readonly #leased = new Map<string, bigint>()
  /** By the SQL literals of the table's schema and name. */
  readonly #written = new Map<string, IntegerRanges>()

  addLease({ sequence, increment, last }: Lease): void {
    // The cluster's own counters have no relation that the script could advance.
    if (sequence.startsWith('allwrite.')) return
    if ((last - (this.#leased.get(sequence) ?? last)) * increment >= 0n) this.#leased.set(sequence, last)
  }

  addRow(row: ConditionalWrite): void {
    const table = `${quoteLiteral(row.schema)}, ${quoteLiteral(row.table)}`
    const ranges: IntegerRanges = this.#written.get(table) ?? new Map()
    widen(ranges, row)
    if (ranges.size > 0) this.#written.set(table, ranges)
  }

  /** Returns the function calls that advance the sequences. */
  *calls(): Generator<string> {
    for (const [sequence, last] of this.#leased) yield `allwrite.advance_sequence(${quoteLiteral(sequence)}, ${last})`
    for (const [table, ranges] of this.#written) {
      const json = JSON.stringify(Object.fromEntries([...ranges].map(([name, range]) => [name, range.map(String)])))
      yield `allwrite.advance_sequences(${table}, ${quoteLiteral(json)})`
    }
  }
}
