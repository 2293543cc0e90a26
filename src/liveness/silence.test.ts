import { equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { Silence, silentMsMax, tickMs, type Subject } from './silence.ts'

/** Returns the time after which the silence reaches the threshold. */
const timeToSilence = (subject: Subject, tickOf = (_nowMs: number) => tickMs): number => {
  const silence = new Silence(0, subject)
  let nowMs = 0
  while (silence.ms < silentMsMax && nowMs < 600_000) silence.tick((nowMs += tickOf(nowMs)))
  return nowMs
}

test('the silence of a process that does nothing counts in full', () => {
  equal(timeToSilence({ activity: () => ({ runnable: false, ticks: 7 }) }), silentMsMax)
  equal(timeToSilence({}), silentMsMax)
})

test('a process that runs or waits for a CPU gets eight times as long', () => {
  equal(timeToSilence({ activity: () => ({ runnable: true, ticks: 7 }) }), 8 * silentMsMax)
  let samples = 0
  ok(timeToSilence({ activity: () => ({ runnable: false, ticks: Math.ceil(samples++ / 9) }) }) > 7 * silentMsMax)
  equal(timeToSilence({ mayStayBusy: true, activity: () => ({ runnable: true, ticks: 7 }) }), 600_000)
})

test('an observer that was not running does not blame its subject', () => {
  ok(timeToSilence({}, (nowMs) => (nowMs === 0 ? 60_000 : tickMs)) > 60_000 + silentMsMax)
  equal(
    timeToSilence({}, () => 400),
    8 * silentMsMax,
  )
})
