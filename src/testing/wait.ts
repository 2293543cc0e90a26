/**
 * Waits for a condition with a deadline. Tests use this instead of sleeping.
 *
 * @module
 */
import type { TestContext } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'

export interface UntilOptions {
  /** The timeout, ms. */
  readonly msMax?: number
  /** The polling interval, ms. */
  readonly everyMs?: number
  /**
   * Returns true if a timeout shows only that the machine was slow, so that the runner may repeat the file. Never set it
   * for a wait for data, because a lost commit and a divergence also end in a timeout.
   */
  readonly isOnlySlow?: () => boolean
}

/** The `code` of a timeout that a retry may excuse (scripts/test/retry.mjs). */
const slowCode = 'ERR_ONLY_SLOW'

type NotYet = false | undefined

/**
 * Rejects a condition that could hold by mistake: one that may return null or an untyped value, such as a query's, or that has no
 * result for "not yet", such as a list of rows.
 */
type Decisive<Seen> = null extends Seen
  ? { readonly error: 'compare the value, because it may be null' }
  : [Extract<Seen, boolean | undefined>] extends [never]
    ? { readonly error: 'return false or undefined for "not yet", or use untilSucceeds' }
    : unknown

export type Condition<Result> = (() => Result) & Decisive<Awaited<Result>>

/**
 * Polls `look` until it returns a value other than false or undefined, and returns that value. An error from `look`
 * counts as "not yet", and the last one becomes the cause of the timeout error. So does a null that its type has not declared.
 *
 * @throws Error that includes `what`, if the deadline passes
 */
export const until = async <Result>(
  what: string,
  look: Condition<Result>,
  { msMax = 60_000, everyMs = 20, isOnlySlow }: UntilOptions = {},
): Promise<Exclude<Awaited<Result>, NotYet>> => {
  const deadline = performance.now() + msMax
  let cause: unknown
  for (;;) {
    try {
      const seen = await look()
      if (seen !== undefined && seen !== null && seen !== false) return seen as Exclude<Awaited<Result>, NotYet>
      cause = undefined
    } catch (error) {
      cause = error
    }
    if (performance.now() > deadline) {
      // The TAP reporter does not print an error's cause.
      const why = cause instanceof Error ? `; last error: ${cause.message}` : ''
      const error = new Error(`not within ${msMax} ms: ${what}${why}`, { cause })
      throw isOnlySlow?.() === true ? Object.assign(error, { code: slowCode }) : error
    }
    await delay(everyMs)
  }
}

/** Repeats `attempt` until it does not throw, and returns its result, whatever that is. See {@link until}. */
export const untilSucceeds = async <Result>(
  what: string,
  attempt: () => Result | Promise<Result>,
  options?: UntilOptions,
): Promise<Result> => {
  const look = async (): Promise<{ readonly result: Result } | undefined> => ({ result: await attempt() })
  return (await until(what, look, options)).result
}

/**
 * Checks a time limit, which a busy machine can exceed. A retry may excuse that, so the test fails only after it has run its
 * other checks.
 */
export const assertInTime = (context: TestContext, isInTime: boolean, message: string): void => {
  if (isInTime) return
  const error = Object.assign(new Error(message), { code: slowCode })
  context.after(() => Promise.reject(error))
}

/** Lets a load run for `ms`. Use it for a measurement period, never to guess when something is ready. */
export const runFor = (ms: number): Promise<void> => delay(ms)

/** Returns the duration of a timed phase, s: ALLWRITE_TEST_SECONDS if set, and otherwise `smoke`. */
export const testSeconds = (smoke: number): number => numberFromEnv('ALLWRITE_TEST_SECONDS', smoke)

/** Returns a positive number from an environment variable, or `fallback` if the variable is unset. */
export const numberFromEnv = (name: string, fallback: number): number => {
  const text = process.env[name]
  if (text === undefined || text === '') return fallback
  const value = Number(text)
  if (!Number.isFinite(value) || value <= 0) throw new RangeError(`${name} is not a positive number: ${text}`)
  return value
}
