import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { runController, type Controller } from './controller.ts'

/** Runs some rounds, and returns the pauses, steps and failures in their order. */
async function run(
  rounds: number,
  next: Controller<number>['next'],
  perform: (step: number) => void,
): Promise<string[]> {
  const events: string[] = []
  const controller: Controller<number> = {
    everyMs: 100,
    next,
    perform: async (step) => (events.push(`step ${step}`), perform(step)),
    onFailure: (message) => events.push(message),
  }
  await runController(controller, async (ms) => ms === 0 || (rounds-- > 0 && events.push('pause') > 0))
  return events
}

test('steps follow each other without a pause', async () => {
  let done = 0
  const events = await run(
    2,
    () => (done < 2 ? done + 1 : undefined),
    (step) => (done = step),
  )
  deepEqual(events, ['pause', 'step 1', 'step 2', 'pause'])
})

test('a step that changes nothing is repeated only after a pause', async () => {
  deepEqual(
    await run(
      2,
      () => 1,
      () => undefined,
    ),
    ['pause', 'step 1', 'pause', 'step 1'],
  )
})

test('a step that keeps failing is repeated, and reported once', async () => {
  const events = await run(
    2,
    () => 1,
    () => {
      throw new Error('no quorum')
    },
  )
  deepEqual(events, ['pause', 'step 1', 'no quorum', 'pause', 'step 1'])
})
