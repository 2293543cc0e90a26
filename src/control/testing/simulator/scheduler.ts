/**
 * A virtual clock. Simulated code runs only when the scheduler resumes it, so a seed determines the whole schedule.
 *
 * @module
 */
import { setImmediate as settle } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import type { Random } from '../../../core/testing/random.ts'

export class Scheduler {
  nowMs = 0
  readonly random: Random
  /** The latest event is first. */
  readonly #events: { readonly atMs: number; readonly resume: () => void }[] = []
  #failure: { readonly error: unknown } | undefined

  constructor(random: Random) {
    this.random = random
  }

  sleep(ms: number): Promise<void> {
    const atMs = this.nowMs + ms
    return new Promise((resume) => {
      const later = this.#events.findLastIndex((event) => event.atMs > atMs)
      this.#events.splice(later + 1, 0, { atMs, resume })
    })
  }

  /** Runs a task in the background. If it rejects, the schedule fails. */
  spawn(task: Promise<unknown>): void {
    task.catch((error: unknown) => (this.#failure ??= { error }))
  }

  /** Runs all tasks until this one has ended. */
  async run(main: Promise<unknown>): Promise<void> {
    let isOver = false
    this.spawn(main.then(() => (isOver = true)))
    for (;;) {
      await settle()
      if (this.#failure) throw this.#failure.error
      const next = isOver ? undefined : this.#events.pop()
      if (next === undefined) return
      this.nowMs = next.atMs
      next.resume()
    }
  }
}

/** One run of a process. It can crash wherever it waits, and then never continues. */
export class Life {
  isOver = false
  readonly #scheduler: Scheduler

  constructor(scheduler: Scheduler) {
    this.#scheduler = scheduler
  }

  readonly sleep = async (ms: number): Promise<true> => {
    await this.#scheduler.sleep(ms)
    return this.isOver ? new Promise(() => undefined) : true
  }

  /** The time of a message or a write. Some are very late. */
  delay(): Promise<true> {
    const { random } = this.#scheduler
    return this.sleep(random.next() * (random.chance(0.05) ? 2_000 : 20))
  }
}

/** Resolves with undefined if the work is refused or gets no response. */
export const attempt = <Result>(work: () => Promise<Result>): Promise<Result | undefined> =>
  work().catch((thrown: unknown) => (thrown instanceof AllwriteError ? undefined : Promise.reject(thrown)))
