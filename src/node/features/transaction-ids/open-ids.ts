/**
 * Tracks a node's *open IDs*: the cluster-wide transaction IDs that may still commit (schema.sql). Pure.
 *
 * A term covers a range of the server's next transaction IDs, and the transactions that are running when it starts. A
 * running transaction belongs to many terms in this way, so it must *claim* the ID that it uses. After a term has been
 * closed, its IDs stay open only while their local transactions run.
 *
 * @module
 */

/** The server's transactions at one moment, by their 64-bit IDs. */
export interface ServerSnapshot {
  /** This ID and all later ones have not ended. */
  readonly xmax: bigint
  /** The running transactions below `xmax`. */
  readonly running: readonly bigint[]
}

/** The first and last ID of a range. */
export type IdRange = readonly [first: bigint, last: bigint]

const localMask = 0xffff_ffffn
/**
 * The bounds of a term's range. Snapshots list the range's unused IDs, so it is kept short. A transaction beyond its end
 * waits for the next term.
 */
const rangeSizeMin = 32n
const rangeSizeMax = 4_096n
/** A range covers this many times the IDs that the server has used since the previous term was planned. */
const rangeReserve = 3n

const clamp = (value: bigint, min: bigint, max: bigint): bigint => (value < min ? min : value > max ? max : value)
const single = (id: bigint): IdRange => [id, id]

/** Returns the text of an `int8multirange`. */
export const formatRanges = (ranges: readonly IdRange[]): string =>
  `{${ranges.map(([first, last]) => `[${first},${last}]`).join(',')}}`

/** Parses the text of a `pg_snapshot`. */
export function parseSnapshot(text: string): ServerSnapshot {
  const [, xmax = '0', running = ''] = text.split(':')
  return { xmax: BigInt(xmax), running: running === '' ? [] : running.split(',').map(BigInt) }
}

/** The local IDs that a term covers, in their lower 32 bits. */
export interface TermPlan {
  readonly range: IdRange
  readonly running: readonly bigint[]
}

/** @param previous the `xmax` with which the previous term was planned, if there is one */
export function planTerm({ xmax, running }: ServerSnapshot, previous = xmax): TermPlan {
  const first = xmax & localMask
  const size = clamp((xmax - previous) * rangeReserve, rangeSizeMin, rangeSizeMax)
  // After a wraparound of the lower bits, the next term continues.
  return { range: [first, clamp(first + size - 1n, first, localMask)], running: running.map((xid) => xid & localMask) }
}

export const rangesOfPlan = ({ range, running }: TermPlan): IdRange[] => [range, ...running.map(single)]

interface Term {
  readonly range: IdRange
  readonly claimable: ReadonlySet<bigint>
  readonly claimed: Set<bigint>
}

export class OpenIds {
  /** The term in which IDs are being allocated. */
  #current: Term | undefined
  /** The terms that have been closed since the last `prune`. */
  #closed: Term[] = []
  /** The IDs of earlier terms whose local transactions were running at the last `prune`. */
  #running: readonly bigint[] = []
  /** IDs whose local transactions have ended, but whose records may still be in flight. */
  readonly #ended = new Set<readonly IdRange[]>()

  /** All open IDs. */
  get ranges(): IdRange[] {
    const terms = this.#terms.flatMap(({ range, claimable }) => [range, ...[...claimable].map(single)])
    return [...terms, ...this.#running.map(single), ...[...this.#ended].flat()]
  }

  get #terms(): readonly Term[] {
    return this.#current ? [...this.#closed, this.#current] : this.#closed
  }

  /** Starts a term that has been published, and closes the previous one. */
  start(term: bigint, { range: [first, last], running }: TermPlan): void {
    const idOf = (xid: bigint): bigint => (term << 32n) | xid
    this.close()
    this.#current = { range: [idOf(first), idOf(last)], claimable: new Set(running.map(idOf)), claimed: new Set() }
  }

  /** Closes the current term. No backend may be able to read its range any more. */
  close(): void {
    if (this.#current) this.#closed.push(this.#current)
    this.#current = undefined
  }

  /** Returns true if a running transaction may use this ID, which then stays open until the transaction ends. */
  claim(id: bigint): boolean {
    for (const { range, claimable, claimed } of this.#terms) {
      if (claimable.has(id)) claimed.add(id)
      if (claimed.has(id) || (range[0] <= id && id <= range[1])) return true
    }
    return false
  }

  /**
   * Removes the IDs of closed terms that no transaction can have used.
   * @param snapshot taken after the terms were closed, with an `xmax` above every ID that was assigned until then
   * @returns a function that also removes the IDs of ended transactions. Call it when the journal has decided them.
   */
  prune({ xmax, running }: ServerSnapshot): () => void {
    const ended = [...this.#running, ...this.#closed.flatMap(({ claimed }) => [...claimed])].map(single)
    for (const { range } of this.#closed) {
      const assigned = (xmax - range[0]) & localMask
      if (assigned > 0n) ended.push([range[0], clamp(range[0] + assigned - 1n, ...range)])
    }
    const stillRunning = ended.flatMap(([first, last]) =>
      running.map((xid) => (first & ~localMask) | (xid & localMask)).filter((id) => first <= id && id <= last),
    )
    this.#running = stillRunning
    this.#closed = []
    this.#ended.add(ended)
    return () => void this.#ended.delete(ended)
  }
}
