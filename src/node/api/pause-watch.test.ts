import { deepEqual, equal } from 'node:assert/strict'
import { mock, test } from 'node:test'
import { createPauseWatch, pausedMs } from './pause-watch.ts'

const settle = () => new Promise((resolve) => process.nextTick(resolve))

test('a pause is detected on the first check after it, and ends when the node has caught up', async () => {
  mock.timers.enable({ apis: ['setInterval', 'setTimeout'] })
  let now = 0
  const pauses: number[] = []
  const catchUps = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  let asked = 0
  const watch = createPauseWatch({
    now: () => now,
    catchUp: () => catchUps[asked++]?.promise ?? Promise.resolve(),
    onPause: (ms) => pauses.push(ms),
  })
  now += pausedMs - 1
  equal(watch.paused, false)
  mock.timers.tick(200)
  now += pausedMs
  equal(watch.paused, true)
  deepEqual([pauses, asked], [[pausedMs], 1])
  // If the journal cannot be reached, the catch-up is retried.
  catchUps[0]?.reject(new Error('no journal'))
  await settle()
  await settle()
  equal(watch.paused, true)
  mock.timers.tick(200)
  await settle()
  equal(asked, 2)
  catchUps[1]?.resolve()
  await settle()
  await settle()
  equal(watch.paused, false)
  watch.close()
  mock.timers.reset()
})

test('a second pause during the catch-up needs its own catch-up', async (context) => {
  let now = 0
  const catchUps = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  let asked = 0
  const watch = createPauseWatch({
    now: () => now,
    catchUp: () => catchUps[asked++]!.promise,
    onPause: () => undefined,
  })
  context.after(() => watch.close())
  for (let pause = 1; pause <= 2; pause++) {
    now += pausedMs
    equal(watch.paused, true)
  }
  catchUps[0]?.resolve()
  await settle()
  equal(watch.paused, true)
  catchUps[1]?.resolve()
  await settle()
  equal(watch.paused, false)
})

test('an outage is reported until its own catch-up has ended, and does not prolong a pause', async (context) => {
  let now = 0
  const catchUps = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  const reports: boolean[] = []
  let asked = 0
  const watch = createPauseWatch({
    now: () => now,
    catchUp: () => catchUps[asked++]!.promise,
    isOutage: (ms) => ms >= pausedMs / 2,
    onOutage: (isLagging) => reports.push(isLagging),
  })
  context.after(() => watch.close())
  for (const ms of [pausedMs, pausedMs / 2]) {
    now += ms
    equal(watch.paused, true)
  }
  catchUps[0]?.resolve()
  await settle()
  deepEqual([watch.paused, reports], [false, [true]])
  catchUps[1]?.resolve()
  await settle()
  deepEqual(reports, [true, false])
})
