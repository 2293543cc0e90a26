/**
 * Counts a session's advisory locks, because its server does not show the counts and may be gone when they are needed (ADR 119). Pure.
 *
 * @module
 */
import type { Report } from '../../../wire/pgwire/report.ts'

type Change = NonNullable<Report['lockChange']>

/** A lock is named `space:key:shared`. */
export class HeldLocks {
  readonly #counts = new Map<string, number>()
  /** The changes that no response has shown yet. If the connection is lost, a replay repeats them. */
  #pending: Change[] = []

  get isEmpty(): boolean {
    return this.#counts.size === 0
  }

  /** The locks that the session holds if the running request commits, or if it does not. */
  get possible(): string[] {
    const acquired = this.#pending.flatMap((change) => (change !== 'none' && change.by > 0 ? change.lock : []))
    return [...new Set([...this.#counts.keys(), ...acquired])]
  }

  record(change: Change): void {
    this.#pending.push(change)
  }

  /** Call it before the client can learn of the recorded changes. Returns false if there are none. */
  settle(): boolean {
    if (this.#pending.length === 0) return false
    for (const change of this.#pending.splice(0)) {
      const count = change === 'none' ? 0 : (this.#counts.get(change.lock) ?? 0) + change.by
      if (change === 'none') this.#counts.clear()
      else if (count > 0) this.#counts.set(change.lock, count)
      else this.#counts.delete(change.lock)
    }
    return true
  }

  rewind(): void {
    this.#pending = []
  }

  /** Follows the server, where DISCARD ALL and C code change locks without a report. */
  reconcile(held: ReadonlySet<string>): void {
    for (const lock of this.#counts.keys()) if (!held.has(lock)) this.#counts.delete(lock)
    for (const lock of held) this.#counts.getOrInsert(lock, 1)
  }

  /** Returns the statement that acquires the locks on a new connection (node/features/advisory-locks/takeover.sql). */
  resumeSql(connections: readonly string[]): string {
    const [locks, counts] = [[...this.#counts.keys()], [...this.#counts.values()]]
    return `SELECT allwrite.resume_locks('${connections.join()}', '{${locks.join()}}', '{${counts.join()}}')`
  }
}
