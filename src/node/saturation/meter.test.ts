import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { SaturationMeter } from './meter.ts'

/** Samples 100 backends on two cores. The first ones are runnable, and use that share of the CPUs. */
const setUp = () => {
  const meter = new SaturationMeter()
  let ticks = 0
  const sample = (times: number, runnable: number, share = 1) => {
    for (let done = 0; done < times; done++) {
      ticks += (50 * share) / 100
      meter.record(new Map(Array.from({ length: 100 }, (_, pid) => [pid, { runnable: pid < runnable, ticks }])), 2, 250)
    }
    return meter.saturation
  }
  return { meter, sample }
}

test('a few busy backends, a short burst and the load of other programs are no saturation', () => {
  const { meter, sample } = setUp()
  equal(sample(20, 6), undefined)
  equal(sample(1, 80), undefined)
  sample(5, 6, 0.1)
  equal(sample(20, 80, 0.1), undefined)
  equal(meter.yields(0), false)
})

test('saturation lasts until a CPU stays idle, and only the backends with long statements yield', () => {
  const { meter, sample } = setUp()
  deepEqual(sample(3, 80), { runnable: 80, cores: 2 })
  sample(1, 81)
  deepEqual(
    [0, 79, 80, 81].map((pid) => meter.yields(pid)),
    [true, true, false, false],
  )
  deepEqual(sample(100, 3), { runnable: 3, cores: 2 })
  equal(meter.yields(79), false)
  equal(sample(8, 1), undefined)
  equal(meter.yields(0), false)
})

test('backends stop yielding if other programs take the CPU time', () => {
  const { meter, sample } = setUp()
  sample(4, 80)
  equal(meter.yields(0), true)
  sample(4, 80, 0.05)
  equal(meter.yields(0), false)
})
