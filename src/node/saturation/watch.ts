/**
 * Samples the client backends, and lowers the priority of those that saturate the node. The commit path and short transactions then get
 * a CPU first (ADR 100).
 *
 * @module
 */
import type { Activity } from '../../liveness/silence.ts'
import { processActivity } from '../../postgres/index.ts'
import { availableCores } from '../../threads/count.ts'
import type { NodeLog } from '../status.ts'
import { runnableMax, sampleEveryMs, SaturationMeter } from './meter.ts'
import { setYielding } from './priority.ts'

/** How often the CPU quota is read again, and a change of the state is logged at most, in ms. */
const refreshEveryMs = 10_000
/** While no backend is runnable, only every so many samples are taken. Each reads a file for every backend. */
const idleStride = 4

export class SaturationWatch {
  readonly #meter = new SaturationMeter()
  readonly #timer: NodeJS.Timeout
  readonly #log: NodeLog
  #lowered = new Set<number>()
  #cores = 1
  #sampledMs = performance.now()
  #refreshedMs = -Infinity
  #skips = 0
  #isLogged = false

  constructor(backendPids: () => readonly number[], log: NodeLog) {
    this.#log = log
    this.#timer = setInterval(() => this.#skips-- > 0 || this.#sample(backendPids()), sampleEveryMs).unref()
  }

  get saturation(): SaturationMeter['saturation'] {
    return this.#meter.saturation
  }

  #sample(pids: readonly number[]): void {
    const nowMs = performance.now()
    if (nowMs - this.#refreshedMs >= refreshEveryMs) this.#refresh(nowMs)
    const samples = new Map<number, Activity>()
    for (const pid of this.saturation || pids.length > runnableMax(this.#cores) ? pids : []) {
      const activity = processActivity(pid)
      if (activity) samples.set(pid, activity)
    }
    this.#meter.record(samples, this.#cores, nowMs - this.#sampledMs)
    this.#sampledMs = nowMs
    this.#skips = this.saturation || [...samples.values()].some(({ runnable }) => runnable) ? 0 : idleStride - 1
    this.#lowered = new Set(pids.filter((pid) => this.#adjust(pid)))
  }

  /** Returns true if the backend now has a low priority. */
  #adjust(pid: number): boolean {
    const [isLowered, yields] = [this.#lowered.has(pid), this.#meter.yields(pid)]
    return isLowered !== yields && setYielding(pid, yields) ? yields : isLowered
  }

  #refresh(nowMs: number): void {
    const { saturation } = this
    this.#refreshedMs = nowMs
    this.#cores = availableCores()
    if (saturation && !this.#isLogged)
      this.#log.warn(saturation, 'queries saturate the CPUs; expensive transactions wait')
    if (!saturation && this.#isLogged) this.#log.info({}, 'the CPUs are no longer saturated')
    this.#isLogged = saturation !== undefined
  }

  close(): void {
    clearInterval(this.#timer)
  }
}
