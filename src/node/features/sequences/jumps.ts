/**
 * When a sequence may jump to its next range.
 *
 * Its position is one for all backends, its bound each backend's own until that takes a new lock. One that has drawn before the jump would find the position
 * behind its bound, sooner or later, and fail with 2200H. So the jump waits for statements that run with the sequence, none that may draw begins meanwhile, and open
 * transactions look at the bounds before their next one (session.ts). No value depends on any of it: it saves errors.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { Query } from '../../recovery/progress.ts'

/** Statements are kept from beginning for so many looks at those that run, so far apart, ms. */
const looksMax = 4
const lookMs = 2
/** Then they go on for this long, ms: a long statement holds up only those who need its sequence. */
const openMs = 50

/** Who waits for a lock may be waiting for the one who wants the jump; not so who waits to add pages to a table, as importers do. */
const drawingSql = `SELECT l.pid::text FROM allwrite.range g
    JOIN pg_lock_status() l ON l.locktype = 'relation' AND l.relation = g.sequence, pg_stat_get_activity(l.pid) a
  WHERE g.name = $1 AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND a.state = 'active' AND (a.wait_event_type IS DISTINCT FROM 'Lock' OR a.wait_event = 'extend')`

export class Jumps {
  /** Backends that wait for a range: they look at the bounds when they have their answer. */
  readonly asking = new Set<number>()
  readonly #query: Query
  readonly #underWay = new Set<Promise<unknown>>()
  #lastMs = -Infinity

  constructor(query: Query) {
    this.#query = query
  }

  /** performance.now() behind the last jump. */
  get lastMs(): number {
    return this.#lastMs
  }

  get underWay(): boolean {
    return this.#underWay.size > 0
  }

  async over(): Promise<void> {
    await Promise.allSettled(this.#underWay)
  }

  /** Jumps where nobody draws from the sequence, or soon nobody; else undefined. */
  ifQuiet<T>(name: string, jump: () => Promise<T>): Promise<T | undefined> {
    return this.#keepingOff(async () => ((await this.#becomesQuiet(name)) ? this.#jump(jump) : undefined))
  }

  /** Jumps when nobody draws from the sequence, and after `patienceMs` in any case. */
  async within<T>(patienceMs: number, name: string, jump: () => Promise<T>): Promise<T> {
    for (const end = performance.now() + patienceMs; performance.now() < end; await delay(openMs)) {
      const result = await this.ifQuiet(name, jump)
      if (result !== undefined) return result
    }
    return this.#keepingOff(() => this.#jump(jump))
  }

  #keepingOff<T>(work: () => Promise<T>): Promise<T> {
    const running = work().finally(() => this.#underWay.delete(running))
    this.#underWay.add(running)
    return running
  }

  async #jump<T>(jump: () => Promise<T>): Promise<T> {
    const result = await jump()
    this.#lastMs = performance.now()
    return result
  }

  async #becomesQuiet(name: string): Promise<boolean> {
    for (let looks = 0; looks < looksMax; looks++) {
      // Before the first look, too: what was sent a moment ago has no lock yet.
      await delay(lookMs)
      const drawing = await this.#query(drawingSql, [name])
      if (drawing.every(({ pid }) => this.asking.has(Number(pid)))) return true
    }
    return false
  }
}
