/**
 * Measures how long something has not responded, counting only the time that is evidence of a failure (ADR 15). Agents, supervisors,
 * pools and etcd clients all use this measure, and its two thresholds.
 *
 * Contract
 * 1. Time during which the observer did not run hardly counts, because the response may be waiting in its socket. The same goes for an
 *    equal time afterwards, in which the subject may be recovering from the same cause.
 * 2. Time during which the subject's process runs or waits for a CPU hardly counts.
 * 3. Such time still counts a little, so a subject that spins without responding is found eventually.
 *
 * @module
 */

/** After this silence, clients leave a node if another one is doing better. It exceeds a stall of 2 s plus one status interval. */
export const silentMsMax = 2_400
/** The same for a machine that accepts no connection either. No stall of a process or a disk has that effect. */
export const unreachableMsMax = 1_250
/**
 * If its kernel does not respond, but a majority of the machines does, clients leave a machine after an outage of this many ms
 * (control/members/machine-silence.ts).
 */
export const outageMsMin = 250
/**
 * If a majority of the machines has had no response from a machine's kernel for this many ms, that machine is _gone_, and the clients of
 * its proxies lose their advisory locks (ADR 121). If it is only partitioned, it has ended their sessions after {@link unreachableMsMax}.
 */
export const goneMsMin = unreachableMsMax + 1_000
/** The interval between a supervisor's heartbeats to the other machines, in ms. */
export const heartbeatMs = 100
/** After this silence, the clients that cannot continue elsewhere are disconnected too. */
export const hungMsMax = 5_000

export const tickMs = 100
/** A tick that takes this long shows that the observer was not running. */
const lateTickMs = 2 * tickMs
const doubtfulWeight = 1 / 8
/** The longest effect of a late tick or of a sign of progress, in ms. A process that uses a disk runs only intermittently. */
const doubtMsMax = 1_000

/** The scheduling state and the CPU time of a process. */
export interface Activity {
  readonly runnable: boolean
  readonly ticks: number
}

export interface Subject {
  /** Returns undefined if the process cannot be observed. */
  readonly activity?: () => Activity | undefined
  /** True if clients can keep the process busy indefinitely. Its busy time then does not count at all. */
  readonly mayStayBusy?: boolean
  /** The silence that is normal. Activity during it says nothing about a later hang. @default 0 */
  readonly expectedMs?: number
}

/** Pure: the caller supplies the time, every {@link tickMs}. */
export class Silence {
  ms = 0
  readonly #subject: Subject
  #tickedMs: number
  #starvedUntilMs = -Infinity
  #busyUntilMs = -Infinity
  #ticks: number | undefined

  constructor(nowMs: number, subject: Subject = {}) {
    this.#tickedMs = nowMs
    this.#subject = subject
  }

  /** Records a response. */
  end(nowMs: number): void {
    this.ms = 0
    this.#tickedMs = nowMs
    this.#busyUntilMs = -Infinity
    this.#ticks = undefined
  }

  tick(nowMs: number): void {
    const elapsedMs = nowMs - this.#tickedMs
    this.#tickedMs = nowMs
    if (elapsedMs >= lateTickMs) this.#starvedUntilMs = nowMs + Math.min(elapsedMs, doubtMsMax)
    const isBusy = this.#isBusy(nowMs)
    if (isBusy && this.#subject.mayStayBusy === true) return
    this.ms += Math.min(elapsedMs, doubtMsMax) * (isBusy || nowMs <= this.#starvedUntilMs ? doubtfulWeight : 1)
  }

  #isBusy(nowMs: number): boolean {
    const { activity, expectedMs = 0 } = this.#subject
    const seen = this.ms < expectedMs ? undefined : activity?.()
    if (seen && (seen.runnable || seen.ticks > (this.#ticks ?? Infinity))) this.#busyUntilMs = nowMs + doubtMsMax
    this.#ticks = seen?.ticks
    return nowMs <= this.#busyUntilMs
  }
}
