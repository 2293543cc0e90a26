/**
 * A day of history in a fixed number of intervals: short ones for the last hour, and long ones for the whole day. Pure.
 *
 * @module
 */

export const historySecondsMax = 86_400
/** An hour, and a margin for a period whose start is rounded to a step. */
const shortKeptMs = 3_660_000

interface Tier<Value> {
  readonly intervalMs: number
  readonly keptMs: number
  /** Oldest first. */
  readonly intervals: { readonly start: number; readonly value: Value }[]
}

export interface IntervalOptions<Value> {
  readonly shortMs: number
  readonly longMs: number
  readonly create: () => Value
}

export interface Period {
  readonly seconds: number
  /** The period's end. It is not after `now`. */
  readonly to: number
  readonly now: number
}

export interface Steps<Value> {
  readonly stepMs: number
  /** The start of each step, oldest first. */
  readonly time: readonly number[]
  /** The intervals of each step. */
  readonly steps: readonly (readonly Value[])[]
}

/** Returns the entry for a key, after creating it if it is missing. */
export function entryOf<Value>(map: Map<string, Value>, key: string, create: () => Value): Value {
  let value = map.get(key)
  if (value === undefined) map.set(key, (value = create()))
  return value
}

export class Intervals<Value> {
  readonly #tiers: readonly [short: Tier<Value>, long: Tier<Value>]
  readonly #create: () => Value

  constructor({ shortMs, longMs, create }: IntervalOptions<Value>) {
    this.#create = create
    this.#tiers = [
      { intervalMs: shortMs, keptMs: shortKeptMs, intervals: [] },
      { intervalMs: longMs, keptMs: historySecondsMax * 1000, intervals: [] },
    ]
  }

  /** Returns the short and the long interval that contain the current time. The caller adds its sample to both. */
  at(time: number): Value[] {
    return this.#tiers.map(({ intervalMs, keptMs, intervals }) => {
      const start = time - (time % intervalMs)
      // If the clock was set back, drop the intervals that are now in the future.
      while ((intervals.at(-1)?.start ?? start) > start) intervals.pop()
      while ((intervals[0]?.start ?? start) <= start - keptMs) intervals.shift()
      const last = intervals.at(-1)
      if (last?.start === start) return last.value
      const value = this.#create()
      intervals.push({ start, value })
      return value
    })
  }

  /** Divides a period into steps. They are aligned to the clock, so that a step does not change between two requests. */
  read({ seconds, to, now }: Period, stepsMax: number): Steps<Value> {
    const spanMs = seconds * 1000
    const { intervalMs, intervals } = this.#tiers[now - to + spanMs < shortKeptMs ? 0 : 1]
    const stepMs = Math.ceil(spanMs / stepsMax / intervalMs) * intervalMs
    const steps = Array.from({ length: Math.ceil(spanMs / stepMs) }, (): Value[] => [])
    const first = to - (to % stepMs) - (steps.length - 1) * stepMs
    for (const { start, value } of intervals) steps[Math.floor((start - first) / stepMs)]?.push(value)
    return { stepMs, time: steps.map((_, step) => first + step * stepMs), steps }
  }
}
