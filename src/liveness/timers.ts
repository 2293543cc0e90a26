/**
 * Timers that run on the measure of silence.ts, instead of on the clock.
 *
 * @module
 */
import { Silence, tickMs, type Subject } from './silence.ts'

export interface SilenceWatch extends Disposable {
  readonly ms: number
  /** Records a response. */
  end(): void
}

/** Starts to measure now. The watch does not keep the process alive. */
export function watchSilence(onTick: (ms: number) => void, subject?: Subject): SilenceWatch {
  const silence = new Silence(performance.now(), subject)
  const timer = setInterval(() => {
    silence.tick(performance.now())
    onTick(silence.ms)
  }, tickMs).unref()
  return {
    get ms() {
      return silence.ms
    },
    end: () => silence.end(performance.now()),
    [Symbol.dispose]: () => clearInterval(timer),
  }
}

/** Replaces setTimeout wherever the expiry is taken as the failure of another process. */
export function afterSilence(msMax: number, onSilence: () => void): SilenceWatch {
  const watch = watchSilence((ms) => {
    if (ms < msMax) return
    watch[Symbol.dispose]()
    onSilence()
  })
  return watch
}

/** Returns a signal that aborts after that silence, or with `parent`. */
export function silenceLimit(msMax: number, parent?: AbortSignal): { readonly signal: AbortSignal } & Disposable {
  const limit = new AbortController()
  const abort = (): void => limit.abort(parent?.reason)
  const watch = afterSilence(msMax, abort)
  if (parent?.aborted) abort()
  parent?.addEventListener('abort', abort)
  return {
    signal: limit.signal,
    [Symbol.dispose]() {
      watch[Symbol.dispose]()
      parent?.removeEventListener('abort', abort)
    },
  }
}
