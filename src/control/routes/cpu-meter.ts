/**
 * Measures this machine's CPU utilization. In a container, it is that of the host.
 *
 * @module
 */
import { cpus } from 'node:os'
import type { CpuInfo } from '../../console/api.ts'

/** Reading the counters is slow on a machine with many cores, and a shorter period has too few clock ticks. */
const periodMsMin = 2_000

function readTimes() {
  const times = cpus().map((cpu) => cpu.times)
  const busy = times.reduce((sum, { user, nice, sys, irq }) => sum + user + nice + sys + irq, 0)
  return { cores: times.length, busy, total: times.reduce((sum, { idle }) => sum + idle, busy), ms: performance.now() }
}

/** Returns a function that returns the utilization in the latest period, or undefined if it is unknown. */
export function createCpuMeter(): () => CpuInfo | undefined {
  let before = readTimes()
  let latest: CpuInfo | undefined
  return () => {
    if (performance.now() - before.ms < periodMsMin) return latest
    const now = readTimes()
    const share = (now.busy - before.busy) / (now.total - before.total)
    latest = share >= 0 && share <= 1 ? { cores: now.cores, percent: Math.round(100 * share) } : undefined
    before = now
    return latest
  }
}
