/**
 * Decides from samples of the client backends whether they saturate the node's CPUs, and which of them must give way (ADR 100). Pure.
 * A backend that waits for a lock, a disk or its client does not count.
 *
 * @module
 */
import type { Activity } from '../../liveness/silence.ts'

export const sampleEveryMs = 250
/** Saturation begins after this many crowded samples in a row, and ends after that many with an idle CPU. */
const samplesToBegin = 2
const samplesToEnd = 8
/** A backend that is runnable in this many samples in a row is running a long statement. It yields until it is idle in {@link samplesToEnd}. */
const samplesOfStreak = 3
/** If the backends get less than this share of the CPUs, other programs cause the shortage, and would be the ones to gain. */
const ownShareMin = 1 / 5
const tickMs = 10

interface Backend {
  readonly ticks: number
  /** The number of runnable samples in a row. If it is negative, the number of others. */
  readonly streak: number
  readonly yields: boolean
}

/** The number of runnable backends that a node can have without being crowded. */
export const runnableMax = (cores: number): number => 2 * Math.ceil(cores) + 2

export class SaturationMeter {
  /** Undefined unless the node is saturated. */
  saturation: { readonly runnable: number; readonly cores: number } | undefined
  #backends = new Map<number, Backend>()
  /** The number of samples in a row that contradict the current state. */
  #contrary = 0
  /** The backends' share of the CPUs, as a moving average. */
  #share = 0

  /** Returns true if the backend should have a low priority. */
  yields(pid: number): boolean {
    return this.#backends.get(pid)?.yields === true
  }

  record(samples: ReadonlyMap<number, Activity>, cores: number, elapsedMs: number): void {
    let runnable = 0
    let usedMs = 0
    for (const [pid, sample] of samples) {
      runnable += Number(sample.runnable)
      usedMs += (sample.ticks - (this.#backends.get(pid) ?? sample).ticks) * tickMs
    }
    this.#share = (this.#share + usedMs / (cores * Math.max(elapsedMs, 1))) / 2
    const isCrowded = runnable > runnableMax(cores) && this.#share >= ownShareMin
    let isSaturated = this.saturation !== undefined
    this.#contrary = (isSaturated ? runnable < cores : isCrowded) ? this.#contrary + 1 : 0
    if (this.#contrary >= (isSaturated ? samplesToEnd : samplesToBegin)) {
      isSaturated = !isSaturated
      this.#contrary = 0
    }
    this.saturation = isSaturated ? { runnable, cores } : undefined
    this.#backends = new Map(Array.from(samples, ([pid, sample]) => [pid, this.#advance(pid, sample)]))
  }

  #advance(pid: number, { runnable, ticks }: Activity): Backend {
    const before = this.#backends.get(pid) ?? { streak: 0, yields: false }
    const streak = runnable ? Math.max(before.streak, 0) + 1 : Math.min(before.streak, 0) - 1
    const isLong = before.yields ? streak > -samplesToEnd : streak >= samplesOfStreak
    return { ticks, streak, yields: isLong && this.saturation !== undefined && this.#share >= ownShareMin }
  }
}
