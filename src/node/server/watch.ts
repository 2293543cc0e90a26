/**
 * Detects that the local server is unresponsive while the agent is running, for example because it is suspended or its
 * disk hangs. The cluster continues without it, so its sessions would read increasingly stale data.
 *
 * Contract
 * - Each probe has at most one request in flight, so a server that is unresponsive for hours gets only a few.
 * - Silence is measured from the request, and is discounted so that an overloaded machine is not mistaken for a hung
 *   server. If the agent's own ticks are late, an eighth of the time counts. While the probed process is running or
 *   runnable, the probe's weight applies.
 * - A silence of {@link unresponsiveMs} or more is reported twice: when it reaches that length, and when it ends, before any
 *   session can read from the server.
 *
 * @module
 */
import { deferred, type Deferred } from '../../core/deferred.ts'
import { whenAborted } from '../../journal/cancel.ts'
import type { ProcessActivity } from '../../postgres/index.ts'

/** The interval between checks, in ms. */
const tickMs = 100
/**
 * A tick that takes this many ms or more indicates an overloaded machine. It is also the most that one tick can count.
 */
const tickMsMax = 2 * tickMs
/** How long the machine counts as overloaded after a late tick, in ms, and the weight of the time in that period. */
const starvedMs = 1_000
const starvedWeight = 1 / 8
/**
 * How long a process counts as busy after it has run, in ms. A process that waits for the disk runs only
 * intermittently.
 */
const busyMs = 1_000

/** The silence in ms after which reads from the server stop. Equals the time for which an agent may be silent. */
export const unresponsiveMs = 1_250
/** The silence in ms after which the sessions are dropped. Load alone does not cause such a long silence. */
export const hungMs = 5_000

/** A liveness check for one component of the server. */
export interface Probe {
  /** The component's name in messages. */
  readonly name: string
  readonly everyMs: number
  /**
   * The fraction of the silence that counts while the process is running. Use 0 if clients can keep it busy
   * indefinitely.
   */
  readonly busyWeight: number
  /** Returns the PID of the process that must respond. If it is undefined, no request is sent. */
  readonly pid: () => number | undefined
  /** Resolves with true on a response, or with false if the request was lost and must be repeated. Never rejects. */
  readonly ask: () => Promise<boolean>
}

export interface ServerWatch {
  /** The longest current silence of any component, in ms. 0 if all respond. */
  readonly silentMs: number
  /** The name of a component that has been silent for {@link unresponsiveMs}, if any. */
  readonly silentPart: string | undefined
  /**
   * Resolves when the server responds.
   * @throws AllwriteError cancelled if the signal aborts first
   */
  whenResponsive(signal: AbortSignal): Promise<void>
  close(): void
}

export interface ServerWatchOptions {
  readonly probes: readonly Probe[]
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly activity: (pid: number) => ProcessActivity | undefined
  readonly onUnresponsive: (part: string) => void
  /** Called when a component has been silent for {@link hungMs}. */
  readonly onHung: (part: string) => void
  /**
   * Called when a silent component responds again.
   * @param ms the weighted duration of the silence
   */
  readonly onAnswer: (part: string, ms: number) => void
}

interface Asked {
  readonly probe: Probe
  inFlight: boolean
  askedAt: number
  silentMs: number
  ticks: number | undefined
  busyUntil: number
}

export const createServerWatch = (options: ServerWatchOptions): ServerWatch => {
  const { now, activity } = options
  const parts: readonly Asked[] = options.probes.map((probe) => ({
    probe,
    inFlight: false,
    askedAt: -Infinity,
    silentMs: 0,
    ticks: undefined,
    busyUntil: -Infinity,
  }))
  let lastTick = now()
  let starvedUntil = -Infinity
  const waiters = new Set<Deferred<void>>()
  let closed = false

  const answered = (part: Asked): void => {
    const ms = part.silentMs
    // Block reads until the node has caught up, before clearing the silence.
    if (ms >= unresponsiveMs && !closed) options.onAnswer(part.probe.name, ms)
    part.silentMs = 0
    if (watch.silentMs < unresponsiveMs) for (const waiter of waiters) waiter.resolve()
  }

  const ask = (part: Asked, at: number): void => {
    part.inFlight = true
    part.askedAt = at
    part.ticks = undefined
    part.busyUntil = -Infinity
    void part.probe.ask().then((isAnswer) => {
      part.inFlight = false
      if (isAnswer) answered(part)
    })
  }

  /** Whether the process has used CPU time recently or is runnable. */
  const isBusy = (part: Asked, pid: number, at: number): boolean => {
    const seen = activity(pid)
    const before = part.ticks
    part.ticks = seen?.ticks
    const ran = seen !== undefined && (seen.runnable || (before !== undefined && seen.ticks > before))
    if (ran) part.busyUntil = at + busyMs
    return at <= part.busyUntil
  }

  const count = (part: Asked, ms: number, at: number): void => {
    const { name, busyWeight } = part.probe
    const pid = part.probe.pid()
    // The process is gone. Its replacement will be probed instead.
    if (pid === undefined) return answered(part)
    const before = part.silentMs
    part.silentMs += isBusy(part, pid, at) ? ms * busyWeight : ms
    if (before < unresponsiveMs && part.silentMs >= unresponsiveMs) options.onUnresponsive(name)
    if (before < hungMs && part.silentMs >= hungMs) options.onHung(name)
  }

  const tick = (): void => {
    const at = now()
    const elapsed = at - lastTick
    lastTick = at
    if (elapsed >= tickMsMax) starvedUntil = at + starvedMs
    const ms = Math.min(elapsed, tickMsMax) * (at <= starvedUntil ? starvedWeight : 1)
    for (const part of parts) {
      // A lost request does not reset the silence, which continues with the next request.
      if (part.inFlight || part.silentMs > 0) count(part, ms, at)
      if (!part.inFlight && at - part.askedAt >= part.probe.everyMs && part.probe.pid() !== undefined) ask(part, at)
    }
  }

  const longest = (): Asked | undefined => parts.toSorted((a, b) => b.silentMs - a.silentMs)[0]
  const timer = setInterval(tick, tickMs)
  const watch: ServerWatch = {
    get silentMs() {
      let most = 0
      for (const part of parts) most = Math.max(most, part.silentMs)
      return most
    },
    get silentPart() {
      const part = longest()
      return part === undefined || part.silentMs < unresponsiveMs ? undefined : part.probe.name
    },
    async whenResponsive(signal) {
      if (watch.silentMs < unresponsiveMs) return
      const waiter = deferred<void>()
      const stop = whenAborted(signal, waiter.reject)
      waiters.add(waiter)
      try {
        await waiter.promise
      } finally {
        waiters.delete(waiter)
        stop?.()
      }
    },
    close() {
      closed = true
      clearInterval(timer)
    },
  }
  return watch
}
