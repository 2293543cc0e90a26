/**
 * Integers in shared memory. Every access is atomic and sequentially consistent, so a thread that observes any later
 * action of the writer, even through a socket, also sees the write.
 *
 * @module
 */

export class SharedNumbers<Name extends string> {
  /** Pass it to another thread, which constructs its own view with the same names. */
  readonly memory: SharedArrayBuffer
  readonly #cells: BigInt64Array
  readonly #indexes: Readonly<Record<Name, number>>

  static bytesFor(names: readonly string[]): number {
    return names.length * BigInt64Array.BYTES_PER_ELEMENT
  }

  /** Without `memory`, all numbers start at 0. They must be safe integers. */
  constructor(names: readonly Name[], memory = new SharedArrayBuffer(SharedNumbers.bytesFor(names))) {
    this.memory = memory
    this.#cells = new BigInt64Array(memory)
    this.#indexes = Object.fromEntries(names.map((name, index) => [name, index])) as Record<Name, number>
  }

  get(name: Name): number {
    return Number(Atomics.load(this.#cells, this.#indexes[name]))
  }

  set(name: Name, value: number): void {
    Atomics.store(this.#cells, this.#indexes[name], BigInt(value))
  }

  /** Returns the new value. */
  add(name: Name, amount: number): number {
    return Number(Atomics.add(this.#cells, this.#indexes[name], BigInt(amount))) + amount
  }

  /** Stores `value` if the number is still `expected`, and returns whether it was. */
  replace(name: Name, expected: number, value: number): boolean {
    return (
      Number(Atomics.compareExchange(this.#cells, this.#indexes[name], BigInt(expected), BigInt(value))) === expected
    )
  }

  /** Stores `value` if it is greater than the current one, and returns whether it was. */
  raise(name: Name, value: number): boolean {
    for (let known = this.get(name); known < value; known = this.get(name))
      if (this.replace(name, known, value)) return true
    return false
  }
}
