/**
 * Performs the steps that a pure function derives from the registry, the machines' reports and the time. A step can be repeated, and
 * the function has no state that a crash could lose, so a new supervisor continues where the last one has stopped.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../core/errors.ts'

export interface Controller<Step> {
  /** The pause if no step is due, or if a step has failed or has changed nothing, in ms. */
  readonly everyMs: number
  next(): Step | undefined
  perform(step: Step): Promise<unknown>
  /** Called once for each series of equal failures. */
  onFailure?(message: string, step: Step | undefined): void
}

/** Resolves after a pause, or with false if the supervisor is stopping. */
export type Pause = (ms: number) => Promise<boolean>

export const pauseUntil =
  (signal: AbortSignal): Pause =>
  (ms) =>
    delay(ms, true, { signal }).catch(() => false)

/** Runs until a pause resolves with false. Never rejects. */
export async function runController<Step>(controller: Controller<Step>, pause: Pause): Promise<void> {
  let reported: string | undefined
  while (await pause(controller.everyMs)) {
    let step: Step | undefined
    try {
      for (let last; (step = controller.next()) !== undefined && !isDeepStrictEqual(step, last); last = step) {
        await controller.perform(step)
        reported = undefined
        if (!(await pause(0))) return
      }
    } catch (thrown) {
      const { message } = AllwriteError.from(thrown)
      if (message !== reported && (await pause(0))) controller.onFailure?.(message, step)
      reported = message
    }
  }
}
